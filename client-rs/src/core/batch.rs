//! Renewal batches: leases of one shard that are renewed by one message, and share a timer.
//!
//! Batches that are due at about the same time are merged. Their leases then get the same jitter, so
//! they stay together.
//!
//! Most leases are *calm*: nothing has happened to them since a renewal was sent, and nothing waits
//! for one. The batch has a copy of what their renewal needs, and they have no timers of their own.
//! So a renewal touches only their `LeaseCell`. Any change of a lease ends its calm (`Leases`).
//!
//! Invariants:
//! - A batch is not empty and fits into one message. No lease joins it while that is in flight.
//! - A lease is in the batch that it names, and in no other.
//! - A member's copies are those of its lease while that is calm.
//! - A member's next event is not before the batch's `watched_at`, or its own timer is set.

use std::sync::Arc;
use std::time::Duration;

use leasehold_protocol::ids::{HoldSetVersion, LeaseId, Secret, ShardId};
use leasehold_protocol::limits::RENEW_BATCH_MAX;
use leasehold_protocol::reply::RenewResult;
use leasehold_protocol::request::{RenewItem, RenewRequest, Request};

use super::cell::{LeaseCell, RiskCause};
use super::exchange::Owner;
use super::lease::Lease;
use super::limit::Limit;
use super::renew::renewal_time;
use super::rng::Jitter;
use super::{BatchId, Core, ExchangeId, LeaseKey, Timer};
use crate::clock::BootTime;

/// A lease in a batch.
#[derive(Debug)]
struct Member {
    key: LeaseKey,
    id: LeaseId,
    secret: Secret,
    ttl: Duration,
    version: HoldSetVersion,
    cell: Arc<LeaseCell>,
}

impl Member {
    /// Whether this result calls for nothing but a longer validity.
    fn is_routine(&self, result: &RenewResult) -> bool {
        let ttl = Duration::from_millis(u64::from(result.ttl_ms));
        let is_expected =
            result.error.is_none() && (result.version, ttl) == (self.version, self.ttl);
        is_expected && self.cell.is_calm() && !self.cell.was_seen_expired()
    }
}

/// See the module.
#[derive(Debug)]
pub(super) struct RenewalBatch {
    shard: ShardId,
    /// While a renewal is in flight, in the order of their ids, in which a node finds them fastest.
    members: Vec<Member>,
    /// When to renew next; `NEVER` while a renewal is in flight.
    renew_at: BootTime,
    renewing: Option<ExchangeId>,
    /// When its members are left to timers of their own, unless they are renewed before.
    watched_at: BootTime,
}

impl RenewalBatch {
    /// Sets the cause that is reported if its leases become at risk.
    pub(super) fn set_cause(&self, cause: RiskCause) {
        self.members.iter().for_each(|member| member.cell.set_cause(cause));
    }
}

impl Core {
    /// Returns the renewal of this lease that is in flight.
    pub(super) fn renewing(&self, key: LeaseKey) -> Option<ExchangeId> {
        self.batches[&self.leases.get(&key)?.batch?].renewing
    }

    /// Sets the time of a lease's next renewal, which moves it to that time's batch. The caller must
    /// `arm` the lease afterwards.
    pub(super) fn set_renew_at(&mut self, key: LeaseKey, at: BootTime) {
        self.leave_batch(key);
        let Some(lease) = self.leases.get(&key).filter(|it| it.closing.is_none() && !it.lingers)
        else {
            return;
        };
        let (shard, Some(id)) = (lease.shard, lease.id) else { return };
        let (secret, ttl, version) = (lease.secret, lease.ttl, lease.versions.known());
        let member = Member { key, id, secret, ttl, version, cell: Arc::clone(&lease.cell) };
        let batch = self.batch_with_room(shard, at);
        self.batches.get_mut(&batch).expect("just found").members.push(member);
        self.leases.get_mut(&key).expect("looked up above").batch = Some(batch);
    }

    /// Returns a batch that is due at this time, or a few nanoseconds before. It may be a new one.
    fn batch_with_room(&mut self, shard: ShardId, mut at: BootTime) -> BatchId {
        while let Some(id) = self.renewals.get(&(shard, at)) {
            if self.batches[id].members.len() < Limit::RenewalBatch.of(RENEW_BATCH_MAX) {
                return *id;
            }
            at.0 -= 1;
        }
        let (id, never) = (BatchId(self.fresh()), BootTime::NEVER);
        let members = Vec::with_capacity(1);
        let batch =
            RenewalBatch { shard, members, renew_at: never, renewing: None, watched_at: never };
        self.schedule_batch(id, batch, at);
        id
    }

    fn schedule_batch(&mut self, id: BatchId, mut batch: RenewalBatch, mut at: BootTime) {
        while self.renewals.contains_key(&(batch.shard, at)) {
            at.0 -= 1;
        }
        (batch.renew_at, batch.renewing) = (at, None);
        self.renewals.insert((batch.shard, at), id);
        self.put_batch(id, batch);
    }

    fn put_batch(&mut self, id: BatchId, batch: RenewalBatch) {
        self.timers.set(Timer::Batch(id), batch.renew_at.min(batch.watched_at));
        self.batches.insert(id, batch);
    }

    fn take_batch(&mut self, id: BatchId) -> Option<RenewalBatch> {
        let batch = self.batches.remove(&id)?;
        self.timers.cancel(Timer::Batch(id));
        self.renewals.remove(&(batch.shard, batch.renew_at));
        Some(batch)
    }

    /// Ends the renewals of a lease.
    pub(super) fn leave_batch(&mut self, key: LeaseKey) {
        let Some(id) = self.leases.get_mut(&key).and_then(|lease| lease.batch.take()) else {
            return;
        };
        let batch = self.batches.get_mut(&id).expect("a lease is in the batch that it names");
        batch.members.retain(|member| member.key != key);
        if batch.members.is_empty() {
            self.take_batch(id);
        }
    }

