//! How holds are released by their clients or forced to end by an operator.

use alloc::rc::Rc;

use leasehold_protocol::command::ArchivedCaller;
use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::event::{EndReason, EventKind};
use leasehold_protocol::ids::{LeaseId, Number, Revision, Secret, Token};
use leasehold_protocol::outcome::Outcome;
use leasehold_protocol::shard::{check_label, check_reason};

use crate::blob::{Blob, Key, KeyRef, check_key};
use crate::digest;
use crate::memory::Kind;
use crate::retry::{RESERVED, check_acks, print_of_release};
use crate::state::{State, Step};
use crate::table::{Asked, Forced, Hold, KeyState};

impl State {
    pub(crate) fn release(
        &mut self,
        step: &mut Step<'_>,
        caller: &ArchivedCaller,
        key: &[u8],
        token: Token,
    ) -> Outcome {
        if let Err(code) = check_acks(caller).and(check_key(key)) {
            return self.refusal(code, Token(0));
        }
        let print = print_of_release(key, token);
        let ticket = match self.admit(step, caller, Kind::Release, print) {
            Ok(ticket) => ticket,
            Err(outcome) => return outcome,
        };
        let Some((key, hold)) = self.held_by(key, ticket.lease, token) else {
            // A release needs no right on the key, so its refusal says nothing about the key.
            return self.remember_refusal(step, ticket, ErrorCode::NOT_OWNER, Token(0));
        };
        let (key, first) = (key.clone(), hold.number);
        // The hold ends with its last entry.
        let (acquire, outcome) = if hold.again.is_empty() {
            self.end_hold(step, &key, ticket.lease, (EndReason::Released, false));
            (first, Outcome::Released { token, revision: Revision(self.revision) })
        } else {
            let acquire = Number(ticket.number.0.saturating_sub(RESERVED));
            self.leave(step, &key, ticket.lease, acquire).expect("it has several entries")
        };
        self.remember_release(ticket, acquire, outcome)
    }

    /// Releases a hold that has a lease of its own. A retry cannot be recognised, because that
    /// lease ended with the hold: it is answered `lease_dead`, which a client that wanted to
    /// release treats as success.
    pub(crate) fn release_own(
        &mut self,
        step: &mut Step<'_>,
        lease: LeaseId,
        secret: &Secret,
        key: &[u8],
        token: Token,
    ) -> Outcome {
        let checked = check_key(key).and_then(|()| self.authenticate(lease, secret));
        if let Err(code) = checked {
            return self.refusal(code, Token(0));
        }
        let own = self.leases.get(&lease).is_some_and(|lease| lease.own);
        let Some(held) = self.key_held_by(key, lease, token).filter(|_| own) else {
            return self.refusal(ErrorCode::NOT_OWNER, Token(0));
        };
        self.end_hold(step, &held, lease, (EndReason::Released, false));
        Outcome::Released { token, revision: Revision(self.revision) }
    }

    pub(crate) fn force_release(
        &mut self,
        step: &mut Step<'_>,
        key: &[u8],
        token: Token,
        (who, why): (&[u8], &[u8]),
        now: bool,
    ) -> Outcome {
        let checked = check_key(key).and(check_label(who)).and(check_reason(why));
        if let Err(code) = checked {
            return self.refusal(code, Token(0));
        }
        let Some((key, holder, forced)) = self.hold_of(key, token) else {
            return self.refusal(ErrorCode::NOT_OWNER, self.present_token(key));
        };
        if now {
            self.raise_version(holder);
            let reason = EndReason::Forced { who: who.to_vec(), why: why.to_vec() };
            self.end_hold(step, &key, holder, (reason, false));
        } else if forced.is_none() {
            let forced = Forced { who: Blob::new(who), why: Blob::new(why) };
            self.mark_forced(step, &key, holder, forced);
        }
        Outcome::Forced { token, passed_on: now, revision: Revision(self.revision) }
    }

    /// Marks a hold as forced. Once its client has read the mark, it must not extend the hold any
    /// more.
    fn mark_forced(&mut self, step: &mut Step<'_>, key: &Key, holder: LeaseId, forced: Forced) {
        self.raise(step);
        self.raise_version(holder);
        let entry = self.keys.entry_mut(key).expect("a held key is in the table");
        let hold = entry.holds.get_mut(&holder).expect("the caller knows the hold");
        let (who, why) = (forced.who.as_slice().to_vec(), forced.why.as_slice().to_vec());
        self.sum.sub(digest::hold(key, holder, hold));
        hold.forced = Some(Rc::new(forced));
        self.sum.add(digest::hold(key, holder, hold));
        let token = hold.token;
        self.forced.insert(token.0, (key.clone(), holder));
        let event = EventKind::ForcedPending { key: key.to_vec(), lease: holder, token, who, why };
        self.emit(step, event);
    }

    pub(crate) fn end_forced(&mut self, step: &mut Step<'_>, key: &[u8], token: Token) -> Outcome {
        let Some((key, holder, Some(forced))) = self.hold_of(key, token) else {
            return self.refusal(ErrorCode::NOT_OWNER, self.present_token(key));
        };
        self.end_hold(step, &key, holder, (forced.reason(), true));
        Outcome::Forced { token, passed_on: true, revision: Revision(self.revision) }
    }

    /// Returns the hold of a key under a token: shared key, holder, and the last request to yield
    /// it.
    pub(crate) fn asked_of(
        &self,
        key: &[u8],
        token: Token,
    ) -> Option<(Key, LeaseId, Option<Rc<Asked>>)> {
        let (key, entry) = self.keys.get_entry(KeyRef::new(key))?;
        let (holder, hold) = entry.hold_of_token(token)?;
        Some((key.clone(), holder, hold.asked.clone()))
    }

    /// Returns the token of a key's first holder, or 0.
    pub fn present_token(&self, key: &[u8]) -> Token {
        self.keys.get(KeyRef::new(key)).map_or(Token(0), KeyState::present_token)
    }

    /// Returns the shared key if this lease holds it under this token.
    pub(crate) fn key_held_by(&self, key: &[u8], lease: LeaseId, token: Token) -> Option<Key> {
        self.held_by(key, lease, token).map(|(key, _)| key.clone())
    }

    fn held_by(&self, key: &[u8], lease: LeaseId, token: Token) -> Option<(&Key, &Hold)> {
        let (key, entry) = self.keys.get_entry(KeyRef::new(key))?;
        entry.holds.get(&lease).filter(|hold| hold.token == token).map(|hold| (key, hold))
    }

    /// Returns the hold of a key under a token: shared key, holder, and whether and why it is
    /// forced.
    fn hold_of(&self, key: &[u8], token: Token) -> Option<(Key, LeaseId, Option<Rc<Forced>>)> {
        let (key, entry) = self.keys.get_entry(KeyRef::new(key))?;
        let (holder, hold) = entry.hold_of_token(token)?;
        Some((key.clone(), holder, hold.forced.clone()))
    }
}
