//! The time limits of acquires that wait for room, in the transport's backlog or in their lease's window.
//!
//! The call timeout guards against a cluster that does not answer. So for an acquire without a limit, it
//! does not run out while the cluster answers the acquires ahead. All other acquires keep their deadlines.

use std::time::Duration;

use leasehold_protocol::error::ErrorCode;

use super::acquire::{Op, Wait};
use super::transport::{Class, Exchange, backlog_failure};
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
        let is_late = op.deadline < self.now.after(needed);
        let has_waited = || {
            op.begun < self.transport.queue_moved_at(self.leases[&op.lease].shard, Class::Blocking)
        };
        if is_late && has_waited() {
            if has_limit {
                return Err(backlog_failure());
            }
            self.wait_out(id, Duration::ZERO);
        }
        Ok(())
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
