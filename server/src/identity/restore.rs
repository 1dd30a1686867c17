//! What a restore leaves in a fresh data directory for the birth of its cluster: how far the old
//! cluster's counters may have advanced, and how long clients may still rely on its leases.
//!
//! Pure arithmetic; `crate::restore` reads the backup or the surviving disk.

use leasehold_core::backup::Contents;
use leasehold_core::lease::pad_ms;
use leasehold_protocol::birth::Restored;

use super::clocks::{BASE_MAX, CLOCKS_DIFFER_MS, advance, outrun, token_base};

/// Distance from the old cluster's last known lease id and revision to the new cluster's first
/// ones: more than the old cluster can have used since.
const COUNTER_STEP: u64 = 1 << 32;
/// What births since the backup can have added beyond the time that has passed: a few seconds each.
const BIRTHS_MS: u64 = 86_400_000;

/// Shortest quarantine of a cluster that inherits an access policy or limits, in which those reach all shards.
pub const RESTORE_WAIT_MS: u32 = 5_000;

/// Stored in the data directory for the birth, and kept there afterwards.
#[derive(rkyv::Archive, rkyv::Serialize, rkyv::Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub struct RestorePlan {
    /// Tokens start above this and above the value derived from the clock.
    pub token_floor: u64,
    /// The part that goes into the birth record.
    pub restored: Restored,
}

/// A counter of the old cluster has reached its end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a counter of the old cluster is at its end; nothing can start above it")]
pub struct Exhausted;

impl RestorePlan {
    /// Creates the plan from what is known of the old cluster, for a new one that grants nothing
    /// for `quarantine_ms`. `configured_floor` is the key `token-floor`.
    ///
    /// The old cluster may have granted tokens after the backup, and so may clusters that were
    /// restored from the same backup earlier. If their tokens followed the clock, the new ones do too,
    /// so that no later loss of data can lower them. Otherwise one of the clocks is wrong, and the
    /// longest possible time since the backup counts.
    pub fn new(
        old: &Contents,
        wall_ms: u64,
        configured_floor: u64,
        quarantine_ms: u32,
    ) -> Result<Self, Exhausted> {
        let shards = || old.shards.iter().map(|shard| shard.about);
        let last_token = shards().map(|about| about.last_token.0).max().unwrap_or(0);
        let last_lease = shards().map(|about| about.last_lease.0).max().unwrap_or(0);
        let revision = shards().map(|about| about.revision.0).max().unwrap_or(0);
        let by_clock = token_base(wall_ms, configured_floor);
        let is_dated_later = old.header.wall_ms > wall_ms.saturating_add(CLOCKS_DIFFER_MS);
        let token_floor = if last_token < by_clock && !is_dated_later {
            by_clock
        } else {
            advance(outrun(last_token, wall_ms), BIRTHS_MS).max(by_clock)
        };
        if last_token >= BASE_MAX || last_lease.max(revision) >= 1 << 61 {
            return Err(Exhausted);
        }
        let restored = Restored {
            from: old.header.cluster,
            lease_base: last_lease + COUNTER_STEP,
            revision_base: revision + COUNTER_STEP,
            quarantine_ms,
        };
        Ok(Self { token_floor, restored })
    }
}

/// Returns for how long a new cluster must grant nothing, in milliseconds, if no client of the old
/// cluster used a TTL above `ttl_ms` and the old cluster has answered nobody for `silent_ms`.
pub fn quarantine_ms(ttl_ms: u32, silent_ms: u64) -> u32 {
    u64::from(ttl_ms.saturating_add(pad_ms(ttl_ms))).saturating_sub(silent_ms) as u32
}

#[cfg(test)]
mod tests {
    use leasehold_core::backup::ShardContents;
    use leasehold_protocol::backup::BackupHeader;
    use leasehold_protocol::ids::{ClusterId, LeaseId, Revision, ShardId, Token};
    use leasehold_protocol::limits::TTL_MS_MAX;
    use leasehold_protocol::reply::BackupShard;

    use super::*;
    use crate::identity::clocks::{EPOCH_MS, TOKEN_RATE_BITS, is_ahead};

    const NOW_MS: u64 = EPOCH_MS + 1_000_000;

