//! Lock-delays, which keep a place taken although no client holds it.
//!
//! A lost hold with a lock-delay leaves a *delayed hold* in its place, with its mode, slots and
//! token. So the delayed hold keeps out exactly what the hold kept out. The state machine knows no
//! time: the leader ends each delay by a command that names the lost hold's token, so that a late
//! command cannot end a newer delay.

use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::event::EventKind;
use leasehold_protocol::ids::Token;
use leasehold_protocol::outcome::Outcome;

use crate::blob::{Key, KeyRef};
use crate::digest;
use crate::state::{State, Step};
use crate::table::{DelayedHold, Hold};

impl State {
    /// Begins the lock-delay of a lost hold by leaving a delayed hold in its place. The caller has
    /// already removed the hold from its key and returned its slots.
    pub(crate) fn begin_delay(&mut self, step: &mut Step<'_>, key: &Key, hold: &Hold) {
        let (token, delay_ms) = (hold.token, hold.delay_ms);
        let lost = DelayedHold { mode: hold.mode, slots: hold.slots.clone(), delay_ms };
        self.sum.add(digest::delayed_hold(key, token, &lost));
        self.claims += 1;
        self.delays.insert(token.0, (key.clone(), delay_ms));
        let entry = self.keys.entry_mut(key).expect("a held key is in the table");
        entry.taken.put(lost.slots.as_slice());
        entry.delayed.insert(token.0, lost);
        self.emit(step, EventKind::DelayBegan { key: key.to_vec(), token, delay_ms });
    }

    pub(crate) fn end_delay(&mut self, step: &mut Step<'_>, key: &[u8], token: Token) -> Outcome {
        let found = self.keys.get_entry(KeyRef::new(key));
        let found = found.filter(|(_, entry)| entry.delayed.get(&token.0).is_some());
        let Some(key) = found.map(|(key, _)| key.clone()) else {
            return self.refusal(ErrorCode::NOT_DELAYED, Token(0));
        };
        let revision = self.raise(step);
        let entry = self.keys.entry_mut(&key).expect("it was found");
        let lost = entry.delayed.remove(&token.0).expect("it was found");
        entry.taken.give_back(lost.slots.as_slice());
        self.sum.sub(digest::delayed_hold(&key, token, &lost));
        self.claims -= 1;
        self.delays.remove(&token.0);
        self.emit(step, EventKind::DelayEnded { key: key.to_vec(), token });
        self.hand_over(step, &key);
        Outcome::Changed { token, revision }
    }
}
