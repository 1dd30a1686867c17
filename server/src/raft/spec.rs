//! The settings with which a group is opened, and the openraft configuration that follows from
//! them.

use std::time::Duration;

use leasehold_protocol::ids::{ClusterId, NodeId, ShardId};
use leasehold_protocol::lease;
use leasehold_protocol::limits::{FAST_TTL_MS_MIN, TTL_MS_MIN};
use openraft::{Config, SnapshotPolicy};

/// Heartbeat and election times of a group, equal on every node. Where disks, links or processors
/// are slow, nodes wait longer for their leader (see `silence`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timings {
    /// Interval between two heartbeats. Default 30 ms.
    pub heartbeat: Duration,
    /// If an election fails, the next one follows a random pause between `election_min` and
    /// `election_max`. Must be longer than `heartbeat`. Default 100 ms.
    pub election_min: Duration,
    /// The silence after which a leader is replaced. Must be longer than `election_min`. Default 150 ms.
    pub election_max: Duration,
}

impl Timings {
    /// The times of `--fast-failover`. A lease of 250 ms has 146 ms for a renewal, and the election begins
    /// within 56 of them.
    pub const FAST: Self = Self {
        heartbeat: Duration::from_millis(8),
        election_min: Duration::from_millis(24),
        election_max: Duration::from_millis(40),
    };

    /// Returns these times as keys and values of a configuration.
    pub fn settings(&self) -> [(&'static str, u128); 3] {
        [
            ("heartbeat-ms", self.heartbeat.as_millis()),
            ("election-min-ms", self.election_min.as_millis()),
            ("election-max-ms", self.election_max.as_millis()),
        ]
    }

    /// Returns whether a leader is replaced soon enough for TTLs below a second.
    pub fn is_fast(&self) -> bool {
        self.election_max <= Self::FAST.election_max
    }

    /// Returns the shortest TTL that a node accepts.
    pub fn ttl_min(&self) -> Duration {
        let least_ms = if self.is_fast() { FAST_TTL_MS_MIN } else { TTL_MS_MIN };
        Duration::from_millis(least_ms.into()).max(self.failover())
    }

    /// Shortens a wait in proportion to the shortest TTL.
    pub fn scaled(&self, wait: Duration) -> Duration {
        lease::scaled(wait, self.ttl_min())
    }

    /// Returns the approximate time within which a silent leader is replaced on fast hardware.
    /// Whatever must survive that has to last longer.
    pub fn failover(&self) -> Duration {
        2 * self.election_max
    }

    /// Returns the difference in commit time that healthy nodes may have, as in different zones.
    pub fn margin(&self) -> Duration {
        (self.heartbeat / 5).max(Duration::from_millis(6))
    }

    /// Returns the number of heartbeat intervals in `time`, rounded up.
    pub(super) fn ticks(&self, time: Duration) -> u32 {
        (time.as_nanos() as u64).div_ceil(self.heartbeat.as_nanos() as u64) as u32
    }
}

impl Default for Timings {
    fn default() -> Self {
        Self {
            heartbeat: Duration::from_millis(30),
            election_min: Duration::from_millis(100),
            election_max: Duration::from_millis(150),
        }
    }
}

/// Contradictory values.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SpecError {
    /// See `Timings`.
    #[error(
        "heartbeat {heartbeat:?}, election {election_min:?} to {election_max:?}: each must be \
         greater than the one before, in whole milliseconds"
    )]
    Timings {
        /// The heartbeat.
        heartbeat: Duration,
        /// The minimum election time.
        election_min: Duration,
        /// The maximum election time.
        election_max: Duration,
    },
    /// See `GroupSpec`.
    #[error(
        "{log_keep} entries are kept behind a snapshot taken every {snapshot_entries}: at least \
         twice as many must stay, so that an older snapshot still connects to the log"
    )]
    LogKeep {
        /// Entries kept.
        log_keep: u64,
        /// Entries between snapshots.
        snapshot_entries: u64,
    },
    /// openraft refused the configuration.
    #[error("{0}")]
    Engine(String),
}

/// Longest wait for the answer to a heartbeat.
const HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(3);
/// Longest wait for a vote, which a voter syncs to its disk first.
pub(super) const VOTE_TIMEOUT: Duration = Duration::from_secs(5);
/// Time without an answer from a quorum after which openraft itself refuses writes. `Rounds` notices
/// much sooner that there is no majority.
const LEASE: Duration = Duration::from_secs(10);

/// One shard on this node.
#[derive(Clone, Debug)]
pub struct GroupSpec {
    /// The cluster; snapshots of another one are refused.
    pub cluster: ClusterId,
    /// The shard.
    pub shard: ShardId,
    /// This node.
    pub node: NodeId,
    /// Heartbeat and election times.
    pub timings: Timings,
    /// Number of entries after which a snapshot is taken, for each 16 MiB of the state. Default 5,000.
    pub snapshot_entries: u64,
    /// Number of bytes of batches after which a snapshot is taken as well; then the log is purged
    /// regardless of `log_keep`. The log keeps about twice as many bytes in memory, or three times while
    /// a snapshot waits for its turn. Default 64 MiB.
    pub snapshot_bytes: u64,
    /// Number of entries that stay in the log although a snapshot covers them, for followers with a
    /// small lag. At least twice `snapshot_entries`. Default 10,000.
    pub log_keep: u64,
}

impl GroupSpec {
    /// Returns the default settings.
    pub fn new(cluster: ClusterId, shard: ShardId, node: NodeId) -> Self {
        Self {
            cluster,
            shard,
            node,
            timings: Timings::default(),
            snapshot_entries: 5_000,
            snapshot_bytes: 64 * 1024 * 1024,
            log_keep: 10_000,
        }
    }

    /// Returns openraft's configuration.
    pub(crate) fn config(&self) -> Result<Config, SpecError> {
        let Timings { heartbeat, election_min, election_max } = self.timings;
        let ms = |duration: Duration| duration.as_millis() as u64;
        if ms(heartbeat) == 0
            || ms(heartbeat) >= ms(election_min)
            || ms(election_min) >= ms(election_max)
        {
            return Err(SpecError::Timings { heartbeat, election_min, election_max });
        }
        let (log_keep, snapshot_entries) = (self.log_keep, self.snapshot_entries);
        if snapshot_entries == 0 || log_keep < 2 * snapshot_entries {
            return Err(SpecError::LogKeep { log_keep, snapshot_entries });
        }
        let config = Config {
            cluster_name: format!("shard {}", self.shard),
            // `elections` sends the heartbeats and starts the elections. These times only limit calls
            // between nodes, so they must be enough for slow disks and links.
            enable_tick: false,
            enable_elect: false,
            heartbeat_interval: ms(HEARTBEAT_TIMEOUT),
            election_timeout_min: ms(VOTE_TIMEOUT),
            election_timeout_max: ms(LEASE),
            // A restarted leader would start an election without a pre-vote, and depose its successor.
            enable_leader_restore: Some(false),
            snapshot_policy: SnapshotPolicy::LogsSinceLast(snapshot_entries),
            // Only the compactor purges the log. It may purge more than `log_keep` allows, and
            // openraft does not support a smaller request afterwards.
            max_in_snapshot_log_to_keep: u64::MAX,
            install_snapshot_timeout: 60_000,
            ..Config::default()
        };
        config.validate().map_err(|error| SpecError::Engine(error.to_string()))
    }
}
