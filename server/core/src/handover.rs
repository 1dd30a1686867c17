//! The queues at work: granting, ending holds and waits, and handing keys over.
//!
//! Whenever a function here removes a hold or a waiter, `hand_over` of its key follows in the same
//! step, so that between two commands no queue has a satisfiable head, except those of `deferred`.
//! The events of a step are in this order: what ended, then what was granted because of it.

use alloc::vec::Vec;
use core::slice::from_ref;

use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::event::{EndReason, EventKind};
use leasehold_protocol::ids::{HoldSetVersion, LeaseId, Mode, Number, Revision, Token};
use leasehold_protocol::outcome::{Grant, Outcome};

use crate::blob::{Blob, Key};
use crate::change::{EndedHold, What};
use crate::digest;
use crate::state::{State, Step, TOKEN_MAX};
use crate::table::{Claim, ClaimId, Hold, KeyState, Lease, Waiter};

impl State {
    /// Turns an acquire into a hold. The key must be in the table and admit it, and it must not be
    /// in a queue any more. `limit` is the key's number of permits, 0 for a lock.
    pub(crate) fn grant(
        &mut self,
        step: &mut Step<'_>,
        key: &Key,
        limit: u32,
        acquire: Waiter,
    ) -> Grant {
        let (before, holder) = self.begin_grant(step, &acquire, [(key, acquire.part)]);
        let (token, floor) = self.take_place(step, key, limit, holder, acquire);
        self.told_grant(holder, (token, floor), before)
    }

    /// Like `grant`, for an acquire of several keys. Each part is a key, its limit and the waiter.
    pub(crate) fn grant_all(
        &mut self,
        step: &mut Step<'_>,
        parts: Vec<(Key, u32, Waiter)>,
    ) -> Grant {
        let keys = parts.iter().map(|(key, _, waiter)| (key, waiter.part));
        let (before, holder) = self.begin_grant(step, &parts[0].2, keys);
        let mut first = None;
        for (key, limit, waiter) in parts {
            self.ensure_entry(&key, limit);
            let place = self.take_place(step, &key, limit, holder, waiter);
            first = first.or(Some(place));
        }
        self.told_grant(holder, first.expect("a grant is of some key"), before)
    }

    /// Raises the hold-set version of the acquiring session, and creates the hold's own lease if
    /// one was requested. The lease that gets the holds claims their keys, each given with its index.
    /// Returns the version before, and that lease.
    fn begin_grant<'a>(
        &mut self,
        step: &mut Step<'_>,
        acquire: &Waiter,
        keys: impl IntoIterator<Item = (&'a Key, u32)>,
    ) -> (u64, LeaseId) {
        self.raise(step);
        let claim = |holder: &mut Lease| {
            for (key, part) in keys {
                holder.claims.insert((acquire.number.0, part), Claim::Hold(key.clone()));
            }
        };
        let session = self.raise_version(acquire.lease);
        let before = session.version - 1;
        let Some(own) = acquire.own else {
            claim(session);
            return (before, acquire.lease);
        };
        let mut lease = Lease::new(own.ttl_ms, own.secret, session.label.clone(), true);
        lease.version = 1;
        claim(&mut lease);
        (before, self.mint(step, lease))
    }

    fn told_grant(&self, lease: LeaseId, (token, floor): (Token, Token), before: u64) -> Grant {
        Grant {
            lease,
            token,
            revision: Revision(self.revision),
            version_before: HoldSetVersion(before),
            version_after: HoldSetVersion(before + 1),
            floor,
        }
    }

