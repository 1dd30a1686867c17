//! Progress timeouts: a session is not renewed while the work under one of its holds is stuck.
//!
//! Its holds stay valid until their leases run out, and a report of progress before that resumes the
//! renewals. When the stuck hold is lost, so are the session's other leases.

use std::sync::Arc;

use super::state::Lease;
use super::table::Leases;
use crate::clock::BootTime;
use crate::core::ids::{LeaseKey, NO_LEASE};
use crate::core::op::Op;

impl Lease {
    pub(crate) fn has_stuck_hold(&self, now: BootTime) -> bool {
        self.watched.values().any(|cell| cell.is_stuck(now))
    }
}

impl Leases {
    /// Makes the renewals of a hold's lease, and of that lease's `siblings`, depend on the progress of its work.
    pub(crate) fn watch_progress(&mut self, hold: &Op, siblings: &[LeaseKey]) {
        let lease = &mut self[hold.holding_lease()];
        lease.watched.extend(hold.cell().map(|cell| (hold.id(), Arc::clone(cell))));
        if let Some(membership) = lease.membership {
            self.watched.insert((membership.family, hold.holding_lease()));
        }
        for sibling in siblings {
            self.end_calm(*sibling);
        }
    }

    /// Returns a lease, and those of its family that may have holds with a progress timeout.
    fn with_watched_siblings(&self, key: LeaseKey) -> impl Iterator<Item = &Lease> {
        let family = self[key].membership.map(|membership| membership.family);
        let siblings = family.into_iter().flat_map(|family| {
            self.watched.range((family, NO_LEASE)..).take_while(move |(other, _)| *other == family)
        });
        siblings.map(|(_, sibling)| &self[*sibling]).chain([&self[key]])
    }

    /// Whether each renewal of a lease must first ask `is_stuck`.
    pub(super) fn needs_progress(&self, key: LeaseKey) -> bool {
        self.with_watched_siblings(key).any(|lease| !lease.watched.is_empty())
    }

    pub(super) fn is_stuck(&self, now: BootTime, key: LeaseKey) -> bool {
        self.with_watched_siblings(key).any(|lease| lease.has_stuck_hold(now))
    }
}
