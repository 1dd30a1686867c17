//! Continues the hand-overs that are too long for one command (`leasehold_core::GRANTS_MAX`).
//!
//! The leader proposes `HandOver` as long as the state lists deferred keys, one command at a time, so
//! that the commands of clients get their turn in between. The list is replicated, so a new leader
//! continues where the former one stopped.

use std::cell::Cell;
use std::rc::Rc;

use leasehold_protocol::command::Command;
use openraft::AsyncRuntime;

use super::Shard;
use super::expire::RETRY_AFTER;
use crate::env::Env;

/// Whether a `HandOver` is proposed and not yet answered.
#[derive(Default)]
pub(super) struct HandsOver(Cell<bool>);

impl<E: Env> Shard<E> {
    /// Proposes `HandOver` if it is needed and not yet proposed.
    pub(super) fn continue_hand_over(self: &Rc<Self>) {
        let Some(leadership) = self.leads() else { return };
        if !self.state.borrow().has_deferred() || self.hands_over.0.replace(true) {
            return;
        }
        let shard = Rc::clone(self);
        self.propose_internal(leadership, Command::HandOver, move |outcome| {
            shard.hands_over.0.set(false);
            if outcome.is_ok() {
                return shard.continue_hand_over();
            }
            // If it is applied nevertheless, one more does no harm.
            let _detached = E::Rt::spawn(async move {
                E::Rt::sleep(shard.scaled(RETRY_AFTER)).await;
                shard.continue_hand_over();
            });
        });
    }
}
