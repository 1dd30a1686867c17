//! A group's members: which nodes they are, how much of the log they have, and how they are
//! changed.
//!
//! Makes no decisions: `shard::member` determines which nodes vote, and when. A change is made only
//! under the given leadership, and only if the membership is still the one that the caller saw. If
//! a change was interrupted between its two steps, the next one must complete or undo it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use leasehold_protocol::ids::NodeId;
use leasehold_protocol::peer;
use openraft::ChangeMembers;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::{ClientWriteError, RaftError};
use openraft::raft::Precondition;

use super::group::Group;
use super::peers::Class;
use super::types::{Leadership, LogId, Member};
use crate::env::Env;

/// The members of a group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GroupMembers {
    /// The sets of voters: one, or two while a change is in progress.
    pub voters: Vec<BTreeSet<NodeId>>,
    /// Voters and learners.
    pub nodes: BTreeMap<NodeId, Member>,
    /// Whether this membership is committed.
    pub committed: bool,
    at: Option<LogId>,
}

impl GroupMembers {
    /// Returns whether exactly these nodes vote, there are no other members, and that is committed.
    pub fn are(&self, voters: &BTreeSet<NodeId>) -> bool {
        self.committed && self.vote_alone(voters) && self.nodes.keys().eq(voters)
    }

    /// Returns whether exactly these nodes vote, without a change of voters in progress.
    pub fn vote_alone(&self, voters: &BTreeSet<NodeId>) -> bool {
        self.voters.as_slice() == std::slice::from_ref(voters)
    }

    /// Returns whether these nodes are a majority of each set of voters.
    pub fn is_quorum(&self, nodes: &BTreeSet<NodeId>) -> bool {
        self.voters.iter().all(|set| 2 * set.intersection(nodes).count() > set.len())
    }

    /// Returns whether the node votes in one of the sets.
    pub fn votes(&self, node: NodeId) -> bool {
        self.voters.iter().any(|set| set.contains(&node))
    }
}

/// Why members were not changed, or may not have been. Trying again is always safe.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum MemberError {
    /// This leadership has ended.
    #[error("this node does not lead any more")]
    NotLeader,
    /// Another change came first or is not committed yet.
    #[error("{0}")]
    Again(String),
    /// openraft has stopped.
    #[error("the engine stopped")]
    Stopped,
}

impl<E: Env> Group<E> {
    /// Returns the effective membership.
    pub fn membership(&self) -> GroupMembers {
        let stored = self.log.membership();
        let membership = stored.membership();
        let set = |set: &BTreeSet<u64>| set.iter().map(|node| NodeId(*node)).collect();
        let metrics = self.raft.metrics();
        let committed = *metrics.borrow_watched().committed_membership_config.log_id();
        GroupMembers {
            voters: membership.get_joint_config().iter().map(set).collect(),
            nodes: membership.nodes().map(|(node, m)| (NodeId(*node), m.clone())).collect(),
            committed: committed == *stored.log_id(),
            at: *stored.log_id(),
        }
    }

    /// Returns how many entries of this leader's log a follower or learner lacks; `None` if this
    /// node does not lead or has not received an acknowledgement from that node.
    pub fn lag_of(&self, node: NodeId) -> Option<u64> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let matched = metrics.replication.as_ref()?.get(&node.0).copied().flatten()?;
        Some(metrics.last_log_index.unwrap_or(0).saturating_sub(matched.index))
    }

    /// Returns whether the node answers within `patience`; always true for this node itself.
    pub async fn answers(&self, node: NodeId, patience: Duration) -> bool {
        if node == self.spec.node {
            return true;
        }
        self.peers.call(node, Class::Heartbeat, peer::PING, &[], patience).await.is_ok()
    }

    /// Starts to replicate the log to a node that does not vote.
    pub async fn add_learner(
        &self,
        leadership: Leadership,
        seen: &GroupMembers,
        node: NodeId,
        member: Member,
    ) -> Result<(), MemberError> {
        let nodes = BTreeMap::from([(node.0, member)]);
        self.change(leadership, seen, ChangeMembers::AddNodes(nodes), true).await
    }

    /// Removes a node that does not vote.
    pub async fn drop_learner(
        &self,
        leadership: Leadership,
        seen: &GroupMembers,
        node: NodeId,
    ) -> Result<(), MemberError> {
        let nodes = BTreeSet::from([node.0]);
        self.change(leadership, seen, ChangeMembers::RemoveNodes(nodes), true).await
    }

    /// Makes exactly these nodes the voters, through a joint membership unless every old majority
    /// overlaps every new one. Former voters that are not among them are no longer members.
    pub async fn set_voters(
        &self,
        leadership: Leadership,
        seen: &GroupMembers,
        voters: &BTreeSet<NodeId>,
    ) -> Result<(), MemberError> {
        // openraft would add a third set of voters, which no node accepts in its log.
        if seen.voters.len() > 1 && !seen.voters.contains(voters) {
            return Err(MemberError::Again("another change of voters is unfinished".to_owned()));
        }
        let voters = voters.iter().map(|node| node.0).collect();
        self.change(leadership, seen, ChangeMembers::ReplaceAllVoters(voters), false).await
    }

    async fn change(
        &self,
        leadership: Leadership,
        seen: &GroupMembers,
        change: ChangeMembers<u64, Member>,
        retain: bool,
    ) -> Result<(), MemberError> {
        if !self.has_majority() {
            return Err(MemberError::Again("no majority answers".to_owned()));
        }
        if self.holds_entries() {
            return Err(MemberError::Again("the leadership is being transferred".to_owned()));
        }
        // openraft moves the leadership of a removed node soon, and allows it no further change.
        if !seen.nodes.contains_key(&self.spec.node) {
            let text = "the leader was removed, and another one takes its place";
            return Err(MemberError::Again(text.to_owned()));
        }
        let conditions = [
            Precondition::CommittedLeaderId { committed_leader_id: leadership.leader_id() },
            Precondition::LastMembershipLogId { last_membership_log_id: seen.at },
        ];
        match self.raft.change_membership_if(change, retain, conditions).await {
            Ok(_) => Ok(()),
            Err(RaftError::APIError(ClientWriteError::ForwardToLeader(_))) => {
                Err(MemberError::NotLeader)
            }
            Err(RaftError::APIError(error)) => Err(MemberError::Again(error.to_string())),
            Err(RaftError::Fatal(_)) => Err(MemberError::Stopped),
        }
    }
}
