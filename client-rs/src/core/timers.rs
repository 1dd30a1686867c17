//! Timers with at most one pending time per key.
//!
//! Most timers never fire: a request is answered long before its time is up. So moving or
//! cancelling one only changes its entry; its outdated entry in the queue is skipped later.
//!
//! Invariants: every pending timer has an entry in the queue at its time or before; the queue has at
//! most a few times as many entries as there are timers.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::hash::Hash;

use super::table::Table;
use crate::clock::BootTime;

/// The queue may have this many outdated entries, and as many again as there are timers.
const OUTDATED_MAX: usize = 256;

/// A pending timer.
#[derive(Clone, Copy, Debug)]
struct Pending {
    at: BootTime,
    /// The earliest entry that the queue has for it.
    queued_at: BootTime,
}

/// A set of timers. Setting a timer again moves it.
#[derive(Debug)]
pub(crate) struct Timers<K> {
    pending: Table<K, Pending>,
    queue: BinaryHeap<Reverse<(BootTime, K)>>,
}

impl<K: Copy + Ord + Hash> Timers<K> {
    pub(crate) fn new() -> Self {
        Self { pending: Table::new(), queue: BinaryHeap::new() }
    }

    /// Sets or moves a timer; `BootTime::NEVER` cancels it.
    pub(crate) fn set(&mut self, key: K, at: BootTime) {
        if at == BootTime::NEVER {
            return self.cancel(key);
        }
        match self.pending.get_mut(&key) {
            Some(pending) => {
                pending.at = at;
                if pending.queued_at <= at {
                    return;
                }
                pending.queued_at = at;
            }
            None => {
                self.pending.insert(key, Pending { at, queued_at: at });
            }
        }
        self.queue.push(Reverse((at, key)));
        if self.queue.len() > 2 * self.pending.len() + OUTDATED_MAX {
            self.rebuild();
        }
    }

    pub(crate) fn cancel(&mut self, key: K) {
        self.pending.remove(&key);
    }

    /// Removes and returns the earliest timer that is due.
    pub(crate) fn pop_due(&mut self, now: BootTime) -> Option<(BootTime, K)> {
        let (at, key) = self.first(now)?;
        self.queue.pop();
        self.cancel(key);
        Some((at, key))
    }

    pub(crate) fn get(&self, key: K) -> Option<BootTime> {
        self.pending.get(&key).map(|pending| pending.at)
    }

    /// The time of the earliest timer, unless that is after `limit`.
    pub(crate) fn next(&mut self, limit: BootTime) -> Option<BootTime> {
        self.first(limit).map(|(at, _)| at)
    }

    /// The earliest timer up to `limit`. Corrects or removes what the queue has outdated before it.
    fn first(&mut self, limit: BootTime) -> Option<(BootTime, K)> {
        loop {
            let Reverse((at, key)) = *self.queue.peek().filter(|first| first.0.0 <= limit)?;
            let pending = self.pending.get_mut(&key).filter(|pending| pending.queued_at == at);
            match pending {
                Some(pending) if pending.at == at => return Some((at, key)),
                // It was moved to a later time.
                Some(pending) => {
                    pending.queued_at = pending.at;
                    let at = pending.at;
                    self.queue.pop();
                    self.queue.push(Reverse((at, key)));
                }
                None => {
                    self.queue.pop();
                }
            }
        }
    }

    /// Forgets all outdated entries.
    fn rebuild(&mut self) {
        let mut entries = std::mem::take(&mut self.queue).into_vec();
        entries.clear();
        // The order of the entries does not decide in which order they leave the queue.
        self.pending.update_all(|key, pending| {
            pending.queued_at = pending.at;
            entries.push(Reverse((pending.at, key)));
        });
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
        timers.set('a', BootTime(10));
        timers.set('b', BootTime(20));
        timers.set('a', BootTime(30));
        assert_eq!(timers.next(BootTime::NEVER), Some(BootTime(20)));
        assert_eq!(timers.pop_due(BootTime(25)), Some((BootTime(20), 'b')));
        assert_eq!(timers.pop_due(BootTime(25)), None);
        assert_eq!(timers.pop_due(BootTime(40)), Some((BootTime(30), 'a')));
        timers.set('a', BootTime(1));
        timers.set('a', BootTime::NEVER);
        assert_eq!(timers.next(BootTime::NEVER), None);
    }

    #[test]
    fn any_sequence_fires_like_a_sorted_list() {
        let mut rng = Rng::new(7);
        let (mut timers, mut model) = (Timers::new(), BTreeMap::new());
        for step in 0..20_000_u64 {
            let (key, at) = (rng.below(50), BootTime(step + rng.below(500)));
            match rng.below(4) {
                0 => {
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
            assert!(timers.queue.len() <= 2 * timers.pending.len() + OUTDATED_MAX + 1);
        }
    }
}
