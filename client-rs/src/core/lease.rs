//! Leases: those of sessions, one for each shard that a session uses, opened when first needed; and
//! those that belong to a single hold. This module opens them, handles their timers, and ends them.
//!
//! A lease that ended stays ended: its holds are reported as lost, once, its waits fail unless
//! they are patient (`patience`), and it is not renewed any more. The session continues, and opens
//! another lease when the next acquire needs one.

use std::collections::{BTreeSet, VecDeque};
use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use leasehold_protocol::command::{Caller, Command};
use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::{LeaseId, Number, Secret, ShardId, Token};
use leasehold_protocol::outcome::Outcome;
use leasehold_protocol::reply::{OutcomeReply, Reply};
use leasehold_protocol::request::Request;
use leasehold_protocol::sorted::SortedSet;

use super::acquire::Op;
use super::cell::{LeaseCell, LossCause, RiskCause};
use super::exchange::{Owner, as_request};
use super::handover::NO_SESSION;
use super::interrupted::LeaseEnd;
use super::line::Line;
use super::numbers::Numbers;
use super::settle::Versions;
use super::{
    BatchId, Call, CallId, Core, Event, ExchangeId, HoldChange, IdTable, Key, LeaseKey, OpId,
    SessionId, Table, Timer,
};
use crate::clock::BootTime;
use crate::error::{Failure, unexpected_reply};

/// See the module.
#[derive(Debug)]
pub(crate) struct Lease {
    pub(super) shard: ShardId,
    /// The session; `None` for a hold's own lease, and for one that lingers or is closing.
    pub(super) session: Option<SessionId>,
    /// The session or pool through which the program has got it.
    pub(super) owner: SessionId,
    /// Whether it is renewed without a request.
    pub(super) is_renewed: bool,
    /// `None` until the cluster has opened it.
    pub(super) id: Option<LeaseId>,
    pub(super) secret: Secret,
    pub(super) ttl: Duration,
    pub(super) cell: Arc<LeaseCell>,
    pub(super) numbers: Numbers,
    pub(super) versions: Versions,
    /// Holds that were granted and not released. Several under one token are entries of one hold.
    pub(super) holds: SortedSet<(Token, OpId)>,
    /// Those of the holds that are not reported yet, because a renewal must first show that they
    /// are current.
    pub(super) verifying: SortedSet<OpId>,
    /// Those of the reported holds that were upgraded, but whose new token is not reported yet, for
    /// the same reason.
    pub(super) confirming: SortedSet<OpId>,
    /// Those of the reported holds that have a progress timeout.
    pub(super) watched: SortedSet<OpId>,
    /// Acquires without a result.
    pub(super) pending: SortedSet<OpId>,
    /// Those of the pending acquires that were not sent yet, in the order of the calls.
    pub(super) unsent: VecDeque<OpId>,
    /// When a node cancelled one of its waits. No acquire is sent until a later renewal has succeeded.
    pub(super) evicted_at: Option<BootTime>,
    /// Releases without an answer.
    pub(super) releasing: SortedSet<OpId>,
    /// The keys that its session acquires or holds.
    pub(super) lines: Table<Key, Line>,
    /// Every key of each acquire of several keys that waits in one of the lines.
    pub(super) wanted: BTreeSet<(Key, OpId)>,
    /// Holds whose end is forced, by the time at which they end.
    pub(super) capped: BTreeSet<(BootTime, OpId)>,
    /// Renewals that a user has requested.
    pub(super) asks: Vec<CallId>,
    pub(super) opening: Option<ExchangeId>,
    pub(super) reading: Option<ExchangeId>,
    /// The leases with which it is renewed next, or is being renewed.
    pub(super) batch: Option<BatchId>,
    pub(super) at_risk: bool,
    /// If it has no reported hold, it is not given up before this time.
    pub(super) kept_until: BootTime,
    /// Until then, closing it could cut short the lock-delay of a hold that was forced to end.
    pub(super) delayed_until: BootTime,
    /// Whether it has outlasted a close, and is renewed no more (`lingering`).
    pub(super) lingers: bool,
    /// Its last request (`closing`).
    pub(super) closing: Option<ExchangeId>,
    /// The same while that waits for other requests.
    pub(super) deferred_close: Option<ExchangeId>,
}