    /// Creates the hold. Returns its token and floor.
    fn take_place(
        &mut self,
        step: &mut Step<'_>,
        key: &Key,
        limit: u32,
        holder: LeaseId,
        acquire: Waiter,
    ) -> (Token, Token) {
        assert!(self.last_token < TOKEN_MAX, "the caller checked the counter");
        self.last_token += 1;
        let token = Token(self.last_token);
        let Waiter { number, part, mode, value, delay_ms, .. } = acquire;
        let told_value = value.share();
        self.claims += 1;
        self.holds += 1;
        let entry = self.keys.entry_mut(key).expect("the caller has added the key");
        self.sum.sub(digest::own(key, entry));
        assert!(!entry.is_taken() || entry.limit == limit, "a semaphore has one limit at a time");
        entry.limit = limit;
        assert!(entry.admits(mode), "incompatible holds never meet (G1)");
        let permits = mode.permit_count();
        let slots =
            permits.map_or_else(Vec::new, |permits| entry.taken.take_lowest(permits, limit));
        // The first of several compatible holds sets the floor for all of them: its own token, which
        // shuts out every holder before it.
        let floor = if entry.is_taken() { Token(entry.floor) } else { token };
        entry.floor = if mode == Mode::EXCLUSIVE { 0 } else { floor.0 };
        let hold = Hold {
            token,
            mode,
            number,
            part,
            value,
            since_ms: step.wall_ms,
            forced: None,
            slots: Blob::new(&slots),
            delay_ms,
            again: Vec::new(),
            asked: None,
        };
        self.sum.add(digest::hold(key, holder, &hold));
        self.sum.add(digest::own(key, entry));
        entry.holds.insert(holder, hold);
        let what = if limit == 0 {
            What::Locked { key: key.name().clone(), lease: holder, mode, token }
        } else {
            let key = key.to_vec();
            EventKind::Granted { key, lease: holder, mode, token, slots, limit }.into()
        };
        self.emit_with(step, what, told_value);
        (token, floor)
    }

    /// Sets a key's floor and limit and updates the digest.
    pub(crate) fn set_own(&mut self, key: &Key, floor: u64, limit: u32) {
        let entry = self.keys.entry_mut(key).expect("a held key is in the table");
        self.sum.sub(digest::own(key, entry));
        (entry.floor, entry.limit) = (floor, limit);
        self.sum.add(digest::own(key, entry));
    }

    /// Grants the longest satisfiable prefix of the key's queue, or removes the key if it has
    /// neither holds nor waiters (G4). After a grant of several keys, all their queues are served.
    /// What exceeds the limit of grants is deferred.
    pub(crate) fn hand_over(&mut self, step: &mut Step<'_>, key: &Key) {
        let mut others = Vec::new();
        self.serve(step, key, &mut others);
        self.serve_all(step, others);
    }

    /// Like `hand_over`, for several keys one after the other.
    pub(crate) fn hand_over_all(&mut self, step: &mut Step<'_>, mut keys: Vec<Key>) {
        // Before any grant, or a waiter would be passed although its earlier key is free too.
        let mut changed = Vec::new();
        self.update_turns(&keys, &mut changed);
        keys.append(&mut changed);
        self.serve_all(step, keys);
    }

    fn serve_all(&mut self, step: &mut Step<'_>, mut keys: Vec<Key>) {
        let mut next = 0;
        while let Some(key) = keys.get(next).cloned() {
            next += 1;
            self.serve(step, &key, &mut keys);
        }
    }

