//! A switch-over asks whether a waiter is alive, and the program itself must answer.
//!
//! The question is a `resync` with a text of its own, and the answer is the acquire, sent again. The core holds
//! that back until its owner has seen the program run. It must not do so for ever, because a waiter that
//! is not registered never learns of its grant. The leader asks twice, so that this late copy proves nothing.

use std::time::Duration;

use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::LeaseId;
use leasehold_protocol::reply::{ROLL_CALL, ROLL_CALL_MS, Reply};

use super::acquire::Op;
use super::transport::Refusal;
use super::{Core, Event, OpId};
use crate::clock::BootTime;

const ANSWER_TIME: Duration = Duration::from_millis(ROLL_CALL_MS);
const HELD_BACK: Duration = Duration::from_millis(ROLL_CALL_MS * 4 / 3);

/// The latest roll call of an acquire.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RollCall {
    Open,
    /// That sign of life also answers the further calls until this time.
    AnsweredUntil(BootTime),
}

impl RollCall {
    pub(super) const NONE: Self = Self::AnsweredUntil(BootTime(0));
}

pub(super) fn is_roll_call(refusal: &Refusal) -> bool {
    matches!(&refusal.reply, Reply::Error(it) if it.code == ErrorCode::RESYNC && it.message == ROLL_CALL)
}

impl Core {
    pub(super) fn roll_called(&mut self, id: OpId, refusal: &Refusal) {
        let Some(op) = self.ops.get_mut(&id) else { return };
        let is_answered =
            matches!(op.roll_call, RollCall::AnsweredUntil(until) if self.now < until);
        if is_answered {
            self.transport.retry_after(refusal, Duration::ZERO);
        } else {
            self.transport.retry_after(refusal, HELD_BACK);
            op.roll_call = RollCall::Open;
            self.events.push_back(Event::RollCall { op: id });
        }
    }

    pub(crate) fn has_roll_call(&self, id: OpId) -> bool {
        self.ops.get(&id).is_some_and(|op| op.roll_call == RollCall::Open)
    }

    /// Answers the coming roll calls of a lease, because the program itself asks for that switch-over. It may
    /// wait for the outcome, and look at its request only afterwards.
    pub(crate) fn vouch_for(&mut self, now: BootTime, successor: LeaseId, key: &[u8]) {
        let is_meant = |op: &Op| {
            *op.key == *key && self.leases.get(&op.lease).is_some_and(|it| it.id == Some(successor))
        };
        for id in self.ops.ids(|op| is_meant(op)) {
            self.answer_roll_call(now, id);
            if let Some(op) = self.ops.get_mut(&id) {
                // The request may first have to find a new leader.
                op.roll_call = RollCall::AnsweredUntil(now.after(2 * ANSWER_TIME));
            }
        }
    }

    /// Call it on a thread of the program, after `Event::RollCall`.
    pub(crate) fn answer_roll_call(&mut self, now: BootTime, id: OpId) {
        self.tick(now);
        let Some(op) = self.ops.get_mut(&id).filter(|op| op.roll_call == RollCall::Open) else {
            return;
        };
        op.roll_call = RollCall::AnsweredUntil(self.now.after(ANSWER_TIME));
        if let Some(exchange) = op.exchange {
            self.transport.retry_now(exchange);
        }
    }
}
