//! `Lease`, and the questions that others may ask of it.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::{LeaseId, Secret, ShardId, Token};
use leasehold_protocol::sorted::SortedSet;

use super::numbers::Numbers;
use super::versions::Versions;
use crate::clock::BootTime;
use crate::core::cell::{HoldCell, LeaseCell, RiskCause};
use crate::core::context::Context;
use crate::core::ids::{BatchId, CallId, LeaseKey, NO_SESSION, OpId, SessionId};
use crate::core::op::LeaseStatus;
use crate::core::owner::LeaseAddress;
use crate::core::transport::{Exchange, ExchangeId};

/// The state of a session's lease in one shard. Open leases count against the quota `sessions`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum LeaseState {
    /// The lease is not needed yet, or is being opened.
    Unopened,
    /// A quota keeps the lease from being opened, so none of its requests is in a queue.
    Refused,
    /// The lease is open, and has a hold or an unfinished acquire, cancel or release.
    Busy,
    /// The lease is open and unused.
    Idle,
}

/// What a session gives to each of its leases.
#[derive(Debug)]
pub(crate) struct SessionTerms {
    pub(crate) session: SessionId,
    /// The session whose leases all depend on the progress of each other's work: itself, or a side session's parent.
    pub(crate) family: SessionId,
    /// The session or pool that the program knows.
    pub(crate) owner: SessionId,
    pub(crate) secret: Secret,
    pub(crate) ttl: Duration,
    pub(crate) label: String,
}

/// Says for whose acquires a lease is there.
#[derive(Clone, Copy, Debug)]
pub(super) struct Membership {
    pub(super) session: SessionId,
    pub(super) family: SessionId,
}

/// A lease as this client knows it, from before the cluster has opened it.
#[derive(Debug)]
pub(crate) struct Lease {
    pub(super) key: LeaseKey,
    pub(super) shard: ShardId,
    /// `None` for a hold's own lease, and for one that lingers or is closing.
    pub(super) membership: Option<Membership>,
    /// The session or pool through which the program has got it.
    pub(super) owner: SessionId,
    /// Whether it is renewed without a request.
    pub(super) is_renewed: bool,
    /// `None` until the cluster has opened it.
    pub(super) id: Option<LeaseId>,
    /// Only kept until then.
    pub(super) label: String,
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
    pub(super) upgraded: SortedSet<OpId>,
    /// Those of the reported holds that have a progress timeout.
    pub(super) watched: BTreeMap<OpId, Arc<HoldCell>>,
    /// Holds whose end is forced, by the time at which they end.
    pub(super) capped: BTreeSet<(BootTime, OpId)>,
    /// Acquires without a result.
    pub(super) pending: SortedSet<OpId>,
    /// Those of the pending acquires that wait for a number, in order. Some may have left since.
    pub(super) unsent: VecDeque<OpId>,
    /// Releases without an answer.
    pub(super) releasing: SortedSet<OpId>,
    /// When a node cancelled one of its waits. No acquire is sent until a later renewal has succeeded.
    pub(super) evicted_at: Option<BootTime>,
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
    /// Whether it has outlasted a close, and is renewed no more.
    pub(super) lingers: bool,
    /// Its last request (`closing`).
    pub(super) closing: Option<ExchangeId>,
    /// The same while that waits for other requests.
    pub(super) deferred_close: Option<ExchangeId>,
}

