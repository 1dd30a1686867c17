//! One shard: the real state machine, a leader's timers, and the history for watches.

use std::collections::BTreeMap;
use std::time::Duration;

use leasehold_core::State;
use leasehold_protocol::command::{Command, Level};
use leasehold_protocol::event::{Event, EventKind};
use leasehold_protocol::ids::{LeaseId, ShardId, Token};
use leasehold_protocol::outcome::Outcome;
use leasehold_protocol::reply::KeyInfo;

use super::{TICK, TTL};
use crate::clock::BootTime;
use crate::watch::{WatchEvent, WatchItem};

pub(super) const SHARD: ShardId = ShardId(0);

/// See the module.
pub(super) struct Cluster {
    pub(super) now: BootTime,
    pub(super) state: State,
    pub(super) history: Vec<WatchItem>,
    /// The holds that were forced, each with the time at which its lease would have ended.
    pub(super) forced: BTreeMap<Token, BootTime>,
    deadlines: BTreeMap<LeaseId, BootTime>,
    timers: Vec<(BootTime, Command)>,
    is_live: bool,
}

impl Cluster {
    pub(super) fn new() -> Self {
        let (now, history, forced, deadlines, timers) = Default::default();
        let (state, is_live) =
            (State::new(SHARD), std::env::var_os("LEASEHOLD_SIM_LIVE").is_some());
        let mut cluster = Self { now, state, history, forced, deadlines, timers, is_live };
        cluster.apply(&Command::Begin { token_base: Token(1) });
        for to in [Level::V2, Level::V3] {
            cluster.apply(&Command::Upgrade { to });
        }
        cluster
    }

    pub(super) fn log(&self, line: std::fmt::Arguments<'_>) {
        if self.is_live {
            println!("{:6} ms  {line}", self.now.0 / 1_000_000);
        }
    }

    pub(super) fn tick(&mut self) {
        let now = self.now.after(TICK);
        self.now = now;
        let expired = self.deadlines.iter().filter(|(_, at)| **at <= now);
        let mut due: Vec<_> = expired.map(|(&lease, _)| Command::Expire { lease }).collect();
        due.extend(self.timers.extract_if(.., |(at, _)| *at <= now).map(|(_, command)| command));
        for command in due {
            self.apply(&command);
        }
    }

    /// Extends a lease, which outlives its client's validity by a margin.
    pub(super) fn renew(&mut self, lease: LeaseId) {
        self.deadlines.insert(lease, self.now.after(TTL + 3 * TICK));
    }

    pub(super) fn apply(&mut self, command: &Command) -> Outcome {
        let mut events = Vec::new();
        let outcome = self.state.apply(0, command, &mut events);
        let events: Vec<_> = events.into_iter().filter_map(|event| self.record(event)).collect();
        if !events.is_empty() {
            let revision = self.state.revision();
            self.history.push(WatchItem::Change { shard: SHARD, revision, events });
        }
        outcome
    }

    fn record(&mut self, Event { revision, kind }: Event) -> Option<WatchEvent> {
        let mut value = Vec::new();
        match kind.clone() {
            EventKind::LeaseOpened { lease, .. } => self.renew(lease),
            EventKind::LeaseEnded { lease, .. } => _ = self.deadlines.remove(&lease),
            EventKind::ForcedPending { key, lease, token, .. } => {
                let end = self.deadlines[&lease];
                self.forced.entry(token).or_insert(end.before(3 * TICK));
                self.timers.push((end, Command::EndForced { key, token }));
            }
            EventKind::DelayBegan { key, token, delay_ms } => {
                let end = self.now.after(Duration::from_millis(delay_ms.into()));
                self.timers.push((end, Command::EndDelay { key, token }));
            }
            EventKind::Granted { key, .. } => {
                value = self.state.key_info(&key).holders.remove(0).value;
            }
            _ => {}
        }
        self.log(format_args!("{} {kind:?}", String::from_utf8_lossy(kind.key()?)));
        Some(WatchEvent { revision, kind, label: String::new(), value })
    }

    pub(super) fn keys(&self) -> Vec<KeyInfo> {
        self.state.list(b"", b"", 200).0
    }

    /// Returns the present state in two pages.
    pub(super) fn pages(&self) -> [WatchItem; 2] {
        let (mut front, revision) = (self.keys(), self.state.revision());
        let back = front.split_off(front.len() / 2);
        [(front, true), (back, false)].map(|(keys, first)| WatchItem::State {
            shard: SHARD,
            revision,
            keys,
            first,
            last: !first,
        })
    }
}
