//! Answers the Raft messages that a group receives from its peers.
//!
//! Every message is checked before openraft sees it, because openraft trusts its peers and panics
//! if they contradict the protocol. The sender must be the node, with the data directory, that the
//! message speaks for; the content must be possible (`checks`); and only the leader that started
//! the transfer of a snapshot can continue it.

use std::rc::Rc;

use futures_util::FutureExt;
use futures_util::future::LocalBoxFuture;
use leasehold_protocol::codec::{self, Body};
use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::NodeId;
use leasehold_protocol::peer::{
    AppendAnswer, AppendRequest, SnapshotAnswer, SnapshotBegin, SnapshotChunk, SnapshotEnd,
    VoteAnswer, VoteRequest,
};
use openraft::AsyncRuntime;
use openraft::async_runtime::WatchReceiver;
use openraft::raft::{AppendEntriesRequest, AppendError, VoteResponse};

use super::checks::{ballot_sane, message_sane};
use super::convert;
use super::group::Group;
use super::message::RaftMessage;
use super::peers::{PeerInfo, RaftService};
use super::snapshot::{Built, LoadError, Receiving, SnapshotFile, TRY_AGAIN_AFTER};
use super::types::{Entry, Leadership, LogId, RaftTypes, Vote};
use crate::env::Env;

type Answer<T> = Result<T, ErrorCode>;

impl<E: Env> RaftService for Group<E> {
    fn handle(
        self: Rc<Self>,
        from: &PeerInfo,
        message: RaftMessage,
    ) -> LocalBoxFuture<'static, Result<Vec<u8>, ErrorCode>> {
        if let Err(code) = self.admit(from, &message) {
            return std::future::ready(Err(code)).boxed_local();
        }
        let sender = from.node();
        match message {
            RaftMessage::Append(request) => encoded(self.append(request)),
            RaftMessage::Vote(request) => encoded(self.vote(request)),
            RaftMessage::PreVote(request) => encoded(self.pre_vote(sender, request)),
            RaftMessage::Transfer(request) => encoded(async move { self.take_over(request).await }),
            RaftMessage::SnapshotBegin(request) => encoded(self.snapshot_begin(request)),
            RaftMessage::SnapshotChunk(request) => encoded(self.snapshot_chunk(sender, request)),
            RaftMessage::SnapshotEnd(request) => encoded(self.snapshot_end(request)),
            RaftMessage::Canvass(question) => {
                encoded(async move { self.answer_canvass(question).await })
            }
            RaftMessage::Succession(succession) => {
                self.placement.borrow_mut().take_over(succession.reason, succession.moves);
                std::future::ready(Ok(Vec::new())).boxed_local()
            }
            RaftMessage::Notice(notice) => {
                self.listener.borrow()(&notice.body);
                std::future::ready(Ok(Vec::new())).boxed_local()
            }
            RaftMessage::RollCall(wait) => {
                self.roll_listener.borrow()(&wait.body);
                std::future::ready(Ok(Vec::new())).boxed_local()
            }
            RaftMessage::SnapshotPlace(_) => encoded(std::future::ready(Ok(self.turns.place()))),
            RaftMessage::Deadlines(question) => match &*self.answerer.borrow() {
                Some(answer) => answer(&question.body),
                None => std::future::ready(Err(ErrorCode::NOT_READY)).boxed_local(),
            },
        }
    }

    fn gone(self: Rc<Self>, node: NodeId) {
        self.replace_gone_leader(node);
    }
}

fn encoded<T: Body>(
    answer: impl Future<Output = Answer<T>> + 'static,
) -> LocalBoxFuture<'static, Result<Vec<u8>, ErrorCode>> {
    answer.map(|answer| answer.map(|answer| codec::encode(&answer))).boxed_local()
}

/// Returns the code for errors that mean that openraft has stopped.
fn stopped<T>(_error: T) -> ErrorCode {
    ErrorCode::SHUTTING_DOWN
}

impl<E: Env> Group<E> {
    /// Checks whether the sender may send this message.
    fn admit(&self, from: &PeerInfo, message: &RaftMessage) -> Answer<()> {
        let membership = self.log.membership();
        let known = membership.membership().get_node(&from.node().0);
        if known.is_some_and(|member| member.disk != from.disk()) {
            return Err(ErrorCode::FOREIGN_DISK);
        }
        let vote = match message {
            RaftMessage::Append(request) => &request.vote,
            RaftMessage::Vote(request) | RaftMessage::PreVote(request) => &request.vote,
            RaftMessage::Transfer(request) => &request.from,
            RaftMessage::SnapshotBegin(request) => &request.vote,
            RaftMessage::SnapshotEnd(request) => &request.vote,
            RaftMessage::SnapshotChunk(_)
            | RaftMessage::Notice(_)
            | RaftMessage::Deadlines(_)
            | RaftMessage::RollCall(_)
            | RaftMessage::SnapshotPlace(_)
            | RaftMessage::Canvass(_)
            | RaftMessage::Succession(_) => {
                return Ok(());
            }
        };
        if vote.node != from.node() || !ballot_sane(vote) || !message_sane(message) {
            return Err(ErrorCode::MALFORMED);
        }
        Ok(())
    }