    /// Serves one queue. Adds the keys whose queues may have become satisfiable by that to
    /// `others`.
    fn serve(&mut self, step: &mut Step<'_>, key: &Key, others: &mut Vec<Key>) {
        loop {
            if let Some(entry) = self.keys.remove_if_vacant(key) {
                self.sum.sub(digest::own(key, &entry));
                return self.emit(step, What::Vacant { key: key.name().clone() });
            }
            self.update_turns(from_ref(key), others);
            // Each grant of the step has listed the key, and judging its head again would change nothing.
            if step.grants_left == 0 && self.deferred.turn_of(key).is_some() {
                return;
            }
            let Some(entry) = self.keys.get(key) else { return };
            let Some(head) = self.head(key, entry) else { return };
            let is_hopeless = entry.is_hopeless(head.mode);
            if !is_hopeless && !self.can_grant(entry, head) {
                return;
            }
            if step.grants_left == 0 {
                return self.defer(key);
            }
            step.grants_left = step.grants_left.saturating_sub(head.parts as usize);
            let (lease, number, limit) = (head.lease, head.number, entry.limit);
            if is_hopeless {
                let keys = self.refuse_hopeless(step, (lease, number), limit);
                self.update_turns(&keys, others);
                others.extend(keys);
                continue;
            }
            if head.parts > 1 {
                self.serve_several(step, (lease, number), others);
                continue;
            }
            let waiter = self.take_waiter(key, lease);
            self.forget_wait(lease, (number.0, 0));
            let outcome = if self.last_token < TOKEN_MAX {
                Outcome::Granted(self.grant(step, key, limit, waiter))
            } else {
                self.refusal(ErrorCode::TOKENS_EXHAUSTED, Token(0))
            };
            self.settle_wait(step, from_ref(key), lease, number, outcome);
        }
    }

    /// Whether the head of this key's queue may be granted.
    pub(crate) fn can_grant(&self, entry: &KeyState, head: &Waiter) -> bool {
        entry.admits(head.mode) && (head.parts == 1 || self.is_satisfiable(head))
    }

    /// Ends a live lease's wait and hands its keys over.
    pub(crate) fn end_wait(
        &mut self,
        step: &mut Step<'_>,
        lease: LeaseId,
        number: Number,
        outcome: Outcome,
    ) {
        let keys = self.drop_wait(step, lease, number, outcome);
        self.hand_over_all(step, keys);
    }

    /// Ends a live lease's wait. The caller must hand over the returned keys.
    pub(crate) fn drop_wait(
        &mut self,
        step: &mut Step<'_>,
        lease: LeaseId,
        number: Number,
        outcome: Outcome,
    ) -> Vec<Key> {
        let keys = self.keys_of(lease, number);
        for key in &keys {
            let waiter = self.take_waiter(key, lease);
            self.forget_wait(lease, (number.0, waiter.part));
        }
        self.settle_wait(step, &keys, lease, number, outcome);
        keys
    }

    /// Ends a live lease's hold and hands the key over. A hold's own lease ends with it. `lost`
    /// means that the client has not agreed to the end, so that the lock-delay begins.
    pub(crate) fn end_hold(
        &mut self,
        step: &mut Step<'_>,
        key: &Key,
        holder: LeaseId,
        (reason, lost): (EndReason, bool),
    ) -> Hold {
        let hold = self.finish_hold(step, key, holder, (reason, lost));
        self.hand_over(step, key);
        hold
    }

    /// Like `end_hold`, but the caller must hand the key over.
    pub(crate) fn finish_hold(
        &mut self,
        step: &mut Step<'_>,
        key: &Key,
        holder: LeaseId,
        (reason, lost): (EndReason, bool),
    ) -> Hold {
        let hold = self.take_hold(step, key, holder, (reason.clone(), lost));
        let label = self.label(step, holder).cloned().unwrap_or_default();
        self.remember_end(step, (key, holder, label), &hold, &reason);
        let lease = self.leases.lease_mut(holder).expect("a holder is live");
        let claim = lease.claims.remove(&(hold.number.0, hold.part));
        assert!(matches!(claim, Some(Claim::Hold(_))), "a lease knows its holds");
        for number in &hold.again {
            lease.claims.remove(&(*number, 0)).expect("a lease knows its entries");
        }
        lease.again -= hold.again.len();
        if lease.own {
            self.forget_lease(step, holder);
            self.emit(step, EventKind::LeaseEnded { lease: holder, reason });
        }
        hold
    }

