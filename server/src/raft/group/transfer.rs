//! Transfer of the leadership, on the leader.
//!
//! The leader goes on leading until it is asked for its vote. It only holds back new entries for a
//! moment, so that the successor's log can be complete. So a transfer that fails changes nothing.
//! openraft's own transfer is not used, because it ends the heartbeats for good.
//!
//! That would cost every lock if the leader's disk hangs beside a dead follower. Such a leader cannot commit,
//! but still renews leases. No other node can be elected, since a vote must be stored.
//!
//! 1. The first candidate that passes a quorum check is the successor. Without one, the leader refuses. Health
//!    reports would not be enough: they can be seconds old, and transfers by hand or at a stop do not use them.
//! 2. The leader holds back new entries, but continues heartbeats and renewals.
//! 3. The successor catches up. It stands for election if a second check passes and the leader has not resumed
//!    (`succession`). This time, a voter counts only if its log is no longer than the successor's.
//! 4. If no other node leads in time, the leader accepts entries again.
//!
//! On a congested link, each of these messages can take seconds. So a slow leader that can still sync within a
//! failover time skips step 1, and pauses its heartbeats for at most 5 s. That is safe because it can still
//! vote and store entries, so the others hold an ordinary election.
//!
//! The checks cost two more syncs, one of them while grants wait. A failure after step 1 delays grants by about
//! 300 ms, plus five times the duration of that step. A fault between the check and the votes still costs an
//! election.

use std::cell::Cell;
use std::future::pending;
use std::time::Duration;

use leasehold_protocol::codec;
use leasehold_protocol::ids::NodeId;
use leasehold_protocol::peer::{self, TransferAnswer, TransferRequest};
use openraft::async_runtime::Select2;
use openraft::{AsyncRuntime, Instant as _};

use super::Group;
use crate::env::channels::{Notify, Semaphore};
use crate::env::{Env, within};
use crate::quorum::{self, Flaw};
use crate::raft::convert;
use crate::raft::message::Succession;
use crate::raft::peers::Class;
use crate::raft::placement::{Cause, TransferReason, Voter};
use crate::raft::spec::VOTE_TIMEOUT;
use crate::raft::types::Vote;

/// How much longer than usual a transfer may take on slow disks and links.
const SLOW_ELECTION: Duration = Duration::from_secs(1);
/// A transfer takes about as many syncs in a row as this many canvasses: the successor's canvass, its
/// own vote, the others' votes, the record of its victory, and a sync that was running.
const CANVASSES_PER_TRANSFER: u32 = 5;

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
    /// The target could not be elected, or could not commit.
    #[error("the leadership stays, because no majority could commit: {0}")]
    Refused(String),
    /// No node took over in time. The leadership may still move.
    #[error("nobody took the leadership in time")]
    TimedOut,
}

/// The transfers of one group.
pub(super) struct Transfers {
    /// One at a time, because two successors would split the votes.
    turn: Semaphore,
    holds_entries: Cell<bool>,
    pauses_heartbeats: Cell<bool>,
    released: Notify,
}

impl Transfers {
    pub(super) fn new() -> Self {
        let (holds_entries, pauses_heartbeats, released) = Default::default();
        Self { turn: Semaphore::new(1), holds_entries, pauses_heartbeats, released }
    }
}

/// Holds back new entries until it is dropped, also if the caller of the transfer stops waiting.
struct Hold<'a>(&'a Transfers);

impl<'a> Hold<'a> {
    fn begin(transfers: &'a Transfers, pauses_heartbeats: bool) -> Self {
        transfers.pauses_heartbeats.set(pauses_heartbeats);
        transfers.holds_entries.set(true);
        Self(transfers)
    }
}

impl Drop for Hold<'_> {
    fn drop(&mut self) {
        self.0.holds_entries.set(false);
        self.0.pauses_heartbeats.set(false);
        self.0.released.notify_all();
    }
}

