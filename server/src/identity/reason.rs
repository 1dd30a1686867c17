//! Why a node waits, and what an operator can do. The log, `status`, `/readyz` and `doctor` print this.

use std::fmt;

use leasehold_protocol::ids::NodeId;
use leasehold_protocol::limits::MEMBERS_MAX;

const PAGE: &str = "docs/operate/restore.md";

/// What keeps a node from serving.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Reason {
    /// The founders are at work, or a silent member gets a moment to start too.
    #[error("the cluster's birth waits for {}", nodes(.0))]
    Birth(Vec<NodeId>),
    /// The same for so long that something must be wrong.
    #[error(
        "the cluster's birth waits for {}, which answers but does not go on. Check that it can connect to \
         the other nodes, or stop it", nodes(.0)
    )]
    Stalled(Vec<NodeId>),
    /// Too few members are empty for a new cluster, and too few have their data for the old one.
    #[error("{0}")]
    Missing(Missing),
    /// The node has asked to be admitted.
    #[error("waits for admission: run `leasehold member add` or `leasehold member replace`")]
    Admission,
    /// The node has asked to replace its earlier self.
    #[error("waits for admission under a new id, because it has lost its data{}", .0.as_ref().map_or_default(|why| format!(": {why}")))]
    Rejoin(Option<String>),
    /// A cluster runs, and has no place for this data directory.
    #[error(
        "waits for admission: the cluster runs without this data directory, which was wiped or replaced, \
         and must not vote. Check the mount, or replace the node with `leaseholdd node add --replace {0}`: \
         docs/operate/upgrade.md#replace-a-node"
    )]
    Outside(NodeId),
    /// The node is not among the last known members.
    #[error(
        "this node was removed from its cluster; stop it, or add it under a new id: \
         docs/operate/upgrade.md#add-a-node"
    )]
    Removed,
    /// The node has the data of a cluster that was replaced.
    #[error(
        "node {0} has the data of a cluster that was replaced; stop it, empty its data-dir, and start it; \
         without `rejoin`, also replace it: docs/operate/upgrade.md#replace-a-node"
    )]
    Superseded(NodeId),
    /// A peer belongs to a later cluster that has inherited from this node's, but may be a mistake.
    #[error(
        "node {0} belongs to a later cluster that was restored from this node's. If this cluster was replaced, stop \
         this node and start no other with old data, or locks get two holders. Otherwise stop node {0}: {PAGE}"
    )]
    Descendant(NodeId),
    /// The node was restored beside an earlier cluster.
    #[error(
        "this node has a pending restore, but the old cluster still works. To call the restore off, restart \
         this node with an empty data-dir and keep-dir. Otherwise the restore waits until node {0} is \
         stopped, and started with an empty data-dir, which ends all locks"
    )]
    Restore(NodeId),
    /// The node's data is that of fewer nodes than a majority of `peers`, so the others could be a second cluster.
    #[error(
        "data-dir or keep-dir belongs to a cluster of {}, but peers lists {}, which could be several clusters, so this node \
         grants nothing. If none of the other nodes has ever had clients, you can keep this one's data: start them with \
         an empty data-dir and `join = true`, and run `leasehold member add` for each. Otherwise stop all nodes, and \
         empty every data-dir and keep-dir: docs/operate/troubleshoot.md#several-clusters",
        nodes(.members), nodes(.peers)
    )]
    OtherPeers {
        /// The members by its data.
        members: Vec<NodeId>,
        /// The nodes in `peers`.
        peers: Vec<NodeId>,
    },
    /// A peer has the data of another cluster, and this node's has no quorum.
    #[error(
        "there are several clusters: node {0} has the data of another one than this node. If either has started \
         without its volume, mount that, and restart the node: docs/operate/troubleshoot.md#several-clusters"
    )]
    OtherCluster(NodeId),
    /// A restore has put the tokens ahead of the clock, and nothing would remember that.
    #[error(
        "the restored fencing tokens are ahead of the clock, and would fall if all data were lost again. Add \
         `token-floor = {0}` to every node's configuration, and restart the nodes: {PAGE}#protect-the-new-tokens"
    )]
    TokenFloor(u64),
    /// Settings or identities do not fit together.
    #[error("{0}; correct that, and restart the node")]
    Conflict(String),
    /// A new cluster would be too large.
    #[error("a cluster has at most {MEMBERS_MAX} members; shorten peers")]
    TooMany,
    /// The node cannot write to `keep-dir`.
    #[error("this node cannot write to its keep-dir, and stays out until it can: {0}")]
    KeepDir(String),
    /// The node allows a longer TTL than a majority knows of.
    #[error(
        "waits until a majority has stored the higher ttl-max-s; start the other nodes, and check their keep-dir"
    )]
    LongerTtl,
}

impl Reason {
    /// Returns whether the node waits only for the other founders of a new cluster.
    pub const fn is_bootstrap(&self) -> bool {
        matches!(self, Self::Birth(_) | Self::Stalled(_))
    }
}

/// The members of a cluster that has no majority.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Missing {
    /// Those that do not answer, or cannot write to `keep-dir`.
    pub silent: Vec<NodeId>,
    /// Those that have no data.
    pub empty: Vec<NodeId>,
    /// The one among them on which a restore is pending, if any.
    pub restored: Option<NodeId>,
    /// Those that still have theirs.
    pub survivors: Vec<NodeId>,
    /// How to go on if no data comes back.
    pub remedy: Remedy,
}

/// An operator's next step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Remedy {
    /// Run `leaseholdd bootstrap`.
    Bootstrap,
    /// Empty the survivors. A pending restore or `keep-dir` has all that they know.
    EmptySurvivors,
    /// Start more machines.
    MoreMachines,
    /// Make a backup of this survivor's data, and restore it.
    Recover(NodeId),
    /// Restore a backup.
    Restore,
}

impl fmt::Display for Missing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let silent = nodes(&self.silent);
        if let Some(restored) = self.restored {
            let awaited = nodes(&[&self.survivors[..], &self.silent].concat());
            write!(
                f,
                "node {restored} was restored, and waits until {awaited} runs without old data"
            )?;
        } else if self.survivors.is_empty() {
            write!(f, "the cluster's birth waits for {silent}")?;
        } else {
            let empty = nodes(&self.empty);
            write!(
                f,
                "too many nodes have lost their data for a majority (empty: {empty}; missing: {silent})"
            )?;
        }
        if !self.silent.is_empty() {
            write!(f, ". Start {silent}")?;
        }
        write!(f, ". If no node or volume can come back, ")?;
        match self.remedy {
            Remedy::Bootstrap => write!(f, "run `leaseholdd bootstrap` on one empty node"),
            Remedy::EmptySurvivors => {
                write!(
                    f,
                    "restart {} with an empty data-dir, which ends all locks",
                    nodes(&self.survivors)
                )
            }
            Remedy::MoreMachines => write!(f, "start new machines at their addresses"),
            Remedy::Recover(node) => {
                write!(
                    f,
                    "keep the data of node {node}, and restore from it with `leaseholdd salvage`"
                )
            }
            Remedy::Restore => write!(f, "restore a backup, or without one, start new machines"),
        }?;
        write!(f, ": {PAGE}")
    }
}

fn nodes(nodes: &[NodeId]) -> String {
    let ids: Vec<_> = nodes.iter().map(ToString::to_string).collect();
    if ids.is_empty() { "none".to_owned() } else { format!("node {}", ids.join(", ")) }
}
