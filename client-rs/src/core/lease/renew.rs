//! Opening and renewal: when a lease is renewed, and how an acknowledgement extends its validity.
//!
//! Each lease of a session is renewed when a third of its TTL, less some jitter, has passed since
//! the last acknowledged renewal was sent. Leases of one shard that are due at about the same time
//! share a message (`batch`). The number of holds does not matter: a renewal costs the same for one
//! hold and for a thousand.

use std::time::Duration;

use leasehold_protocol::command::Command;
use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::{LeaseId, ShardId};
use leasehold_protocol::reply::{RenewResult, Reply};
use leasehold_protocol::request::Request;

use super::batch::renewal_time;
use super::settle::Extension;
use super::state::{Lease, Membership, SessionTerms};
use super::table::Leases;
use super::versions::Judgement;
use crate::clock::BootTime;
use crate::core::cell::{LossCause, RiskCause};
use crate::core::context::{Call, Context, Timer};
use crate::core::event::{Event, HoldChange};
use crate::core::ids::{BatchId, CallId, LeaseKey, OpId};
use crate::core::op::Ops;
use crate::core::owner::{Owner, as_request, refusal_of};
use crate::core::rng::Jitter;
use crate::core::transport::ExchangeId;
use crate::error::Failure;

/// Returns why a lease is at risk whose renewal has failed with this code.
pub(crate) const fn risk_of(code: ErrorCode) -> RiskCause {
    match code {
        ErrorCode::UNREACHABLE => RiskCause::Unreachable,
        ErrorCode::LEASE_EXPIRING => RiskCause::Expiring,
        ErrorCode::IDENTITY_REFUSED => RiskCause::IdentityRefused,
        ErrorCode::CERTIFICATE_REFUSED | ErrorCode::CERTIFICATE_REQUIRED => {
            RiskCause::CertificateRefused
        }
        _ => RiskCause::NoQuorum,
    }
}

impl Failure {
    /// Whether another access token, certificate or CA could help.
    pub(crate) const fn refuses_credential(&self) -> bool {
        risk_of(self.code).is_refusal()
    }
}

/// The answer to the renewal of one lease, which was sent at `sent_at`.
#[derive(Debug)]
pub(crate) struct Renewal {
    pub(crate) key: LeaseKey,
    pub(crate) sent_at: BootTime,
    jitter: Jitter,
    /// The error is one of the whole message.
    result: Result<RenewResult, ErrorCode>,
}

impl Renewal {
    pub(crate) fn found_lease_dead(&self) -> bool {
        self.result.as_ref().is_ok_and(|result| result.error == Some(ErrorCode::LEASE_DEAD))
    }

    pub(crate) fn is_acknowledged(&self) -> bool {
        self.result.as_ref().is_ok_and(|result| result.error.is_none())
    }
}

/// What an extension calls for.
#[derive(Debug)]
pub(crate) enum Extended {
    /// A reader's clock was ahead of the reply. A hold that was shown as lost stays lost, so end the lease.
    SeenExpired,
    /// The extension is over already, and another renewal is under way.
    Outdated,
    /// Report these holds, and the new tokens of these upgrades.
    Valid { holds: Vec<OpId>, upgrades: Vec<OpId> },
}

impl Lease {
    pub(crate) fn open_request(&self, timeout_ms: u32) -> Request {
        let (ttl_ms, label) = (self.ttl.as_millis() as u32, self.label.clone().into_bytes());
        as_request(self.shard, timeout_ms, Command::Open { ttl_ms, secret: self.secret, label })
    }

    /// Ensures that any lease is closed that further copies of its opening request bring about.
    pub(crate) fn await_orphans(&self, cx: &mut Context, opening: ExchangeId) {
        cx.transport.cancel(opening);
        cx.await_orphans(opening, self.shard, self.secret);
    }

    pub(crate) const fn opening_ended(&mut self) {
        self.opening = None;
    }

    /// Tells its holders, once, that its renewal is overdue.
    fn warn_if_overdue(&mut self, cx: &mut Context, ops: &Ops) {
        let is_overdue = cx.now >= self.cell.risk_from(self.cell.valid_until());
        if is_overdue && !self.at_risk && self.is_relied_on() {
            self.at_risk = true;
            self.tell_holders(cx, ops, HoldChange::AtRisk);
        }
    }

