//! Transfer of the leadership, on the successor and the other voters.
//!
//! An election ends the present leadership whatever its result, and a vote counts only once it is on
//! the voter's disk. So the successor stands only after a *canvass*: a pre-vote that each voter
//! answers after a sync of its log.

use std::collections::BTreeSet;

use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, Stream, StreamExt};
use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::NodeId;
use leasehold_protocol::peer::{TransferAnswer, TransferRequest};
use openraft::AsyncRuntime;
use openraft::raft::{TransferLeaderError, TransferLeaderRequest};

use super::convert;
use super::elections::is_majority;
use super::group::Group;
use super::peers::PeerError;
use super::spec::VOTE_TIMEOUT;
use super::types::LogId;
use crate::env::{Env, within};

impl<E: Env> Group<E> {
    /// Starts an election at the leader's request, if this node can win it.
    pub(super) async fn take_over(
        &self,
        request: TransferRequest,
    ) -> Result<TransferAnswer, ErrorCode> {
        // Leaders before 0.5.0 tell every voter.
        if request.to == self.spec.node && !self.is_ready_to_succeed(&request).await {
            let actual = self.log.last().as_ref().map(convert::position);
            return Ok(TransferAnswer::NotFlushed { expected: request.last, actual });
        }
        let rpc = TransferLeaderRequest::new(convert::vote(&request.from), request.to.0, None);
        let answer = self.raft.handle_transfer_leader(rpc).await;
        let position = |id: &Option<LogId>| id.as_ref().map(convert::position);
        Ok(match answer.map_err(|_| ErrorCode::SHUTTING_DOWN)? {
            Ok(()) => TransferAnswer::Taken,
            Err(TransferLeaderError::VoteChanged { expected, actual }) => {
                let (expected, actual) = (convert::ballot(&expected), convert::ballot(&actual));
                TransferAnswer::VoteChanged { expected, actual }
            }
            Err(TransferLeaderError::LogNotFlushed { expected, actual }) => {
                let (expected, actual) = (position(&expected), position(&actual));
                TransferAnswer::NotFlushed { expected, actual }
            }
        })
    }

    async fn is_ready_to_succeed(&self, request: &TransferRequest) -> bool {
        let last = request.last.as_ref().map(convert::log_id);
        // A slow leader's last entries may take seconds to arrive. The other voters can elect this
        // node without them, unless they have them.
        let is_urgent = self.placement.borrow().replaces_slow_leader();
        let patience = if is_urgent { self.spec.timings.election_max } else { VOTE_TIMEOUT };
        let wait = self.raft.wait(Some(patience));
        let _lacks_some =
            wait.log_index_at_least(last.map(|id| id.index), "the leader's log").await;
        let is_electable = within::<E, _>(VOTE_TIMEOUT, self.is_electable()).await == Some(true);
        // Later entries show that the leader has called the transfer off.
        is_electable && self.log.last() <= last
    }

    /// Returns whether this node and a majority can store a vote, and have no longer logs than its own.
    async fn is_electable(&self) -> bool {
        let would_vote = |node| async move {
            while self.last_entry_of_voter(node).await? > self.log.last() {
                E::Rt::sleep(self.spec.timings.heartbeat).await;
            }
            Ok::<_, PeerError>(())
        };
        let (membership, mut able) = (self.log.membership(), BTreeSet::new());
        let voters = membership.membership().get_joint_config();
        let mut answers = self.canvass(would_vote);
        while let Some((node, answer)) = answers.next().await {
            able.extend(answer.ok().map(|()| node));
            if able.contains(&self.spec.node.0) && is_majority(voters, &able) {
                return true;
            }
        }
        false
    }

    /// Asks all voters at once, this node included, and returns their answers as they arrive.
    pub(super) fn canvass<F: Future>(
        &self,
        ask: impl Fn(NodeId) -> F,
    ) -> impl Stream<Item = (u64, F::Output)> + Unpin {
        let ask = |node| ask(NodeId(node)).map(move |answer| (node, answer));
        self.log.membership().membership().voter_ids().map(ask).collect::<FuturesUnordered<_>>()
    }

    /// Returns the last entry of a voter's log, once that voter has shown that its disk works. A node
    /// before 0.5.0 answers without showing it.
    pub(super) async fn last_entry_of_voter(
        &self,
        node: NodeId,
    ) -> Result<Option<LogId>, PeerError> {
        if node == self.spec.node {
            let synced = within::<E, _>(VOTE_TIMEOUT, self.sync_log()).await;
            return synced
                .and_then(Result::ok)
                .map(|()| self.log.last())
                .ok_or(PeerError::TimedOut);
        }
        let member = self.members().remove(&node).ok_or(PeerError::UnknownNode)?;
        let answer = self.network.pre_vote(node, &member, &self.pre_vote_request(true)).await?;
        Ok(answer.last.as_ref().map(convert::log_id))
    }

    /// Writes to the log, and waits for the disk.
    pub(super) async fn sync_log(&self) -> Result<(), ErrorCode> {
        self.touch_log();
        self.log.wal().flush().await.map_err(|_| ErrorCode::STORAGE_FAILED)
    }
}
