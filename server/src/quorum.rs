//! Decides whether voters could elect a leader and commit within a moment. Does no I/O.
//!
//! Every go-ahead asks this: a stop, a transfer, a move of the leader, a revocation, a change of members.
//! The answer rests on trials of the real thing, and a trial without an answer has failed.
//!
//! Indirect signs mislead. A firewall can keep open connections but refuse new ones, a follower can vote
//! without receiving entries, and a few missing entries can be many megabytes. A list of known causes, such as
//! expired certificates, would miss the others.
//!
//! | trial | in periodic probes | in a check on demand |
//! |---|---|---|
//! | link | a new connection carries a 9,000-byte ping | the connection for entries carries it |
//! | log | the node has applied what was committed a second ago | its log reaches the commit index |
//! | disk | no sync is overdue; idle nodes sync too | the node syncs before it answers |
//!
//! - Transfers and changes of members check on demand (`raft::quorum_check`), which is called a *canvass*. The
//!   would-be leader does that, or the present one if it cannot. Only the links of that node are tested.
//! - `/stopz`, `--wait-healthy` and revocations use the last 5 s of probes. Their callers ask until they hear
//!   yes, so one good moment must not be enough.
//! - "May fail" and the placement of leaders ignore blips. A link counts as failed after 3 s, and a disk after
//!   5 s.
//!
//! A failed connection is reported as silence, which needs no new message. Even an idle node makes a handshake
//! with each peer every 2 s. A fault that affects only new connections goes unnoticed until the next one.

use std::collections::BTreeSet;
use std::fmt;

use leasehold_protocol::ids::NodeId;

/// Why a node, or the link between two nodes, does not count.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Flaw {
    /// The question is about the cluster without this node.
    #[error("node {0} would be gone")]
    Leaves(NodeId),
    /// The node was not reached.
    #[error("node {0} does not answer")]
    Silent(NodeId),
    /// The node says that it is not ready, which includes that it is behind.
    #[error("node {0} is not ready, or has not caught up")]
    Unready(NodeId),
    /// The node lacks what was committed a moment ago.
    #[error("node {0} has not caught up")]
    Behind(NodeId),
    /// The node's disk has not completed a sync.
    #[error("the disk of node {0} has not completed a sync")]
    Disk(NodeId),
    /// A probe or a new connection has failed, in one direction or both.
    #[error("nodes {0} and {1} cannot connect to each other")]
    Link(NodeId, NodeId),
}

impl Flaw {
    pub(crate) fn spoils(self, nodes: &BTreeSet<NodeId>) -> bool {
        match self {
            Self::Link(one, other) => nodes.contains(&one) && nodes.contains(&other),
            Self::Leaves(node)
            | Self::Silent(node)
            | Self::Unready(node)
            | Self::Behind(node)
            | Self::Disk(node) => nodes.contains(&node),
        }
    }
}

/// The flaws that stand in the way. It is displayed as one line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Refusal(pub Vec<Flaw>);

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let faults = self.0.iter().filter(|flaw| !matches!(flaw, Flaw::Leaves(_)));
        let faults: Vec<String> = faults.map(Flaw::to_string).collect();
        if faults.is_empty() {
            f.write_str("too few voters remain")
        } else {
            f.write_str(&faults.join("; "))
        }
    }
}

/// Succeeds if some nodes without a flaw, `leader` among them, are a majority of each set of `voters`.
///
/// Each of them must reach every other. With fewer links, the only node that reaches a majority may have
/// too short a log to be elected.
pub fn can_commit(
    voters: &[BTreeSet<NodeId>],
    leader: Option<NodeId>,
    flaws: &[Flaw],
) -> Result<(), Refusal> {
    let works = |nodes: BTreeSet<NodeId>| {
        leader.is_none_or(|leader| nodes.contains(&leader))
            && voters.iter().all(|set| 2 * set.intersection(&nodes).count() > set.len())
            && !flaws.iter().any(|flaw| flaw.spoils(&nodes))
    };
    let all = all_of(voters);
    if subsets(&all).any(works) {
        return Ok(());
    }
    Err(Refusal(flaws.iter().copied().filter(|flaw| flaw.spoils(&all)).collect()))
}

/// The same under any leader, once the nodes `gone` have stopped.
pub fn can_spare<'a>(
    voters: &[BTreeSet<NodeId>],
    gone: impl IntoIterator<Item = &'a NodeId>,
    flaws: &[Flaw],
) -> Result<(), Refusal> {
    let gone = gone.into_iter().copied().map(Flaw::Leaves);
    can_commit(voters, None, &gone.chain(flaws.iter().copied()).collect::<Vec<_>>())
}

/// Returns how many more nodes may fail, whichever they are.
pub fn may_fail(voters: &[BTreeSet<NodeId>], flaws: &[Flaw]) -> u32 {
    let all = all_of(voters);
    let is_fatal = |count: &usize| {
        let mut failures = subsets(&all).filter(|gone| gone.len() == *count);
        failures.any(|gone| can_spare(voters, &gone, flaws).is_err())
    };
    (1..=all.len()).find(is_fatal).map_or(0, |count| count as u32 - 1)
}

/// Returns the nodes that vote in any of the sets.
pub fn all_of(voters: &[BTreeSet<NodeId>]) -> BTreeSet<NodeId> {
    voters.iter().flatten().copied().collect()
}

/// A cluster has so few voters that all subsets can be tried. The whole set comes first.
fn subsets(nodes: &BTreeSet<NodeId>) -> impl Iterator<Item = BTreeSet<NodeId>> {
    (0..1_u32 << nodes.len()).rev().map(move |chosen| {
        let some = nodes.iter().enumerate().filter(|(index, _)| chosen >> index & 1 == 1);
        some.map(|(_, node)| *node).collect()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn first(count: u64) -> BTreeSet<NodeId> {
        (1..=count).map(NodeId).collect()
    }

    #[test]
    fn a_leader_needs_a_majority_without_flaws() {
        let flaws =
            [Flaw::Link(NodeId(1), NodeId(2)), Flaw::Behind(NodeId(3)), Flaw::Disk(NodeId(9))];
        let under = |leader, flaws| can_commit(&[first(3)], Some(NodeId(leader)), flaws);
        assert_eq!([1, 2, 3].map(|leader| under(leader, &flaws[1..]).is_ok()), [true, true, false]);
        assert_eq!(
            under(2, &flaws).unwrap_err().to_string(),
            "nodes 1 and 2 cannot connect to each other; node 3 has not caught up"
        );
    }

    #[test]
    fn a_node_that_alone_reaches_the_others_is_not_enough() {
        let apart = [(2, 3), (2, 4), (2, 5), (3, 4), (3, 5), (4, 5)];
        let flaws = apart.map(|(one, other)| Flaw::Link(NodeId(one), NodeId(other)));
        assert!(can_commit(&[first(5)], None, &flaws).is_err());
        assert!(can_commit(&[first(5)], None, &flaws[1..]).is_ok());
    }

    #[test]
    fn the_worst_set_of_voters_decides_how_many_may_fail() {
        let dead = [Flaw::Silent(NodeId(4))];
        assert_eq!([1, 2, 3, 4, 5].map(|count| may_fail(&[first(count)], &[])), [0, 0, 1, 1, 2]);
        assert_eq!([may_fail(&[first(3)], &dead), may_fail(&[first(3), first(4)], &dead)], [1, 0]);
    }
}