impl<E: Env> Group<E> {
    /// Transfers the leadership to `to`, or to an up-to-date voter that answers, and waits until
    /// another node leads.
    pub async fn transfer(&self, to: Option<NodeId>) -> Result<NodeId, TransferError> {
        self.transfer_for(None, to).await
    }

    /// Returns whether a transfer holds back new entries.
    pub(in crate::raft) fn holds_entries(&self) -> bool {
        self.transfers.holds_entries.get()
    }

    /// Returns whether a transfer has paused the heartbeats.
    pub(super) fn pauses_for_transfer(&self) -> bool {
        self.transfers.pauses_heartbeats.get()
    }

    /// Waits until no transfer holds back new entries.
    pub async fn until_entries_are_taken(&self) {
        self.transfers.released.until(|| !self.holds_entries()).await;
    }

    /// Records the predicted commit times of a round that has lasted for `elapsed`. Returns the node
    /// to which this one should hand over now, with `move_to`.
    pub fn place(&self, elapsed: Duration, voters: Vec<Voter>) -> Option<(NodeId, TransferReason)> {
        let mut placement = self.placement.borrow_mut();
        placement.observe(elapsed, self.leader_hint(), voters);
        let is_moving = self.transfers.turn.available() == 0;
        let may_move = self.leadership().is_some() && self.has_majority() && !is_moving;
        may_move.then(|| placement.decide())?
    }

    /// Carries out what `place` has decided, and logs it. Returns whether another node leads now.
    pub async fn move_to(&self, (to, why): (NodeId, TransferReason), cause: Cause) -> bool {
        // While this node can vote and store entries, the others lose nothing by its silence.
        let disk_works = async {
            let _turn = self.transfers.turn.acquire().await;
            within::<E, _>(self.failover(), self.sync_log()).await
        };
        let moved = if why == TransferReason::Slowness && disk_works.await == Some(Ok(())) {
            self.give_way_to(to).await
        } else {
            self.transfer_for(Some(why), Some(to)).await
        };
        let (shard, reason) = (self.spec.shard.0, cause.name());
        match (&moved, why) {
            (Ok(NodeId(to)), TransferReason::Slowness) => {
                tracing::warn!(shard, to, reason, "moved the leadership to a faster node");
            }
            (Ok(NodeId(to)), _) => {
                tracing::info!(shard, to, reason, "moved the leadership to a preferred node");
            }
            (Err(error), _) => {
                self.placement.borrow_mut().wait_again();
                tracing::warn!(shard, to = to.0, reason, "could not move the leadership: {error}");
            }
        }
        moved.is_ok()
    }

    /// Hands over from a node that others can hardly reach. Its request may take seconds or be lost, so
    /// it also pauses its heartbeats, and the others elect a leader by themselves.
    async fn give_way_to(&self, to: NodeId) -> Result<NodeId, TransferError> {
        let _turn = self.transfers.turn.acquire().await;
        let term = self.status().term;
        self.check_leads(term)?;
        let _hold = Hold::begin(&self.transfers, true);
        let ask = async {
            self.ask_to_take_over(to, term, Some(TransferReason::Slowness)).await;
            pending().await
        };
        let end = E::Rt::select2(self.until_another_leads(), ask);
        match within::<E, _>(VOTE_TIMEOUT, end).await {
            Some(Select2::First(leader) | Select2::Second(leader)) => Ok(leader),
            None => Err(TransferError::TimedOut),
        }
    }

