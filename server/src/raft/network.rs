//! openraft's network over `Peers`: one client per follower and purpose.
//!
//! Replication is pipelined: several requests are under way at once, and answers are matched by id
//! and handed to openraft in order. Heartbeats, votes and transfers are single calls on their own
//! connection, so they never wait behind bulk data; if one is abandoned, the connection stays
//! usable. Every append carries a stamp of `Rounds`, and only an accepting answer to that append
//! credits it. The stamp is made only once there is a connection, because a frame that waits for a
//! connection has not reached any follower. Answers are checked like requests, because openraft
//! trusts and stores them.

mod append;
mod notice;
mod pipeline;

use std::cell::RefCell;
use std::future::Future;
use std::rc::Rc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::LocalBoxFuture;
use futures_util::stream::{self, Stream, StreamExt};
use leasehold_protocol::codec::{self, Body};
use leasehold_protocol::ids::{DiskId, NodeId, ShardId};
use leasehold_protocol::peer::{
    self, SnapshotAnswer, SnapshotBegin, SnapshotChunk, SnapshotEnd, TransferAnswer, VoteAnswer,
};
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{Backoff, RPCOption, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderError,
    TransferLeaderRequest, TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::{AsyncRuntime, async_runtime::Select2};

use self::notice::Awaited;
use self::pipeline::{Pipeline, Responses};
use super::checks::AnswerSane;
use super::compact::Cuts;
use super::convert;
use super::followers::Followers;
use super::peers::{Class, Connection, PeerError, Peers};
use super::rounds::Rounds;
use super::snapshot::{Built, SnapshotFile};
use super::spec::VOTE_TIMEOUT;
use super::types::{Member, RaftTypes, Vote};
use crate::env::Env;

/// Longest wait for the answer to one step of a snapshot; the last one includes its installation.
const SNAPSHOT_STEP_TIMEOUT: Duration = Duration::from_secs(10);
const SNAPSHOT_INSTALL_TIMEOUT: Duration = Duration::from_mins(1);
/// Pauses between openraft's attempts to reach a follower.
const BACK_OFF: [Duration; 4] = [
    Duration::from_millis(50),
    Duration::from_millis(100),
    Duration::from_millis(200),
    Duration::from_millis(500),
];

type C<E> = RaftTypes<E>;
type Rpc<T, E> = Result<T, RPCError<C<E>>>;

/// Creates the clients of one group.
pub(crate) struct Network<E: Env> {
    pub(crate) shard: ShardId,
    pub(crate) peers: Rc<Peers<E>>,
    pub(crate) rounds: Rc<Rounds>,
    pub(crate) cuts: Rc<Cuts>,
    pub(crate) followers: Rc<RefCell<Followers>>,
    pub(crate) awaited: Rc<Awaited>,
}

impl<E: Env> Clone for Network<E> {
    fn clone(&self) -> Self {
        let (peers, rounds, cuts) = (self.peers.clone(), self.rounds.clone(), self.cuts.clone());
        let (followers, awaited) = (self.followers.clone(), self.awaited.clone());
        Self { shard: self.shard, peers, rounds, cuts, followers, awaited }
    }
}

impl<E: Env> Network<E> {
    /// Asks a node whether it would vote for this one.
    pub(super) async fn pre_vote(
        &self,
        node: NodeId,
        member: &Member,
        request: &peer::VoteRequest,
    ) -> Result<VoteAnswer, PeerError> {
        let client = self.client(node.0, member, Class::Heartbeat);
        client.call(Class::Heartbeat, peer::PRE_VOTE, request, VOTE_TIMEOUT).await
    }

    /// Asks a node to take over the leadership.
    pub(super) async fn transfer(
        &self,
        member: &Member,
        request: &peer::TransferRequest,
    ) -> Result<TransferAnswer, PeerError> {
        let client = self.client(request.to.0, member, Class::Heartbeat);
        client.call(Class::Heartbeat, peer::TRANSFER, request, VOTE_TIMEOUT).await
    }

    fn client(&self, target: u64, member: &Member, class: Class) -> Client<E> {
        Client { network: self.clone(), target, disk: member.disk, class, has_failed: false }
    }
}

impl<E: Env> RaftNetworkFactory<C<E>> for Network<E> {
    type Network = Client<E>;

    async fn new_client(&mut self, target: u64, node: &Member) -> Client<E> {
        self.client(target, node, Class::Bulk)
    }

    async fn new_heartbeat_client(&mut self, target: u64, node: &Member) -> Client<E> {
        self.client(target, node, Class::Heartbeat)
    }

    async fn new_snapshot_client(&mut self, target: u64, node: &Member) -> Client<E> {
        self.client(target, node, Class::Snapshot)
    }
}

/// Sends openraft's messages to one follower.
pub(crate) struct Client<E: Env> {
    network: Network<E>,
    target: u64,
    disk: DiskId,
    class: Class,
    /// Whether the last stream of entries ended with an error.
    has_failed: bool,
}

impl<E: Env> Clone for Client<E> {
    fn clone(&self) -> Self {
        Self { network: self.network.clone(), ..*self }
    }
}

fn rpc_error<E: Env>(error: &PeerError) -> RPCError<C<E>> {
    match error {
        // If an answer never comes, connecting again may help. If the connection is full, waiting
        // helps: its frames must be sent first.
        PeerError::Closed | PeerError::TimedOut | PeerError::Superseded => {
            RPCError::Network(NetworkError::new(error))
        }
        _ => RPCError::Unreachable(Unreachable::new(error)),
    }
}

impl<E: Env> Client<E> {
    async fn connection(&self, class: Class) -> Result<Rc<Connection>, PeerError> {
        self.network.peers.connection_to(NodeId(self.target), Some(self.disk), class).await
    }

    async fn call<T: Body, A: Body + AnswerSane>(
        &self,
        class: Class,
        kind: u8,
        body: &T,
        timeout: Duration,
    ) -> Result<A, PeerError> {
        let ask = async {
            let connection = self.connection(class).await?;
            let write = |out: &mut Vec<u8>| codec::encode_into(body, out);
            self.network.peers.queue(&connection, kind, None, write)?.await
        };
        let answer = E::Rt::timeout(timeout, ask).await.unwrap_or(Err(PeerError::TimedOut))?;
        let answer = codec::decode(&answer).ok().filter(A::sane);
        answer.ok_or(PeerError::Malformed)
    }

    async fn send_snapshot(&self, vote: Vote, snapshot: Built<E>) -> Result<Vote, SendError> {
        let shard = self.network.shard;
        let ballot = convert::ballot(&vote);
        let begin = SnapshotBegin { shard, vote: ballot, cover: convert::cover(&snapshot.meta) };
        if let Some(vote) = self.step(peer::SNAPSHOT_BEGIN, &begin, SNAPSHOT_STEP_TIMEOUT).await? {
            return Ok(vote);
        }
        let SnapshotFile::Published { source, name } = &snapshot.snapshot else {
            return Err(SendError::Restart);
        };
        let mut offset = 0;
        loop {
            let bytes = source.read(name, offset).await?;
            if bytes.is_empty() {
                break;
            }
            let len = bytes.len() as u64;
            let chunk = SnapshotChunk { shard, offset, bytes };
            let answer = self.step(peer::SNAPSHOT_CHUNK, &chunk, SNAPSHOT_STEP_TIMEOUT).await?;
            if let Some(vote) = answer {
                return Ok(vote);
            }
            offset += len;
        }
        let end = SnapshotEnd { shard, vote: ballot, len: offset };
        let answer = self.step(peer::SNAPSHOT_END, &end, SNAPSHOT_INSTALL_TIMEOUT).await?;
        answer.ok_or(SendError::Peer(PeerError::Malformed))
    }

    /// Sends one step of a snapshot transfer, which a vote for another leader ends.
    async fn step<T: Body>(
        &self,
        kind: u8,
        body: &T,
        timeout: Duration,
    ) -> Result<Option<Vote>, SendError> {
        match self.call(Class::Snapshot, kind, body, timeout).await? {
            SnapshotAnswer::Continue => Ok(None),
            SnapshotAnswer::Done(ballot) | SnapshotAnswer::HigherVote(ballot) => {
                Ok(Some(convert::vote(&ballot)))
            }
            SnapshotAnswer::Restart => Err(SendError::Restart),
        }
    }
}

/// Why a snapshot did not arrive.
#[derive(Debug, thiserror::Error)]
enum SendError {
    #[error("{0}")]
    Peer(#[from] PeerError),
    #[error("reading it: {0}")]
    Read(#[from] std::io::Error),
    #[error("the receiver asks to begin again")]
    Restart,
}

impl<E: Env> RaftNetworkV2<C<E>> for Client<E> {
    type SnapshotData = SnapshotFile<E>;

    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<C<E>>,
        option: RPCOption,
    ) -> Rpc<AppendResult<C<E>>, E> {
        self.append_within(rpc, option.hard_ttl()).await
    }

    fn stream_append<S>(
        &mut self,
        mut input: S,
        option: RPCOption,
    ) -> LocalBoxFuture<'_, Rpc<Responses<'_, E>, E>>
    where
        S: Stream<Item = AppendEntriesRequest<C<E>>> + Unpin + 'static,
    {
        async move {
            let cuts = self.network.cuts.version();
            // openraft delays the first request during its back-off, so there is no connection
            // attempt before that.
            let Some(first) = input.next().await else {
                return Ok(stream::empty().boxed_local());
            };
            let client = self.clone();
            if self.class == Class::Heartbeat {
                let answer = async move { client.append_within(first, option.hard_ttl()).await };
                return Ok(stream::once(answer).boxed_local());
            }
            // openraft follows a failed stream with a commit notice, and purges no entry of that
            // stream until the notice is answered. Heartbeats carry the commit position too.
            if std::mem::take(&mut self.has_failed) && first.entries.is_empty() {
                return Err(rpc_error(&PeerError::Closed));
            }
            let answers = Pipeline::begin(client, first, input, cuts).await;
            self.has_failed = answers.is_err();
            Ok(answers?.inspect(|answer| self.has_failed = answer.is_err()).boxed_local())
        }
        .boxed_local()
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<C<E>>,
        option: RPCOption,
    ) -> Rpc<VoteResponse<C<E>>, E> {
        let request = peer::VoteRequest {
            shard: self.network.shard,
            vote: convert::ballot(&rpc.vote),
            last: rpc.last_log_id.as_ref().map(convert::position),
            transfer: rpc.leadership_transfer_from.is_some(),
        };
        let answer: VoteAnswer = self
            .call(Class::Heartbeat, peer::VOTE, &request, option.hard_ttl())
            .await
            .map_err(|error| rpc_error(&error))?;
        let last = answer.last.as_ref().map(convert::log_id);
        Ok(VoteResponse::new(convert::vote(&answer.vote), last, answer.granted))
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Built<E>,
        cancel: impl Future<Output = ReplicationClosed> + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<C<E>>, StreamingError<C<E>>> {
        let covered = snapshot.meta.last_log_id;
        self.network.cuts.keep_after(covered.map_or(0, |log_id| log_id.index), self.target);
        let send = async {
            self.check_memory(vote).await?;
            self.send_snapshot(vote, snapshot).await.map_err(|error| match error {
                SendError::Peer(error) => self.failed(&vote, &error).into(),
                error => StreamingError::Network(NetworkError::new(&error)),
            })
        };
        let sent = match E::Rt::select2(cancel, send).await {
            Select2::First(closed) => Err(StreamingError::Closed(closed)),
            Select2::Second(sent) => sent,
        };
        match &sent {
            Ok(answer) => self.acknowledges(&vote, covered.filter(|_| *answer == vote)),
            Err(_) => self.network.cuts.give_up(self.target),
        }
        sent.map(SnapshotResponse::new)
    }

    async fn transfer_leader(
        &mut self,
        req: TransferLeaderRequest<C<E>>,
        option: RPCOption,
    ) -> Rpc<TransferLeaderResponse<C<E>>, E> {
        let request = peer::TransferRequest {
            shard: self.network.shard,
            from: convert::ballot(req.from_leader()),
            to: NodeId(*req.to_node_id()),
            last: req.last_log_id().map(convert::position),
        };
        let answer: TransferAnswer = self
            .call(Class::Heartbeat, peer::TRANSFER, &request, option.hard_ttl())
            .await
            .map_err(|error| rpc_error(&error))?;
        Ok(match answer {
            TransferAnswer::Taken => Ok(()),
            TransferAnswer::VoteChanged { expected, actual } => {
                let (expected, actual) = (convert::vote(&expected), convert::vote(&actual));
                Err(TransferLeaderError::VoteChanged { expected, actual })
            }
            TransferAnswer::NotFlushed { expected, actual } => {
                let id = |position: Option<_>| position.as_ref().map(convert::log_id);
                let (expected, actual) = (id(expected), id(actual));
                Err(TransferLeaderError::LogNotFlushed { expected, actual })
            }
        })
    }

    fn backoff(&self) -> Option<Backoff> {
        let last = BACK_OFF[BACK_OFF.len() - 1];
        Some(Backoff::new(BACK_OFF.into_iter().chain(std::iter::repeat(last))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use leasehold_sim_env::SimEnv;

    /// openraft counts an unreachable follower as twenty errors: it waits before it tries again.
    #[test]
    fn a_full_connection_is_not_tried_again_at_once() {
        assert!(matches!(rpc_error::<SimEnv>(&PeerError::Busy), RPCError::Unreachable(_)));
        assert!(matches!(rpc_error::<SimEnv>(&PeerError::Closed), RPCError::Network(_)));
    }
}
