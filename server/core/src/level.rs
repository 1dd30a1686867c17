//! The switch to later rules (docs/contributing/DECISIONS.md#new-rules-start-with-a-command).

use alloc::vec::Vec;

use leasehold_protocol::command::Level;
use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::Token;
use leasehold_protocol::outcome::Outcome;

use crate::state::{State, Step};

impl State {
    /// Returns the rules by which commands are applied.
    pub fn level(&self) -> Level {
        self.level
    }

    pub(crate) fn raise_level(&mut self, step: &mut Step<'_>, to: Level) -> Outcome {
        if to <= self.level {
            return self.refusal(ErrorCode::ALREADY_BEGUN, Token(0));
        }
        let revision = self.raise(step);
        let former = core::mem::replace(&mut self.level, to);
        if former == Level::V1 {
            self.order_present_waiters(step);
        }
        Outcome::Changed { token: Token(0), revision }
    }

    /// Applies the rules of `Level::V2` to the present waiters too, which ends their deadlocks.
    fn order_present_waiters(&mut self, step: &mut Step<'_>) {
        let mut keys = Vec::new();
        for (key, entry) in self.keys.iter() {
            let joint = || entry.queue.iter().map(|(_, waiter)| waiter).filter(|it| it.parts > 1);
            for waiter in joint().filter(|waiter| waiter.part == 0) {
                self.begin_turns(waiter.lease, waiter.number);
            }
            keys.extend(joint().next().map(|_| key));
        }
        self.hand_over_all(step, keys);
    }
}
