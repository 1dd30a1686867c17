//! The membership of the cluster: its table, the operation that may be under way, and the requests
//! that read and change it.
//!
//! The table is part of shard 0's state. A change of the membership is an *operation* over all
//! shards. Every change of the table increases its *version*, and each step in a shard names the
//! version for which it is taken.
#![expect(missing_docs, reason = "rkyv gives an enum a resolver whose fields take no docs")]

use alloc::string::String;
use alloc::vec::Vec;

use rkyv::{Archive, Deserialize, Serialize};

use crate::ids::{NodeId, Revision, ShardId};
use crate::packed::Packed;
use crate::peer::MemberEntry;

/// With the setting `rejoin`, a node that has lost its data returns under an id that is higher by this.
pub const SEATS: u64 = 1_000;

/// Returns the id under which a node is configured if it has the setting `rejoin`.
pub const fn seat_of(node: NodeId) -> NodeId {
    NodeId(node.0 % SEATS)
}

/// A change of the member table, or of what a shard has seen of it. Only leaders propose these.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub enum MemberCommand {
    /// Creates the table with the founding nodes, ascending. Refused if there is a table.
    Found(#[rkyv(with = Packed)] Vec<MemberEntry>),
    /// Begins an operation; refused while another is under way. Repeating the same one has no
    /// effect.
    Start {
        /// The node to add, with the data directory that it reported.
        add: Option<MemberEntry>,
        /// The node to remove.
        remove: Option<NodeId>,
    },
    /// The added node has caught up in every shard: from now on the voters change.
    Promote {
        /// The operation.
        #[rkyv(with = Packed)]
        operation: u64,
    },
    /// Aborts the operation: every shard returns to the members that it had before.
    Abort {
        /// The operation.
        #[rkyv(with = Packed)]
        operation: u64,
    },
    /// The operation was completed, or undone, in every shard. Refused if that was done for an
    /// older version of the table, because the operation was aborted since.
    Finish {
        /// The operation.
        #[rkyv(with = Packed)]
        operation: u64,
        /// The version for which it was completed.
        #[rkyv(with = Packed)]
        version: u64,
    },
    /// Committed in each shard before its group is changed for a version of the table: from then on
    /// the shard refuses changes for older versions.
    Fence {
        /// The version.
        #[rkyv(with = Packed)]
        version: u64,
    },
    /// Drops the removed nodes whose seats have a higher id. Refused while an operation is under way.
    Forget,
}

/// The role of a node in the cluster.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub enum Standing {
    /// Votes in every shard; while an operation removes it, perhaps only in some.
    Voter,
    /// Receives the log; once its operation was promoted, it votes in some shards.
    Joining,
    /// Was a member, or was to become one. Its id and its data directory cannot be used again.
    Removed,
}

/// The phase of an operation.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum MemberPhase {
    /// The added node catches up, without a vote.
    Learn,
    /// The voters change, shard by shard.
    Vote,
    /// The operation was aborted: each shard returns to its previous voters, and the added node is
    /// removed.
    Undo,
}

/// One node that is or was a member.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct MemberInfo {
    /// The node, its data directory and its addresses.
    pub entry: MemberEntry,
    /// Its role in the cluster.
    pub standing: Standing,
}

/// The operation under way.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct MemberOperation {
    /// Its number: the version of the table with which it began.
    #[rkyv(with = Packed)]
    pub operation: u64,
    /// Its phase.
    pub phase: MemberPhase,
    /// The node to add, `NodeId(0)` if none.
    pub add: NodeId,
    /// The node to remove, `NodeId(0)` if none.
    pub remove: NodeId,
}

/// Reads the member table, linearizably.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub struct MembersRequest {
    /// See `CommandRequest::timeout_ms`.
    #[rkyv(with = Packed)]
    pub timeout_ms: u32,
}

