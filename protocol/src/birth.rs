//! The record of a cluster's founding, its *birth*, and the messages that admit a node to the cluster.
//!
//! They are exchanged before the peers share a cluster id; the cluster secret alone authenticates
//! them. `server/src/identity/start.rs` holds the rules.

use alloc::string::String;
use alloc::vec::Vec;

use rkyv::{Archive, Deserialize, Serialize};

use crate::error::ErrorCode;
use crate::ids::{ClusterId, DiskId, NodeId};
use crate::packed::Packed;
pub use crate::peer::{BIRTH_ANSWER as KIND_ANSWER, BIRTH_QUERY as KIND_QUERY, JOIN as KIND_JOIN};

/// Most members of a birth record; a longer list is malformed.
pub const MEMBERS_MAX: usize = 16;
/// Longest name or address in these messages, in bytes; a longer one is malformed.
pub const TEXT_LEN_MAX: usize = 300;

/// The configuration that all founding nodes must share.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct Plan {
    /// The cluster's name.
    #[rkyv(with = Packed)]
    pub name: String,
    /// The nodes, ascending.
    #[rkyv(with = Packed)]
    pub nodes: Vec<NodeId>,
    /// Number of shards.
    #[rkyv(with = Packed)]
    pub shards: u32,
    /// Which key hash is in force (see `ServerHello::key_hash`).
    pub key_hash: u8,
}

/// One founding node.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct BirthMember {
    /// The node.
    pub node: NodeId,
    /// Its data directory.
    pub disk: DiskId,
    /// Where peers reach it, `HOST:PORT`.
    #[rkyv(with = Packed)]
    pub peer_addr: String,
    /// Where clients reach it, `HOST:PORT`.
    #[rkyv(with = Packed)]
    pub client_addr: String,
}

/// The identity of a cluster: created once, by the founding node with the lowest id, and promised
/// to by every other founding node.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct BirthRecord {
    /// The cluster's random identity.
    pub cluster: ClusterId,
    /// The cluster's name.
    #[rkyv(with = Packed)]
    pub name: String,
    /// The founding nodes, ascending.
    #[rkyv(with = Packed)]
    pub members: Vec<BirthMember>,
    /// Number of shards.
    #[rkyv(with = Packed)]
    pub shards: u32,
    /// Number of the key hash in use.
    pub key_hash: u8,
    /// Every shard's tokens are above this.
    #[rkyv(with = Packed)]
    pub token_base: u64,
    /// Origin of a restored cluster; `None` for a new one.
    pub restored: Option<Restored>,
}

/// What a restored cluster takes over from the one that it replaces, beside
/// `BirthRecord::token_base`.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub struct Restored {
    /// The old cluster; `ClusterId::UNKNOWN` if it is not known whether there was one.
    pub from: ClusterId,
    /// Every shard's lease ids are above this.
    #[rkyv(with = Packed)]
    pub lease_base: u64,
    /// Every shard's revisions are above this.
    #[rkyv(with = Packed)]
    pub revision_base: u64,
    /// An encoded `Quarantine`. Its wait counts from the start of the first leader's term, or from the
    /// reopening. A later leader waits for the last recorded remaining time.
    #[rkyv(with = Packed)]
    pub quarantine_ms: u32,
}

impl Restored {
    /// Returns whether the cluster continues a known one, from a backup or a surviving disk.
    pub fn is_from_known_cluster(&self) -> bool {
        self.from != ClusterId::UNKNOWN
    }

    /// Returns whether an operator has restored the cluster. Only a backup or a surviving disk knows the lease ids.
    pub const fn is_from_backup(&self) -> bool {
        self.lease_base > 0
    }
}

impl BirthRecord {
    /// Returns whether the cluster was restored, and not merely made to wait.
    pub fn is_restored(&self) -> bool {
        self.restored.is_some_and(|restored| restored.is_from_known_cluster())
    }

    /// Returns the founding node with this id.
    pub fn member(&self, node: NodeId) -> Option<&BirthMember> {
        self.members.iter().find(|member| member.node == node)
    }

    /// Returns the configuration of the founding nodes.
    pub fn plan(&self) -> Plan {
        Plan {
            name: self.name.clone(),
            nodes: self.members.iter().map(|member| member.node).collect(),
            shards: self.shards,
            key_hash: self.key_hash,
        }
    }

    /// Returns whether the members ascend without duplicates and all limits are respected. A reader
    /// must check this before it trusts a record.
    pub fn is_well_formed(&self) -> bool {
        let texts = |member: &BirthMember| {
            member.peer_addr.len() <= TEXT_LEN_MAX && member.client_addr.len() <= TEXT_LEN_MAX
        };
        (1..=MEMBERS_MAX).contains(&self.members.len())
            && self.name.len() <= TEXT_LEN_MAX
            && self.members.iter().all(texts)
            && self.members.windows(2).all(|pair| pair[0].node < pair[1].node)
            && self.cluster != ClusterId::UNKNOWN
            && self.shards > 0
    }
}

/// The answer to a query.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct BirthAnswer {
    /// The responding node, as it would appear in a record.
    pub member: BirthMember,
    /// Configuration of the responding node.
    pub plan: Plan,
    /// The record to which it has promised itself; `None` if its directory is fresh.
    pub promised: Option<BirthRecord>,
}

/// The answer of a member to a node that requests admission.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub enum JoinAnswer {
    /// The responding member knows of no operation that adds this node: retry later.
    Unknown,
    /// The node belongs to the cluster. The record is the cluster's, with its present members and
    /// the requesting node.
    Admitted(BirthRecord),
    /// The node is never admitted: its id was used with another data directory, or it was removed.
    Refused(ErrorCode),
}
