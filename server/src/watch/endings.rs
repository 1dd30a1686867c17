//! Why leases end. The log has the same `Expire` for all of these reasons.

use std::collections::BTreeMap;

use leasehold_protocol::ids::LeaseId;
use rkyv::{Archive, Deserialize, Serialize};

/// Entries that are added between two sweeps, at least.
const SWEEP_AFTER: usize = 1024;

/// Why a lease ends. Nodes send this to each other, so its encoding must not change.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub(crate) enum Ending {
    /// Its holder stopped renewing.
    Silence,
    /// Its holder released it before the end of a minimum hold.
    MinimumHold,
    /// It was abandoned, with this cause.
    Abandoned(String),
}

/// The endings that were announced and have not happened yet. Bounded by the number of leases.
#[derive(Default)]
pub(super) struct Announced {
    pub(super) endings: BTreeMap<LeaseId, Ending>,
    len_after_sweep: usize,
}

impl Announced {
    pub(super) fn add(&mut self, new: Vec<(LeaseId, Ending)>, is_live: impl Fn(LeaseId) -> bool) {
        // A lease may have ended before its announcement arrived, or within a snapshot.
        if self.endings.len() >= 2 * self.len_after_sweep + SWEEP_AFTER {
            self.endings.retain(|lease, _| is_live(*lease));
            self.len_after_sweep = self.endings.len();
        }
        self.endings.extend(new);
    }
}