impl Lease {
    /// `cause` is reported if it becomes at risk.
    pub(super) fn new(
        key: LeaseKey,
        shard: ShardId,
        secret: Secret,
        ttl: Duration,
        cause: RiskCause,
    ) -> Self {
        Self {
            key,
            shard,
            membership: None,
            owner: NO_SESSION,
            is_renewed: true,
            id: None,
            label: String::new(),
            secret,
            ttl,
            cell: LeaseCell::new(ttl, cause),
            numbers: Numbers::new(),
            versions: Versions::new(),
            holds: SortedSet::new(),
            verifying: SortedSet::new(),
            upgraded: SortedSet::new(),
            watched: BTreeMap::new(),
            capped: BTreeSet::new(),
            pending: SortedSet::new(),
            unsent: VecDeque::new(),
            releasing: SortedSet::new(),
            evicted_at: None,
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

    /// Returns the end of validity after an acknowledged renewal that was sent at `sent_at`.
    pub(super) fn validity(ttl: Duration, sent_at: BootTime) -> BootTime {
        sent_at.after(leasehold_protocol::lease::validity(ttl))
    }

    pub(crate) const fn key(&self) -> LeaseKey {
        self.key
    }

    pub(crate) const fn shard(&self) -> ShardId {
        self.shard
    }

    pub(crate) const fn id(&self) -> Option<LeaseId> {
        self.id
    }

    pub(crate) const fn is_open(&self) -> bool {
        self.id.is_some()
    }

    pub(crate) fn address(&self) -> Option<LeaseAddress> {
        Some(LeaseAddress { shard: self.shard, lease: self.id?, secret: self.secret })
    }

    pub(crate) const fn ttl(&self) -> Duration {
        self.ttl
    }

    pub(crate) const fn cell(&self) -> &Arc<LeaseCell> {
        &self.cell
    }

    /// Returns the session whose new acquires use it.
    pub(crate) fn session(&self) -> Option<SessionId> {
        self.membership.map(|membership| membership.session)
    }

    /// Returns the session or pool through which the program has got it.
    pub(crate) const fn owner(&self) -> SessionId {
        self.owner
    }

    /// Returns its last request, if it is closing.
    pub(crate) const fn close_exchange(&self) -> Option<ExchangeId> {
        self.closing
    }

    pub(crate) fn status(&self) -> LeaseStatus {
        LeaseStatus {
            is_open: self.is_open(),
            opening: self.opening,
            is_window_full: self.numbers.is_window_full(),
            is_cut_off: self.cell.is_cut_off(),
        }
    }

    pub(crate) fn state(&self, cx: &Context) -> LeaseState {
        let refusal = cx.exchange(self.opening).and_then(Exchange::last_failure);
        match self.id {
            Some(_) if self.is_unused() => LeaseState::Idle,
            Some(_) => LeaseState::Busy,
            None if refusal.is_some_and(|it| it.code == ErrorCode::QUOTA_REACHED) => {
                LeaseState::Refused
            }
            None => LeaseState::Unopened,
        }
    }

    /// Returns its holds in the order of their tokens. A hold of several keys comes once for each.
    pub(crate) fn holds(&self) -> impl Iterator<Item = OpId> {
        self.holds.iter().map(|(_, op)| *op)
    }

    pub(crate) fn has_holds(&self) -> bool {
        !self.holds.is_empty()
    }

    /// Whether it has no hold except this one.
    pub(crate) fn holds_only(&self, op: OpId) -> bool {
        self.holds().all(|hold| hold == op)
    }

    /// Whether it has a single hold of one key, and nothing else.
    pub(crate) fn has_one_claim(&self) -> bool {
        self.holds.len() == 1 && self.pending.is_empty() && self.releasing.is_empty()
    }

    /// Returns its acquires that have no result.
    pub(crate) fn pending(&self) -> Vec<OpId> {
        self.pending.iter().copied().collect()
    }

    /// Whether it has no hold, and no unfinished acquire, cancel or release.
    pub(crate) fn is_unused(&self) -> bool {
        self.pending.is_empty() && self.holds.is_empty() && self.releasing.is_empty()
    }

    /// Whether it is being opened, and nobody waits for that any more.
    pub(crate) fn is_needless(&self) -> bool {
        self.id.is_none() && self.pending.is_empty()
    }

    /// Returns whether any of its holds was reported to its caller, and would be lost with it.
    pub(super) fn is_relied_on(&self) -> bool {
        if self.verifying.is_empty() {
            return !self.holds.is_empty();
        }
        self.holds.iter().any(|(_, op)| !self.verifying.contains(op))
    }

    /// Returns whether a grant waits for a renewal before it is reported.
    pub(crate) fn has_unreported(&self) -> bool {
        !self.verifying.is_empty() || !self.upgraded.is_empty()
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

    /// Whether it must be ended as expired.
    pub(crate) fn has_run_out(&self, cx: &Context) -> bool {
        let has_expired = cx.now >= self.cell.valid_until() && self.is_relied_on();
        self.is_open() && (has_expired || cx.now >= self.given_up_at(cx.timing.call))
    }
}
