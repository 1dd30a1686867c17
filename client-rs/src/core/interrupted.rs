//! Holds whose work was interrupted. The work may still have requests in flight, so a lock-delay must
//! follow. But the cluster begins a lock-delay only when a whole lease is lost.
//!
//! So a lease that ends together with such a hold, or that has no other use, is abandoned instead of
//! closed. If the lease goes on, the client itself holds the release back for the lock-delay (`release`).
//!
//! A careful holder stops just *before* its lock is lost. That counts as a loss too (`has_run_out`).

use std::sync::Arc;

use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::{LeaseId, Secret, ShardId};
use leasehold_protocol::request::{AbandonRequest, CAUSE_RAN_OUT};

use super::acquire::Op;
use super::cell::{LossCause, RiskCause};
use super::conn::Lane;
use super::exchange::{Exchange, Owner};
use super::lease::Lease;
use super::{Core, Event, HoldChange, LeaseKey, OpId};
use crate::clock::BootTime;
use crate::error::Failure;

/// The last part of a TTL is for stopping, as under `leasehold lock`: one in this many.
const STOPPING_SHARE: u32 = 5;

/// How the client ends a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum LeaseEnd {
    Close,
    /// No hold has a lock-delay, so the lease is closed if the nodes are too old to abandon it.
    AbandonOrClose,
    Abandon,
    /// It is abandoned because no renewal came in time.
    RanOut,
}

impl Op {
    /// Whether the hold has a lock-delay, and its caller may have begun to work.
    pub(super) const fn needs_delay(&self) -> bool {
        self.cell.is_some() && self.options.delay_ms > 0
    }
}

impl Lease {
    /// Returns the request that ends the lease while its session lives on; `None` if it was never opened.
    pub(super) fn last_request(&self, end: LeaseEnd, deadline: BootTime) -> Option<Exchange> {
        let Self { shard, secret, .. } = *self;
        let owner = Owner::Close { shard, lease: self.id?, secret, session: None, end };
        Some(Exchange::new(owner, Some(shard), Lane::Lease, deadline))
    }
}

impl Core {
    /// Makes the coming release of a hold observe its lock-delay.
    pub(crate) fn interrupt(&mut self, id: OpId) {
        if let Some(op) = self.ops.get_mut(&id).filter(|op| op.release.is_none()) {
            op.is_unfinished = true;
            op.is_interrupted |= op.needs_delay();
        }
    }

    /// Whether a holder gives its lock up because the renewal is overdue, rather than because it is done.
    pub(super) fn has_run_out(&self, op: &Op) -> bool {
        let lease = self.leases.get(&op.own_lease.unwrap_or(op.lease));
        let Some(lease) = lease.filter(|lease| lease.at_risk) else { return false };
        // Its holder may use all of a fixed TTL.
        let has_fixed_ttl = op.own_lease.is_some() && !lease.is_renewed;
        if has_fixed_ttl || op.cell.is_none() {
            return false;
        }
        let is_nearly_over = lease.cell.valid_until().since(self.now) <= lease.ttl / STOPPING_SHARE;
        // Slow work that has finished is no longer stuck.
        let was_only_slow = lease.cell.risk(self.now) == Some(RiskCause::NoProgress);
        op.is_unfinished || is_nearly_over && !was_only_slow
    }

    /// Ends such a hold as lost, and returns the answer to its release.
    pub(super) fn run_out(&mut self, id: OpId) -> Failure {
        let op = self.ops.get_mut(&id).expect("the caller looked it up");
        let cell = Arc::clone(op.cell.as_ref().expect("it was reported"));
        let change = HoldChange::Lost(LossCause::Expired);
        self.events.push_back(Event::Hold { op: id, key: op.key.clone(), cell, change });

        op.has_run_out = true;
        op.is_interrupted = true;
        if op.own_lease.is_some() {
            self.start_release(id, false);
        } else {
            // Other holds may still be saved by a renewal. Without one, this hold ends with them.
            let lease_key = op.lease;
            let lease = self.leases.get_mut(&lease_key).expect("a hold has a lease");
            lease.runs_out_at = lease.cell.valid_until();
            op.kept_until = lease.runs_out_at;
            self.start_release(id, false);
            self.abandon_if_unused(lease_key, LeaseEnd::RanOut);
        }
        Failure::new(ErrorCode::LEASE_DEAD, "the lock was about to expire, so it counts as lost")
    }

    /// Abandons a lease that has nothing left but releases that are held back. Its session opens another.
    pub(super) fn abandon_if_unused(&mut self, key: LeaseKey, end: LeaseEnd) {
        let Some(lease) = self.leases.get(&key) else { return };
        let is_held_back = |id: &OpId| {
            let op = &self.ops[id];
            op.is_interrupted && op.release.is_some_and(|release| !release.awaited)
        };
        let is_unused = lease.holds.is_empty()
            && lease.pending.is_empty()
            && lease.releasing.iter().all(is_held_back);
        if !is_unused {
            return;
        }
        let abandon = lease.last_request(end, self.now.after(lease.ttl));
        self.end_lease(key, LossCause::SessionClosed);
        self.start(abandon.expect("a lease with holds is open"));
    }

    /// Makes all present holds end as lost in the coming `close_all`.
    pub(crate) fn interrupt_all(&mut self, now: BootTime, cause: &str) {
        self.tick(now);
        cause.clone_into(&mut self.interruption);
        for id in self.ops.ids(|op| op.cell.is_some() && op.release.is_none()) {
            self.ops.get_mut(&id).expect("just listed").is_interrupted = true;
        }
    }

    /// Returns how a lease ends when its session is closed.
    pub(super) fn end_on_close(&self, lease: &Lease) -> LeaseEnd {
        let mut holds = lease.holds.iter().filter_map(|(_, id)| self.ops.get(id));
        if holds.any(|op| self.has_run_out(op)) { LeaseEnd::RanOut } else { self.end_of(lease) }
    }

    pub(super) fn end_of(&self, lease: &Lease) -> LeaseEnd {
        if self.now < lease.delayed_until {
            return LeaseEnd::Abandon;
        }
        let ids = lease.holds.iter().map(|(_, id)| id).chain(lease.releasing.iter());
        let interrupted = ids.filter_map(|id| self.ops.get(id)).filter(|op| op.is_interrupted);
        let ends = interrupted
            .map(|op| if op.needs_delay() { LeaseEnd::Abandon } else { LeaseEnd::AbandonOrClose });
        ends.max().unwrap_or(LeaseEnd::Close)
    }

    pub(super) fn build_abandon(
        &self,
        (shard, lease, secret): (ShardId, LeaseId, Secret),
        has_run_out: bool,
        timeout_ms: u32,
    ) -> AbandonRequest {
        let cause = if has_run_out { CAUSE_RAN_OUT } else { &self.interruption };
        AbandonRequest { shard, lease, secret, cause: cause.into(), timeout_ms }
    }
}
