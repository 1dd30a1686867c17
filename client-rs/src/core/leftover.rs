//! Acquires that meet a leftover: a hold of their own lease that this client has already lost.
//!
//! A forced hold ends for its client before it ends in the cluster. Until then the cluster refuses
//! the lease another hold of the key, and a place in its queue. So an acquire that may wait pauses
//! here, and is sent again under a new number.
//!
//! Releasing the leftover would be quicker, but would skip its lock-delay and report it as released.

use std::time::Duration;

use leasehold_protocol::error::ErrorCode;

use super::acquire::Wait;
use super::{Core, OpId};
use crate::clock::BootTime;

/// The cluster usually follows within 200 ms. After a change of leader it can take a whole TTL, so
/// the pauses grow with the time that the acquire has waited.
const PAUSE_MIN: Duration = Duration::from_millis(20);
const PAUSE_MAX: Duration = Duration::from_secs(1);

impl Core {
    /// Returns whether a refusal of an acquire that may wait is due to a leftover.
    pub(super) fn meets_leftover(&self, id: OpId, refusal: ErrorCode) -> bool {
        let op = &self.ops[&id];
        if op.tries_once() || ![ErrorCode::ALREADY_HELD, ErrorCode::HOLD_FORCED].contains(&refusal)
        {
            return false;
        }
        // A reentrant acquire can also be refused because of a hold that is valid.
        let lines = op.keys().filter_map(|key| self.leases[&op.lease].lines.get(key));
        let mut ahead = lines.flat_map(|line| &line.ahead).filter_map(|other| self.ops.get(other));
        !ahead.any(|other| other.grant.is_some())
    }

    /// Plans the next attempt of an acquire that has met a leftover.
    pub(super) fn wait_for_leftover(&mut self, id: OpId) {
        let op = self.ops.get_mut(&id).expect("the caller looked it up");
        let waited = self.now.since(*op.refused_at.get_or_insert(self.now));
        let again_at = self.now.after((waited / 4).clamp(PAUSE_MIN, PAUSE_MAX));
        (op.number, op.again_at) = (None, Some(again_at));
        if op.wait == Wait::Unlimited {
            op.deadline = BootTime::NEVER;
        }
        // The refusal may have come through a cancel. Its own answer must not end the next attempt.
        let unanswered = op.exchange.take();
        self.kill(unanswered);
        self.arm_op(id);
    }

    /// Sends an acquire again if its pause is over, and returns whether it was.
    pub(super) fn end_pause(&mut self, id: OpId) -> bool {
        let (op, now) = (self.ops.get_mut(&id).expect("the caller looked it up"), self.now);
        let is_due = op.again_at.take_if(|at| *at <= now && now < op.wait_until).is_some();
        if is_due {
            if op.wait == Wait::Unlimited {
                op.deadline = now.after(self.timing.call);
            }
            self.arm_op(id);
            self.try_send(id);
        }
        is_due
    }
}
