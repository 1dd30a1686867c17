//! Renewals: when they are sent, and how an acknowledgement extends validity.
//!
//! Each lease of a session is renewed when a third of its TTL, less some jitter, has passed since
//! the last acknowledged renewal was sent. Leases of one shard that are due at about the same time
//! share a message (`batch`). The number of holds does not matter: a renewal costs the same for one
//! hold and for a thousand.

use std::time::Duration;

use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::HoldSetVersion;
use leasehold_protocol::reply::{RenewResult, Reply};

use super::cell::{LossCause, RiskCause};
use super::lease::{Lease, refusal_of};
use super::rng::Jitter;
use super::settle::Judgement;
use super::{BatchId, CALLS_MAX, Call, CallId, Core, Event, HoldChange, LeaseKey, OpId, Timer};
use crate::clock::BootTime;
use crate::error::Failure;

/// Returns when a lease is renewed next, if its last acknowledged renewal was sent at `sent_at`.
pub(super) fn renewal_time(ttl: Duration, sent_at: BootTime, jitter: Jitter) -> BootTime {
    let third = ttl / 3;
    sent_at.after(third).before(jitter.of(third / 5))
}

/// Returns why a lease is at risk whose renewal has failed with this code.
pub(super) const fn risk_of(code: ErrorCode) -> RiskCause {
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

impl Core {
    /// Schedules the next renewal. A hold's own lease is usually renewed only on request.
    pub(super) fn schedule_renewal(&mut self, key: LeaseKey, sent_at: BootTime, jitter: Jitter) {
        let Some(lease) = self.leases.get(&key) else { return };
        if lease.is_renewed {
            self.set_renew_at(key, renewal_time(lease.ttl, sent_at, jitter).max(self.now));
        }
    }

    /// Renews a lease now, unless a renewal is in flight.
    pub(super) fn renew_soon(&mut self, key: LeaseKey) {
        if self.renewing(key).is_some() {
            return;
        }
        self.set_renew_at(key, self.now);
        if let Some(batch) = self.leases.get(&key).and_then(|lease| lease.batch) {
            self.start_renewal(batch);
            self.arm(key);
        }
    }

    pub(super) fn renew_answered(
        &mut self,
        batch: BatchId,
        result: Result<Reply, Failure>,
        sent_at: BootTime,
    ) {
        let (results, missing) = match result {
            Ok(Reply::Renewed(reply)) => (reply.results, ErrorCode::INTERNAL),
            Ok(reply) => (Vec::new(), refusal_of(&reply).code),
            Err(failure) => (Vec::new(), failure.code),
        };
        let jitter = self.transport.jitter();
        for (key, result) in self.extend_batch(batch, results, (sent_at, jitter)) {
            // What happened to an earlier one may have ended this one.
            if !self.leases.contains_key(&key) {
                continue;
            }
            match result {
                Some(result) => match result.error {
                    None => self.renewed(key, &result, sent_at, jitter),
                    Some(ErrorCode::LEASE_DEAD) => self.end_lease(key, LossCause::LeaseDead),
                    Some(code) => self.renewal_failed(key, code, jitter),
                },
                None => self.renewal_failed(key, missing, jitter),
            }
            self.arm(key);
        }
    }

    /// Retries soon after a failed renewal; the validity keeps running out meanwhile.
    fn renewal_failed(&mut self, key: LeaseKey, code: ErrorCode, jitter: Jitter) {
        self.leases[&key].cell.set_cause(risk_of(code));
        let pause = Duration::from_millis(40) + jitter.of(Duration::from_millis(80));
        self.set_renew_at(key, self.now.after(self.transport.scaled(pause)));
    }

    /// Handles the acknowledgement of a renewal that was sent at `sent_at`.
    fn renewed(&mut self, key: LeaseKey, result: &RenewResult, sent_at: BootTime, jitter: Jitter) {
        self.renewals_total += 1;
        self.schedule_renewal(key, sent_at, jitter);
        let lease = self.leases.get_mut(&key).expect("the caller looked it up");
        // A minimum hold can last longer than its holder may rely on it (`OwnLease::MIN_HOLD`).
        lease.ttl = lease.ttl.min(Duration::from_millis(u64::from(result.ttl_ms)));
        let until = Lease::validity(lease.ttl, sent_at);
        match lease.versions.judge(result.version) {
            Judgement::Known => self.extend(key, until, result.version),
            Judgement::Other => self.park_renewal(key, result.version, sent_at),
        }
        let Some(lease) = self.leases.get_mut(&key) else { return };
        if lease.evicted_at.take_if(|at| *at <= sent_at).is_some() {
            self.send_unsent(key);
        } else if lease.evicted_at.is_some() {
            self.renew_soon(key);
        }
    }

    /// Extends a lease's validity and reports what was waiting for that.
    pub(super) fn extend(&mut self, key: LeaseKey, until: BootTime, version: HoldSetVersion) {
        let lease = &self.leases[&key];
        // A forced hold ends by itself, and says nothing about its lease.
        let seen_as_lost = |op: &OpId| self.ops[op].loss() == Some(LossCause::Expired);
        if lease.cell.was_seen_expired() && lease.holds.iter().any(|(_, op)| seen_as_lost(op)) {
            // A reader's clock was ahead of this reply: a hold that was shown as lost stays lost.
            return self.end_lease(key, LossCause::Expired);
        }
        lease.cell.extend(until);
        let quiet = if lease.is_renewed { RiskCause::Late } else { RiskCause::NotRenewed };
        lease.cell.set_cause(quiet);
        if self.now >= lease.cell.valid_until() {
            return self.renew_soon(key);
        }
        if lease.at_risk && self.now < lease.cell.risk_from(lease.cell.valid_until()) {
            self.leases.get_mut(&key).expect("looked up above").at_risk = false;
            self.tell_holds(key, HoldChange::Safe);
        }
        self.answer_asks(key);
        self.verified(key, version);
    }

    /// Reports the holds that this version covers.
    fn verified(&mut self, key: LeaseKey, version: HoldSetVersion) {
        let lease = &self.leases[&key];
        let covered = |op: &&OpId| self.ops[*op].granted_at() <= version;
        let current: Vec<OpId> = lease.verifying.iter().filter(covered).copied().collect();
        let confirmed: Vec<OpId> = lease.confirming.iter().filter(covered).copied().collect();
        for op in current {
            self.report(op);
        }
        for op in confirmed {
            self.confirm(op);
        }
        if self.leases.get(&key).is_some_and(|lease| lease.has_unreported()) {
            self.renew_soon(key);
        }
    }

    /// Requests a renewal of this hold's lease for the user; `Event::Renewed` follows.
    pub(crate) fn renew(&mut self, now: BootTime, op: OpId) -> Result<CallId, Failure> {
        self.admit(now)?;
        let lost = || Failure::new(ErrorCode::LEASE_DEAD, "the hold has ended");
        let key = self.ops.get(&op).filter(|op| !op.outlasts_close());
        let key = key.and_then(|op| op.held_by()).ok_or_else(lost)?;
        if self.calls.len() >= CALLS_MAX {
            return Err(Failure::of(ErrorCode::BUSY));
        }
        let call = CallId(self.fresh());
        self.calls.insert(call, Call::Renew { lease: key });
        self.leases.get_mut(&key).expect("a hold has a lease").asks.push(call);
        self.timers.set(Timer::Call(call), self.now.after(self.timing.call));
        self.renew_soon(key);
        Ok(call)
    }

    fn answer_asks(&mut self, key: LeaseKey) {
        let lease = self.leases.get_mut(&key).expect("the caller looked it up");
        for call in std::mem::take(&mut lease.asks) {
            self.timers.cancel(Timer::Call(call));
            if self.calls.remove(&call).is_some() {
                self.events.push_back(Event::Renewed { call, result: Ok(()) });
            }
        }
    }

    /// Answers a requested renewal or change that was not acknowledged in time.
    pub(super) fn ask_due(&mut self, call: CallId) {
        let lease = match self.calls.remove(&call) {
            Some(Call::Renew { lease }) => lease,
            Some(Call::Change { op }) => {
                let result = Err(self.change_verdict(call, op));
                return self.events.push_back(Event::Changed { call, result });
            }
            Some(Call::Request(_) | Call::UnclearChange(_)) | None => return,
        };
        if let Some(lease) = self.leases.get_mut(&lease) {
            lease.asks.retain(|ask| *ask != call);
        }
        let verdict = self.verdict(self.renewing(lease));
        self.events.push_back(Event::Renewed { call, result: Err(verdict) });
    }
}