impl Lease {
    pub(super) fn new(
        shard: ShardId,
        session: Option<SessionId>,
        secret: Secret,
        ttl: Duration,
    ) -> Self {
        let cause = if session.is_some() { RiskCause::Late } else { RiskCause::NotRenewed };
        Self {
            shard,
            session,
            owner: NO_SESSION,
            is_renewed: session.is_some(),
            id: None,
            secret,
            ttl,
            cell: LeaseCell::new(ttl, cause),
            numbers: Numbers::new(),
            versions: Versions::new(),
            holds: SortedSet::new(),
            verifying: SortedSet::new(),
            confirming: SortedSet::new(),
            watched: SortedSet::new(),
            pending: SortedSet::new(),
            unsent: VecDeque::new(),
            evicted_at: None,
            releasing: SortedSet::new(),
            lines: Table::new(),
            wanted: BTreeSet::new(),
            capped: BTreeSet::new(),
            asks: Vec::new(),
            opening: None,
            reading: None,
            batch: None,
            at_risk: false,
            kept_until: BootTime(0),
            delayed_until: BootTime(0),
            lingers: false,
            closing: None,
            deferred_close: None,
        }
    }

    /// Returns whether any of its holds was reported to its caller, and would be lost with it.
    fn is_relied_on(&self) -> bool {
        if self.verifying.is_empty() {
            return !self.holds.is_empty();
        }
        self.holds.iter().any(|(_, op)| !self.verifying.contains(op))
    }

    /// Returns whether a grant waits for a renewal before it is reported.
    pub(super) fn has_unreported(&self) -> bool {
        !self.verifying.is_empty() || !self.confirming.is_empty()
    }

    /// Returns whether a renewal at the known version would only extend its validity.
    pub(super) fn may_be_calm(&self) -> bool {
        let is_awaited =
            self.has_unreported() || !self.asks.is_empty() || self.evicted_at.is_some();
        let is_safe = !self.at_risk && self.capped.is_empty() && self.versions.is_current();
        self.session.is_some() && is_safe && !is_awaited
    }

    /// Returns when a hold becomes at risk or ends, or the lease is given up, unless it is renewed.
    pub(super) fn next_event(&self, call_timeout: Duration) -> BootTime {
        let until = self.cell.valid_until();
        let at = match self.id {
            None => BootTime::NEVER,
            Some(_) if self.closing.is_some() => BootTime::NEVER,
            Some(_) if !self.is_relied_on() => self.given_up_at(call_timeout),
            Some(_) if self.at_risk => until,
            Some(_) => self.cell.risk_from(until),
        };
        self.capped.first().map_or(at, |(capped, _)| at.min(*capped))
    }

    /// Returns when to give it up if no caller relies on it. Waits, and grants that are being
    /// confirmed, may outlive a missed renewal for as long as a call may take.
    fn given_up_at(&self, call_timeout: Duration) -> BootTime {
        self.cell.valid_until().after(call_timeout).max(self.kept_until)
    }

    /// Ensures that no further acquire is sent under it, even if the end of a hold would make room.
    pub(super) fn stop_sending(&mut self) {
        self.lines = Table::new();
        self.unsent.clear();
    }

    /// Returns whether any of its holds has this token.
    pub(super) fn has_token(&self, token: Token) -> bool {
        self.holds.first_from(&(token, OpId(0))).is_some_and(|(first, _)| *first == token)
    }

    /// Removes this hold, which has these tokens.
    pub(super) fn forget_hold(&mut self, op: OpId, tokens: impl IntoIterator<Item = Token>) {
        for token in tokens {
            self.holds.remove(&(token, op));
        }
        self.watched.remove(&op);
    }

    /// Returns the sender information for a command with this number.
    pub(super) fn caller(&mut self, number: Number) -> Option<Caller> {
        let lease = self.id?;
        let (floor, acks) = self.numbers.stamp();
        Some(Caller { lease, secret: self.secret, number, floor, acks })
    }

    /// Returns the end of validity after an acknowledged renewal that was sent at `sent_at`.
    pub(super) fn validity(ttl: Duration, sent_at: BootTime) -> BootTime {
        sent_at.after(leasehold_protocol::lease::validity(ttl))
    }
}

/// All leases. The only way to change one ends its calm (`batch`).
#[derive(Debug)]
pub(super) struct Leases(IdTable<LeaseKey, Box<Lease>>);

impl Leases {
    pub(super) fn new() -> Self {
        Self(IdTable::new())
    }

    #[expect(clippy::trivially_copy_pass_by_ref, reason = "like the other tables")]
    #[inline]
    pub(super) fn get_mut(&mut self, key: &LeaseKey) -> Option<&mut Lease> {
        let lease = self.0.get_mut(key)?;
        lease.cell.set_calm(false);
        Some(lease)
    }

    pub(super) fn insert(&mut self, key: LeaseKey, lease: Lease) {
        self.0.insert(key, Box::new(lease));
    }
}