    /// Handles the timer of a batch. Ends come first: its leases may have run out while this process
    /// was paused.
    pub(super) fn batch_due(&mut self, id: BatchId) {
        if self.batches[&id].renew_at <= self.now {
            self.start_renewal(id);
        }
        let Some(batch) = self.batches.get_mut(&id) else { return };
        if batch.watched_at <= self.now {
            batch.watched_at = BootTime::NEVER;
            self.timers.set(Timer::Batch(id), batch.renew_at);
            batch.members.iter().for_each(|member| member.cell.set_calm(false));
            for key in batch.members.iter().map(|member| member.key).collect::<Vec<_>>() {
                self.lease_due(key);
            }
        }
    }

    /// Submits the request that renews a batch, after merging into it those that are nearly due.
    /// Leases that are stuck leave the batch, and may end it.
    pub(super) fn start_renewal(&mut self, id: BatchId) {
        let mut batch = self.take_batch(id).expect("the caller has found it");
        let (shard, soon) = (batch.shard, self.now.after(batch.members[0].ttl / 16));
        while let Some((_, &next)) =
            self.renewals.range((shard, BootTime(0))..=(shard, soon)).next()
            && batch.members.len() + self.batches[&next].members.len()
                <= Limit::RenewalBatch.of(RENEW_BATCH_MAX)
        {
            let merged = self.take_batch(next).expect("just found");
            merged.members.iter().for_each(|member| member.cell.set_calm(false));
            batch.members.extend(merged.members);
        }
        let is_stuck = |member: &mut Member| !member.cell.is_calm() && self.is_stuck(member.key);
        for Member { key, .. } in batch.members.extract_if(.., is_stuck).collect::<Vec<_>>() {
            self.leases.get_mut(&key).expect("a member is a live lease").batch = None;
            self.hold_renewal_back(key);
        }
        batch.members.sort_unstable_by_key(|member| member.id);
        for member in batch.members.iter_mut().filter(|member| !member.cell.is_calm()) {
            let needs_progress = self.needs_progress(member.key);
            let lease = self.leases.get_mut(&member.key).expect("a member is a live lease");
            lease.batch = Some(id);
            (member.ttl, member.version) = (lease.ttl, lease.versions.known());
            batch.watched_at = batch.watched_at.min(lease.next_event(self.timing.call));
            if lease.may_be_calm() && !needs_progress {
                member.cell.set_calm(true);
                self.timers.cancel(Timer::Lease(member.key));
            }
        }
        let Some(ttl) = batch.members.iter().map(|member| member.ttl).min() else { return };
        let renew = Owner::Renew(id).exchange(Some(shard), self.now.after(ttl));
        let renewal = self.transport.submit(renew.with_attempt_timeout(ttl / 6));
        if let Some(end) = self.first_loss(&batch) {
            self.transport.set_needed_by(renewal, end);
        }
        (batch.renew_at, batch.renewing) = (BootTime::NEVER, Some(renewal));
        self.put_batch(id, batch);
    }

    /// Returns when the first of a batch's leases runs out, unless none of them holds or waits for anything.
    fn first_loss(&self, batch: &RenewalBatch) -> Option<BootTime> {
        if batch.members.iter().all(|member| self.leases[&member.key].is_unused()) {
            return None;
        }
        batch
            .members
            .iter()
            .map(|member| member.cell.valid_until())
            .filter(|end| *end > self.now)
            .min()
    }

    pub(super) fn build_renew(&self, id: BatchId, timeout_ms: u32) -> Option<Request> {
        let batch = self.batches.get(&id)?;
        let item = |member: &Member| {
            let known = || self.leases[&member.key].versions.known();
            let version = if member.cell.is_calm() { member.version } else { known() };
            RenewItem { lease: member.id, secret: member.secret, version }
        };
        let items = batch.members.iter().map(item).collect();
        Some(Request::Renew(RenewRequest { shard: batch.shard, timeout_ms, items }))
    }

    /// Ends a batch's renewal, which was sent at `sent_at`. The leases for which it was routine are
    /// extended, and stay in the batch. The others leave it, and are returned with their results.
    pub(super) fn extend_batch(
        &mut self,
        id: BatchId,
        mut results: Vec<RenewResult>,
        (sent_at, jitter): (BootTime, Jitter),
    ) -> Vec<(LeaseKey, Option<RenewResult>)> {
        let mut others = Vec::new();
        let Some(mut batch) = self.take_batch(id) else { return others };
        results.sort_by_key(|result| result.lease);
        let mut results = results.into_iter().peekable();
        let ttl = batch.members[0].ttl;
        let until = Lease::validity(ttl, sent_at);
        batch.watched_at = BootTime::NEVER;
        batch.members.retain(|member| {
            while results.next_if(|result| result.lease < member.id).is_some() {}
            let result = results.next_if(|result| result.lease == member.id);
            let is_routine = result.as_ref().is_some_and(|result| member.is_routine(result));
            if !is_routine || member.ttl != ttl || self.now >= until {
                self.leases.get_mut(&member.key).expect("a member is a live lease").batch = None;
                others.push((member.key, result));
                return false;
            }
            member.cell.extend(until);
            member.cell.set_cause(RiskCause::Late);
            batch.watched_at = batch.watched_at.min(member.cell.risk_from(until));
            true
        });
        self.renewals_total += batch.members.len() as u64;
        if !batch.members.is_empty() {
            self.schedule_batch(id, batch, renewal_time(ttl, sent_at, jitter).max(self.now));
        }
        others
    }
}
