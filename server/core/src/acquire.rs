//! Acquire and cancel.

use alloc::vec::Vec;

use leasehold_protocol::command::{ArchivedCaller, Level, OwnLease, Want};
use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::event::EventKind;
use leasehold_protocol::ids::{Mode, Number, Token};
use leasehold_protocol::limits::{LEASE_CLAIMS_MAX, QUEUE_LEN_MAX};
use leasehold_protocol::outcome::{Grant, Outcome};
use leasehold_protocol::shard::{check_delay_ms, check_mode, check_value, check_wants};

use crate::blob::{Blob, Key, KeyRef, check_key};
use crate::digest;
use crate::memory::{Answer, Kind};
use crate::resize::check_permits;
use crate::retry::{Ticket, check_acks, print_of_acquire, print_of_acquire_all, print_of_cancel};
use crate::state::{CLAIMS_MAX, State, Step, TOKEN_MAX};
use crate::table::{Claim, Hold, KeyState, Waiter};

/// Parameters of an acquire.
pub(crate) struct Request<'a> {
    pub(crate) key: &'a [u8],
    pub(crate) mode: Mode,
    /// A semaphore's number of permits; 0 for a lock.
    pub(crate) limit: u32,
    pub(crate) reentrant: bool,
    pub(crate) own: Option<OwnLease>,
    pub(crate) value: &'a [u8],
    pub(crate) delay_ms: u32,
}

impl<'a> Request<'a> {
    /// Returns a request for an exclusive hold without options.
    pub(crate) fn plain(key: &'a [u8], own: Option<OwnLease>, value: &'a [u8]) -> Self {
        let (mode, limit, reentrant, delay_ms) = (Mode::EXCLUSIVE, 0, false, 0);
        Self { key, mode, limit, reentrant, own, value, delay_ms }
    }
}

/// Decision on an admitted acquire.
pub(crate) enum Verdict {
    Grant,
    Queue,
    /// The lease already holds the key; the hold gets one more entry.
    Reenter,
    /// Refused for good: remembered, so that a retry gets the same refusal.
    Refuse(ErrorCode, Token),
    /// Refused for now: not remembered, so that the same number may be sent again.
    Busy(ErrorCode),
}

fn check(request: &Request<'_>, caller: &ArchivedCaller, level: Level) -> Result<(), ErrorCode> {
    check_acks(caller)?;
    check_value(request.value)?;
    check_delay_ms(request.delay_ms)?;
    if let Some(own) = request.own {
        level.check_own_ttl_ms(own.ttl_ms.into())?;
    }
    Ok(())
}

impl State {
    /// Executes an acquire of one lock without options.
    pub(crate) fn acquire(
        &mut self,
        step: &mut Step<'_>,
        caller: &ArchivedCaller,
        request: &Request<'_>,
        wait_ms: u32,
    ) -> Outcome {
        let checked = check_key(request.key).and(check_mode(request.mode));
        if let Err(code) = checked.and(check(request, caller, self.level)) {
            return self.refusal(code, Token(0));
        }
        let print = print_of_acquire(request, wait_ms);
        self.acquire_checked(step, caller, request, (wait_ms, print))
    }

    /// Executes an acquire with options, of one key or several.
    pub(crate) fn acquire_all(
        &mut self,
        step: &mut Step<'_>,
        caller: &ArchivedCaller,
        wants: &[Want],
        request: &Request<'_>,
        wait_ms: u32,
    ) -> Outcome {
        let own = request.own.is_some();
        if let Err(code) = check_wants(wants, own).and(check(request, caller, self.level)) {
            return self.refusal(code, Token(0));
        }
        let print = print_of_acquire_all(wants, request, wait_ms);
        let [Want { key, mode, limit, reentrant }] = wants else {
            return self.acquire_several(step, caller, wants, request, (wait_ms, print));
        };
        let limit = self.limit_for(key, *limit);
        let request = Request { key, mode: *mode, limit, reentrant: *reentrant, ..*request };
        self.acquire_checked(step, caller, &request, (wait_ms, print))
    }

