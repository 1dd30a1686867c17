//! Reads (G7): linearizable ones at the leader after a read-index round, stale ones from the local
//! state and marked as such.
//!
//! Linearizable reads go to the leader, whichever node receives them, because only the leader knows
//! how long a lease may still run. A stale read is answered by the node that receives it. The first
//! one after a while waits briefly, so that the node can tell the age of its state (see
//! `freshness`).
//!
//! A linearizable read at a follower thus costs one more hop, but the follower would need the same round trip
//! to get a read index. A node without a leader answers `not_leader` instead of an old value.

use std::cell::Cell;
use std::rc::Rc;

use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::{LeaseId, NodeId};
use leasehold_protocol::limits::PAGE_LEN_MAX;
use leasehold_protocol::reply::{KeyInfo, KeysReply, Reply, SessionsReply, WaitersReply};
use leasehold_protocol::request::{
    ClaimRequest, Freshness, HoldsRequest, ListAheadRequest, ListRequest, Request, TransferRequest,
};
use leasehold_protocol::shard::check_key;
use openraft::AsyncRuntime;

use super::missed_losses::is_recall;
use super::{Origin, Shard, is_urgent};
use crate::env::channels::Semaphore;
use crate::env::{Clock, Env, give_way};
use crate::raft::{TransferError, TransferReason};
use crate::reply::{ReplyTo, size_of_reply};

/// Other tasks get their turn after so many reads, or after replies of so many bytes: about a millisecond.
const READS_PER_TURN: usize = 64;
const BYTES_PER_TURN: usize = 64 * 1024;

/// The reads that wait for their turn.
pub(super) struct Reads {
    /// Held while a read is computed.
    ordinary: Semaphore,
    /// The same for urgent reads, which do not wait behind the others.
    urgent: Semaphore,
    /// What the reads have cost since they last gave way, in bytes.
    bytes: Cell<usize>,
}

impl Default for Reads {
    fn default() -> Self {
        Self { ordinary: Semaphore::new(1), urgent: Semaphore::new(1), bytes: Cell::new(0) }
    }
}

impl<E: Env> Shard<E> {
    pub(super) fn read(self: &Rc<Self>, request: Request, to: ReplyTo, origin: Origin) {
        let (freshness, timeout_ms) = match &request {
            Request::Get(get) => (get.freshness, get.timeout_ms),
            Request::List(list) | Request::ListAhead(ListAheadRequest { list, .. }) => {
                (list.freshness, list.timeout_ms)
            }
            Request::Sessions(sessions) => (Freshness::Linearizable, sessions.timeout_ms),
            Request::History(history) => (Freshness::Linearizable, history.timeout_ms),
            Request::Waiters(waiters) => (Freshness::Linearizable, waiters.timeout_ms),
            Request::Holds(holds) => (Freshness::Linearizable, holds.timeout_ms),
            Request::Claim(claim) => (Freshness::Linearizable, claim.timeout_ms),
            Request::Members(members) => (Freshness::Linearizable, members.timeout_ms),
            _ => return to.error(ErrorCode::UNKNOWN_KIND, NodeId(0)),
        };
        if freshness == Freshness::Stale {
            return self.read_stale(request, to);
        }
        if origin == Origin::Peer && is_recall(&request) {
            return self.answer_recall(request, to);
        }
        let Some(leadership) = self.leads() else {
            if let Some(leader) = self.elsewhere(origin) {
                return self.forward(leader, request, timeout_ms, to);
            }
            return to.error(ErrorCode::NOT_LEADER, self.leader());
        };
        if origin == Origin::Peer {
            self.note_watchers(&request);
        }
        let Some(room) = self.room_for(&request) else { return self.busy(&to) };
        let shard = Rc::clone(self);
        let _detached = E::Rt::spawn(async move {
            match shard.barrier(leadership, timeout_ms).await {
                Ok(()) => shard.answer_in_turn(&request, &to, false).await,
                Err(code) => shard.fail(&to, code),
            }
            drop(room);
        });
    }

    /// Reads the local state as soon as its age is known, or after a short wait.
    fn read_stale(self: &Rc<Self>, request: Request, to: ReplyTo) {
        let Some(room) = self.room() else { return self.busy(&to) };
        let knows_age = self.begin_stale_read();
        let shard = Rc::clone(self);
        let _detached = E::Rt::spawn(async move {
            if !knows_age {
                shard.await_age().await;
            }
            shard.answer_in_turn(&request, &to, true).await;
            drop(room);
        });
    }

    /// Answers a read after those before it. Thousands may be ready at once, so other tasks run in
    /// between.
    pub(super) async fn answer_in_turn(&self, request: &Request, to: &ReplyTo, stale: bool) {
        let line = if is_urgent(request) { &self.reads.urgent } else { &self.reads.ordinary };
        let _turn = line.acquire().await;
        // Even the shortest read counts as its share of a turn.
        let mut bytes = BYTES_PER_TURN / READS_PER_TURN;
        if to.takes_reads() {
            let reply = self.look(request, stale);
            // A short answer about the past may have searched all of it.
            let is_search = matches!(reply, Reply::History(_));
            bytes = if is_search { BYTES_PER_TURN } else { bytes.max(size_of_reply(&reply)) };
            to.send(&reply);
        } else {
            self.busy(to);
        }
        self.reads.bytes.set(self.reads.bytes.get() + bytes);
        if self.reads.bytes.get() >= BYTES_PER_TURN {
            self.reads.bytes.set(0);
            give_way::<E>().await;
        }
    }