    async fn append(self: Rc<Self>, request: AppendRequest) -> Answer<AppendAnswer> {
        self.rounds.heard(&convert::vote(&request.vote));
        self.heard_at.set(Some(openraft::Instant::now()));
        let (term, node) = (request.vote.term, request.vote.node);
        if self.newest_leader.get().is_none_or(|newest| newest.term < term) {
            self.newest_leader.set(Some(Leadership { term, node }));
            self.rounds.changed().notify_all();
        }
        let committed = request.committed.as_ref().map_or(0, |committed| committed.index);
        self.committed.set(committed.max(self.committed.get()));
        // The leader sends them again after a pause, in which a snapshot shortens the log.
        if !request.entries.is_empty() && self.needs_pause() {
            return Err(ErrorCode::BUSY);
        }
        let _syncing = self.rounds.syncing();
        let previous = request.previous.as_ref().map(convert::log_id);
        let entries: Option<Vec<Entry>> = request.entries.into_iter().map(convert::entry).collect();
        let rpc = AppendEntriesRequest::<RaftTypes<E>> {
            vote: convert::vote(&request.vote),
            prev_log_id: previous,
            entries: entries.ok_or(ErrorCode::MALFORMED)?,
            leader_commit: request.committed.as_ref().map(convert::log_id),
        };
        Ok(match self.raft.append_entries(rpc).await.map_err(stopped)? {
            Ok(_) => AppendAnswer::Accepted,
            Err(AppendError::Conflict { .. }) => AppendAnswer::Conflict,
            Err(AppendError::HigherVote(vote)) => AppendAnswer::HigherVote(convert::ballot(&vote)),
        })
    }

    async fn vote(self: Rc<Self>, request: VoteRequest) -> Answer<VoteAnswer> {
        let own_vote = self.own_vote().await?;
        let may_replace_leader = request.transfer || !self.rounds.has_leader();
        let rpc = openraft::raft::VoteRequest::<RaftTypes<E>> {
            vote: convert::vote(&request.vote),
            last_log_id: request.last.as_ref().map(convert::log_id),
            // openraft refuses to vote for several seconds after a restart or a leader's last frame,
            // unless that leader hands over.
            leadership_transfer_from: may_replace_leader.then_some(own_vote),
        };
        let VoteResponse { vote, vote_granted, last_log_id } =
            self.raft.vote(rpc).await.map_err(stopped)?;
        let last = last_log_id.as_ref().map(convert::position);
        Ok(VoteAnswer { vote: convert::ballot(&vote), granted: vote_granted, last })
    }

    /// Answers whether this node would vote for the sender. That binds it to nothing. The sender's
    /// term does not matter: if it is too low, the sender learns that from the answers to its first
    /// election. For a transfer, see `canvass`.
    async fn pre_vote(self: Rc<Self>, sender: NodeId, request: VoteRequest) -> Answer<VoteAnswer> {
        if request.transfer {
            self.sync_log().await?;
        }
        let last = self.log.last();
        let others_last = request.last.as_ref().map(convert::log_id);
        let outranks = others_last == last && self.spec.node > sender;
        let misses_leader =
            || !self.rounds.has_leader() && self.rounds.silence(|it| it.consents(outranks));
        let granted = others_last >= last && (request.transfer || misses_leader());
        let vote = convert::ballot(&self.own_vote().await?);
        Ok(VoteAnswer { vote, granted, last: last.as_ref().map(convert::position) })
    }

    async fn snapshot_begin(self: Rc<Self>, request: SnapshotBegin) -> Answer<SnapshotAnswer> {
        let meta = convert::snapshot_meta(request.cover).ok_or(ErrorCode::MALFORMED)?;
        let vote = convert::vote(&request.vote);
        let known = self.own_vote().await?;
        let other = self.receiving.borrow().as_ref().map(|(sender, _)| *sender);
        let highest = other.filter(|other| *other > known).unwrap_or(known);
        if highest > vote {
            return Ok(SnapshotAnswer::HigherVote(convert::ballot(&highest)));
        }
        if self.lacks_room_to_receive.get() {
            return Err(ErrorCode::BUSY);
        }
        // Only one transfer at a time: an earlier one is dropped together with its draft.
        self.receiving.take();
        match Receiving::begin(&self.snapshots, meta).await {
            Ok(receiving) => self.keep_receiving(vote, receiving, |other| *other <= vote),
            Err(error) => return Err(self.failing(&error).await),
        }
        Ok(SnapshotAnswer::Continue)
    }

