//! Transfer of the leadership: choosing the target and waiting until another node leads.

use std::cmp::Reverse;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use leasehold_protocol::codec;
use leasehold_protocol::ids::NodeId;
use leasehold_protocol::peer;
use openraft::AsyncRuntime;
use openraft::async_runtime::WatchReceiver;

use super::Group;
use crate::env::Env;
use crate::raft::message::Succession;
use crate::raft::peers::Class;
use crate::raft::placement::{Cause, Motive, Voter};
use crate::raft::types::LogId;

/// How much longer than usual a transfer of the leadership may take on slow disks, which sync
/// several votes for it.
const SLOW_ELECTION: Duration = Duration::from_secs(1);

/// Why leadership was not moved.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum TransferError {
    /// This node does not lead the group.
    #[error("this node does not lead")]
    NotLeader {
        /// The leader, if it is known.
        hint: Option<NodeId>,
    },
    /// The target is not another voter, or there is no other voter.
    #[error("there is no such other voter")]
    NoSuchVoter,
    /// The target does not answer.
    #[error("node {0} does not answer")]
    Unreachable(NodeId),
    /// No node took over in time. The leadership may still move.
    #[error("nobody took the leadership in time")]
    TimedOut,
    /// openraft stopped.
    #[error("the engine stopped")]
    Stopped,
}

impl<E: Env> Group<E> {
    /// Transfers the leadership to `to`, or to the most up-to-date voter that answers, and waits
    /// until another node leads. Meanwhile writes are refused.
    pub async fn transfer(&self, to: Option<NodeId>) -> Result<NodeId, TransferError> {
        self.transfer_for(None, to).await
    }

    /// Records the predicted commit times of a round that has lasted for `elapsed`. Returns the node
    /// to which this one should hand over now, with `move_to`.
    pub fn place(&self, elapsed: Duration, voters: Vec<Voter>) -> Option<(NodeId, Motive)> {
        let mut placement = self.placement.borrow_mut();
        placement.observe(elapsed, voters);
        let may_move = self.leadership().is_some() && self.has_majority() && !self.is_moving.get();
        may_move.then(|| placement.decide())?
    }

    /// Carries out what `place` has decided, and logs it. Returns whether another node leads now.
    pub async fn move_to(&self, (to, motive): (NodeId, Motive), cause: Cause) -> bool {
        self.is_moving.set(true);
        let moved = self.transfer_for(Some(motive), Some(to)).await;
        self.is_moving.set(false);
        let (shard, reason) = (self.spec.shard.0, cause.name());
        match (&moved, motive) {
            (Ok(NodeId(to)), Motive::Slowness) => {
                tracing::warn!(shard, to, reason, "moved the leadership to a faster node");
            }
            (Ok(NodeId(to)), _) => {
                tracing::info!(shard, to, reason, "moved the leadership to a preferred node");
            }
            (Err(error), _) => {
                tracing::warn!(shard, to = to.0, reason, "could not move the leadership: {error}");
            }
        }
        moved.is_ok()
    }

    /// Like `transfer`, and tells the successor the motive.
    pub async fn transfer_for(
        &self,
        motive: Option<Motive>,
        to: Option<NodeId>,
    ) -> Result<NodeId, TransferError> {
        if !self.raft.is_leader() {
            return Err(TransferError::NotLeader { hint: self.leader_hint() });
        }
        let patience = self.failover();
        let targets = self.transfer_targets(to)?;
        let to = match motive {
            // A congested link may let no answer through in time. If the target never hears of the
            // transfer, the end of the heartbeats causes an election.
            Some(Motive::Slowness) => targets[0].0,
            _ => self.first_that_answers(targets, patience).await?,
        };
        if let Some(motive) = motive {
            let _not_connected =
                E::Rt::timeout(patience, self.announce_succession(to, motive)).await;
        }
        let moved = self.raft.trigger().transfer_leader(to.0).await;
        moved.map_err(|_| TransferError::Stopped)?;
        let other = async {
            loop {
                let changed = self.leadership_changed();
                let leader = self.leader_hint().or_else(|| self.unfollowed_leader());
                if let Some(leader) = leader.filter(|leader| *leader != self.spec.node) {
                    return leader;
                }
                changed.await;
            }
        };
        let waited = E::Rt::timeout(2 * patience + SLOW_ELECTION, other).await;
        waited.map_err(|_| TransferError::TimedOut)
    }

    /// The message needs no answer, because the transfer follows it on the same connection.
    async fn announce_succession(&self, to: NodeId, motive: Motive) {
        let moves = self.placement.borrow_mut().hand_over(motive);
        let succession = Succession { shard: self.spec.shard, motive, moves };
        if let Ok(connection) = self.peers.connection_to(to, None, Class::Heartbeat).await {
            let write = |out: &mut Vec<u8>| codec::encode_into(&succession, out);
            let _no_answer_needed = self.peers.queue(&connection, peer::SUCCESSION, None, write);
        }
    }

    /// Returns the most up-to-date of `targets` that answers. All are asked at once, and a silent
    /// one is not waited for if no answer could be better than one already received. Choosing a
    /// dead target would cost a whole election, because the present leader stops before the target
    /// starts.
    async fn first_that_answers(
        &self,
        targets: Vec<(NodeId, Option<LogId>)>,
        patience: Duration,
    ) -> Result<NodeId, TransferError> {
        let (first, furthest) = *targets.first().ok_or(TransferError::NoSuchVoter)?;
        let ask = |(target, matched): (NodeId, Option<LogId>)| async move {
            let asked = self.peers.call(target, Class::Heartbeat, peer::PING, &[], patience).await;
            asked.is_ok().then_some((matched, target))
        };
        let mut asked: FuturesUnordered<_> = targets.into_iter().map(ask).collect();
        let mut best = None;
        while let Some(answered) = asked.next().await {
            best = best.max(answered);
            if best.is_some_and(|(matched, _)| matched == furthest) {
                break;
            }
        }
        best.map(|(_, target)| target).ok_or(TransferError::Unreachable(first))
    }

    /// Returns `to` alone, or all other voters, each with the length of its log, the most
    /// up-to-date first. Never empty.
    fn transfer_targets(
        &self,
        to: Option<NodeId>,
    ) -> Result<Vec<(NodeId, Option<LogId>)>, TransferError> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let membership = metrics.membership_config.membership();
        let voters = membership.voter_ids().filter(|voter| *voter != self.spec.node.0);
        let target = |voter: u64| {
            let replication = metrics.replication.as_ref();
            (NodeId(voter), replication.and_then(|matched| matched.get(&voter).copied().flatten()))
        };
        let wanted = |voter: &u64| to.is_none_or(|to| to.0 == *voter);
        let mut targets: Vec<_> = voters.filter(wanted).map(target).collect();
        targets.sort_by_key(|(_, matched)| Reverse(*matched));
        if targets.is_empty() {
            return Err(TransferError::NoSuchVoter);
        }
        Ok(targets)
    }
}
