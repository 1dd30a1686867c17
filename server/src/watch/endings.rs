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

#[cfg(test)]
mod tests {
    use leasehold_protocol::codec;
    use leasehold_protocol::ids::ShardId;

    use super::*;
    use crate::raft::Notice;

    #[test]
    fn a_notice_of_endings_has_the_golden_bytes() {
        let endings = vec![
            (LeaseId(7), Ending::Silence),
            (LeaseId(8), Ending::MinimumHold),
            (LeaseId(9), Ending::Abandoned("signal 9".to_owned())),
            (LeaseId(10), Ending::Abandoned("interrupted work".to_owned())),
        ];
        let notice = Notice { shard: ShardId(3), body: codec::encode(&endings) };
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/src/watch/golden/notice-of-endings.bin");
        assert_eq!(codec::encode(&notice), std::fs::read(path).unwrap());
    }
}
