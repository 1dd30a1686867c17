//! Timers with at most one pending time per key.
//!
//! Most timers never fire: a request is answered long before its time is up. So a new timer is only
//! added to a list, and enters the queue when one of that list is due or many are pending. Moving or
//! cancelling a timer only changes its entry in a table; outdated entries in list and queue are
//! skipped later.
//!
//! Invariants: every pending timer is in the list, or has an entry in the queue at its time or before;
//! the queue has at most a few times as many entries as there are timers.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use super::id_table::{Id, IdTable};
use crate::clock::BootTime;

/// The queue may have this many outdated entries, and as many again as there are timers.
const OUTDATED_MAX: usize = 256;
/// The length at which the list is shortened. It limits the time of one search for the earliest timer.
const LISTED_MAX: usize = 512;

/// A pending timer.
#[derive(Clone, Copy, Debug)]
struct Pending {
    at: BootTime,
    /// The earliest entry that the queue has for it; `NEVER` while it is in the list.
    queued_at: BootTime,
}

/// A set of timers. Setting a timer again moves it.
#[derive(Debug)]
pub(crate) struct Timers<K> {
    pending: IdTable<K, Pending>,
    listed: Vec<K>,
    /// No listed timer is earlier.
    listed_from: BootTime,
    queue: BinaryHeap<Reverse<(BootTime, K)>>,
}

impl<K: Id> Timers<K> {
    pub(crate) fn new() -> Self {
        let (listed, listed_from) = (Vec::new(), BootTime::NEVER);
        Self { pending: IdTable::new(), listed, listed_from, queue: BinaryHeap::new() }
    }

    /// Sets or moves a timer; `BootTime::NEVER` cancels it.
    #[inline]
    pub(crate) fn set(&mut self, key: K, at: BootTime) {
        if at == BootTime::NEVER {
            return self.cancel(key);
        }
        if let Some(pending) = self.pending.get_mut(&key) {
            let is_unchanged = std::mem::replace(&mut pending.at, at) == at;
            if is_unchanged || pending.queued_at <= at {
                return;
            }
            let was_queued = std::mem::replace(&mut pending.queued_at, BootTime::NEVER);
            self.listed.extend((was_queued != BootTime::NEVER).then_some(key));
        } else {
            self.pending.insert(key, Pending { at, queued_at: BootTime::NEVER });
            self.listed.push(key);
        }
        self.listed_from = self.listed_from.min(at);
        if self.listed.len() >= LISTED_MAX {
            self.shorten_list();
        }
    }

    #[inline]
    pub(crate) fn cancel(&mut self, key: K) {
        self.pending.remove(&key);
    }

    /// Removes and returns the earliest timer that is due.
    #[inline]
    pub(crate) fn pop_due(&mut self, now: BootTime) -> Option<(BootTime, K)> {
        if self.first_listed(now).is_some() {
            self.enqueue_listed();
        }
        let (at, key) = self.first_queued(now)?;
        self.queue.pop();
        self.cancel(key);
        Some((at, key))
    }

    pub(crate) fn get(&self, key: K) -> Option<BootTime> {
        self.pending.get(&key).map(|pending| pending.at)
    }

    /// The time of the earliest timer, unless that is after `limit`.
    #[inline]
    pub(crate) fn next(&mut self, limit: BootTime) -> Option<BootTime> {
        let may_be_queued = self.queue.peek().is_some_and(|Reverse((at, _))| *at <= limit);
        if may_be_queued || self.listed_from <= limit { self.find_next(limit) } else { None }
    }

    #[inline(never)]
    fn find_next(&mut self, limit: BootTime) -> Option<BootTime> {
        let listed = self.first_listed(limit);
        self.first_queued(listed.unwrap_or(limit)).map(|(at, _)| at).or(listed)
    }

    /// The time of the earliest listed timer up to `limit`.
    #[inline]
    fn first_listed(&mut self, limit: BootTime) -> Option<BootTime> {
        if self.listed_from > limit {
            return None;
        }
        self.prune_listed();
        Some(self.listed_from).filter(|at| *at <= limit && *at != BootTime::NEVER)
    }

    /// Removes the cancelled timers from the list, and finds the earliest of the others.
    fn prune_listed(&mut self) {
        self.listed_from = BootTime::NEVER;
        self.listed.retain(|key| {
            let Some(pending) = self.pending.get(key) else { return false };
            self.listed_from = self.listed_from.min(pending.at);
            true
        });
    }

