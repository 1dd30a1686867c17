//! Renewals: when they are sent, and how an acknowledgement extends validity.
//!
//! Each lease of a session is renewed when a third of its TTL, less some jitter, has passed since
//! the last acknowledged renewal was sent. Leases of one shard that are due at about the same time
//! share a message. They then get the same jitter, so they stay together as a *group*. The number
//! of holds does not matter: a renewal costs the same for one hold and for a thousand.
//!
//! A group has one timer: until it is due, `Timer::Renewal`, and while its renewal is in flight,
//! `Timer::Overdue`. So leases that are renewed in time need no timers of their own.
//!
//! Invariants:
//! - A lease is in the group of its shard and its `renew_at`, unless that is `NEVER`.
//! - A group is not empty and fits into one message.
//! - A timer of its group looks at a lease no later than its `watched_at`.

use std::hint::black_box;
use std::time::Duration;

use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::{HoldSetVersion, LeaseId, ShardId};
use leasehold_protocol::limits::RENEW_BATCH_MAX;
use leasehold_protocol::reply::{RenewResult, Reply};
use leasehold_protocol::request::{RenewItem, RenewRequest, Request};

use super::cell::{LossCause, RiskCause};
use super::conn::Lane;
use super::exchange::{Exchange, Owner};
use super::lease::{Lease, refusal_of};
use super::rng::Jitter;
use super::settle::Judgement;
use super::{CALLS_MAX, Call, CallId, Core, Event, ExchangeId, HoldChange, LeaseKey, OpId, Timer};
use crate::clock::BootTime;
use crate::error::Failure;

/// A lease in a group. Messages list them in this order, in which a node finds them fastest.
pub(super) type Member = (LeaseId, LeaseKey);

impl Core {
    /// Sets the time of a lease's next renewal, which moves it to that time's group.
    pub(super) fn set_renew_at(&mut self, key: LeaseKey, mut at: BootTime) {
        let Some(lease) = self.leases.get_mut(&key) else { return };
        let (shard, Some(id)) = (lease.shard, lease.id) else { return };
        if lease.renew_at != BootTime::NEVER {
            let group = self.renewals.get_mut(&(shard, lease.renew_at)).expect("see the module");
            group.retain(|(_, member)| *member != key);
            if group.is_empty() {
                self.renewals.remove(&(shard, lease.renew_at));
                self.timers.cancel(Timer::Renewal(shard, lease.renew_at));
            }
        }
        while at != BootTime::NEVER {
            let group = self.renewals.entry((shard, at)).or_default();
            if group.is_empty() {
                self.timers.set(Timer::Renewal(shard, at), at);
            }
            if group.len() < RENEW_BATCH_MAX {
                group.push((id, key));
                break;
            }
            at = BootTime(at.0 - 1);
        }
        (lease.renew_at, lease.watched_at) = (at, at);
    }

    /// Schedules the next renewal a third of the TTL, less some jitter, after the last acknowledged
    /// one was sent. A hold's own lease is renewed only on request.
    pub(super) fn schedule_renewal(&mut self, key: LeaseKey, sent_at: BootTime, jitter: Jitter) {
        let Some(lease) = self.leases.get(&key) else { return };
        if lease.session.is_none() {
            return self.set_renew_at(key, BootTime::NEVER);
        }
        let third = lease.ttl / 3;
        let at = sent_at.after(third).before(jitter.of(third / 5));
        self.set_renew_at(key, at.max(self.now));
    }

    /// Renews a lease now, unless a renewal is in flight.
    pub(super) fn renew_soon(&mut self, key: LeaseKey) {
        let Some(lease) = self.leases.get(&key) else { return };
        if lease.renewing.is_none() && lease.id.is_some() {
            self.set_renew_at(key, self.now);
            let lease = &self.leases[&key];
            let id = self.prepare_renewal(lease.shard, lease.renew_at);
            self.begin_exchange(id);
            self.arm(key);
        }
    }