    /// Like `transfer`, and tells the successor the reason.
    pub async fn transfer_for(
        &self,
        reason: Option<TransferReason>,
        to: Option<NodeId>,
    ) -> Result<NodeId, TransferError> {
        let _turn = self.transfers.turn.acquire().await;
        let term = self.status().term;
        self.check_leads(term)?;
        let voters = self.membership().voters;
        let mut candidates = quorum::all_of(&voters);
        candidates.retain(|node| *node != self.spec.node && to.is_none_or(|to| to == *node));
        if candidates.is_empty() {
            return Err(TransferError::NoSuchVoter);
        }
        let began = <E::Rt as AsyncRuntime>::Instant::now();
        let to = self.find_leader(&candidates, &voters).await.map_err(TransferError::Refused)?;
        let extra_time = began.elapsed() * CANVASSES_PER_TRANSFER;
        self.check_leads(term)?;
        let hold = Hold::begin(&self.transfers, false);
        let failure = self.ask_to_take_over(to, term, reason);
        let end = E::Rt::select2(self.until_another_leads(), failure);
        match within::<E, _>(self.failover() + extra_time, end).await {
            Some(Select2::First(leader)) => {
                // A slow node would be the last to learn of it.
                if reason != Some(TransferReason::Slowness) {
                    self.until_successor_serves(term).await;
                }
                return Ok(leader);
            }
            Some(Select2::Second(error)) => return Err(error),
            None => drop(hold),
        }
        let late = within::<E, _>(self.failover() + SLOW_ELECTION, self.until_another_leads());
        late.await.ok_or(TransferError::TimedOut)
    }

    fn check_leads(&self, term: u64) -> Result<(), TransferError> {
        let leads = self.raft.is_leader() && self.status().term == term;
        if leads { Ok(()) } else { Err(TransferError::NotLeader { hint: self.leader_hint() }) }
    }

    /// Resolves only if the successor does not start its election.
    async fn ask_to_take_over(
        &self,
        to: NodeId,
        term: u64,
        reason: Option<TransferReason>,
    ) -> TransferError {
        if let Some(reason) = reason {
            self.announce_succession(to, reason).await;
        }
        // Once openraft answers, it has appended all that was proposed. A full log may stop it.
        let appended = self.raft.with_raft_state(|_| ());
        let _stopped = within::<E, _>(self.spec.timings.heartbeat, appended).await;
        let request = TransferRequest {
            shard: self.spec.shard,
            from: convert::ballot(&Vote::new_committed(term, self.spec.node.0)),
            to,
            last: self.log.last().as_ref().map(convert::position),
        };
        let Some(member) = self.members().remove(&to) else { return TransferError::NoSuchVoter };
        match self.network.transfer(&member, &request).await {
            Ok(TransferAnswer::Taken | TransferAnswer::VoteChanged { .. }) => pending().await,
            Ok(TransferAnswer::NotFlushed { .. }) => {
                TransferError::Refused(format!("node {to} has failed its last quorum check"))
            }
            Err(_) => TransferError::Refused(Flaw::Silent(to).to_string()),
        }
    }

    /// The message needs no answer, because the transfer follows it on the same connection.
    async fn announce_succession(&self, to: NodeId, reason: TransferReason) {
        let moves = self.placement.borrow_mut().hand_over(reason);
        let succession = Succession { shard: self.spec.shard, reason, moves };
        if let Ok(connection) = self.peers.connection_to(to, None, Class::Heartbeat).await {
            let write = |out: &mut Vec<u8>| codec::encode_into(&succession, out);
            let _no_answer_needed = self.peers.queue(&connection, peer::SUCCESSION, None, write);
        }
    }

    /// The clients whose commands were held back turn to the successor at once. If it refused them,
    /// because its first entry is not committed yet, they would pause.
    async fn until_successor_serves(&self, term: u64) {
        within::<E, _>(self.spec.timings.heartbeat, self.rounds.until_applied_after(term)).await;
    }

    async fn until_another_leads(&self) -> NodeId {
        loop {
            let changed = self.leadership_changed();
            let leader = self.leader_hint().or_else(|| self.unfollowed_leader());
            if let Some(leader) = leader.filter(|leader| *leader != self.spec.node) {
                return leader;
            }
            changed.await;
        }
    }
}