impl Deref for Leases {
    type Target = IdTable<LeaseKey, Box<Lease>>;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

impl Core {
    /// Returns the session's lease in a shard, and creates it if there is none.
    pub(super) fn lease_for(&mut self, session: SessionId, shard: ShardId) -> LeaseKey {
        let owner = &self.sessions[&session];
        if let Some(key) = owner.leases.get(&shard) {
            return *key;
        }
        let mut lease = Lease::new(shard, Some(session), owner.secret, owner.ttl);
        lease.owner = self.owner_of(session);
        let key = LeaseKey(self.fresh());
        lease.opening = Some(self.submit(Owner::Open(key), shard, BootTime::NEVER));
        self.leases.insert(key, lease);
        let owner = self.sessions.get_mut(&session).expect("looked up above");
        owner.leases.insert(shard, key);
        key
    }

    pub(super) fn build_open(&self, key: LeaseKey, ms: u32) -> Option<Request> {
        let lease = self.leases.get(&key)?;
        let owner = self.sessions.get(&lease.session?)?;
        let command = Command::Open {
            ttl_ms: lease.ttl.as_millis() as u32,
            secret: lease.secret,
            label: owner.label.clone().into_bytes(),
        };
        Some(as_request(lease.shard, ms, command))
    }

    pub(super) fn open_answered(
        &mut self,
        key: LeaseKey,
        result: Result<Reply, Failure>,
        sent_at: BootTime,
    ) {
        let Some(lease) = self.leases.get_mut(&key) else { return };
        lease.opening = None;
        match result {
            Ok(Reply::Outcome(OutcomeReply {
                outcome: Outcome::Opened { lease: id, .. }, ..
            })) => {
                lease.id = Some(id);
                // The opening counts as a renewal that was sent at the same time.
                lease.cell.extend(Lease::validity(lease.ttl, sent_at));
                let (shard, secret) = (lease.shard, lease.secret);
                if !lease.pending.iter().any(|op| self.ops[op].takes_its_lease()) {
                    self.report_lease(shard, id, Some(secret));
                }
                let jitter = self.transport.jitter();
                self.schedule_renewal(key, sent_at, jitter);
                self.send_unsent(key);
                self.arm(key);
            }
            Ok(reply) => self.drop_unopened(key, &refusal_of(&reply)),
            Err(failure) => self.drop_unopened(key, &failure),
        }
    }

    /// Removes a lease that could not be opened, and reports the reason to everyone who waits for
    /// it.
    fn drop_unopened(&mut self, key: LeaseKey, failure: &Failure) {
        let lease = self.leases.get(&key).expect("the caller looked it up");
        let is_side_lease = self.is_side_lease(key);
        for op in lease.pending.clone() {
            if is_side_lease && self.has_op(op) {
                self.return_to_parent(op);
            } else {
                self.finish_op(op, failure.clone());
            }
        }
        self.forget_if_unused(key);
    }

    /// Stops opening a lease that nobody waits for any more.
    pub(super) fn forget_if_unused(&mut self, key: LeaseKey) {
        let Some(lease) = self.leases.get(&key) else { return };
        if lease.id.is_none() && lease.pending.is_empty() {
            self.remove_lease(key);
        }
    }

    /// Sets the lease's timer to its next event.
    pub(super) fn arm(&mut self, key: LeaseKey) {
        let Some(lease) = self.leases.get(&key) else { return };
        if lease.at_risk || !lease.capped.is_empty() {
            self.risk_until = self.risk_until.max(lease.cell.valid_until());
        }
        self.timers.set(Timer::Lease(key), lease.next_event(self.timing.call));
    }

    /// Handles the timer of a lease. Its end is checked first.
    pub(super) fn lease_due(&mut self, key: LeaseKey) {
        let Some(lease) = self.leases.get(&key) else { return };
        let expired = self.now >= lease.cell.valid_until();
        let given_up = self.now >= lease.given_up_at(self.timing.call);
        if lease.id.is_some() && (expired && lease.is_relied_on() || given_up) {
            return self.end_lease(key, LossCause::Expired);
        }
        self.end_capped(key);
        self.warn(key);
        self.arm(key);
        let next = self.timers.get(Timer::Lease(key));
        assert!(next.is_none_or(|at| at > self.now), "what was due has been done");
    }

    /// Ends the forced holds whose last possible validity is over.
    fn end_capped(&mut self, key: LeaseKey) {
        while let Some(lease) = self.leases.get_mut(&key)
            && let Some((at, op)) = lease.capped.first().copied()
            && at <= self.now
        {
            lease.capped.pop_first();
            self.lose_hold(op, LossCause::Forced);
        }
    }