    fn acquire_checked(
        &mut self,
        step: &mut Step<'_>,
        caller: &ArchivedCaller,
        request: &Request<'_>,
        (wait_ms, print): (u32, u64),
    ) -> Outcome {
        let ticket = match self.admit(step, caller, Kind::Acquire, print) {
            Ok(ticket) => ticket,
            Err(outcome) => return outcome,
        };
        let key = KeyRef::new(request.key);
        let found = self.keys.get_entry(key);
        let verdict = self.judge(ticket, found.map(|(_, entry)| entry), request, wait_ms);
        let shared = || found.map_or_else(|| key.to_key(), |(key, _)| key.clone());
        match verdict {
            Verdict::Busy(code) => self.refusal(code, Token(0)),
            Verdict::Refuse(code, token) => self.remember_refusal(step, ticket, code, token),
            Verdict::Grant => {
                let (key, waiter) = (shared(), waiter(ticket, request, wait_ms));
                if found.is_none() {
                    self.keys.add(key.clone());
                }
                let grant = self.grant(step, &key, request.limit, waiter);
                self.remember(step, ticket, Outcome::Granted(grant))
            }
            Verdict::Reenter => {
                let key = shared();
                let grant = self.reenter(step, &key, ticket.lease, ticket.number);
                self.remember(step, ticket, Outcome::Granted(grant))
            }
            Verdict::Queue => {
                let key = shared();
                self.enqueue(step, ticket, &key, waiter(ticket, request, wait_ms))
            }
        }
    }

    fn judge(
        &self,
        ticket: Ticket,
        key: Option<&KeyState>,
        request: &Request<'_>,
        wait_ms: u32,
    ) -> Verdict {
        let caller = ticket.lease;
        if let Some(hold) = key.and_then(|key| key.holds.get(&caller)) {
            return self.judge_entry(ticket, hold, request);
        }
        if key.is_some_and(|key| key.places.get(&caller).is_some()) {
            return Verdict::Refuse(ErrorCode::ALREADY_QUEUED, Token(0));
        }
        if self.last_token >= TOKEN_MAX {
            return Verdict::Refuse(ErrorCode::TOKENS_EXHAUSTED, Token(0));
        }
        let checked = key.map_or(Ok(()), |key| key.check_limit(request.limit));
        if let Err((code, token)) = checked.and(check_permits(request.mode, request.limit)) {
            return Verdict::Refuse(code, token);
        }
        let free = key.is_none_or(|key| self.is_free_for(request.key, key, request.mode));
        if !free && wait_ms == 0 {
            if let Some(token) = key.and_then(|key| key.delayed_by(request.mode)) {
                return Verdict::Refuse(ErrorCode::DELAYED, token);
            }
            let token = key.map_or(Token(0), KeyState::present_token);
            return Verdict::Refuse(ErrorCode::HELD, token);
        }
        if self.claims >= CLAIMS_MAX {
            return Verdict::Busy(ErrorCode::BUSY);
        }
        if ticket.claims >= LEASE_CLAIMS_MAX {
            return Verdict::Busy(ErrorCode::LEASE_FULL);
        }
        if request.own.is_some() && !self.has_room_for_lease() {
            return Verdict::Busy(ErrorCode::LEASES_FULL);
        }
        if free {
            return Verdict::Grant;
        }
        if key.is_some_and(|key| key.queue.len() >= QUEUE_LEN_MAX) {
            return Verdict::Busy(ErrorCode::QUEUE_FULL);
        }
        if !ticket.may_wait {
            return Verdict::Busy(ErrorCode::WINDOW_FULL);
        }
        Verdict::Queue
    }

    /// Decides on an acquire of a key that its own lease already holds.
    fn judge_entry(&self, ticket: Ticket, hold: &Hold, request: &Request<'_>) -> Verdict {
        let covers = hold.mode == request.mode
            || (hold.mode == Mode::EXCLUSIVE && request.mode == Mode::SHARED);
        if !request.reentrant || request.own.is_some() || !covers {
            Verdict::Refuse(ErrorCode::ALREADY_HELD, hold.token)
        } else if hold.forced.is_some() {
            Verdict::Refuse(ErrorCode::HOLD_FORCED, hold.token)
        } else if self.claims >= CLAIMS_MAX {
            Verdict::Busy(ErrorCode::BUSY)
        } else if ticket.claims >= LEASE_CLAIMS_MAX {
            Verdict::Busy(ErrorCode::LEASE_FULL)
        } else {
            Verdict::Reenter
        }
    }

    /// Returns the key's shared copy, or a new one if the key is not in the table yet.
    pub(crate) fn shared_key(&self, key: KeyRef<'_>) -> Key {
        self.keys.get_entry(key).map_or_else(|| key.to_key(), |(key, _)| key.clone())
    }

