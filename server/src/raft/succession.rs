//! Transfer of the leadership, on the successor.
//!
//! An election ends the present leadership whatever its result, and the next leader renews nothing until
//! it has committed an entry. So the successor stands only after a `canvass`.

use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::peer::{TransferAnswer, TransferRequest};
use openraft::raft::{TransferLeaderError, TransferLeaderRequest};

use super::convert;
use super::group::Group;
use super::spec::VOTE_TIMEOUT;
use super::types::LogId;
use crate::env::Env;

impl<E: Env> Group<E> {
    /// Starts an election at the leader's request, if this node can win it.
    pub(super) async fn take_over(
        &self,
        request: TransferRequest,
    ) -> Result<TransferAnswer, ErrorCode> {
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
        // No voter elects a node with a shorter log.
        let (voters, would_vote) = (self.membership().voters, |theirs| theirs <= self.log.last());
        let can_lead = self.canvass_with(self.spec.node, &voters, would_vote).await.is_ok();
        // Later entries show that the leader has called the transfer off.
        can_lead && self.log.last() <= last
    }
}