    /// Removes a hold from its key.
    pub(crate) fn take_hold(
        &mut self,
        step: &mut Step<'_>,
        key: &Key,
        holder: LeaseId,
        (reason, lost): (EndReason, bool),
    ) -> Hold {
        let revision = self.raise(step);
        let entry = self.keys.entry_mut(key).expect("a held key is in the table");
        let hold = entry.holds.remove(&holder).expect("the caller knows the hold");
        entry.taken.give_back(hold.slots.as_slice());
        self.sum.sub(digest::hold(key, holder, &hold));
        let label = self.label(step, holder).and_then(Blob::share);
        step.changes.ended_holds.push(EndedHold {
            revision,
            key: key.name().clone(),
            lease: holder,
            label,
            token: hold.token,
            mode: hold.mode,
            reason: hold.forced.as_ref().map_or_else(|| reason.clone(), |order| order.reason()),
            since_ms: hold.since_ms,
            lasted_ms: step.wall_ms.saturating_sub(hold.since_ms),
            forced: hold.forced.is_some(),
            unfinished: step.unfinished,
        });
        self.claims -= 1 + hold.again.len();
        self.holds -= 1;
        if hold.forced.is_some() {
            self.forced.remove(&hold.token.0);
        }
        let token = hold.token;
        let what = match reason {
            EndReason::Released => What::Released { key: key.name().clone(), lease: holder, token },
            reason => EventKind::Ended { key: key.to_vec(), lease: holder, token, reason }.into(),
        };
        self.emit(step, what);
        if lost && hold.delay_ms > 0 {
            self.begin_delay(step, key, &hold);
        }
        hold
    }

    /// Removes a waiter from its key's queue.
    pub(crate) fn take_waiter(&mut self, key: &Key, lease: LeaseId) -> Waiter {
        let entry = self.keys.entry_mut(key).expect("a key with a waiter is in the table");
        let place = entry.places.remove(&lease).expect("a waiting lease has a place");
        let waiter = entry.queue.remove(&place).expect("a place has a waiter");
        if entry.queue.is_empty() {
            self.contended.remove(key);
        }
        self.sum.sub(digest::waiter(key, place, &waiter));
        self.own_waiters -= usize::from(waiter.own.is_some());
        self.claims -= 1;
        self.waiters -= 1;
        if waiter.parts > 1 {
            self.turns.leave(key, place, lease);
        }
        waiter
    }

    /// Removes a wait from the claims of its live lease.
    pub(crate) fn forget_wait(&mut self, lease: LeaseId, id: ClaimId) {
        let lease = self.leases.lease_mut(lease).expect("a waiter's lease is live");
        lease.waits -= 1;
        let claim = lease.claims.remove(&id);
        assert!(matches!(claim, Some(Claim::Wait(_))), "a lease knows its waits");
    }

    pub(crate) fn settle_wait(
        &mut self,
        step: &mut Step<'_>,
        keys: &[Key],
        lease: LeaseId,
        number: Number,
        outcome: Outcome,
    ) {
        let (memory, sum) = self.memory_of(lease);
        memory.settle(lease, number, outcome, sum);
        for key in keys {
            self.emit_wait_ended(step, key, lease, number, outcome);
        }
    }

    pub(crate) fn emit_wait_ended(
        &self,
        step: &mut Step<'_>,
        key: &Key,
        lease: LeaseId,
        number: Number,
        outcome: Outcome,
    ) {
        self.emit(step, EventKind::WaitEnded { key: key.to_vec(), lease, number, outcome });
    }

    pub(crate) fn time_out(
        &mut self,
        step: &mut Step<'_>,
        lease: LeaseId,
        number: Number,
    ) -> Outcome {
        let Some(found) = self.leases.get(&lease) else {
            return self.refusal(ErrorCode::LEASE_DEAD, Token(0));
        };
        if !matches!(found.claims_of(number).next(), Some((_, Claim::Wait(_)))) {
            return self.refusal(ErrorCode::NOT_QUEUED, Token(0));
        }
        let revision: Revision = self.raise(step);
        let outcome = Outcome::TimedOut { revision };
        self.end_wait(step, lease, number, outcome);
        outcome
    }
}