    /// Handles the timer of a group. Its leases may have ended while this process was paused.
    pub(super) fn renewal_due(&mut self, shard: ShardId, at: BootTime) {
        let id = self.prepare_renewal(shard, at);
        if self.timers.get(Timer::Overdue(id)).is_some_and(|overdue| overdue <= self.now) {
            self.renewal_overdue(id);
        }
        self.begin_exchange(id);
    }

    /// Adds the exchange that renews this group, and other groups of its shard that are nearly due.
    fn prepare_renewal(&mut self, shard: ShardId, at: BootTime) -> ExchangeId {
        let mut batch = self.take_group(shard, at);
        let soon = self.now.after(self.leases[&batch[0].1].ttl / 16);
        while let Some((&(_, next), group)) =
            self.renewals.range((shard, BootTime(0))..=(shard, soon)).next()
            && batch.len() + group.len() <= RENEW_BATCH_MAX
        {
            batch.extend(self.take_group(shard, next));
        }
        batch.sort_unstable();
        self.prefetch(&batch);
        let id = ExchangeId(self.fresh());
        let (mut ttl, mut overdue) = (Duration::MAX, BootTime::NEVER);
        for (_, key) in &batch {
            let lease = self.leases.get_mut(key).expect("a lease leaves its group when it ends");
            (lease.renewing, lease.renew_at) = (Some(id), BootTime::NEVER);
            lease.watched_at = lease.next_event(self.timing.call);
            (ttl, overdue) = (ttl.min(lease.ttl), overdue.min(lease.watched_at));
        }
        self.timers.set(Timer::Overdue(id), overdue);
        let patience = (ttl / 6).max(Duration::from_millis(100));
        let owner = Owner::Renew(batch);
        let renew = Exchange::new(owner, Some(shard), Lane::Lease, self.now.after(ttl));
        self.exchanges.insert(id, renew.patience(patience));
        id
    }

    /// Brings into the processor's cache what a renewal needs of these leases. Waiting for memory
    /// is most of its cost, and in such short loops the processor waits for many leases at once.
    fn prefetch(&self, batch: &[Member]) {
        let leases: Vec<&Lease> =
            batch.iter().filter_map(|(_, key)| Some(&**self.leases.get(key)?)).collect();
        for it in &leases {
            black_box((it.id, it.secret, it.ttl, it.renewing, it.renew_at, it.versions.known()));
            black_box((it.holds.len(), it.verifying.len(), it.confirming.len()));
            black_box((it.capped.len(), it.asks.len(), it.at_risk));
        }
        for it in leases {
            black_box(it.cell.valid_until());
        }
    }

    fn take_group(&mut self, shard: ShardId, at: BootTime) -> Vec<Member> {
        self.timers.cancel(Timer::Renewal(shard, at));
        self.renewals.remove(&(shard, at)).expect("the caller has found it")
    }

    /// Leaves the leases of an unanswered renewal to their own timers, because something is due for
    /// one of them.
    pub(super) fn renewal_overdue(&mut self, id: ExchangeId) {
        self.timers.cancel(Timer::Overdue(id));
        let Some(Owner::Renew(batch)) = self.exchanges.get(&id).map(Exchange::owner) else {
            return;
        };
        for (_, key) in batch.clone() {
            if let Some(lease) = self.leases.get_mut(&key) {
                lease.watched_at = BootTime::NEVER;
                self.lease_due(key);
            }
        }
    }

    pub(super) fn build_renew(&self, batch: &[Member], timeout_ms: u32) -> Option<Request> {
        let mut shard = None;
        let mut items = Vec::with_capacity(batch.len());
        for (id, key) in batch {
            // Leases that were given up are no longer in the table.
            let Some(lease) = self.leases.get(key) else { continue };
            shard = Some(lease.shard);
            let version = lease.versions.known();
            items.push(RenewItem { lease: *id, secret: lease.secret, version });
        }
        Some(Request::Renew(RenewRequest { shard: shard?, timeout_ms, items }))
    }