    /// Reads the applied state.
    fn look(&self, request: &Request, stale: bool) -> Reply {
        let state = self.state.borrow();
        match request {
            Request::Get(get) => match check_key(&get.key) {
                Err(code) => refusal(code),
                Ok(_) => {
                    self.keys(vec![state.key_info_after(&get.key, get.holders_after)], false, stale)
                }
            },
            Request::List(list) => self.page(list, 0, stale),
            Request::ListAhead(ahead) => self.page(&ahead.list, ahead.skip, stale),
            Request::Sessions(request) => {
                let limit = request.limit.clamp(1, PAGE_LEN_MAX);
                let (mut sessions, more) = state.sessions(request.after, limit as usize);
                for session in &mut sessions {
                    session.remaining_ms = Some(self.remaining_ms(session.lease, session.ttl_ms));
                }
                Reply::Sessions(SessionsReply { revision: state.revision(), sessions, more })
            }
            Request::Holds(HoldsRequest { lease, secret, .. }) => {
                let holds = state.lease_of(*lease, secret).and_then(|_| state.holds(*lease));
                holds.map_or_else(|| refusal(ErrorCode::LEASE_DEAD), Reply::Holds)
            }
            Request::Claim(ClaimRequest { lease, secret, number, .. }) => {
                let claim =
                    state.lease_of(*lease, secret).and_then(|_| state.claim(*lease, *number));
                claim.map_or_else(|| refusal(ErrorCode::LEASE_DEAD), Reply::Claim)
            }
            Request::Waiters(request) => {
                let mut waiters = state.waiters(&request.key);
                for waiter in &mut waiters {
                    waiter.remaining_ms = self.remaining_ms(waiter.lease, waiter.ttl_ms);
                }
                Reply::Waiters(WaitersReply { waiters })
            }
            Request::History(request) => Reply::History(self.history(request)),
            // A new cluster writes its member table shortly after the first election.
            Request::Members(_) if state.members().version() == 0 => refusal(ErrorCode::NOT_READY),
            Request::Members(_) => Reply::Members(self.members_reply()),
            _ => refusal(ErrorCode::UNKNOWN_KIND),
        }
    }

    fn page(&self, list: &ListRequest, skip: u32, stale: bool) -> Reply {
        if !list.after.is_empty() && !list.after.starts_with(&list.prefix) {
            return refusal(ErrorCode::PAGE_OF_OTHER_QUERY);
        }
        let (skip, limit) = (skip as usize, list.limit.clamp(1, PAGE_LEN_MAX) as usize);
        let (keys, more) = self.state.borrow().list_later(&list.prefix, &list.after, skip, limit);
        self.keys(keys, more, stale)
    }

    fn keys(&self, mut keys: Vec<KeyInfo>, more: bool, stale: bool) -> Reply {
        let state = self.state.borrow();
        if !stale {
            for key in &mut keys {
                for delay in &mut key.delays {
                    delay.remaining_ms = self.delay_left_ms(&key.key, delay.token);
                }
            }
            let (leases, now) = (self.leases.borrow(), self.clock.slow_now());
            for holder in keys.iter_mut().flat_map(|key| &mut key.holders) {
                let ttl_ms = state.lease(holder.lease).map(|lease| lease.ttl_ms());
                holder.remaining_ms =
                    ttl_ms.map(|ttl_ms| leases.remaining_ms(holder.lease, ttl_ms, now));
            }
        }
        let (shard, revision) = (self.id, state.revision());
        let age_ms = if stale { self.age_ms() } else { None };
        Reply::Keys(KeysReply { shard, revision, stale, age_ms, keys, more })
    }

    fn remaining_ms(&self, lease: LeaseId, ttl_ms: u32) -> u32 {
        self.leases.borrow().remaining_ms(lease, ttl_ms, self.clock.slow_now())
    }

    pub(super) fn transfer(self: &Rc<Self>, request: TransferRequest, to: ReplyTo, origin: Origin) {
        if self.leads().is_none() {
            if let Some(leader) = self.elsewhere(origin) {
                return self.forward(leader, Request::Transfer(request), request.timeout_ms, to);
            }
            return to.error(ErrorCode::NOT_LEADER, self.leader());
        }
        let shard = Rc::clone(self);
        let _detached = E::Rt::spawn(async move {
            let target = (request.to != NodeId(0)).then(|| shard.peers.member_called(request.to));
            if target.is_some_and(|node| !shard.group.members().contains_key(&node)) {
                return to.error(ErrorCode::NO_SUCH_NODE, NodeId(0));
            }
            if target == Some(shard.leader()) {
                return to.send(&Reply::Transferred);
            }
            let moved = shard.group.transfer_for(Some(TransferReason::Operator), target);
            match E::Rt::timeout(Self::timeout(request.timeout_ms), moved).await {
                Ok(Ok(_)) => to.send(&Reply::Transferred),
                Ok(Err(TransferError::NoSuchVoter)) => {
                    to.error(ErrorCode::NO_SUCH_NODE, shard.leader());
                }
                Ok(Err(TransferError::NotLeader { .. })) => {
                    to.error(ErrorCode::NOT_LEADER, shard.leader());
                }
                Ok(Err(refused @ TransferError::Refused(_))) => {
                    let (code, text) = (ErrorCode::UNREACHABLE, refused.to_string());
                    to.send(&crate::reply::error(code, text, shard.leader(), 0));
                }
                Ok(Err(_)) | Err(_) => to.error(ErrorCode::DEADLINE, shard.leader()),
            }
        });
    }
}

fn refusal(code: ErrorCode) -> Reply {
    crate::reply::error(code, code.text().to_owned(), NodeId(0), 0)
}
