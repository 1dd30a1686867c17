//! The remaining TTLs of silent leases, as recorded by leaders for their successors.
//!
//! The state knows no deadlines, and `apply` makes no decision based on these records. A leader
//! reads them once, when it takes over. Before it acknowledges a renewal, it removes the lease's
//! record. docs/contributing/PROOFS.md#leader-change explains why that is safe.
//!
//! Invariants: only live leases have a record, and no record exceeds the lease's TTL.

use leasehold_protocol::command::RemainingTime;
use leasehold_protocol::ids::{LeaseId, Token};
use leasehold_protocol::outcome::Outcome;

use crate::cow::Map;
use crate::digest;
use crate::state::{State, Step};

/// The records of one state. A clone is cheap and does not change with the state.
#[derive(Clone, Debug, Default)]
pub struct RemainingTimes(pub(crate) Map<LeaseId, u32>);

impl RemainingTimes {
    /// The recorded remaining TTL in milliseconds; `None` without a record.
    pub fn get(&self, lease: LeaseId) -> Option<u32> {
        self.0.get(&lease).copied()
    }

    /// Number of records.
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Whether there are no records.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl State {
    /// The current records.
    pub fn remaining_times(&self) -> &RemainingTimes {
        &self.remaining
    }

    pub(crate) fn record_remaining(
        &mut self,
        step: &mut Step<'_>,
        leases: &[RemainingTime],
    ) -> Outcome {
        for &RemainingTime { lease, remaining_ms } in leases {
            let Some(ttl_ms) = self.leases.get(&lease).map(|lease| lease.ttl_ms) else { continue };
            let remaining_ms = remaining_ms.min(ttl_ms);
            if self.remaining.get(lease) != Some(remaining_ms) {
                self.raise(step);
                self.drop_remaining(lease);
                self.remaining.0.insert(lease, remaining_ms);
                self.sum.add(digest::remaining(lease, remaining_ms));
            }
        }
        self.recorded()
    }

    pub(crate) fn forget_remaining(&mut self, step: &mut Step<'_>, leases: &[LeaseId]) -> Outcome {
        for lease in leases {
            if self.drop_remaining(*lease) {
                self.raise(step);
            }
        }
        self.recorded()
    }

    /// Removes a lease's record. Returns false if there is none.
    pub(crate) fn drop_remaining(&mut self, lease: LeaseId) -> bool {
        let Some(remaining_ms) = self.remaining.0.remove(&lease) else { return false };
        self.sum.sub(digest::remaining(lease, remaining_ms));
        true
    }

    fn recorded(&self) -> Outcome {
        Outcome::Changed { token: Token(0), revision: self.revision() }
    }
}
