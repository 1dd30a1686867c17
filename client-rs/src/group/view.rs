//! A group as one worker sees it through its watch.

use std::collections::{BTreeMap, BTreeSet};

use leasehold_protocol::event::EventKind;
use leasehold_protocol::ids::{LeaseId, Token};
use leasehold_protocol::reply::KeyInfo;
use leasehold_protocol::watch::WatchEvent;

use super::keys::{Keys, Role, count_of, seen_of};

/// Who holds a partition, and who waits for it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Line {
    pub(super) holder: Option<LeaseId>,
    /// The holder's token. A group has one shard, so a later grant has a higher one.
    pub(super) token: Token,
    pub(super) waiters: Vec<LeaseId>,
}

impl Line {
    /// Returns who will have the partition: everybody gives way to those who come later.
    pub(super) fn heir(&self) -> Option<LeaseId> {
        self.waiters.last().copied().or(self.holder)
    }

    /// Returns a number that is higher the later the heir has got the partition. A claim comes after all holds.
    pub(super) fn recency(&self) -> u64 {
        if self.waiters.is_empty() { self.token.0 } else { u64::MAX }
    }

    pub(super) fn has(&self, lease: LeaseId) -> bool {
        self.holder == Some(lease) || self.waiters.contains(&lease)
    }
}

/// See the module.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct View {
    /// The members by the tokens of their keys, so the oldest comes first.
    pub(super) workers: BTreeMap<Token, LeaseId>,
    /// The newest worker that each member has seen, both by the tokens of their keys.
    pub(super) seen: BTreeMap<Token, Token>,
    pub(super) lines: Vec<Line>,
    /// Those of the partitions that this worker has stated, but the group does not have yet.
    later_lines: Vec<Line>,
    /// The capacity of `size`; 0 if the watch has not shown it.
    pub(super) limit: u32,
    /// The number of workers that hold a permit.
    pub(super) permits: usize,
    /// The number of workers that wait for a permit.
    pub(super) standbys: usize,
    /// The count in the value of each hold of a partition.
    counts: BTreeMap<Token, usize>,
    /// The partitions in a lock-delay, also beyond the count, by the tokens of the lost holds.
    pub(super) delays: BTreeSet<Token>,
}

impl View {
    pub(super) fn new(partitions: u32) -> Self {
        Self { lines: vec![Line::default(); partitions as usize], ..Self::default() }
    }

    /// Chooses how many of the stated partitions the group has.
    pub(super) fn set_count(&mut self, count: u32) {
        self.lines.append(&mut self.later_lines);
        self.later_lines = self.lines.split_off(count as usize);
    }

    fn line_mut(&mut self, number: u32) -> Option<&mut Line> {
        let number = number as usize;
        match number.checked_sub(self.lines.len()) {
            Some(later) => self.later_lines.get_mut(later),
            None => self.lines.get_mut(number),
        }
    }

    /// Whether a worker has a permit, and does not count yet.
    pub(super) const fn has_joining(&self, counted: &[LeaseId]) -> bool {
        self.permits > counted.len()
    }

    /// Whether a worker with another count holds a partition.
    pub(super) fn has_other_count(&self) -> bool {
        self.counts.values().any(|count| *count != self.lines.len())
    }

    /// Whether a partition is in a lock-delay, and no member holds one that shows this count to be
    /// in use already.
    pub(super) fn has_delay_of_unknown_count(&self) -> bool {
        let mut holders = self.lines.iter().filter_map(|line| line.holder);
        !self.delays.is_empty()
            && !holders.any(|holder| self.workers.values().any(|it| *it == holder))
    }

    /// Whether a standby may be about to become a member: all permits are taken, but not all by
    /// the `counted` members or by workers that are handing partitions over.
    pub(super) fn expects_standby(&self, counted: &[LeaseId]) -> bool {
        let holders = self.lines.iter().filter_map(|line| line.holder);
        let active: BTreeSet<LeaseId> = holders.chain(counted.iter().copied()).collect();
        self.permits >= self.lines.len() && active.len() < self.lines.len()
    }

