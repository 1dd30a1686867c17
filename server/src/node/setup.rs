//! Everything that the cores of a node are told before they start.

use std::collections::BTreeMap;
use std::sync::Arc;

use leasehold_protocol::birth::{BirthMember, Plan};
use leasehold_protocol::ids::{ClusterId, NodeId, ShardId};

use super::memory::Shares;
use super::open_files::limits_of_core;
use crate::access::Access;
use crate::admin::Metrics;
use crate::health::Profile;
use crate::identity::Settings;
use crate::net::ConnectionLimits;
use crate::policy::Enforcer;
use crate::prefixes::Prefixes;
use crate::raft::{GroupSpec, Timings};
use crate::wal::WalConfig;
use crate::watch::Sizes;

/// A node's identity and settings, the same for all its cores.
#[derive(Debug)]
#[expect(clippy::struct_excessive_bools, reason = "independent settings")]
pub struct Setup {
    /// This node.
    pub me: BirthMember,
    /// Its configured id, which differs from that in `me` after a rejoin.
    pub seat: NodeId,
    /// The cluster that it is configured for.
    pub plan: Plan,
    /// The peer addresses of the nodes in `plan`.
    pub peers: BTreeMap<NodeId, String>,
    /// The settings that decide its start.
    pub start: Settings,
    /// See `Facts::is_disposable`.
    pub is_disposable: bool,
    /// Whether the key `permissions` is set.
    pub has_permissions: bool,
    /// Whether the key `rollback-to` keeps the shards at the rules of the last release.
    pub keeps_old_rules: bool,
    /// Whether its data directory was found to be an old image.
    pub is_rolled_back: bool,
    /// Number of times that the data directory was opened.
    pub boot: u64,
    /// A random number that identifies this process.
    pub nonce: [u8; 16],
    /// The cluster secret; empty for a single node without one.
    pub secret: Arc<[u8]>,
    /// The same for peers. A single node without a secret has one that nobody knows.
    pub peer_secret: Arc<[u8]>,
    /// The secret that is being replaced, and is still accepted.
    pub previous_secret: Option<Arc<[u8]>>,
    /// Number of cores.
    pub cores: usize,
    /// Heartbeat and election times.
    pub timings: Timings,
    /// Its zone, and how it takes part in the placement of leaders.
    pub profile: Profile,
    /// Number of applied entries between two snapshots of a shard.
    pub snapshot_entries: u64,
    /// Number of entries that are kept although a snapshot covers them.
    pub log_keep: u64,
    /// The keys that have a record and metrics.
    pub audit_prefixes: Prefixes,
    /// Further keys that have only a record.
    pub record_prefixes: Prefixes,
    /// The limits.
    pub limits: Limits,
    /// Who clients are, and what they may do.
    pub access: Access,
    /// Puts the cluster's policy into effect.
    pub enforcer: Enforcer,
    /// The metrics of this process.
    pub metrics: Arc<Metrics>,
}

impl Setup {
    pub(super) fn group(&self, cluster: ClusterId, shard: ShardId) -> GroupSpec {
        let default = GroupSpec::new(cluster, shard, self.me.node);
        GroupSpec {
            timings: self.timings,
            snapshot_entries: self.snapshot_entries,
            snapshot_bytes: default.snapshot_bytes.min(self.limits.wal.memory_max / 4),
            log_keep: self.log_keep,
            ..default
        }
    }
}

/// What a node allows to grow, and how far (G9).
#[derive(Clone, Debug)]
pub struct Limits {
    /// Of the client connections of all cores together.
    pub connections_max: usize,
    /// Of the client connections of one core.
    pub connections: ConnectionLimits,
    /// Of the log of one core.
    pub wal: WalConfig,
    /// Of the state of one shard, in bytes.
    pub state_size_max: usize,
    /// Of the watches of one shard.
    pub watch_sizes: Sizes,
    /// The number of entries above which the member table forgets the earlier ids of each seat.
    pub table_len_usual: usize,
}

impl Limits {
    /// Derives the limits from the shares of memory and the number of clients.
    pub fn new(
        shares: Shares,
        (shards, cores): (u32, usize),
        connections_max: usize,
        segment_len: u64,
    ) -> Self {
        Self {
            connections_max,
            connections: limits_of_core(connections_max, cores, shares.buffers),
            wal: WalConfig { segment_len, ..WalConfig::default() }.with_memory(shares.log),
            state_size_max: shares.state as usize,
            table_len_usual: 100,
            watch_sizes: Sizes {
                views: shares.state as usize,
                ..Sizes::of(shards).within(shares.buffers as usize)
            },
        }
    }
}