    pub(super) fn renew_answered(
        &mut self,
        id: ExchangeId,
        batch: &[Member],
        result: Result<Reply, Failure>,
        sent_at: BootTime,
    ) {
        self.timers.cancel(Timer::Overdue(id));
        let (mut results, missing) = match result {
            Ok(Reply::Renewed(reply)) => (reply.results, ErrorCode::INTERNAL),
            Ok(reply) => (Vec::new(), refusal_of(&reply).code),
            Err(failure) => (Vec::new(), failure.code),
        };
        results.sort_by_key(|result| result.lease);
        let mut results = results.iter().peekable();
        let jitter = self.rng.jitter();
        self.prefetch(batch);
        for &(id, key) in batch {
            let Some(lease) = self.leases.get_mut(&key) else { continue };
            (lease.renewing, lease.watched_at) = (None, BootTime::NEVER);
            while results.next_if(|result| result.lease < id).is_some() {}
            match results.next_if(|result| result.lease == id) {
                Some(result) => match result.error {
                    None => self.renewed(key, result, sent_at, jitter),
                    Some(ErrorCode::LEASE_DEAD) => self.end_lease(key, LossCause::LeaseDead),
                    Some(code) => self.renewal_failed((id, key), code, jitter),
                },
                None => self.renewal_failed((id, key), missing, jitter),
            }
            self.arm(key);
        }
    }

    /// Retries soon after a failed renewal; the validity keeps running out meanwhile.
    fn renewal_failed(&mut self, member: Member, code: ErrorCode, jitter: Jitter) {
        self.set_risk(&[member], code);
        let pause = Duration::from_millis(40) + jitter.of(Duration::from_millis(80));
        self.set_renew_at(member.1, self.now.after(pause));
    }

    /// Sets the cause that is reported if these leases become at risk.
    pub(super) fn set_risk(&self, leases: &[Member], code: ErrorCode) {
        let cause = match code {
            ErrorCode::UNREACHABLE => RiskCause::Unreachable,
            ErrorCode::LEASE_EXPIRING => RiskCause::Expiring,
            _ => RiskCause::NoQuorum,
        };
        for lease in leases.iter().filter_map(|(_, key)| self.leases.get(key)) {
            lease.cell.set_cause(cause);
        }
    }

    /// Handles the acknowledgement of a renewal that was sent at `sent_at`.
    fn renewed(&mut self, key: LeaseKey, result: &RenewResult, sent_at: BootTime, jitter: Jitter) {
        self.renewals_total += 1;
        self.schedule_renewal(key, sent_at, jitter);
        let lease = self.leases.get_mut(&key).expect("the caller looked it up");
        lease.ttl = Duration::from_millis(u64::from(result.ttl_ms));
        let until = Lease::validity(lease.ttl, sent_at);
        match lease.versions.judge(result.version) {
            Judgement::Known => self.extend(key, until, result.version),
            Judgement::Other => self.park_renewal(key, result.version, sent_at),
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
        let quiet = if lease.session.is_some() { RiskCause::Late } else { RiskCause::NotRenewed };
        lease.cell.set_cause(quiet);
        if self.now >= lease.cell.valid_until() {
            return self.renew_soon(key);
        }
        let is_awaited = lease.has_unreported() || !lease.asks.is_empty();
        if lease.at_risk && self.now < lease.cell.risk_from(lease.cell.valid_until()) {
            self.leases.get_mut(&key).expect("looked up above").at_risk = false;
            self.tell_holds(key, HoldChange::Safe);
        }
        if is_awaited {
            self.answer_asks(key);
            self.verified(key, version);
        }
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
        let key = self.ops.get(&op).and_then(|op| op.held_by()).ok_or_else(lost)?;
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
        let mut verdict = Failure::of(ErrorCode::UNREACHABLE);
        if let Some(lease) = self.leases.get_mut(&lease) {
            lease.asks.retain(|ask| *ask != call);
            let renewing = lease.renewing;
            verdict = self.verdict(renewing);
        }
        self.events.push_back(Event::Renewed { call, result: Err(verdict) });
    }
}
