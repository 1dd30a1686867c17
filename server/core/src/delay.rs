//! Lock-delays, which keep a place taken although no client holds it, and the limits of semaphores.
//!
//! A lost hold with a lock-delay leaves a *delayed hold* in its place, with its mode, slots and
//! token. So the delayed hold keeps out exactly what the hold kept out. The state machine knows no
//! time: the leader ends each delay by a command that names the lost hold's token, so that a late
//! command cannot end a newer delay.

use alloc::vec::Vec;

use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::event::EventKind;
use leasehold_protocol::ids::{LeaseId, Number, Revision, Token};
use leasehold_protocol::outcome::Outcome;
use leasehold_protocol::shard::{check_key, check_label, check_limit};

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

    pub(crate) fn set_limit(
        &mut self,
        step: &mut Step<'_>,
        key: &[u8],
        limit: u32,
        who: &[u8],
    ) -> Outcome {
        let checked = check_key(key).and(check_label(who)).and(check_limit(limit));
        if let Err(code) = checked {
            return self.refusal(code, Token(0));
        }
        let Some((key, entry)) = self.keys.get_entry(KeyRef::new(key)) else {
            return self.refusal(ErrorCode::NOT_IN_USE, Token(0));
        };
        let (key, floor, former) = (key.clone(), entry.floor, entry.limit);
        if former == 0 {
            return self.refusal(ErrorCode::MODE_MISMATCH, Token(0));
        }
        if former != limit {
            self.raise(step);
            self.set_own(&key, floor, limit);
            let event = EventKind::LimitChanged { key: key.to_vec(), limit, who: who.to_vec() };
            self.emit(step, event);
            let mut keys = alloc::vec![key.clone()];
            self.refuse_all_hopeless(step, &key, limit, &mut keys);
            self.hand_over_all(step, keys);
        }
        Outcome::Changed { token: Token(0), revision: Revision(self.revision) }
    }

    /// Refuses the waits that need more permits than the new limit. Those that exceed the limit of
    /// grants are refused when they are the first in the queue. The caller must then hand over the
    /// keys in `freed`.
    fn refuse_all_hopeless(
        &mut self,
        step: &mut Step<'_>,
        key: &Key,
        limit: u32,
        freed: &mut Vec<Key>,
    ) {
        let entry = self.keys.get(key).expect("the caller knows the key");
        let hopeless = entry.queue.iter().filter(|(_, waiter)| entry.is_hopeless(waiter.mode));
        let hopeless: Vec<(LeaseId, Number)> = hopeless
            .map(|(_, waiter)| (waiter.lease, waiter.number))
            .take(step.grants_left)
            .collect();
        for waiter in hopeless {
            if step.grants_left == 0 {
                break;
            }
            let keys = self.refuse_hopeless(step, waiter, limit);
            step.grants_left = step.grants_left.saturating_sub(keys.len());
            freed.extend(keys);
        }
    }

    /// Refuses a wait that needs more permits than the limit. The caller must then hand over the
    /// returned keys.
    pub(crate) fn refuse_hopeless(
        &mut self,
        step: &mut Step<'_>,
        (lease, number): (LeaseId, Number),
        limit: u32,
    ) -> Vec<Key> {
        let outcome = self.refusal(ErrorCode::PERMITS_ABOVE_LIMIT, Token(limit.into()));
        self.drop_wait(step, lease, number, outcome)
    }
}
