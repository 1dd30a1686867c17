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
//!
//! A batch has up to 1,024 leases, in the order of their ids. Its timer rings by the time the first hold is at
//! risk, and from then on each lease has its own.

use std::sync::Arc;
use std::time::Duration;

use leasehold_protocol::ids::ShardId;
use leasehold_protocol::limits::RENEW_BATCH_MAX;
use leasehold_protocol::reply::RenewResult;
use leasehold_protocol::request::{RenewItem, RenewRequest, Request};

use super::state::Lease;
use super::table::{Batch, BatchMember, Leases};
use crate::clock::BootTime;
use crate::core::cell::RiskCause;
use crate::core::context::{Context, Timer};
use crate::core::ids::{BatchId, LeaseKey};
use crate::core::limit::Limit;
use crate::core::owner::Owner;
use crate::core::rng::Jitter;
use crate::core::transport::ExchangeId;

/// How often a renewal that is held back looks for a report of progress. A report itself wakes nobody.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(50);

/// Returns when a lease is renewed next, if its last acknowledged renewal was sent at `sent_at`.
pub(super) fn renewal_time(ttl: Duration, sent_at: BootTime, jitter: Jitter) -> BootTime {
    let third = ttl / 3;
    sent_at.after(third).before(jitter.of(third / 5))
}

impl BatchMember {
    /// Whether this result calls for nothing but a longer validity.
    fn is_routine(&self, result: &RenewResult) -> bool {
        let ttl = Duration::from_millis(u64::from(result.ttl_ms));
        let is_expected =
            result.error.is_none() && (result.version, ttl) == (self.version, self.ttl);
        is_expected && self.cell.is_calm() && !self.cell.was_seen_expired()
    }
}

impl Lease {
    /// Returns whether a renewal at the known version would only extend its validity.
    fn may_be_calm(&self) -> bool {
        let is_awaited =
            self.has_unreported() || !self.asks.is_empty() || self.evicted_at.is_some();
        let is_safe = !self.at_risk && self.capped.is_empty() && self.versions.is_current();
        self.membership.is_some() && is_safe && !is_awaited
    }
}

impl Leases {
    /// Returns the renewal of this lease that is in flight.
    pub(super) fn renewing(&self, key: LeaseKey) -> Option<ExchangeId> {
        self.batches[&self.get(key)?.batch?].renewing
    }

    /// Sets the cause that is reported if the leases of a batch become at risk.
    pub(crate) fn set_risk_cause(&self, batch: BatchId, cause: RiskCause) {
        let members = self.batches.get(&batch).into_iter().flat_map(|batch| &batch.members);
        members.for_each(|member| member.cell.set_cause(cause));
    }

    /// Sets the time of a lease's next renewal, which moves it to that time's batch. The caller must
    /// `arm` the lease afterwards.
    pub(super) fn set_renew_at(&mut self, cx: &mut Context, key: LeaseKey, at: BootTime) {
        self.leave_batch(cx, key);
        let Some(lease) = self.get(key).filter(|it| it.closing.is_none() && !it.lingers) else {
            return;
        };
        let (shard, Some(id)) = (lease.shard, lease.id) else { return };
        let (secret, ttl, version) = (lease.secret, lease.ttl, lease.versions.known());
        let member = BatchMember { key, id, secret, ttl, version, cell: Arc::clone(&lease.cell) };
        let batch = self.batch_with_room(cx, shard, at);
        self.batches[&batch].members.push(member);
        self[key].batch = Some(batch);
    }

    /// Returns a batch that is due at this time, or a few nanoseconds before. It may be a new one.
    fn batch_with_room(&mut self, cx: &mut Context, shard: ShardId, mut at: BootTime) -> BatchId {
        while let Some(id) = self.schedule.get(&(shard, at)) {
            if self.batches[id].members.len() < Limit::RenewalBatch.of(RENEW_BATCH_MAX) {
                return *id;
            }
            at.0 -= 1;
        }
        let (id, never) = (BatchId(cx.fresh_id()), BootTime::NEVER);
        let members = Vec::with_capacity(1);
        let batch = Batch { shard, members, renew_at: never, renewing: None, watched_at: never };
        self.schedule_batch(cx, id, batch, at);
        id
    }

    fn schedule_batch(
        &mut self,
        cx: &mut Context,
        id: BatchId,
        mut batch: Batch,
        mut at: BootTime,
    ) {
        while self.schedule.contains_key(&(batch.shard, at)) {
            at.0 -= 1;
        }
        (batch.renew_at, batch.renewing) = (at, None);
        self.schedule.insert((batch.shard, at), id);
        self.put_batch(cx, id, batch);
    }

    fn put_batch(&mut self, cx: &mut Context, id: BatchId, batch: Batch) {
        cx.timers.set(Timer::Batch(id), batch.renew_at.min(batch.watched_at));
        self.batches.insert(id, batch);
    }

    fn take_batch(&mut self, cx: &mut Context, id: BatchId) -> Option<Batch> {
        let batch = self.batches.remove(&id)?;
        cx.timers.cancel(Timer::Batch(id));
        self.schedule.remove(&(batch.shard, batch.renew_at));
        Some(batch)
    }

    /// Ends the renewals of a lease.
    pub(super) fn leave_batch(&mut self, cx: &mut Context, key: LeaseKey) {
        let Some(id) = self.get_mut(key).and_then(|lease| lease.batch.take()) else { return };
        let members = &mut self.batches[&id].members;
        members.retain(|member| member.key != key);
        if members.is_empty() {
            self.take_batch(cx, id);
        }
    }