    fn enqueue(
        &mut self,
        step: &mut Step<'_>,
        ticket: Ticket,
        key: &Key,
        waiter: Waiter,
    ) -> Outcome {
        let revision = self.raise(step);
        let event = EventKind::Queued {
            key: key.to_vec(),
            lease: ticket.lease,
            number: ticket.number,
            wait_ms: waiter.wait_ms,
            mode: waiter.mode,
        };
        let position = self.line_up(key, waiter);
        self.remember_waiting(step, ticket);
        self.emit(step, event);
        Outcome::Queued { position, revision }
    }

    /// Appends a waiter to the key's queue. Returns the number of waiters before it.
    pub(crate) fn line_up(&mut self, key: &Key, waiter: Waiter) -> u32 {
        self.own_waiters += usize::from(waiter.own.is_some());
        self.claims += 1;
        self.waiters += 1;
        let (lease, id) = (waiter.lease, (waiter.number.0, waiter.part));
        let entry = self.keys.entry_mut(key).expect("a key with a waiter is in the table");
        let position = entry.queue.len() as u32;
        let place = entry.queue.last().map_or(0, |(place, _)| *place + 1);
        self.sum.add(digest::waiter(key, place, &waiter));
        entry.queue.insert(place, waiter);
        if position == 0 {
            self.contended.insert(key.clone(), ());
        }
        entry.places.insert(lease, place);
        let lease = self.leases.lease_mut(lease).expect("the caller was admitted");
        lease.claims.insert(id, Claim::Wait(key.clone()));
        lease.waits += 1;
        position
    }

    pub(crate) fn cancel(
        &mut self,
        step: &mut Step<'_>,
        caller: &ArchivedCaller,
        release_if_granted: bool,
    ) -> Outcome {
        if let Err(code) = check_acks(caller) {
            return self.refusal(code, Token(0));
        }
        let print = print_of_cancel(release_if_granted);
        let ticket = match self.admit(step, caller, Kind::Cancel, print) {
            Ok(ticket) => ticket,
            Err(outcome) => return outcome,
        };
        let revision = self.raise(step);
        let acquire = Number(ticket.number.0 - 1);
        let lease = self.leases.get(&ticket.lease).expect("the caller was admitted");
        let outcome = match lease.memory.get(acquire) {
            None if acquire.0 > lease.memory.floor => {
                self.forestall(step, ticket, acquire);
                Outcome::Cancelled { revision }
            }
            Some(record) if record.kind == Kind::Acquire => match record.answer {
                Answer::Waiting => {
                    let outcome = Outcome::Cancelled { revision };
                    self.end_wait(step, ticket.lease, acquire, outcome);
                    outcome
                }
                Answer::Done(Outcome::Granted(grant)) => {
                    self.cancel_grant(step, acquire, grant, release_if_granted)
                }
                Answer::Done(outcome) => outcome,
            },
            _ => self.refusal(ErrorCode::NOT_QUEUED, Token(0)),
        };
        self.remember(step, ticket, outcome)
    }

    /// Answers a cancel that arrived after the grant; with `not_queued` if the hold has ended.
    fn cancel_grant(
        &mut self,
        step: &mut Step<'_>,
        acquire: Number,
        grant: Grant,
        release: bool,
    ) -> Outcome {
        let lease = self.leases.get(&grant.lease);
        // Another token means that the client has upgraded the hold, so it has read this grant.
        let same = |(part, key): &(u32, &Key)| {
            self.token_of(key, grant.lease).0 == grant.token.0 + u64::from(*part)
        };
        let claims = lease.iter().flat_map(|lease| lease.claims_of(acquire));
        let held = claims.map(|(part, claim)| (part, claim.key())).filter(same);
        let held: Vec<Key> = held.map(|(_, key)| key.clone()).collect();
        if held.is_empty() {
            return self.refusal(ErrorCode::NOT_QUEUED, Token(0));
        }
        if !release {
            return Outcome::Granted(grant);
        }
        self.give_back_all(step, held, grant.lease, acquire)
    }
}

fn waiter(ticket: Ticket, request: &Request<'_>, wait_ms: u32) -> Waiter {
    Waiter {
        lease: ticket.lease,
        number: ticket.number,
        part: 0,
        parts: 1,
        mode: request.mode,
        own: request.own,
        value: Blob::new(request.value),
        wait_ms,
        delay_ms: request.delay_ms,
    }
}