    fn shorten_list(&mut self) {
        self.prune_listed();
        if self.listed.len() > LISTED_MAX / 2 {
            self.enqueue_listed();
        }
    }

    fn enqueue_listed(&mut self) {
        self.listed_from = BootTime::NEVER;
        for key in self.listed.drain(..) {
            // A timer that was cancelled and set again is listed twice.
            if let Some(pending) = self.pending.get_mut(&key)
                && pending.queued_at == BootTime::NEVER
            {
                pending.queued_at = pending.at;
                self.queue.push(Reverse((pending.at, key)));
            }
        }
        if self.queue.len() > 2 * self.pending.len() + OUTDATED_MAX {
            self.rebuild();
        }
    }

    /// The earliest queued timer up to `limit`. Corrects or removes what is outdated before it.
    #[inline]
    fn first_queued(&mut self, limit: BootTime) -> Option<(BootTime, K)> {
        loop {
            let Reverse((at, key)) = *self.queue.peek().filter(|first| first.0.0 <= limit)?;
            if !self.correct_first(at, key) {
                return Some((at, key));
            }
        }
    }

    /// Moves or removes the queue's first entry if it is outdated. Returns whether it was.
    fn correct_first(&mut self, at: BootTime, key: K) -> bool {
        match self.pending.get_mut(&key).filter(|pending| pending.queued_at == at) {
            Some(pending) if pending.at == at => return false,
            // It was moved to a later time.
            Some(pending) => {
                pending.queued_at = pending.at;
                self.queue.pop();
                self.queue.push(Reverse((pending.at, key)));
            }
            None => drop(self.queue.pop()),
        }
        true
    }

    /// Forgets all outdated entries. The list must be empty.
    fn rebuild(&mut self) {
        let mut entries = std::mem::take(&mut self.queue).into_vec();
        entries.retain(|Reverse((at, key))| {
            self.pending.get(key).is_some_and(|pending| pending.queued_at == *at)
        });
        // A timer that was set again to the same time has two equal entries.
        entries.sort_unstable();
        entries.dedup();
        self.queue = entries.into();
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::core::rng::Rng;

    #[test]
    fn a_timer_moves_and_fires_once() {
        let mut timers = Timers::new();
        timers.set(1_u64, BootTime(10));
        timers.set(2_u64, BootTime(20));
        timers.set(1_u64, BootTime(30));
        assert_eq!(timers.next(BootTime::NEVER), Some(BootTime(20)));
        assert_eq!(timers.pop_due(BootTime(25)), Some((BootTime(20), 2_u64)));
        assert_eq!(timers.pop_due(BootTime(25)), None);
        assert_eq!(timers.pop_due(BootTime(40)), Some((BootTime(30), 1_u64)));
        timers.set(1_u64, BootTime(1));
        timers.set(1_u64, BootTime::NEVER);
        assert_eq!(timers.next(BootTime::NEVER), None);
    }

    #[test]
    fn any_sequence_fires_like_a_sorted_list() {
        let mut rng = Rng::new(7);
        let (mut timers, mut model) = (Timers::new(), BTreeMap::new());
        for step in 0..20_000_u64 {
            let (key, at) = (rng.below(50), BootTime(step + rng.below(500)));
            // At times the list grows long, because nobody looks for the earliest timer.
            match rng.below(if step % 5_000 < 2_500 { 4 } else { 4_000 }) {
                0 | 4..2_000 => {
                    timers.cancel(key);
                    model.remove(&key);
                }
                1 => {
                    let due = model.iter().map(|(key, at)| (*at, *key)).min();
                    assert_eq!(timers.next(BootTime::NEVER), due.map(|(at, _)| at));
                    let due = due.filter(|(at, _)| *at <= BootTime(step));
                    assert_eq!(timers.pop_due(BootTime(step)), due);
                    due.map(|(_, key)| model.remove(&key));
                }
                _ => {
                    timers.set(key, at);
                    model.insert(key, at);
                }
            }
            assert!(
                timers.queue.len() <= 2 * 50 + OUTDATED_MAX && timers.listed.len() < LISTED_MAX
            );
        }
    }
}
