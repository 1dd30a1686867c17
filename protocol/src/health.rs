//! How the nodes of a cluster and the links between them are doing.
//!
//! Every node measures itself and its links a few times a second, and passes on the measurements of
//! all nodes. So any node can answer for the whole cluster.

use alloc::string::String;
use alloc::vec::Vec;

use rkyv::with::Map;
use rkyv::{Archive, Deserialize, Serialize};

use crate::ids::NodeId;
use crate::packed::Packed;

/// The health of the cluster, as one node sees it.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub struct HealthReply {
    /// How many more nodes may fail without the loss of the quorum, whichever nodes they are.
    #[rkyv(with = Packed)]
    pub may_fail: u32,
    /// Whether all voters are ready, have just heard from each other, and have no overdue sync.
    /// This is false during the seconds before a problem is certain.
    pub is_confirmed: bool,
    /// What is wrong, the most serious first.
    #[rkyv(with = Packed)]
    pub problems: Vec<Problem>,
    /// The nodes that have reported recently.
    #[rkyv(with = Packed)]
    pub nodes: Vec<NodeHealth>,
}

/// Something that is wrong with a node, a link or a zone.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct Problem {
    /// A name for programs, such as `hung_disk`. Later releases may add names.
    #[rkyv(with = Packed)]
    pub kind: String,
    /// The sick node, the two ends of a link, the nodes of a zone, or the nodes that differ.
    #[rkyv(with = Packed)]
    pub nodes: Vec<NodeId>,
    /// Whether it makes the cluster unhealthy. Otherwise it is only a warning.
    pub degrades: bool,
    /// A description for people.
    #[rkyv(with = Packed)]
    pub text: String,
}

impl Problem {
    /// The kind of the warning that nothing is granted during a quarantine.
    pub const QUARANTINE: &str = "quarantine";
    /// The kind of the warning that says why `HealthReply::is_confirmed` is false.
    pub const UNCONFIRMED: &str = "unconfirmed";

    /// The kind of the note that no shard has switched to the rules of this release yet.
    pub const OLD_RULES: &str = "old_rules";

    /// Returns whether `nodes` differ from the other nodes in a setting. The kind is then `older_`,
    /// `newer_` or `different_`, followed by the setting's name.
    pub fn is_difference(&self) -> bool {
        ["older_", "newer_", "different_"].iter().any(|start| self.kind.starts_with(start))
    }
}

/// What a node has measured.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct NodeHealth {
    /// The node.
    pub node: NodeId,
    /// Upper bound of this report's age, in milliseconds.
    #[rkyv(with = Packed)]
    pub age_ms: u32,
    /// Time since the node started, in milliseconds, up to `u32::MAX`.
    #[rkyv(with = Packed)]
    pub uptime_ms: u32,
    /// The node's zone; empty if it has none.
    #[rkyv(with = Packed)]
    pub zone: String,
    /// The node's leader priority. Higher values are preferred.
    #[rkyv(with = Packed)]
    pub leader_priority: u32,
    /// Whether the node can serve requests, as its `/readyz` reports.
    pub is_ready: bool,
    /// How long work waits on average because the node does not run, in microseconds.
    pub pause_us: Measurement,
    /// Duration of a sync of the log, in microseconds; 0 if there was none.
    pub sync_us: Measurement,
    /// Age of the oldest unfinished sync of the log, in milliseconds; 0 if there is none.
    #[rkyv(with = Packed)]
    pub unfinished_sync_ms: u32,
    /// The links to the other members.
    #[rkyv(with = Packed)]
    pub links: Vec<LinkHealth>,
}

/// What a node has measured of its link to a peer.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub struct LinkHealth {
    /// The other end.
    pub peer: NodeId,
    /// The round trip, in microseconds. An unanswered probe counts with its age.
    pub round_trip_us: Measurement,
    /// The shortest round trip of about the last hour, in microseconds; `None` before the first
    /// answer.
    #[rkyv(with = Map<Packed>)]
    pub baseline_us: Option<u32>,
    /// The share of packets to the peer that were lost, in thousandths.
    pub loss_permille: Measurement,
    /// Age of the oldest unanswered probe, in milliseconds; 0 if there is none. A failed attempt at a
    /// new connection counts as such a probe.
    #[rkyv(with = Packed)]
    pub silent_ms: u32,
}

/// A quantity that a node measures a few times a second.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Measurement {
    /// The latest value.
    #[rkyv(with = Packed)]
    pub latest: u32,
    /// The median of the last few seconds.
    #[rkyv(with = Packed)]
    pub typical: u32,
}
