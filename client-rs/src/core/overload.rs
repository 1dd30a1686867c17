//! The time limits of acquires that wait for room, in the transport's backlog or in their lease's window.
//!
//! The call timeout guards against a cluster that does not answer. So for an acquire without a limit, it
//! does not run out while the cluster answers the acquires ahead. All other acquires keep their deadlines.
//!
//! An acquire whose limit ends before its turn is in *overtime*: it still gets one attempt, so that a short
//! limit can win a free key. A refusal ends the overtime, because no turn would come soon.

use std::time::Duration;

use leasehold_protocol::error::ErrorCode;

use super::acquire::{Op, Wait};
use super::exchange::Owner;
use super::transport::{Class, Exchange, Refusal};
use super::{Core, OpId};
use crate::clock::BootTime;
use crate::error::Failure;

/// An acquire that has waited is sent only if it has this share of the call timeout left. In a long queue,
/// every acquire would otherwise be sent just before its deadline, and none would succeed.
const LAST_SHARE: u32 = 20;
/// At most this, because a patient acquire has only a second after its limit.
const LAST_MAX: Duration = Duration::from_millis(500);

impl Core {
    /// Returns when the requests ahead of an acquire last moved, if it waits for room.
    fn backlog_moved_at(&self, op: &Op) -> Option<BootTime> {
        let lease = self.leases.get(&op.lease)?;
        let waits_for_room = match op.exchange.or(lease.opening) {
            Some(id) => self.exchange(id)?.is_backlogged(),
            None => op.number.is_none() && lease.numbers.is_window_full(),
        };
        let class = if lease.opening.is_some() { Class::Setup } else { Class::Blocking };
        waits_for_room.then(|| self.transport.queue_moved_at(lease.shard, class))
    }

    /// Gives an acquire at its deadline more time, if it only waits for room. Returns whether it did.
    pub(super) fn outwaits_backlog(&mut self, id: OpId) -> bool {
        let op = &self.ops[&id];
        let Some(moved_at) = self.backlog_moved_at(op) else { return false };
        let deadline = moved_at.after(self.timing.call);
        if op.wait != Wait::Unlimited || deadline <= self.now {
            return false;
        }
        self.ops.get_mut(&id).expect("looked up above").deadline = deadline;
        self.arm_op(id);
        true
    }

    /// Ensures that an acquire which is about to be sent has time for its answer.
    #[inline]
    pub(super) fn check_time_left(&mut self, id: OpId) -> Result<(), Failure> {
        let Some(op) = self.ops.get(&id) else { return Ok(()) };
        if op.timeline.sends > 0 || op.begun == self.now {
            return Ok(());
        }
        let has_limit = op.wait != Wait::Unlimited;
        let needed = if has_limit {
            (self.timing.call / LAST_SHARE).min(LAST_MAX)
        } else {
            self.timing.call / 2
        };
        if op.deadline >= self.now.after(needed) {
            return Ok(());
        }
        let shard = self.leases[&op.lease].shard;
        let moved_at = self.transport.queue_moved_at(shard, Class::Blocking);
        let has_waited = op.begun < moved_at;
        if has_waited && has_limit {
            return Err(self.transport.queue_failure(shard, Class::Blocking));
        }
        if has_waited && !op.abandoned {
            let deadline = op.deadline.max(moved_at.after(self.timing.call));
            self.ops.get_mut(&id).expect("looked up above").deadline = deadline;
            self.arm_op(id);
        }
        Ok(())
    }

    /// Returns an acquire if its limit has ended, and nothing is ending the acquire yet.
    fn in_overtime(&self, id: OpId) -> Option<&Op> {
        let op = self.ops.get(&id)?;
        let is_open = !op.abandoned && !op.is_leaving() && op.grant.is_none();
        (is_open && op.has_waited_enough() && matches!(op.wait, Wait::For(_))).then_some(op)
    }

    fn awaits_turn_in_overtime(&self, id: OpId) -> bool {
        let is_untried = |op: &Op| op.timeline.sends == 0 && self.backlog_moved_at(op).is_some();
        self.in_overtime(id).is_some_and(is_untried)
    }

    /// Call it when the limit of an acquire has ended.
    pub(super) fn note_overtime(&mut self, id: OpId) {
        while self.overtime.front().is_some_and(|first| !self.awaits_turn_in_overtime(*first)) {
            self.overtime.pop_front();
        }
        if self.awaits_turn_in_overtime(id) {
            self.overtime.push_back(id);
        }
    }

    /// Ends the overtime of an acquire that was refused, and after a refusal for load that of all others.
    pub(super) fn end_overtime(&mut self, owner: Owner, refusal: &Refusal) {
        let holds_up_acquires = matches!(owner, Owner::Acquire(_) | Owner::Open(_))
            && self.exchange(refusal.answer.id).is_some_and(Exchange::is_throttled);
        if let Owner::Acquire(id) = owner
            && self.in_overtime(id).is_some()
        {
            if self.is_kept_out(Some(refusal.answer.id)) {
                self.give_up(id, Some(refusal.why.clone()));
            } else {
                self.start_cancel(id, false);
            }
        }
        while holds_up_acquires && let Some(id) = self.overtime.pop_front() {
            if self.awaits_turn_in_overtime(id) {
                self.give_up(id, Some(refusal.why.clone()));
            }
        }
    }

    /// Ends an acquire without a cancel, because it `is_unsent`.
    pub(super) fn withdraw_unsent(&mut self, id: OpId) {
        let exchange = self.ops[&id].exchange.expect("it is in the backlog");
        self.transport.finish_soon(exchange, Err(Failure::of(ErrorCode::CANCELLED)));
    }

    /// Whether an acquire has its number, but waits in the backlog for its first attempt.
    pub(super) fn is_unsent(&self, id: OpId) -> bool {
        let exchange = self.ops[&id].exchange.and_then(|id| self.exchange(id));
        exchange.is_some_and(Exchange::is_unsent)
    }
}