    /// Whether a group is starting, and some workers do not count yet. If the first ones took all
    /// partitions now, nearly each would have to move.
    pub(super) fn is_gathering(&self, counted: &[LeaseId]) -> bool {
        counted.len() < self.workers.len() && self.lines.iter().all(|line| line.heir().is_none())
    }

    fn note_count(&mut self, token: Token, value: &[u8]) {
        self.counts.extend(count_of(value).map(|count| (token, count)));
    }

    fn note_worker(&mut self, token: Token, lease: LeaseId, value: &[u8]) {
        self.workers.insert(token, lease);
        self.seen.extend(seen_of(value).map(|seen| (token, seen)));
    }

    /// Adds the present state of a key.
    pub(super) fn load(&mut self, keys: &Keys, info: &KeyInfo) {
        let holder = info.holders.first();
        match keys.role(info.key.as_bytes()) {
            Some(Role::Worker) => {
                if let Some(holder) = holder {
                    self.note_worker(holder.token, holder.lease, &holder.value);
                }
            }
            Some(Role::Partition(number)) => {
                if let Some(holder) = holder {
                    self.note_count(holder.token, &holder.value);
                }
                self.delays.extend(info.delays.first().map(|delay| delay.token));
                let Some(line) = self.line_mut(number) else { return };
                line.holder = holder.map(|holder| holder.lease);
                line.token = holder.map_or_default(|holder| holder.token);
                line.waiters = info.waiters.iter().map(|waiter| waiter.lease).collect();
            }
            Some(Role::Size) => {
                self.limit = info.limit;
                self.permits = info.holders_total as usize;
                self.standbys = info.waiters_total as usize;
            }
            None => {}
        }
    }

    pub(super) fn apply(&mut self, keys: &Keys, event: &WatchEvent) {
        let WatchEvent { kind: event, value, .. } = event;
        match (event.key().and_then(|key| keys.role(key)), event) {
            (Some(Role::Worker), EventKind::Granted { token, lease, .. }) => {
                self.note_worker(*token, *lease, value);
            }
            (Some(Role::Worker), EventKind::ValueChanged { token, lease, value, .. }) => {
                self.note_worker(*token, *lease, value);
            }
            (Some(Role::Worker), EventKind::Ended { token, .. }) => {
                self.workers.remove(token);
                self.seen.remove(token);
            }
            (Some(Role::Size), EventKind::Granted { .. }) => self.permits += 1,
            (Some(Role::Size), EventKind::Ended { .. }) => {
                self.permits = self.permits.saturating_sub(1);
            }
            (Some(Role::Size), EventKind::LimitChanged { limit, .. }) => self.limit = *limit,
            (Some(Role::Size), EventKind::Vacant { .. }) => self.limit = 0,
            (Some(Role::Size), EventKind::Queued { .. }) => self.standbys += 1,
            (Some(Role::Size), EventKind::WaitEnded { .. }) => {
                self.standbys = self.standbys.saturating_sub(1);
            }
            (Some(Role::Partition(number)), _) => {
                match event {
                    EventKind::Granted { token, .. } => self.note_count(*token, value),
                    EventKind::Ended { token, .. } => _ = self.counts.remove(token),
                    EventKind::ValueChanged { token, value, .. } => self.note_count(*token, value),
                    EventKind::DelayBegan { token, .. } => _ = self.delays.insert(*token),
                    EventKind::DelayEnded { token, .. } => _ = self.delays.remove(token),
                    _ => {}
                }
                let Some(line) = self.line_mut(number) else { return };
                match event {
                    EventKind::Queued { lease, .. } => line.waiters.push(*lease),
                    EventKind::WaitEnded { lease, .. } => line.waiters.retain(|it| it != lease),
                    EventKind::Granted { lease, token, .. } => {
                        (line.holder, line.token) = (Some(*lease), *token);
                    }
                    EventKind::Ended { lease, .. } if line.holder == Some(*lease) => {
                        (line.holder, line.token) = (None, Token::default());
                    }
                    _ => {}
                }
            }
            _ => {}
        }
    }
}