    fn old(tokens: [u64; 2]) -> Contents {
        let shards = [0, 1].map(|shard| ShardContents {
            about: BackupShard {
                shard: ShardId(shard),
                revision: Revision(100 + u64::from(shard)),
                last_token: Token(tokens[shard as usize]),
                last_lease: LeaseId(50 - u64::from(shard)),
                leases: 3,
                keys: 2,
            },
            holds: 1,
            waiters: 1,
            ttl_ms_max: 5_000,
        });
        let cluster = ClusterId([3; 16]);
        // Its clock was wrong. That does not matter.
        let header = BackupHeader { cluster, wall_ms: 2 * NOW_MS, shards: 2, key_hash: 1 };
        Contents { header, shards: shards.to_vec(), policy: None, limits: Vec::new() }
    }

    #[test]
    fn every_counter_goes_on_above_the_highest_of_all_shards() {
        let plan = RestorePlan::new(&old([7, 9_000]), NOW_MS, 0, 4).unwrap();
        assert!(plan.token_floor > 9_000);
        assert_eq!(plan.restored.lease_base, 50 + COUNTER_STEP);
        assert_eq!(plan.restored.revision_base, 101 + COUNTER_STEP);
        assert_eq!(plan.restored.quarantine_ms, 4);
    }

    /// Its counter may be ahead of the clock (`token-floor`).
    #[test]
    fn what_the_old_cluster_granted_after_the_backup_is_outrun() {
        let ahead = 1 << 60;
        let day_ms = 86_400_000;
        let plan = RestorePlan::new(&old([ahead, 0]), EPOCH_MS + day_ms, 0, 0).unwrap();
        assert!(plan.token_floor > ahead + (day_ms << 10));
        let plan = RestorePlan::new(&old([BASE_MAX - 1, 0]), NOW_MS, 0, 0).unwrap();
        assert_eq!(plan.token_floor, BASE_MAX);
        assert_eq!(RestorePlan::new(&old([BASE_MAX, 0]), NOW_MS, 0, 0), Err(Exhausted));
    }

    #[test]
    fn a_second_restore_from_the_same_backup_starts_above_the_first_ones_tokens() {
        let hour_ms = 3_600_000;
        let floor = |wall_ms| RestorePlan::new(&old([7, 9]), wall_ms, 0, 0).unwrap().token_floor;
        assert!(floor(NOW_MS + hour_ms) >= floor(NOW_MS) + (hour_ms << TOKEN_RATE_BITS));
    }

    #[test]
    fn tokens_leave_the_clock_only_if_the_backup_contradicts_it() {
        let hour_ms = 3_600_000;
        let now_ms = EPOCH_MS + 1_000 * hour_ms;
        let (usual, high) = (token_base(now_ms - 2 * hour_ms, 0) + 5, 1 << 60);
        for (case, last_token, dated_ms, configured_floor, stays) in [
            ("right clocks", usual, now_ms - hour_ms, 0, true),
            ("a date in the future", usual, now_ms + hour_ms, 0, false),
            ("tokens ahead of the clock", high, now_ms - hour_ms, 0, false),
            ("the same with their floor", high + 5, now_ms - hour_ms, high, true),
        ] {
            let mut old = old([last_token, 0]);
            old.header.wall_ms = dated_ms;
            let floor = RestorePlan::new(&old, now_ms, configured_floor, 0).unwrap().token_floor;
            assert!(floor > last_token + (hour_ms << TOKEN_RATE_BITS), "{case}");
            assert_eq!(!is_ahead(floor, now_ms, configured_floor), stays, "{case}");
            assert!(!is_ahead(floor, now_ms, floor), "{case}");
        }
    }

    #[test]
    fn the_quarantine_lasts_as_long_as_an_old_hold_can() {
        assert_eq!(quarantine_ms(TTL_MS_MAX, 0), 600_600);
        assert_eq!(quarantine_ms(15_000, 0), 15_015);
        for (silent_ms, wait_ms) in [(1, 600_599), (598_600, 2_000), (600_600, 0), (u64::MAX, 0)] {
            assert_eq!(quarantine_ms(TTL_MS_MAX, silent_ms), wait_ms);
        }
    }
}
