//! One append request and its answer, and what that answer shows about the follower.

use std::rc::Rc;
use std::time::Duration;

use leasehold_protocol::codec;
use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::peer::{self, AppendAnswer, AppendRequest};
use openraft::AsyncRuntime;
use openraft::errors::RPCError;
use openraft::raft::{AppendEntriesRequest, AppendError, AppendResult};

use super::{C, Client, Rpc, SNAPSHOT_STEP_TIMEOUT, rpc_error};
use crate::env::Env;
use crate::raft::checks::{ballot_sane, sane};
use crate::raft::convert;
use crate::raft::peers::{Answer, Class, Connection, PeerError};
use crate::raft::rounds::Stamp;
use crate::raft::types::{LogId, Vote};

/// An append request that was queued.
pub(super) struct Sent<E: Env> {
    client: Client<E>,
    connection: Rc<Connection>,
    vote: Vote,
    previous: Option<LogId>,
    last: Option<LogId>,
    /// What the follower had acknowledged before this request was made.
    acknowledged: Option<LogId>,
    /// Total length of its entries.
    pub(super) bytes: usize,
    /// Index of its first entry, if it has entries.
    pub(super) first: Option<u64>,
    stamp: Rc<Stamp>,
    answer: Answer,
}

impl<E: Env> Client<E> {
    pub(super) async fn append(&self, rpc: AppendEntriesRequest<C<E>>) -> Rpc<Sent<E>, E> {
        let (network, vote, previous) = (&self.network, rpc.vote, rpc.prev_log_id);
        let last = rpc.entries.last().map(|entry| entry.log_id).or(previous);
        let request = AppendRequest {
            shard: network.shard,
            vote: convert::ballot(&vote),
            previous: previous.as_ref().map(convert::position),
            committed: rpc.leader_commit.as_ref().map(convert::position),
            entries: rpc.entries.iter().map(convert::log_entry).collect(),
        };
        let bytes = request.entries.iter().map(bytes_of).sum();
        let connection = self.connection(self.class).await;
        let connection = connection.map_err(|error| self.failed(&vote, &error))?;
        let stamp = network.rounds.stamp(self.target, &vote, rpc.leader_commit.as_ref());
        let write = |out: &mut Vec<u8>| codec::encode_into(&request, out);
        let answer = network.peers.queue(&connection, peer::APPEND, Some(stamp.clone()), write);
        let answer = answer.map_err(|error| self.failed(&vote, &error))?;
        let (client, acknowledged) = (self.clone(), self.acknowledged(&vote));
        let first = rpc.entries.first().map(|entry| entry.log_id.index);
        Ok(Sent {
            client,
            connection,
            vote,
            previous,
            last,
            acknowledged,
            bytes,
            first,
            stamp,
            answer,
        })
    }

    /// Fails unless the follower still has what it has acknowledged. A snapshot would hide the loss.
    pub(super) async fn check_memory(&self, vote: Vote) -> Rpc<(), E> {
        let prev_log_id @ Some(_) = self.acknowledged(&vote) else { return Ok(()) };
        let rpc = AppendEntriesRequest { vote, prev_log_id, entries: vec![], leader_commit: None };
        self.append_within(rpc, SNAPSHOT_STEP_TIMEOUT).await.map(drop)
    }

    /// Sends one request and waits for its answer. openraft itself would wait for ever.
    pub(super) async fn append_within(
        &self,
        rpc: AppendEntriesRequest<C<E>>,
        timeout: Duration,
    ) -> Rpc<AppendResult<C<E>>, E> {
        let ask = async { self.append(rpc).await?.result().await };
        let answer = E::Rt::timeout(timeout, ask).await;
        answer.unwrap_or_else(|_| Err(rpc_error(&PeerError::TimedOut)))
    }

    fn acknowledged(&self, vote: &Vote) -> Option<LogId> {
        self.network.followers.borrow().acknowledged(vote.leader_id, self.target, self.disk)
    }

    pub(super) fn acknowledges(&self, vote: &Vote, entry: Option<LogId>) {
        if let Some(entry) = entry {
            let mut followers = self.network.followers.borrow_mut();
            followers.acknowledges(vote.leader_id, self.target, self.disk, entry);
        }
    }

    fn sent(&self, vote: &Vote, arrived: bool) {
        if self.class != Class::Heartbeat {
            self.network.followers.borrow_mut().sent(vote.leader_id, self.target, arrived);
        }
    }

    /// Records a request that got no proper answer, and converts the error for openraft.
    pub(super) fn failed(&self, vote: &Vote, error: &PeerError) -> RPCError<C<E>> {
        match error {
            // Load, not a fault.
            PeerError::Refused { code: ErrorCode::BUSY, .. } => self.sent(vote, true),
            PeerError::Busy | PeerError::TimedOut | PeerError::Superseded => {}
            _ => self.sent(vote, false),
        }
        rpc_error(error)
    }
}

fn bytes_of(entry: &peer::LogEntry) -> usize {
    match &entry.body {
        peer::EntryBody::Batch(bytes) => 64 + bytes.len(),
        _ => 64,
    }
}

impl<E: Env> Sent<E> {
    /// Converts the answer for openraft. If the follower accepted, the frame's round is credited to
    /// it first. Dropping the future loses nothing.
    pub(super) async fn result(&mut self) -> Rpc<AppendResult<C<E>>, E> {
        let answer = (&mut self.answer).await.and_then(|answer| {
            self.checked(codec::decode(&answer).map_err(|_| PeerError::Malformed)?)
        });
        let result = answer.map_err(|error| self.client.failed(&self.vote, &error))?;
        self.client.sent(&self.vote, true);
        if let Ok(upto) = result {
            self.client.acknowledges(&self.vote, upto);
            self.stamp.accepted();
        }
        Ok(result)
    }

    /// Fails if this cannot be an answer to this request.
    fn checked(&self, answer: AppendAnswer) -> Result<AppendResult<C<E>>, PeerError> {
        let possible = match answer {
            AppendAnswer::Accepted => Some(Ok(self.last)),
            AppendAnswer::Partly(position) => {
                let upto = position.as_ref().map(convert::log_id);
                let possible =
                    sane(position.as_ref()) && self.previous <= upto && upto <= self.last;
                possible.then_some(Ok(upto))
            }
            AppendAnswer::HigherVote(ballot) => {
                let vote = convert::vote(&ballot);
                let possible = ballot_sane(&ballot) && vote > self.vote;
                possible.then_some(Err(AppendError::HigherVote(vote)))
            }
            AppendAnswer::Conflict => match self.previous {
                // Nothing comes before the first entry, so nothing can conflict with it.
                None => None,
                Some(previous) if Some(previous) <= self.acknowledged => {
                    return Err(self.refuse_rolled_back());
                }
                // The wire format has no hints, so openraft bisects the log.
                Some(previous) => Some(Err(AppendError::Conflict { log_id: previous, hint: None })),
            },
        };
        possible.ok_or(PeerError::Malformed)
    }

    /// openraft must not see this conflict: it would send the same request again without a pause.
    fn refuse_rolled_back(&self) -> PeerError {
        let Client { network, target: node, .. } = &self.client;
        network.peers.tell_rolled_back(&self.connection);
        let message = format!("node {node} has lost entries that it had acknowledged");
        if network.followers.borrow_mut().rolled_back(self.vote.leader_id, *node) {
            tracing::error!(
                shard = network.shard.0,
                "{message}, as with an old image of its disk: it is refused; replace it"
            );
        }
        PeerError::Refused { code: ErrorCode::FOREIGN_DISK, message }
    }
}