    async fn snapshot_chunk(
        self: Rc<Self>,
        sender: NodeId,
        request: SnapshotChunk,
    ) -> Answer<SnapshotAnswer> {
        // Late chunks from a deposed leader do not end the transfer from the present one.
        let Some((vote, mut receiving)) =
            self.receiving.borrow_mut().take_if(|(vote, _)| vote.leader_id.node_id == sender.0)
        else {
            return Ok(SnapshotAnswer::Restart);
        };
        if receiving.len() != request.offset {
            return Ok(SnapshotAnswer::Restart);
        }
        match receiving.chunk(&request.bytes).await {
            Ok(()) => {}
            Err(LoadError::Io(error)) => return Err(self.failing(&error).await),
            Err(LoadError::Bad(error)) => return Ok(self.bad_snapshot(&error)),
        }
        self.keep_receiving(vote, receiving, |other| *other < vote);
        self.made_progress();
        Ok(SnapshotAnswer::Continue)
    }

    /// Stores `receiving`, unless another transfer has started meanwhile that `yields` does not
    /// allow to replace. A chunk of an older transfer never replaces a transfer that the same
    /// leader has restarted.
    fn keep_receiving(&self, vote: Vote, receiving: Receiving<E>, yields: impl Fn(&Vote) -> bool) {
        let mut kept = self.receiving.borrow_mut();
        if kept.as_ref().is_none_or(|(other, _)| yields(other)) {
            kept.replace((vote, receiving));
        }
    }

    async fn own_vote(&self) -> Answer<Vote> {
        self.raft.with_raft_state(|state| *state.vote_ref()).await.map_err(stopped)
    }

    async fn snapshot_end(self: Rc<Self>, request: SnapshotEnd) -> Answer<SnapshotAnswer> {
        // One snapshot at a time: each needs memory for a whole state.
        if self.installing.replace(true) {
            return Err(ErrorCode::BUSY);
        }
        let answer = self.install(request).await;
        self.installing.set(false);
        answer
    }

    async fn install(&self, request: SnapshotEnd) -> Answer<SnapshotAnswer> {
        let vote = convert::vote(&request.vote);
        let receiving = self.receiving.borrow_mut().take_if(|(sender, _)| *sender == vote);
        let receiving = receiving.filter(|(_, receiving)| receiving.len() == request.len);
        let Some((_, receiving)) = receiving else { return Ok(SnapshotAnswer::Restart) };
        let received = match receiving.finish().await {
            Ok(received) => received,
            Err(error) => return Ok(self.bad_snapshot(&error)),
        };
        let meta = received.meta().clone();
        let own_vote = self.own_vote().await?;
        let committed = self.committed();
        if own_vote > vote {
            return Ok(SnapshotAnswer::HigherVote(convert::ballot(&own_vote)));
        }
        let last = meta.last_log_id.ok_or(ErrorCode::MALFORMED)?;
        if last.leader_id > vote.leader_id {
            return Err(ErrorCode::MALFORMED);
        }
        if committed.is_some_and(|committed| last > committed && last.index <= committed.index) {
            tracing::error!(
                shard = self.spec.shard.0,
                "the leader's snapshot up to {last} contradicts what is committed here"
            );
            return Err(ErrorCode::INTERNAL);
        }
        let snapshot = SnapshotFile::Received(Box::new(received));
        let installed = self.raft.install_full_snapshot(vote, Built { meta, snapshot }).await;
        Ok(SnapshotAnswer::Done(convert::ballot(&installed.map_err(stopped)?.vote)))
    }

    fn committed(&self) -> Option<LogId> {
        let metrics = self.raft.metrics();
        let committed = metrics.borrow_watched().local_committed;
        committed.max(self.log.committed())
    }

    fn bad_snapshot(&self, error: &super::snapshot::SnapshotError) -> SnapshotAnswer {
        tracing::error!(shard = self.spec.shard.0, "a snapshot from the leader: {error}");
        SnapshotAnswer::Restart
    }

    /// Ends this node, unless its disk is merely full: it may have room again when the leader sends the
    /// snapshot the next time.
    async fn failing(self: &Rc<Self>, error: &std::io::Error) -> ErrorCode {
        if error.kind() == std::io::ErrorKind::StorageFull {
            let shard = self.spec.shard.0;
            tracing::warn!(shard, %error, "no room for the leader's snapshot: it is refused for now");
            self.lacks_room_to_receive.set(true);
            let group = Rc::downgrade(self);
            let _detached = E::Rt::spawn(async move {
                E::Rt::sleep(TRY_AGAIN_AFTER).await;
                group.upgrade().inspect(|group| group.lacks_room_to_receive.set(false));
            });
            return ErrorCode::BUSY;
        }
        tracing::error!(shard = self.spec.shard.0, "writing a snapshot: {error}");
        self.disk_failed(error).await;
        ErrorCode::STORAGE_FAILED
    }
}
