//! Holds whose work was interrupted. The work may still have requests in flight, so a lock-delay must
//! follow. But the cluster begins a lock-delay only when a whole lease is lost.
//!
//! So a lease that ends together with such a hold, or that has no other use, is abandoned instead of
//! closed. If the lease goes on, the client itself holds the release back for the lock-delay (`release`).
//!
//! | The work is | The hold ends as |
//! |---|---|
//! | finished | released |
//! | running or interrupted | lost |
//! | failed or dropped | lost if it has a lock-delay, and otherwise like unknown work |
//! | unknown | released, but lost in the last fifth of its TTL: a careful holder stops just *before* a loss |
//!
//! This decides only what the cluster does next. The release of a valid hold never reports a loss.

use std::sync::Arc;

use leasehold_protocol::ids::{LeaseId, Secret, ShardId};
use leasehold_protocol::request::{AbandonRequest, CAUSE_RAN_OUT};
use leasehold_protocol::work::Unfinished;

use super::acquire::Op;
use super::cell::{LossCause, RiskCause, Work};
use super::exchange::{Owner, Tag};
use super::handover::NO_SESSION;
use super::lease::Lease;
use super::transport::Exchange;
use super::{Core, Event, HoldChange, LeaseKey, OpId};
use crate::clock::BootTime;

/// The last part of a TTL is for stopping, as under `leasehold lock`: one in this many.
pub(super) const STOPPING_SHARE: u32 = 5;

/// How the client ends a lease. Of the ways that its holds require, the last one counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum LeaseEnd {
    Close,
    Abandon,
    /// It is abandoned because no renewal came in time.
    RanOut,
}

impl Op {
    /// Whether the hold may have a lock-delay, and its caller may have begun to work.
    pub(super) fn needs_delay(&self) -> bool {
        // A handover does not tell the lock-delay. The cluster knows it.
        let was_taken_over = self.session == NO_SESSION;
        self.cell.is_some() && (self.options.delay_ms > 0 || was_taken_over)
    }

    /// Returns what its release says about its work.
    pub(super) fn unfinished(&self) -> Option<Unfinished> {
        let cell = self.cell.as_ref()?;
        let is_lost = cell.lost().is_some_and(|cause| cause != LossCause::SessionClosed);
        match cell.work() {
            Work::Running | Work::Failed | Work::Interrupted => Some(Unfinished::Failed),
            _ if self.end == LeaseEnd::RanOut || is_lost => Some(Unfinished::Failed),
            Work::Dropped => Some(Unfinished::Dropped),
            Work::Unknown | Work::Finished => None,
        }
    }

    /// Whether it must end like a lost hold.
    pub(super) fn is_interrupted(&self) -> bool {
        self.end != LeaseEnd::Close
    }
}

impl Lease {
    /// Returns the request that ends the lease; `None` if it was never opened.
    pub(super) fn last_request(
        &self,
        key: LeaseKey,
        end: LeaseEnd,
        deadline: BootTime,
    ) -> Option<Exchange<Tag>> {
        let Self { shard, secret, .. } = *self;
        let owner = Owner::Close { shard, lease: self.id?, secret, key, end };
        Some(owner.exchange(Some(shard), deadline))
    }
}

impl Core {
    /// Returns what a hold requires of its lease if it is given up now. See the module.
    pub(super) fn end_of_hold(&self, op: &Op) -> LeaseEnd {
        let Some(cell) = op.cell.as_ref().filter(|_| op.release.is_none()) else { return op.end };
        let lease = &self.leases[&op.own_lease.unwrap_or(op.lease)];
        // Its holder may use all of a fixed TTL.
        let is_overdue = lease.at_risk && lease.is_renewed;
        let is_nearly_over =
            || lease.cell.valid_until().since(self.now) <= lease.ttl / STOPPING_SHARE;
        // Slow work that has come to its release is no longer stuck.
        let was_only_slow = || lease.cell.risk(self.now) == Some(RiskCause::NoProgress);
        match cell.work() {
            Work::Running | Work::Interrupted if is_overdue => LeaseEnd::RanOut,
            Work::Unknown | Work::Dropped | Work::Failed
                if is_overdue && is_nearly_over() && !was_only_slow() =>
            {
                LeaseEnd::RanOut
            }
            Work::Running | Work::Dropped | Work::Failed | Work::Interrupted
                if op.needs_delay() =>
            {
                LeaseEnd::Abandon
            }
            _ => op.end,
        }
    }

    /// Whether a lock-delay would follow a failure under this hold.
    pub(crate) fn has_lock_delay(&self, id: OpId) -> bool {
        self.ops.get(&id).is_some_and(|op| op.needs_delay())
    }

    /// Returns how a lease must end if it is given up now.
    pub(super) fn end_of(&self, lease: &Lease) -> LeaseEnd {
        let least =
            if self.now < lease.delayed_until { LeaseEnd::Abandon } else { LeaseEnd::Close };
        let ids = lease.holds.iter().map(|(_, id)| id).chain(lease.releasing.iter());
        ids.filter_map(|id| self.ops.get(id)).map(|op| self.end_of_hold(op)).fold(least, Ord::max)
    }

    /// Gives up a hold that must end as lost.
    pub(super) fn release_interrupted(&mut self, id: OpId, end: LeaseEnd, awaited: bool) {
        let op = self.ops.get_mut(&id).expect("the caller looked it up");
        op.end = end;
        if end == LeaseEnd::RanOut {
            // The client's log and metrics agree with the cluster's history.
            let cell = Arc::clone(op.cell.as_ref().expect("it was reported"));
            let change = HoldChange::Lost(LossCause::Expired);
            self.events.push_back(Event::Hold { op: id, key: op.key.clone(), cell, change });
        }
        let key = op.lease;
        if op.own_lease.is_none() && self.is_last_user(&self.leases[&key], id) {
            self.enter_release(id, awaited);
            self.close_lease(key);
        } else {
            self.start_release(id, awaited);
        }
    }

    /// Whether a lease has nothing but this hold, and others that must end as lost too.
    fn is_last_user(&self, lease: &Lease, id: OpId) -> bool {
        lease.pending.is_empty()
            && lease.holds.iter().all(|(_, hold)| *hold == id)
            && lease.releasing.iter().all(|other| self.ops[other].is_interrupted())
    }

    /// Makes all present holds end as lost in the coming `close_all`.
    pub(crate) fn interrupt_all(&mut self, now: BootTime, cause: &str) {
        self.tick(now);
        cause.clone_into(&mut self.interruption);
        for id in self.ops.ids(|op| op.cell.is_some() && op.release.is_none()) {
            let op = self.ops.get_mut(&id).expect("just listed");
            op.end = LeaseEnd::Abandon;
        }
    }

    pub(super) fn build_abandon(
        &self,
        (shard, lease, secret): (ShardId, LeaseId, Secret),
        end: LeaseEnd,
        timeout_ms: u32,
    ) -> AbandonRequest {
        let cause = if end == LeaseEnd::RanOut { CAUSE_RAN_OUT } else { &self.interruption };
        AbandonRequest { shard, lease, secret, cause: cause.into(), timeout_ms }
    }
}
