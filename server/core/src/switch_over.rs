//! A planned switch-over: a chosen waiter moves to the front of its queue, and the holder is asked to
//! release. From there on it is an ordinary hand-over, so the state needs nothing new.

use alloc::vec::Vec;

use leasehold_protocol::command::Level;
use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::{LeaseId, Mode, Number, Revision, Token};
use leasehold_protocol::limits::PAGE_LEN_MAX;
use leasehold_protocol::outcome::Outcome;
use leasehold_protocol::shard::{check_label, check_reason};

use crate::blob::{Key, KeyRef};
use crate::digest;
use crate::state::{State, Step};

impl State {
    /// Returns the number of the successor's acquire, or the outcome of a switch-over that would change
    /// nothing.
    pub fn plan_switch_over(
        &self,
        key: &[u8],
        token: Token,
        successor: LeaseId,
    ) -> Result<Number, Outcome> {
        let refusal = |code| self.refusal(code, self.present_token(key));
        let entry = self.keys.get(&KeyRef::new(key).to_key());
        let entry = entry.ok_or_else(|| refusal(ErrorCode::NOT_OWNER))?;
        // The answer to an earlier attempt may have been lost.
        if let Some(hold) = entry.holds.get(&successor) {
            return Err(Outcome::Changed { token: hold.token, revision: Revision(self.revision) });
        }
        let (_, hold) = entry.hold_of_token(token).ok_or_else(|| refusal(ErrorCode::NOT_OWNER))?;
        // This bounds the work of one command.
        let mut first = entry.queue.iter().take(PAGE_LEN_MAX as usize);
        let found = first.find(|(_, waiter)| waiter.lease == successor);
        let (_, waiter) = found.ok_or_else(|| refusal(ErrorCode::NOT_QUEUED))?;
        // Otherwise one release might not be enough for the successor.
        if hold.mode != Mode::EXCLUSIVE || waiter.parts > 1 {
            return Err(refusal(ErrorCode::BAD_COMBINATION));
        }
        Ok(waiter.number)
    }

    pub(crate) fn switch_over(
        &mut self,
        step: &mut Step<'_>,
        (key, token): (&[u8], Token),
        (who, why): (&[u8], &[u8]),
        within_ms: u32,
        successor: LeaseId,
    ) -> Outcome {
        let known = if self.level == Level::V1 { Err(ErrorCode::NOT_READY) } else { Ok(()) };
        if let Err(code) = known.and(check_label(who)).and(check_reason(why)) {
            return self.refusal(code, Token(0));
        }
        if let Err(outcome) = self.plan_switch_over(key, token, successor) {
            return outcome;
        }
        let (held, holder, _) = self.asked_of(key, token).expect("the plan has found the hold");
        if self.move_to_front(&held, successor) {
            // So the request is reported even if its texts are those of the last one.
            self.edit_hold(&held, holder, |hold| hold.asked = None);
        }
        self.ask_yield(step, key, token, (who, why), within_ms)
    }

    /// Each waiter ahead moves back by one place. None of them loses a reservation, because a key that is
    /// held exclusively has none. Returns whether there was any waiter ahead.
    fn move_to_front(&mut self, key: &Key, lease: LeaseId) -> bool {
        let entry = self.keys.entry_mut(key).expect("a key with a waiter is in the table");
        let last = *entry.places.get(&lease).expect("a waiting lease has a place");
        let places = entry.queue.iter().map(|(place, _)| *place);
        let places: Vec<u64> = places.take_while(|place| *place <= last).collect();
        let mut waiters = Vec::new();
        for &place in &places {
            let waiter = entry.queue.remove(&place).expect("a place has a waiter");
            self.sum.sub(digest::waiter(key, place, &waiter));
            waiters.push((waiter, self.turns.is_dormant(key, place)));
        }
        waiters.rotate_right(1);
        for (&place, (waiter, is_dormant)) in places.iter().zip(waiters) {
            self.sum.add(digest::waiter(key, place, &waiter));
            self.turns.set_dormant(key, place, is_dormant);
            entry.places.insert(waiter.lease, place);
            entry.queue.insert(place, waiter);
        }
        places.len() > 1
    }
}
