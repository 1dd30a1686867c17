//! A switch-over asks whether a waiter is alive, and the program itself must answer.
//!
//! The question is a `resync` with a text of its own, and the answer is the acquire, sent again. The core holds
//! that back until its owner has seen the program run. It must not do so for ever, because a waiter that
//! is not registered never learns of its grant. The leader asks twice, so that this late copy proves nothing.

use std::time::Duration;

use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::reply::{ROLL_CALL, ROLL_CALL_MS, Reply};

use super::state::Op;
use super::waiting::RollCall;
use crate::clock::BootTime;
use crate::core::context::Context;
use crate::core::event::Event;
use crate::core::transport::Refusal;

const ANSWER_TIME: Duration = Duration::from_millis(ROLL_CALL_MS);
const HELD_BACK: Duration = Duration::from_millis(ROLL_CALL_MS * 4 / 3);

pub(crate) fn is_roll_call(refusal: &Refusal) -> bool {
    matches!(&refusal.reply, Reply::Error(it) if it.code == ErrorCode::RESYNC && it.message == ROLL_CALL)
}

impl Op {
    pub(crate) fn roll_called(&mut self, cx: &mut Context, refusal: &Refusal) {
        if matches!(self.wait.roll_call, RollCall::AnsweredUntil(until) if cx.now < until) {
            cx.transport.retry_after(refusal, Duration::ZERO);
        } else {
            cx.transport.retry_after(refusal, HELD_BACK);
            self.wait.roll_call = RollCall::Open;
            cx.events.push_back(Event::RollCall { op: self.id });
        }
    }

    pub(crate) fn has_roll_call(&self) -> bool {
        self.wait.roll_call == RollCall::Open
    }

    pub(crate) fn answer_roll_call(&mut self, cx: &mut Context) {
        if !self.has_roll_call() {
            return;
        }
        self.wait.roll_call = RollCall::AnsweredUntil(cx.now.after(ANSWER_TIME));
        if let Some(exchange) = self.exchange() {
            cx.transport.retry_now(exchange);
        }
    }

    /// Answers the roll calls of a switch-over that is about to be requested.
    pub(crate) fn vouch(&mut self, now: BootTime) {
        // The request may first have to find a new leader.
        self.wait.roll_call = RollCall::AnsweredUntil(now.after(2 * ANSWER_TIME));
    }
}
