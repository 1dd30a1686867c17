//! The promise by which a data directory belongs to a cluster. `start` has the rules.

use leasehold_protocol::birth::{BirthMember, BirthRecord, Plan};
use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::NodeId;

use super::file::FileError;
use crate::exit::Exit;

/// A node's durable promise to belong to the cluster of one birth record.
#[derive(rkyv::Archive, rkyv::Serialize, rkyv::Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct Promise {
    /// The record.
    pub record: BirthRecord,
    /// Whether the node may run its shards. False until all founders have promised.
    pub founded: bool,
    /// Whether the node was admitted to an existing cluster; then it initialises no shards.
    pub joined: bool,
}

/// Why a node cannot take part in its cluster.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum BirthError {
    /// The cluster was born with a configuration that differs from the present one.
    #[error("the cluster was born with {what} {stored}, but {what} {configured} is configured")]
    OtherPlan {
        /// What differs.
        what: &'static str,
        /// The value at the cluster's birth.
        stored: String,
        /// The configured value.
        configured: String,
    },
    /// The stored promise does not name this data directory.
    #[error("the birth record does not name node {0} with this data directory")]
    NotMember(NodeId),
    /// Another node has a cluster that this directory has promised itself to.
    #[error("node {0} has a birth record with this data directory, which has lost it")]
    RecordLost(NodeId),
    /// The wall clock is behind the build's date.
    #[error(
        "the wall clock ({wall_ms} ms since 1970) is behind this build's date ({earliest_ms} ms); \
         tokens would start too low: set the clock, or give token-floor"
    )]
    Clock {
        /// The wall clock, in Unix milliseconds.
        wall_ms: u64,
        /// The build's date, in Unix milliseconds.
        earliest_ms: u64,
    },
    /// A member of the cluster refuses this node permanently.
    #[error("node {by} refuses this node: {}", code.text())]
    NotAdmitted {
        /// The refusing member.
        by: NodeId,
        /// The reason.
        code: ErrorCode,
    },
    /// The promise could not be stored.
    #[error(transparent)]
    Store(#[from] FileError),
}

impl BirthError {
    /// Returns the process's exit code for this error.
    pub fn exit(&self) -> Exit {
        match self {
            Self::OtherPlan { .. } | Self::NotMember(_) | Self::NotAdmitted { .. } => {
                Exit::DataDirForeign
            }
            Self::RecordLost(_) => Exit::DataDirUnusable,
            Self::Clock { .. } => Exit::Clock,
            Self::Store(_) => Exit::StorageFailed,
        }
    }
}

/// Fails if the cluster was born with another configuration, or without this data directory.
pub fn check_promise(promise: &Promise, me: &BirthMember, plan: &Plan) -> Result<(), BirthError> {
    // The members change, and `peers` need not follow.
    let planned = Plan { nodes: plan.nodes.clone(), ..promise.record.plan() };
    if let Some((what, stored, configured)) = difference(&planned, plan) {
        return Err(BirthError::OtherPlan { what, stored, configured });
    }
    if names(&promise.record, me) { Ok(()) } else { Err(BirthError::NotMember(me.node)) }
}

/// Returns whether a record has this node with this data directory.
pub(super) fn names(record: &BirthRecord, member: &BirthMember) -> bool {
    record.member(member.node).is_some_and(|named| named.disk == member.disk)
}

/// Returns the first difference between two plans: its name, and the values in `a` and `b`.
pub(super) fn difference(a: &Plan, b: &Plan) -> Option<(&'static str, String, String)> {
    let nodes = |plan: &Plan| {
        let nodes: Vec<_> = plan.nodes.iter().map(ToString::to_string).collect();
        nodes.join(",")
    };
    [
        ("the cluster name", a.name.clone(), b.name.clone()),
        ("the nodes", nodes(a), nodes(b)),
        ("a shard count of", a.shards.to_string(), b.shards.to_string()),
        ("key hash", a.key_hash.to_string(), b.key_hash.to_string()),
    ]
    .into_iter()
    .find(|(_, a, b)| a != b)
}
