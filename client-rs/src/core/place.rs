//! What the core knows about the place of a waiting acquire, without asking the cluster.

use std::time::Duration;

use leasehold_protocol::ids::{LeaseId, Number};

use super::{Core, Key, OpId, RiskCause};
use crate::clock::BootTime;

/// An acquire that is neither granted nor over.
pub(crate) struct Place {
    pub(crate) key: Key,
    pub(crate) ttl: Duration,
    /// Identifies its entry in the cluster's queue, if it has one.
    pub(crate) entry: Option<(LeaseId, Number)>,
    pub(crate) risk: Option<RiskCause>,
}

impl Core {
    pub(crate) fn place(&self, now: BootTime, id: OpId) -> Option<Place> {
        // A grant counts only once it is reported. Until then it may be lost like a place.
        let op = self.ops.get(&id).filter(|op| op.cell.is_none() && !op.abandoned)?;
        let lease = self.leases.get(&op.lease);
        let number = op.queued_as.filter(|number| op.number == Some(*number));
        Some(Place {
            key: op.key.clone(),
            ttl: self.sessions.get(&op.session)?.ttl,
            entry: lease.and_then(|lease| lease.id).zip(number),
            risk: lease.and_then(|lease| lease.cell.risk(now)),
        })
    }
}
