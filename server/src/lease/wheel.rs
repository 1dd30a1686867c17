//! The one timing wheel of a core, and each shard's entries in it.
//!
//! An entry is a wake-up, not a deadline, and a renewal does not change the wheel. Leases with
//! neighbouring ids share an entry. When it is due, their shard checks them and puts it back for the
//! earliest of them. So a renewal costs one table write, and a small share of a wheel operation.
//!
//! Invariants: a shard has at most one entry per block of leases, wait and forced hold; when one of
//! these ends, its entry is removed; a shard that this node does not lead has none.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use leasehold_core::wheel::{Handle, Wheel};
use leasehold_protocol::ids::{LeaseId, Number, ShardId, Token};

use super::table::Block;
use crate::env::SlowTime;
use crate::env::channels::Notify;

/// The purpose of a wheel entry.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum TimerKind {
    /// The earliest wake-up among some leases.
    Leases(Block),
    /// The wait limit of a queued acquire.
    Wait(LeaseId, Number),
    /// The last possible validity of a forced hold.
    Forced(Vec<u8>, Token),
    /// The end of a lock-delay.
    Delay(Vec<u8>, Token),
    /// The end of a restored cluster's waiting time.
    Quarantine,
    /// Record the remaining quarantine.
    QuarantineRecord,
}

/// An entry of the wheel.
#[derive(Clone, Debug)]
pub struct Timer {
    /// The shard that set it.
    pub shard: ShardId,
    /// Its purpose.
    pub kind: TimerKind,
}

/// A core's wheel; clones share it.
#[derive(Clone)]
pub struct CoreWheel(Rc<RefCell<Wheel<Timer>>>, Rc<Notify>);

impl CoreWheel {
    /// Creates an empty wheel that starts at `now`.
    pub fn new(now: SlowTime) -> Self {
        Self(Rc::new(RefCell::new(Wheel::new(now.0))), Rc::default())
    }

    /// Moves entries that are due at `now` to `due`, until it has `len_max`. The caller then calls
    /// `ShardTimers::fired` for each. Returns whether no more are due.
    pub fn advance(&self, now: SlowTime, due: &mut Vec<Timer>, len_max: usize) -> bool {
        self.0.borrow_mut().advance(now.0, due, len_max)
    }

    /// Returns the number of entries.
    pub fn len(&self) -> usize {
        self.0.borrow().len()
    }

    /// Returns whether there are no entries.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Waits until there is an entry.
    pub async fn filled(&self) {
        while self.is_empty() {
            self.1.notified().await;
        }
    }
}

/// One shard's entries.
pub struct ShardTimers {
    shard: ShardId,
    wheel: CoreWheel,
    handles: BTreeMap<TimerKind, (Handle, SlowTime)>,
}

impl ShardTimers {
    /// Creates the entries of `shard`, of which there are none yet.
    pub fn new(shard: ShardId, wheel: CoreWheel) -> Self {
        Self { shard, wheel, handles: BTreeMap::new() }
    }

    /// Schedules a wake-up at or shortly after `at`, replacing an earlier one of the same `kind`.
    pub fn set(&mut self, at: SlowTime, kind: TimerKind) {
        self.wheel.1.notify_one();
        let timer = Timer { shard: self.shard, kind: kind.clone() };
        let mut wheel = self.wheel.0.borrow_mut();
        let handle = wheel.insert(at.0, timer);
        if let Some((former, _)) = self.handles.insert(kind, (handle, at)) {
            wheel.cancel(former);
        }
    }

    /// Returns when the wake-up of this kind is scheduled, if there is one.
    pub fn when(&self, kind: &TimerKind) -> Option<SlowTime> {
        self.handles.get(kind).map(|(_, at)| *at)
    }

    /// Forgets an entry that `CoreWheel::advance` has returned.
    pub fn fired(&mut self, kind: &TimerKind) {
        self.handles.remove(kind);
    }

    /// Removes an entry that is no longer needed.
    pub fn cancel(&mut self, kind: &TimerKind) {
        if let Some((handle, _)) = self.handles.remove(kind) {
            self.wheel.0.borrow_mut().cancel(handle);
        }
    }

    /// Removes up to `len` entries, because this node no longer leads the shard. Returns whether none are
    /// left.
    pub fn clear_some(&mut self, len: usize) -> bool {
        let mut wheel = self.wheel.0.borrow_mut();
        for _ in 0..len {
            let Some((_, (handle, _))) = self.handles.pop_first() else { return true };
            wheel.cancel(handle);
        }
        self.handles.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shard_has_one_entry_per_thing_and_takes_them_along() {
        let wheel = CoreWheel::new(SlowTime(0));
        let mut timers = ShardTimers::new(ShardId(3), wheel.clone());
        let lease = || TimerKind::Leases(Block::of(LeaseId(1)));
        let wait = TimerKind::Wait(LeaseId(1), Number(4));
        timers.set(SlowTime(1_000_000_000), lease());
        timers.set(SlowTime(9_000_000_000), lease());
        timers.set(SlowTime(1_000_000_000), wait.clone());
        assert_eq!(wheel.len(), 2, "the second time replaces the first");
        assert_eq!(timers.when(&lease()), Some(SlowTime(9_000_000_000)));
        timers.cancel(&wait);
        let mut due = Vec::new();
        assert!(wheel.advance(SlowTime(2_000_000_000), &mut due, 9));
        assert!(due.is_empty(), "{due:?}");
        assert!(wheel.advance(SlowTime(10_000_000_000), &mut due, 9));
        assert_eq!(due.iter().map(|timer| &timer.kind).collect::<Vec<_>>(), [&lease()]);
        timers.fired(&lease());
        timers.set(SlowTime(20_000_000_000), lease());
        timers.set(SlowTime(20_000_000_000), wait.clone());
        assert!(!timers.clear_some(1) && timers.clear_some(1));
        assert!(wheel.is_empty());
    }
}