    fn tell_holders(&self, cx: &mut Context, ops: &Ops, change: HoldChange) {
        for (token, id) in self.holds.iter() {
            let op = &ops[id];
            // A hold of several keys is reported once, under its first token.
            if op.tokens().next() == Some(*token) && !op.lingers() {
                op.tell(cx, change);
            }
        }
    }
}

impl Leases {
    /// Begins to open a session's lease in a shard.
    pub(crate) fn open(
        &mut self,
        cx: &mut Context,
        shard: ShardId,
        terms: SessionTerms,
    ) -> LeaseKey {
        let SessionTerms { session, family, owner, secret, ttl, label } = terms;
        let key = LeaseKey(cx.fresh_id());
        self.insert(Lease {
            membership: Some(Membership { session, family }),
            owner,
            label,
            opening: Some(cx.submit(Owner::Open(key), shard)),
            ..Lease::new(key, shard, secret, ttl, RiskCause::Late)
        });
        key
    }

    /// The opening counts as a renewal that was sent at the same time. The caller must `arm` the lease.
    pub(crate) fn opened(
        &mut self,
        cx: &mut Context,
        ops: &Ops,
        key: LeaseKey,
        id: LeaseId,
        sent_at: BootTime,
    ) {
        let lease = &mut self[key];
        (lease.id, lease.label) = (Some(id), String::new());
        lease.cell.extend(Lease::validity(lease.ttl, sent_at));
        let (shard, secret) = (lease.shard, lease.secret);
        if !lease.pending.iter().any(|op| ops[op].takes_its_lease()) {
            self.report(shard, id, Some(secret));
        }
        let jitter = cx.transport.jitter();
        self.schedule_renewal(cx, key, sent_at, jitter);
    }

    /// Ends the work of a lease's timer, if the lease has survived it.
    pub(crate) fn timer_done(&mut self, cx: &mut Context, ops: &Ops, key: LeaseKey) {
        let Some(lease) = self.get_mut(key) else { return };
        lease.warn_if_overdue(cx, ops);
        self.arm(cx, key);
        let next = cx.timers.get(Timer::Lease(key));
        assert!(next.is_none_or(|at| at > cx.now), "what was due has been done");
    }

    /// Schedules the next renewal. A hold's own lease is usually renewed only on request.
    fn schedule_renewal(
        &mut self,
        cx: &mut Context,
        key: LeaseKey,
        sent_at: BootTime,
        jitter: Jitter,
    ) {
        let lease = &self[key];
        if lease.is_renewed {
            self.set_renew_at(cx, key, renewal_time(lease.ttl, sent_at, jitter).max(cx.now));
        }
    }

    /// Renews a lease now, unless a renewal is in flight.
    pub(crate) fn renew_soon(&mut self, cx: &mut Context, key: LeaseKey) {
        if self.renewing(key).is_some() {
            return;
        }
        self.set_renew_at(cx, key, cx.now);
        if let Some(batch) = self.get(key).and_then(|lease| lease.batch) {
            self.start_renewal(cx, batch);
            self.arm(cx, key);
        }
    }

    /// Takes the answer to a batch's renewal. Returns the leases for which it was not routine.
    pub(crate) fn batch_answered(
        &mut self,
        cx: &mut Context,
        batch: BatchId,
        result: Result<Reply, Failure>,
        (first_sent, sent_at): (BootTime, BootTime),
    ) -> impl Iterator<Item = Renewal> + use<> {
        let (results, missing) = match result {
            Ok(Reply::Renewed(reply)) => {
                self.renewal_latency.record(cx.now.since(first_sent));
                (reply.results, ErrorCode::INTERNAL)
            }
            Ok(reply) => (Vec::new(), refusal_of(&reply).code),
            Err(failure) => (Vec::new(), failure.code),
        };
        let jitter = cx.transport.jitter();
        let others = self.extend_batch(cx, batch, results, (sent_at, jitter)).into_iter();
        others.map(move |(key, result)| Renewal {
            key,
            sent_at,
            jitter,
            result: result.ok_or(missing),
        })
    }

