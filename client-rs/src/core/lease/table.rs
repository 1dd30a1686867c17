//! `Leases`: the table of all leases, with their timers and what is kept across them.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Index, IndexMut};
use std::sync::Arc;
use std::time::Duration;

use leasehold_protocol::ids::{HoldSetVersion, LeaseId, Secret, ShardId};

use super::state::Lease;
use crate::clock::BootTime;
use crate::core::cell::LeaseCell;
use crate::core::context::{Context, Timer};
use crate::core::id_table::IdTable;
use crate::core::ids::{BatchId, LeaseKey, OpId, SessionId};
use crate::core::latency::Latency;
use crate::core::transport::ExchangeId;

/// The beginning or the end of a session's lease, for a process guard.
///
/// Invariant: a lease that may outlive this process is never reported (G1): a hold's own, and one
/// that is to be detached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LeaseReport {
    pub(crate) shard: ShardId,
    pub(crate) lease: LeaseId,
    /// `None` if the lease has ended.
    pub(crate) secret: Option<Secret>,
}

/// Leases of one shard that are renewed by one message (`batch`).
#[derive(Debug)]
pub(super) struct Batch {
    pub(super) shard: ShardId,
    /// While a renewal is in flight, in the order of their ids, in which a node finds them fastest.
    pub(super) members: Vec<BatchMember>,
    /// When to renew next; `NEVER` while a renewal is in flight.
    pub(super) renew_at: BootTime,
    pub(super) renewing: Option<ExchangeId>,
    /// When its members are left to timers of their own, unless they are renewed before.
    pub(super) watched_at: BootTime,
}

/// A copy of what the renewal of a lease needs.
#[derive(Debug)]
pub(super) struct BatchMember {
    pub(super) key: LeaseKey,
    pub(super) id: LeaseId,
    pub(super) secret: Secret,
    pub(super) ttl: Duration,
    pub(super) version: HoldSetVersion,
    pub(super) cell: Arc<LeaseCell>,
}

/// The only way to change a lease ends its calm (`batch`).
#[derive(Debug)]
pub(crate) struct Leases {
    table: IdTable<LeaseKey, Box<Lease>>,
    pub(super) batches: IdTable<BatchId, Batch>,
    /// Batches without a renewal in flight, by shard and the time of their next renewal.
    pub(super) schedule: BTreeMap<(ShardId, BootTime), BatchId>,
    /// The sessions' leases that have had a hold with a progress timeout, by family.
    pub(super) watched: BTreeSet<(SessionId, LeaseKey)>,
    /// The lingering leases for which a close still waits, with the ops that it waits for.
    pub(super) lingering: BTreeMap<LeaseKey, BTreeSet<OpId>>,
    /// The latest end of validity of the holds that have been at risk.
    risk_until: BootTime,
    /// What a process guard has not been sent yet; `None` without one.
    reports: Option<Vec<LeaseReport>>,
    pub(super) renewals_total: u64,
    pub(super) renewal_latency: Latency,
}

impl Leases {
    pub(crate) fn new() -> Self {
        Self {
            table: IdTable::new(),
            batches: IdTable::new(),
            schedule: BTreeMap::new(),
            watched: BTreeSet::new(),
            lingering: BTreeMap::new(),
            risk_until: BootTime(0),
            reports: None,
            renewals_total: 0,
            renewal_latency: Latency::default(),
        }
    }

    #[inline]
    pub(crate) fn get(&self, key: LeaseKey) -> Option<&Lease> {
        self.table.get(&key).map(Box::as_ref)
    }

    #[inline]
    pub(crate) fn get_mut(&mut self, key: LeaseKey) -> Option<&mut Lease> {
        let lease = self.table.get_mut(&key)?;
        lease.cell.set_calm(false);
        Some(lease)
    }

    /// Notes that something has happened under a lease, although the lease itself has not changed.
    pub(crate) fn end_calm(&self, key: LeaseKey) {
        self.get(key).inspect(|lease| lease.cell.set_calm(false));
    }

    /// Returns the keys of all leases that fit, oldest first.
    pub(crate) fn keys(&self, fits: impl Fn(&Lease) -> bool) -> Vec<LeaseKey> {
        self.table.ids(|lease| fits(lease))
    }

    pub(crate) fn any(&self, fits: impl Fn(&Lease) -> bool) -> bool {
        self.table.any(|lease| fits(lease))
    }

    pub(super) fn insert(&mut self, lease: Lease) {
        self.table.insert(lease.key, Box::new(lease));
    }

    pub(super) fn take(&mut self, key: LeaseKey) -> Option<Box<Lease>> {
        self.table.remove(&key)
    }

    /// Sets a lease's timer to its next event.
    pub(crate) fn arm(&mut self, cx: &mut Context, key: LeaseKey) {
        let Some(lease) = self.table.get(&key) else { return };
        if lease.at_risk || !lease.capped.is_empty() {
            self.risk_until = self.risk_until.max(lease.cell.valid_until());
        }
        cx.timers.set(Timer::Lease(key), lease.next_event(cx.timing.call));
    }

    /// Whether a hold has been at risk whose validity is not over.
    pub(crate) fn is_end_near(&self, now: BootTime) -> bool {
        now < self.risk_until
    }

    /// Returns the number of acknowledged renewals.
    pub(crate) const fn renewals_total(&self) -> u64 {
        self.renewals_total
    }

    pub(crate) const fn renewal_latency(&self) -> Latency {
        self.renewal_latency
    }

    /// Collects reports from now on.
    pub(crate) fn begin_reports(&mut self) {
        self.reports = Some(Vec::new());
    }

    pub(crate) fn take_reports(&mut self) -> Vec<LeaseReport> {
        self.reports.as_mut().map_or_default(std::mem::take)
    }

    pub(crate) fn report(&mut self, shard: ShardId, lease: LeaseId, secret: Option<Secret>) {
        if let Some(reports) = &mut self.reports {
            reports.push(LeaseReport { shard, lease, secret });
        }
    }

    #[cfg(test)]
    pub(crate) fn has_batches(&self) -> bool {
        !self.batches.is_empty() || !self.schedule.is_empty()
    }

    #[cfg(test)]
    pub(crate) fn is_empty(&self) -> bool {
        let has_traces =
            self.has_batches() || !self.watched.is_empty() || !self.lingering.is_empty();
        self.table.is_empty() && !has_traces
    }
}

impl Index<LeaseKey> for Leases {
    type Output = Lease;

    #[inline]
    fn index(&self, key: LeaseKey) -> &Lease {
        &self.table[&key]
    }
}

impl IndexMut<LeaseKey> for Leases {
    #[inline]
    fn index_mut(&mut self, key: LeaseKey) -> &mut Lease {
        let lease = &mut self.table[&key];
        lease.cell.set_calm(false);
        lease
    }
}
