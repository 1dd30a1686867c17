//! The beginnings and ends of sessions' leases, for a process guard.
//!
//! Invariant: a lease that may outlive this process is never reported (G1): a hold's own, and one
//! that is to be detached.

use leasehold_protocol::ids::{LeaseId, Secret, ShardId};

use super::Core;

/// See the module.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LeaseReport {
    pub(crate) shard: ShardId,
    pub(crate) lease: LeaseId,
    /// `None` if the lease has ended.
    pub(crate) secret: Option<Secret>,
}

impl Core {
    /// Collects reports from now on.
    pub(crate) fn begin_lease_reports(&mut self) {
        self.lease_reports = Some(Vec::new());
    }

    pub(crate) fn take_lease_reports(&mut self) -> Vec<LeaseReport> {
        self.lease_reports.as_mut().map_or_default(std::mem::take)
    }

    pub(super) fn report_lease(&mut self, shard: ShardId, lease: LeaseId, secret: Option<Secret>) {
        if let Some(reports) = &mut self.lease_reports {
            reports.push(LeaseReport { shard, lease, secret });
        }
    }
}
