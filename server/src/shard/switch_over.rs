//! Proposes a switch-over only after its successor has shown that it is alive.
//!
//! The next renewal could be minutes away, so the leader holds a *roll call*: whichever node has the
//! successor's wait answers it with `resync`. A living client then sends its acquire again
//! under the same number, and so keeps its place. The roll is called twice, because one copy may have other
//! causes: a new connection, or a library that has stopped waiting for its hung program after an earlier call.
//!
//! No hold has the token 0, so a request with it is always refused. It gets its roll call first, by which
//! a client can tell a dead waiter from a living one without changing anything.

use std::rc::Rc;
use std::time::Duration;

use leasehold_protocol::codec;
use leasehold_protocol::command::Command;
use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::{NodeId, Token};
use leasehold_protocol::outcome::Outcome;
use leasehold_protocol::reply::{ErrorReply, ROLL_CALL_MS};
use openraft::AsyncRuntime;

use super::Shard;
use super::slot::Slot;
use super::waits::WaitName;
use crate::env::channels::Notify;
use crate::env::{Clock, Env, within};

const ANSWER_TIME: Duration = Duration::from_millis(ROLL_CALL_MS);

/// Wakes the switch-overs that wait for their successors.
#[derive(Default)]
pub(super) struct RollCalls {
    resent: Notify,
}

impl RollCalls {
    /// Notes that a waiting acquire has reached this leader again.
    pub(super) fn heard(&self) {
        self.resent.notify_all();
    }
}

impl<E: Env> Shard<E> {
    pub(super) fn switch_over(self: &Rc<Self>, command: Command, slot: Slot) {
        let Some(room) = self.room() else { return self.refuse(slot, ErrorCode::BUSY) };
        let shard = Rc::clone(self);
        let _detached = E::Rt::spawn(async move {
            let time = slot.deadline.since(shard.clock.now());
            match within::<E, _>(time, shard.check_successor(&command)).await {
                Some(Ok(None)) => {
                    shard.log_switch_over(&command);
                    shard.push(command, slot);
                }
                Some(Ok(Some(outcome))) => shard.finish(slot, outcome, NodeId(0)),
                Some(Err(refusal)) => shard.refuse_with(slot, refusal),
                None => shard.refuse(slot, shard.too_late()),
            }
            drop(room);
        });
    }

    /// Returns the outcome if there is nothing to propose.
    async fn check_successor(
        self: &Rc<Self>,
        command: &Command,
    ) -> Result<Option<Outcome>, ErrorReply> {
        let Command::SwitchOver { key, token, successor, .. } = command else { return Ok(None) };
        let refusal = |code: ErrorCode| ErrorReply::new(code, code.text());
        let leadership = self.leads().ok_or_else(|| refusal(ErrorCode::NOT_LEADER))?;
        let is_trial = *token == Token(0);
        // A deposed leader would judge an old state, and hear from no waiter.
        let plan = async || {
            self.barrier(leadership, 0).await.map_err(refusal)?;
            let state = self.state.borrow();
            let token = if is_trial { state.present_token(key) } else { *token };
            Ok(state.plan_switch_over(key, token, *successor))
        };
        let number = match plan().await? {
            Ok(number) => number,
            Err(outcome) => return Ok(Some(outcome)),
        };
        if self.answers_roll_call((*successor, number)).await {
            return Ok(self.state.borrow().plan_switch_over(key, *token, *successor).err());
        }
        match plan().await? {
            Err(granted @ Outcome::Changed { .. }) => Ok(Some(granted)),
            _ => Err(refusal(ErrorCode::SUCCESSOR_SILENT)),
        }
    }

    async fn answers_roll_call(&self, wait: WaitName) -> bool {
        let twice = async {
            self.call_roll(wait).await;
            self.call_roll(wait).await;
        };
        within::<E, _>(ANSWER_TIME, twice).await.is_some()
    }

    /// Returns when the waiter has answered.
    async fn call_roll(&self, wait: WaitName) {
        let copies = || self.waits.borrow().resent(wait).map(|it| it.copies);
        let before = copies();
        let call = async {
            self.group.call_roll(codec::encode(&wait)).await;
            std::future::pending::<()>().await;
        };
        E::Rt::select2(self.roll_calls.resent.until(|| copies() > before), call).await;
    }

    pub(super) fn listen_for_roll_calls(self: &Rc<Self>) {
        let shard = Rc::downgrade(self);
        self.group.on_roll_call(Box::new(move |body| {
            if let (Some(shard), Ok(wait)) = (shard.upgrade(), codec::decode(body)) {
                shard.waits.borrow_mut().send_back(wait);
            }
        }));
    }
}
