//! Holds whose work was interrupted. The work may still have requests in flight, so a lock-delay must
//! follow. But the cluster begins a lock-delay only when a whole lease is lost.
//!
//! So a lease that ends together with such a hold is abandoned instead of closed. If the lease goes on,
//! the client itself holds the release back for the lock-delay (`release`).

use leasehold_protocol::ids::{LeaseId, Secret, ShardId};
use leasehold_protocol::request::AbandonRequest;

use super::acquire::Op;
use super::lease::Lease;
use super::{Core, OpId};
use crate::clock::BootTime;

/// How the client ends a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum LeaseEnd {
    Close,
    /// No hold has a lock-delay, so the lease is closed if the nodes are too old to abandon it.
    AbandonOrClose,
    Abandon,
}

impl Op {
    /// Whether the hold has a lock-delay, and its caller may have begun to work.
    pub(super) const fn needs_delay(&self) -> bool {
        self.cell.is_some() && self.options.delay_ms > 0
    }
}

impl Core {
    /// Makes the coming release of a hold observe its lock-delay.
    pub(crate) fn interrupt(&mut self, id: OpId) {
        if let Some(op) = self.ops.get_mut(&id).filter(|op| op.release.is_none()) {
            op.is_interrupted |= op.needs_delay();
        }
    }

    /// Makes all present holds end as lost in the coming `close_all`.
    pub(crate) fn interrupt_all(&mut self, now: BootTime, cause: &str) {
        self.tick(now);
        cause.clone_into(&mut self.interruption);
        for id in self.ops.ids(|op| op.cell.is_some() && op.release.is_none()) {
            self.ops.get_mut(&id).expect("just listed").is_interrupted = true;
        }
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
        timeout_ms: u32,
    ) -> AbandonRequest {
        let cause = self.interruption.clone().into_bytes();
        AbandonRequest { shard, lease, secret, cause, timeout_ms }
    }
}