    /// Handles the timer of a batch. Returns the leases whose own timers count from now on, and may be due:
    /// they may have run out while this process was paused.
    pub(crate) fn batch_due(&mut self, cx: &mut Context, id: BatchId) -> Vec<LeaseKey> {
        if self.batches[&id].renew_at <= cx.now {
            self.start_renewal(cx, id);
        }
        let Some(batch) = self.batches.get_mut(&id).filter(|it| it.watched_at <= cx.now) else {
            return Vec::new();
        };
        batch.watched_at = BootTime::NEVER;
        cx.timers.set(Timer::Batch(id), batch.renew_at);
        batch.members.iter().for_each(|member| member.cell.set_calm(false));
        batch.members.iter().map(|member| member.key).collect()
    }

    /// Submits the request that renews a batch, after merging into it those that are nearly due.
    /// Leases that are stuck leave the batch, and may end it.
    pub(super) fn start_renewal(&mut self, cx: &mut Context, id: BatchId) {
        let Some(mut batch) = self.take_batch(cx, id) else { return };
        self.merge_nearly_due(cx, &mut batch);
        self.hold_back_stuck(cx, &mut batch);
        batch.members.sort_unstable_by_key(|member| member.id);
        for member in batch.members.iter_mut().filter(|member| !member.cell.is_calm()) {
            let needs_progress = self.needs_progress(member.key);
            let lease = &mut self[member.key];
            lease.batch = Some(id);
            (member.ttl, member.version) = (lease.ttl, lease.versions.known());
            batch.watched_at = batch.watched_at.min(lease.next_event(cx.timing.call));
            if lease.may_be_calm() && !needs_progress {
                member.cell.set_calm(true);
                cx.timers.cancel(Timer::Lease(member.key));
            }
        }
        let Some(ttl) = batch.members.iter().map(|member| member.ttl).min() else { return };
        let renew = Owner::Renew(id).exchange(Some(batch.shard), cx.now.after(ttl));
        let renewal = cx.transport.submit(renew.with_attempt_timeout(ttl / 6));
        if let Some(end) = self.first_loss(cx.now, &batch) {
            cx.transport.set_needed_by(renewal, end);
        }
        (batch.renew_at, batch.renewing) = (BootTime::NEVER, Some(renewal));
        self.put_batch(cx, id, batch);
    }

    fn merge_nearly_due(&mut self, cx: &mut Context, batch: &mut Batch) {
        let (shard, soon) = (batch.shard, cx.now.after(batch.members[0].ttl / 16));
        let room = Limit::RenewalBatch.of(RENEW_BATCH_MAX);
        while let Some((_, &next)) =
            self.schedule.range((shard, BootTime(0))..=(shard, soon)).next()
            && batch.members.len() + self.batches[&next].members.len() <= room
            && let Some(merged) = self.take_batch(cx, next)
        {
            merged.members.iter().for_each(|member| member.cell.set_calm(false));
            batch.members.extend(merged.members);
        }
    }

    /// Puts off the renewals of the leases whose work is stuck.
    fn hold_back_stuck(&mut self, cx: &mut Context, batch: &mut Batch) {
        let is_stuck =
            |member: &mut BatchMember| !member.cell.is_calm() && self.is_stuck(cx.now, member.key);
        for BatchMember { key, cell, .. } in
            batch.members.extract_if(.., is_stuck).collect::<Vec<_>>()
        {
            self[key].batch = None;
            cell.set_cause(RiskCause::NoProgress);
            self.set_renew_at(cx, key, cx.now.after(cx.transport.scaled(PROGRESS_INTERVAL)));
            self.arm(cx, key);
        }
    }

    /// Returns when the first of a batch's leases runs out, unless none of them holds or waits for anything.
    fn first_loss(&self, now: BootTime, batch: &Batch) -> Option<BootTime> {
        if batch.members.iter().all(|member| self[member.key].is_unused()) {
            return None;
        }
        batch.members.iter().map(|member| member.cell.valid_until()).filter(|end| *end > now).min()
    }

    pub(crate) fn renew_request(&self, id: BatchId, timeout_ms: u32) -> Option<Request> {
        let batch = self.batches.get(&id)?;
        let item = |member: &BatchMember| {
            let known = || self[member.key].versions.known();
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
        cx: &mut Context,
        id: BatchId,
        mut results: Vec<RenewResult>,
        (sent_at, jitter): (BootTime, Jitter),
    ) -> Vec<(LeaseKey, Option<RenewResult>)> {
        let mut others = Vec::new();
        let Some(mut batch) = self.take_batch(cx, id) else { return others };
        results.sort_by_key(|result| result.lease);
        let mut results = results.into_iter().peekable();
        let ttl = batch.members[0].ttl;
        let until = Lease::validity(ttl, sent_at);
        batch.watched_at = BootTime::NEVER;
        batch.members.retain(|member| {
            while results.next_if(|result| result.lease < member.id).is_some() {}
            let result = results.next_if(|result| result.lease == member.id);
            let is_routine = result.as_ref().is_some_and(|result| member.is_routine(result));
            if !is_routine || member.ttl != ttl || cx.now >= until {
                self[member.key].batch = None;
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
            self.schedule_batch(cx, id, batch, renewal_time(ttl, sent_at, jitter).max(cx.now));
        }
        others
    }
}
