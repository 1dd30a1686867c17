//! Lets a queued acquire of several keys step aside for other acquires of its session.
//!
//! A session has one place in a key's queue. So while one task waits in the cluster for `a` and `c`, a
//! second task cannot ask for `c`. If that task holds `b`, which the holder of `a` wants, all three wait
//! for good, although all keep byte order. The first acquire therefore cancels its wait and starts again.
//!
//! That costs it its places. It waits twice as long each time before it steps aside, so it cannot starve.

use std::time::Duration;

use super::acquire::Op;
use super::{Core, Key, LeaseKey, OpId};
use crate::clock::BootTime;

/// Most waits for busy keys are over sooner.
const FIRST_WAIT: Duration = Duration::from_millis(50);

/// What an acquire remembers about stepping aside.
#[derive(Clone, Copy, Debug)]
pub(super) struct Aside {
    /// When it next checks whether it is in the way.
    pub(super) check_at: BootTime,
    /// How often it has stepped aside.
    count: u8,
    /// Whether its cancel was sent for this purpose.
    pub(super) is_leaving: bool,
    /// The lease in whose lines it has made way, and the last acquire that was waiting there.
    made_way: Option<(LeaseKey, OpId)>,
}

impl Aside {
    pub(super) const NEVER: Self =
        Self { check_at: BootTime::NEVER, count: 0, is_leaving: false, made_way: None };

    fn wait(self) -> Duration {
        FIRST_WAIT * 2_u32.saturating_pow(self.count.into())
    }
}

impl Op {
    fn waits_for_several(&self) -> bool {
        let waits = self.number.is_some() && self.grant.is_none() && !self.is_leaving();
        !self.more.is_empty() && waits
    }
}

impl Core {
    /// Plans the next check of an acquire that the cluster has queued.
    pub(super) fn plan_aside(&mut self, id: OpId) {
        if let Some(op) = self.ops.get_mut(&id).filter(|op| op.waits_for_several()) {
            op.aside.check_at = self.now.after(op.aside.wait());
            self.arm_op(id);
        }
    }

    /// Handles that check. If the acquire is in the way, all such acquires of its session leave together,
    /// because one waiter may need the keys of several.
    pub(super) fn aside_due(&mut self, id: OpId) {
        let op = self.ops.get_mut(&id).expect("the caller looked it up");
        op.aside.check_at = BootTime::NEVER;
        let lease = op.lease;
        self.arm_op(id);
        if !self.is_in_the_way(id) {
            return self.plan_aside(id);
        }
        for other in self.leases[&lease].pending.clone() {
            if self.is_in_the_way(other) {
                self.ops.get_mut(&other).expect("it was checked").aside.is_leaving = true;
                self.start_cancel(other, false);
            }
        }
    }

    /// Whether the session waits for a later key of this acquire, and the client holds a key in between.
    fn is_in_the_way(&self, id: OpId) -> bool {
        let Some(op) = self.ops.get(&id).filter(|op| op.waits_for_several()) else { return false };
        let lines = &self.leases[&op.lease].lines;
        let is_wanted = |key: &&Key| lines.get(*key).is_some_and(|line| !line.waiting.is_empty());
        let first = op.keys().map(|key| &**key).min().unwrap_or_default();
        op.keys().filter(is_wanted).map(|key| &**key).max().is_some_and(|wanted| {
            let is_between = |key: &Key| first <= &**key && &**key < wanted;
            first < wanted && self.ops.any(|it| it.grant.is_some() && it.keys().any(is_between))
        })
    }

    /// Starts an acquire again that has left its queues. The pause lets the others go first.
    pub(super) fn return_from_aside(&mut self, id: OpId) {
        let op = &self.ops[&id];
        let (aside, lease) = (op.aside, op.lease);
        let made_way = self.later_waiters(op, lease).max().map(|last| (lease, last));
        let again = &mut self.restart(id, aside.wait() / 8).aside;
        (again.count, again.made_way) = (aside.count.saturating_add(1), made_way);
    }

    /// Extends that pause until they have had their turn. Otherwise two older acquires could step aside
    /// for each other for ever.
    pub(super) fn stays_aside_until(&self, op: &Op) -> Option<BootTime> {
        let (lease, last) = op.aside.made_way?;
        let later = self.now.after(FIRST_WAIT).min(op.wait_until);
        (later > self.now && self.later_waiters(op, lease).any(|id| id <= last)).then_some(later)
    }

    /// Returns who waits in the lines of an acquire, and only for keys after its first. Its task cannot
    /// hold any of those keys.
    fn later_waiters(&self, op: &Op, lease: LeaseKey) -> impl Iterator<Item = OpId> {
        let first = op.keys().map(|key| &**key).min().unwrap_or_default();
        let lines = op.keys().filter_map(move |key| self.leases.get(&lease)?.lines.get(key));
        let is_later =
            move |id: &OpId| self.ops.get(id).is_some_and(|it| it.keys().all(|key| &**key > first));
        lines.flat_map(|line| line.waiting.iter().copied()).filter(is_later)
    }

    /// Lets others pass the waiters that an acquire has displaced, by returning to its place in line.
    pub(super) fn reconsider_lines(&mut self, id: OpId) {
        let Some(key) = self.ops.get(&id).filter(|op| op.aside.count > 0).map(|op| op.lease) else {
            return;
        };
        let pending = self.leases.get(&key).into_iter().flat_map(|lease| lease.pending.iter());
        let several = pending.map(|id| &self.ops[id]).filter(|op| !op.more.is_empty());
        let lines: std::collections::BTreeSet<Key> =
            several.flat_map(|op| op.keys().cloned()).collect();
        for line in lines {
            self.next_turns(key, line);
        }
    }
}