    /// Plans the next renewal of a lease that is not dead. Returns what this one proves, if that is known yet.
    pub(crate) fn take_renewal(
        &mut self,
        cx: &mut Context,
        renewal: &Renewal,
    ) -> Option<Extension> {
        let Renewal { key, sent_at, jitter, .. } = *renewal;
        let result = match &renewal.result {
            Err(code) | Ok(RenewResult { error: Some(code), .. }) => {
                // The validity keeps running out meanwhile.
                self[key].cell.set_cause(risk_of(*code));
                let pause = Duration::from_millis(40) + jitter.of(Duration::from_millis(80));
                self.set_renew_at(cx, key, cx.now.after(cx.transport.scaled(pause)));
                return None;
            }
            Ok(result) => result,
        };
        self.renewals_total += 1;
        self.schedule_renewal(cx, key, sent_at, jitter);
        let lease = &mut self[key];
        // A minimum hold can last longer than its holder may rely on it (`OwnLease::MIN_HOLD`).
        lease.ttl = lease.ttl.min(Duration::from_millis(u64::from(result.ttl_ms)));
        let until = Lease::validity(lease.ttl, sent_at);
        match lease.versions.judge(result.version) {
            Judgement::Known => Some(Extension { until, version: result.version }),
            // It counts once the holds have been read.
            Judgement::Other => {
                lease.versions.parked = Some((result.version, sent_at));
                lease.read_holds(cx);
                None
            }
        }
    }

    /// Returns whether an acknowledged renewal lets a lease send acquires again after an eviction.
    pub(crate) fn ends_eviction(&mut self, cx: &mut Context, renewal: &Renewal) -> bool {
        let Some(lease) = self.get_mut(renewal.key) else { return false };
        let Some(evicted_at) = lease.evicted_at else { return false };
        let is_later = evicted_at <= renewal.sent_at;
        if is_later {
            lease.evicted_at = None;
        } else {
            self.renew_soon(cx, renewal.key);
        }
        is_later
    }

    pub(crate) fn extend(
        &mut self,
        cx: &mut Context,
        ops: &Ops,
        key: LeaseKey,
        Extension { until, version }: Extension,
    ) -> Extended {
        let lease = &mut self[key];
        // A forced hold ends by itself, and says nothing about its lease.
        let is_seen_as_lost = |op: OpId| ops[&op].loss() == Some(LossCause::Expired);
        if lease.cell.was_seen_expired() && lease.holds().any(is_seen_as_lost) {
            return Extended::SeenExpired;
        }
        lease.cell.extend(until);
        lease.cell.set_cause(if lease.is_renewed {
            RiskCause::Late
        } else {
            RiskCause::NotRenewed
        });
        if cx.now >= lease.cell.valid_until() {
            self.renew_soon(cx, key);
            return Extended::Outdated;
        }
        if lease.at_risk && cx.now < lease.cell.risk_from(lease.cell.valid_until()) {
            lease.at_risk = false;
            lease.tell_holders(cx, ops, HoldChange::Safe);
        }
        for call in std::mem::take(&mut lease.asks) {
            if cx.end_call(call) {
                cx.events.push_back(Event::Renewed { call, result: Ok(()) });
            }
        }
        let is_covered = |op: &OpId| ops[op].granted_at() <= version;
        Extended::Valid {
            holds: lease.verifying.iter().copied().filter(is_covered).collect(),
            upgrades: lease.upgraded.iter().copied().filter(is_covered).collect(),
        }
    }

    /// Renews a lease for the user; `Event::Renewed` follows.
    pub(crate) fn ask_renewal(&mut self, cx: &mut Context, key: LeaseKey) -> CallId {
        let call = cx.begin_call(Call::Renew { lease: key });
        self[key].asks.push(call);
        self.renew_soon(cx, key);
        call
    }

    /// Answers a requested renewal that was not acknowledged in time.
    pub(crate) fn ask_due(&mut self, cx: &mut Context, key: LeaseKey, call: CallId) {
        if let Some(lease) = self.get_mut(key) {
            lease.asks.retain(|ask| *ask != call);
        }
        let verdict = cx.verdict(self.renewing(key));
        cx.events.push_back(Event::Renewed { call, result: Err(verdict) });
    }
}
