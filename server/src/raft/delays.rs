//! Logs what has delayed a leader's requests, each cause at a limited rate.

use std::cell::Cell;
use std::time::Duration;

use openraft::{AsyncRuntime, Instant};

use super::group::Group;
use crate::env::Env;
use crate::trace::{SLOW, SlowLog};

type InstantOf<E> = <<E as Env>::Rt as AsyncRuntime>::Instant;

pub(super) struct Delays<E: Env> {
    /// When the next tick is due. After a pause, a commit may end before that tick runs.
    pub(super) tick_due: Cell<InstantOf<E>>,
    /// The end and the length of the last pause.
    pause: Cell<(InstantOf<E>, Duration)>,
    pauses: SlowLog<E>,
    /// One for each cause, so that a frequent one does not hide another.
    commits: [SlowLog<E>; 3],
}

impl<E: Env> Delays<E> {
    pub(super) fn new() -> Self {
        Self {
            tick_due: Cell::new(Instant::now()),
            pause: Cell::new((Instant::now(), Duration::ZERO)),
            pauses: SlowLog::new(),
            commits: std::array::from_fn(|_| SlowLog::new()),
        }
    }

    /// Returns the longest known pause of this core that ended `within` this time.
    fn paused(&self, within: Duration) -> Duration {
        let (ended, pause) = self.pause.get();
        let past = if ended.elapsed() < within { pause } else { Duration::ZERO };
        past.max(self.tick_due.get().elapsed())
    }
}

impl<E: Env> Group<E> {
    /// Requests that waited in their sockets during a pause commit quickly, so only a tick shows it.
    pub(super) fn log_if_paused(&self, late: Duration) {
        if late < SLOW || !self.raft.is_leader() {
            return;
        }
        self.delays.pause.set((Instant::now(), late));
        if let Some(suppressed) = self.delays.pauses.pass(late) {
            let (shard, at_least_ms) = (self.spec.shard.0, late.as_millis() as u64);
            tracing::info!(shard, at_least_ms, suppressed, "the leader's thread stood still");
        }
    }

    /// Between distant nodes, the `usual` commit is no news, however long it takes.
    pub(crate) fn log_if_slow(&self, took: Duration, usual: Duration) {
        if took < SLOW.max(2 * usual) {
            return;
        }
        let (paused, sync) = (self.delays.paused(took), self.log.wal().latest_sync());
        let [of_thread, of_disk, of_followers] = &self.delays.commits;
        // A tick sees only the end of a pause, and a commit may wait for two syncs. So a third counts.
        let (waited_for, log) = if paused >= took / 3 {
            ("thread", of_thread)
        } else if sync >= took / 3 {
            ("disk", of_disk)
        } else if self.is_alone() {
            ("thread", of_thread)
        } else {
            ("followers", of_followers)
        };
        if let Some(suppressed) = log.pass(took) {
            let [took_ms, sync_ms] = [took, sync].map(|time| time.as_millis() as u64);
            let shard = self.spec.shard.0;
            tracing::info!(shard, took_ms, %waited_for, sync_ms, suppressed, "a commit was slow");
        }
    }
}