    /// Reports to the holders, once, that the lease's renewal is overdue.
    fn warn(&mut self, key: LeaseKey) {
        let Some(lease) = self.leases.get_mut(&key) else { return };
        let risk = lease.cell.risk_from(lease.cell.valid_until());
        if lease.at_risk || !lease.is_relied_on() || self.now < risk {
            return;
        }
        lease.at_risk = true;
        self.tell_holds(key, HoldChange::AtRisk);
    }

    pub(super) fn tell_holds(&mut self, key: LeaseKey, change: HoldChange) {
        let lease = &self.leases[&key];
        let reported = lease.holds.iter().filter(|(_, op)| !lease.verifying.contains(op));
        // A hold of several keys is reported once, under its first token.
        let first = reported.filter(|(token, op)| self.ops[op].tokens().next() == Some(*token));
        self.events.extend(first.filter_map(|(_, id)| {
            let op = Some(&self.ops[id]).filter(|op| !op.outlasts_close())?;
            let (key, cell) = (op.key.clone(), Arc::clone(op.cell.as_ref()?));
            Some(Event::Hold { op: *id, key, cell, change })
        }));
    }

    /// Ends a lease, and those of its session that cannot outlive it.
    pub(super) fn end_lease(&mut self, key: LeaseKey, cause: LossCause) {
        let is_loss = cause != LossCause::SessionClosed && self.leases.contains_key(&key);
        let siblings = if is_loss { self.lost_with(key) } else { Vec::new() };
        self.end_one_lease(key, cause);
        for sibling in siblings {
            self.end_one_lease(sibling, LossCause::Expired);
        }
    }

    /// Ends a lease: its holds are lost and its waits fail. Nothing more is sent for it, except a
    /// request that frees its keys early.
    fn end_one_lease(&mut self, key: LeaseKey, cause: LossCause) {
        let must_close = self.prepare_waits(key, cause);
        let Some(lease) = self.leases.get_mut(&key) else { return };
        lease.stop_sending();
        let lease = &self.leases[&key];
        let shard = lease.shard;
        // Callers may rely on the lease while it is valid, so it must not be closed earlier.
        let is_valid = lease.is_relied_on() && self.now < lease.cell.valid_until();
        let lease_id = lease.id;
        // The history must show a loss wherever a holder is told of one.
        let end = if lease.is_relied_on() { LeaseEnd::RanOut } else { self.end_of(lease) };
        let deadline = if must_close { BootTime::NEVER } else { self.now.after(lease.ttl) };
        let last_request = lease.last_request(key, end, deadline);
        let holds: Vec<OpId> = lease.holds.iter().map(|(_, op)| *op).collect();
        let (pending, releasing) = (lease.pending.clone(), lease.releasing.clone());
        // A hold with a lease of its own may be kept alive by another process.
        let must_expire =
            |op: &Op| op.session == NO_SESSION || op.cell.is_some() && op.own_lease.is_some();
        let is_left = lease.closing.is_some() || holds.iter().any(|op| must_expire(&self.ops[op]));
        for op in holds {
            self.lose_hold(op, cause);
        }
        for op in releasing {
            self.release_ended_by_lease(op, cause);
        }
        self.remove_lease(key);
        for op in pending {
            self.rehome_or_fail(op, cause);
        }
        if let (LossCause::LeaseDead, Some(lease)) = (cause, lease_id) {
            self.report_lease(shard, lease, None);
        }
        // A lease that was merely late may still live and hold keys.
        let may_close = cause == LossCause::Expired && !is_left && !is_valid;
        if may_close && let Some(request) = last_request {
            self.transport.submit(request);
        }
    }

    /// Removes a lease from every table.
    pub(super) fn remove_lease(&mut self, key: LeaseKey) {
        self.leave_batch(key);
        let Some(lease) = self.leases.0.remove(&key) else { return };
        self.timers.cancel(Timer::Lease(key));
        self.lingering.remove(&key);
        self.orphan(lease.opening, lease.shard, lease.secret);
        self.kill(lease.reading);
        self.kill(lease.closing);
        self.lease_is_gone(lease.owner, key);
        if let Some(session) = lease.session.and_then(|id| self.sessions.get_mut(&id)) {
            session.leases.remove(&lease.shard);
        }
        for ask in lease.asks {
            if let Some(Call::Renew { .. }) = self.calls.remove(&ask) {
                let failure = Failure::of(ErrorCode::LEASE_DEAD);
                self.events.push_back(Event::Renewed { call: ask, result: Err(failure) });
            }
        }
    }
}

/// Returns the failure that a reply other than the expected one stands for.
pub(super) fn refusal_of(reply: &Reply) -> Failure {
    match reply {
        Reply::Outcome(OutcomeReply { outcome: Outcome::Refused { code, token, .. }, .. }) => {
            Failure { token: *token, ..Failure::of(*code) }
        }
        _ => unexpected_reply(),
    }
}