/// The member table and the progress of the operation.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct MembersReply {
    /// Shard 0's revision at which it was read.
    pub revision: Revision,
    /// The table's version.
    #[rkyv(with = Packed)]
    pub version: u64,
    /// Every node that is or was a member, ascending; at most `MEMBERS_EVER_MAX`.
    #[rkyv(with = Packed)]
    pub members: Vec<MemberInfo>,
    /// The operation under way.
    pub operation: Option<MemberOperation>,
    /// Progress of the present phase in each shard, as last seen by the operation's driver; empty
    /// until the driver has looked.
    #[rkyv(with = Packed)]
    pub progress: Vec<ShardProgress>,
}

/// Progress of the present phase in one shard.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct ShardProgress {
    /// The shard.
    pub shard: ShardId,
    /// Whether the phase is complete in this shard.
    pub done: bool,
    /// Number of log entries that the added node lacks.
    #[rkyv(with = Packed)]
    pub behind: u64,
    /// What the shard waits for, as text for operators; empty if done.
    #[rkyv(with = Packed)]
    pub waits: String,
}

/// A change that an operator requests.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub enum MemberChange {
    /// Adds a node.
    Add(NewMember),
    /// Removes a node.
    Remove {
        /// The node to remove.
        node: NodeId,
    },
    /// Replaces a node by a new one, in one step of each shard.
    Replace {
        /// The node to remove.
        old: NodeId,
        /// The node to add.
        new: NewMember,
    },
    /// Aborts an operation that is not over.
    Abort {
        /// The operation.
        #[rkyv(with = Packed)]
        operation: u64,
    },
}

/// A node that waits for admission.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct NewMember {
    /// Its id, never used in this cluster.
    pub node: NodeId,
    /// Where peers reach it, `HOST:PORT`.
    #[rkyv(with = Packed)]
    pub peer_addr: String,
    /// Where clients reach it, `HOST:PORT`; empty for the address that it advertises itself.
    #[rkyv(with = Packed)]
    pub client_addr: String,
}

impl NewMember {
    /// A node with this id, which peers reach at `peer_addr`, `HOST:PORT`.
    pub fn new(node: NodeId, peer_addr: impl Into<String>) -> Self {
        Self { node, peer_addr: peer_addr.into(), client_addr: String::new() }
    }

    /// Where clients reach it, `HOST:PORT`. Default: the address that the node itself advertises.
    #[must_use]
    pub fn with_client_addr(mut self, client_addr: impl Into<String>) -> Self {
        self.client_addr = client_addr.into();
        self
    }
}

/// Requests a change of the membership. The reply is sent when the change has begun; it continues
/// by itself, and `Members` reports its progress.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct MemberChangeRequest {
    /// The change.
    pub change: MemberChange,
    /// See `CommandRequest::timeout_ms`.
    #[rkyv(with = Packed)]
    pub timeout_ms: u32,
}

/// The change has begun, was already under way, or is being aborted.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemberChangeReply {
    /// The operation.
    #[rkyv(with = Packed)]
    pub operation: u64,
}

/// The goal for a shard's group in one version of the table.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub enum GroupGoal {
    /// This node receives the log and has caught up.
    Learner(MemberEntry),
    /// These nodes vote, and no others are members.
    Voters(#[rkyv(with = Packed)] Vec<MemberEntry>),
    /// These nodes vote as they did before the operation, and no others are members. One of them
    /// that does not respond becomes a voter again too, if a majority of them responds and has the
    /// log.
    Undone(#[rkyv(with = Packed)] Vec<MemberEntry>),
}

/// Sent between nodes: moves one shard's group towards a goal. The operation's driver sends it to
/// the shard's leader repeatedly until the goal is reached. Refused from clients.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct GroupStepRequest {
    /// The shard.
    pub shard: ShardId,
    /// The version of the table that has this goal.
    #[rkyv(with = Packed)]
    pub version: u64,
    /// The goal.
    pub goal: GroupGoal,
    /// See `CommandRequest::timeout_ms`.
    #[rkyv(with = Packed)]
    pub timeout_ms: u32,
}
