//! Keeps the acquires of a pool for one key in order, although they use different members.
//!
//! The cluster orders only what has reached its queue. So while a writer has not been sent, later
//! acquires wait behind it in its member, the key's *lobby*. Readers leave for members of their own
//! when no unsent writer is before them. The writers of a program stay together, and move on when the
//! first of them holds the key: so one of them is in the cluster's queue.
//!
//! If a quota refuses members, their acquires gather in the lobby too, and get the open members in turn.

use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::Mode;

use super::local_queues::LocalQueue;
use super::pool::{Cohort, Lender};
use super::sessions::PoolKind;
use crate::core::ids::{CohortId, OpId, SessionId};
use crate::core::key::Key;
use crate::core::lease::{Lease, LeaseState};
use crate::core::limit::Limit;
use crate::core::op::Op;
use crate::core::options::{AcquireRequest, Options, Wait};
use crate::error::Failure;

/// The most acquires that leave a lobby in one step. Longer queues of writers stay where they are.
pub(crate) const MOVES_MAX: usize = 64;

/// Acquires that may now leave a lobby together.
#[derive(Debug)]
pub(crate) struct Departure {
    pub(crate) ops: Vec<OpId>,
    pub(crate) member: SessionId,
    /// Whether that member becomes the lobby once they are there.
    pub(crate) takes_lobby: bool,
}

/// The acquires of a key that were not sent, while a quota keeps one of them out.
#[derive(Debug)]
pub(crate) struct Stranded {
    pub(crate) tries: Vec<OpId>,
    pub(crate) waits: Vec<OpId>,
}

impl Cohort {
    /// Returns whether acquires with these options wait for each other under one member.
    fn keeps_together(&self, options: &Options) -> bool {
        self.kind == PoolKind::Program && options.mode == Mode::EXCLUSIVE
    }
}

impl Lender<'_> {
    /// Chooses the member for a new acquire.
    pub(super) fn member_for(
        &mut self,
        id: CohortId,
        request: &AcquireRequest,
    ) -> Result<SessionId, Failure> {
        let (cohort, key) = (&self.pools.cohorts[&id], &request.key);
        let keeps_together = cohort.keeps_together(&request.options);
        let lobby = self.lobby(cohort, key);
        let first = lobby.and_then(|(_, queue)| queue.ahead.first()).map(|op| &self.ops[op]);
        let is_first_unsent = first.is_some_and(|op| !op.is_sent());
        let is_first_writer = first.is_some_and(|op| op.options().mode == Mode::EXCLUSIVE);
        if request.wait == Wait::Try {
            // That member refuses it without asking the cluster.
            if keeps_together && let Some(member) = self.oldest_user(cohort, key) {
                return Ok(member);
            }
            if is_first_unsent && is_first_writer {
                return Err(Failure::new(ErrorCode::HELD, "an earlier request waits for the key"));
            }
            return self.free_member(id, key);
        }
        let is_first_waiting = first.is_some_and(|op| !op.is_granted() && !op.is_leaving());
        let joins = is_first_unsent || keeps_together && is_first_waiting;
        if let Some((lobby, _)) = lobby.filter(|(_, queue)| joins || !queue.waiting.is_empty()) {
            return Ok(lobby);
        }
        let is_crowded = cohort.crowded_until.is_some();
        if keeps_together
            && is_crowded
            && let Some(member) = self.oldest_user(cohort, key)
        {
            return Ok(member);
        }
        self.free_member(id, key)
    }

    /// Makes the member of an acquire the key's lobby if others must wait behind that acquire, unless
    /// another lobby is in use.
    pub(super) fn open_lobby(&mut self, cohort: CohortId, op: &Op) {
        let lobby = self.lobby(&self.pools.cohorts[&cohort], op.key());
        let is_in_use = lobby.is_some_and(|(_, queue)| !queue.waiting.is_empty());
        let needs_one = op.options().mode == Mode::EXCLUSIVE || op.waits_locally_for().is_some();
        if needs_one && !op.tries_once() && !is_in_use {
            self.set_lobby(cohort, op.key(), op.session());
        }
    }

    pub(crate) fn set_lobby(&mut self, cohort: CohortId, key: &Key, member: SessionId) {
        self.pools.key_use(cohort, key).lobby = Some(member);
    }

    /// Returns whether `next_departure` may find something.
    pub(super) fn may_leave_lobby(&self, cohort: &Cohort, key: &Key) -> bool {
        self.lobby(cohort, key).is_some_and(|(_, queue)| {
            !queue.waiting.is_empty() || queue.ahead.iter().any(|op| self.is_refused(*op))
        })
    }

    pub(crate) fn next_departure(&mut self, id: CohortId, key: &Key) -> Option<Departure> {
        let cohort = &self.pools.cohorts[&id];
        let ops = self.next_to_leave(cohort, key)?;
        let is_refused = self.is_refused(ops[0]);
        let takes_lobby = cohort.keeps_together(self.ops[&ops[0]].options()) && !is_refused;
        let member = if is_refused || cohort.crowded_until.is_some() {
            self.open_member(cohort, key)?
        } else {
            self.free_member(id, key).ok()?
        };
        Some(Departure { ops, member, takes_lobby })
    }

    fn next_to_leave(&self, cohort: &Cohort, key: &Key) -> Option<Vec<OpId>> {
        let (_, queue) = self.lobby(cohort, key)?;
        let ahead = &self.ops[queue.ahead.first()?];
        if self.is_refused(ahead.id()) {
            return Some(vec![ahead.id()]);
        }
        // Behind an unsent acquire they must stay, and behind one that leaves they need not move.
        if !ahead.is_sent() || self.awaits_last_reply(ahead.id()) {
            return None;
        }
        let next = queue.first_waiter()?;
        if !cohort.keeps_together(self.ops[&next].options()) {
            return Some(vec![next]);
        }
        let is_represented = cohort.keeps_together(ahead.options()) && !ahead.is_granted();
        let may_move = !is_represented && queue.waiting.len() <= Limit::LobbyMoves.of(MOVES_MAX);
        may_move.then(|| queue.waiting.values().copied().collect())
    }

    pub(crate) fn stranded(&self, id: CohortId, key: &Key) -> Option<Stranded> {
        let usage = self.pools.cohorts[&id].uses.get(key)?;
        if !usage.ops.iter().any(|op| self.is_refused(*op)) {
            return None;
        }
        let unsent = usage.ops.iter().filter(|op| !self.ops[op].is_sent());
        let (tries, waits) = unsent.partition(|op| self.ops[op].tries_once());
        Some(Stranded { tries, waits })
    }

    /// Returns an open member for a stranded try, if a quota keeps its own one out.
    pub(crate) fn member_for_try(&self, id: CohortId, key: &Key, op: OpId) -> Option<SessionId> {
        if self.is_refused(op) { self.open_member(&self.pools.cohorts[&id], key) } else { None }
    }

    /// Chooses the lobby in which stranded waits gather.
    pub(crate) fn gather(&mut self, id: CohortId, key: &Key, waits: &[OpId]) -> Option<SessionId> {
        let (cohort, first) = (&self.pools.cohorts[&id], waits.first()?);
        // A writer waits behind a holder if it must, which then knows that its lock is wanted.
        let has_writer = waits.iter().any(|op| cohort.keeps_together(self.ops[op].options()));
        let holder =
            self.oldest_user(cohort, key).filter(|it| has_writer && self.is_open(cohort, *it));
        let lobby = holder.unwrap_or(self.ops[first].session());
        self.set_lobby(id, key, lobby);
        Some(lobby)
    }

    /// Notes that an acquire has left its member for another.
    pub(crate) fn op_moved(&mut self, id: CohortId, op: &Op) {
        self.pools.key_use(id, op.key()).maybe_free.insert(op.session());
    }

    fn lobby(&self, cohort: &Cohort, key: &Key) -> Option<(SessionId, &LocalQueue)> {
        let member = cohort.uses.get(key)?.lobby?;
        Some((member, self.queue_of(cohort, member, key)?))
    }

    /// Returns the member of the oldest acquire or hold of the key.
    fn oldest_user(&self, cohort: &Cohort, key: &Key) -> Option<SessionId> {
        Some(self.ops[cohort.uses.get(key)?.ops.first()?].session())
    }

    /// Returns a member that does not have the key, and that no quota can refuse.
    fn open_member(&self, cohort: &Cohort, key: &Key) -> Option<SessionId> {
        let fits = |it: &SessionId| self.is_open(cohort, *it) && self.is_free(cohort, *it, key);
        cohort.members.keys().copied().find(fits)
    }

    pub(super) fn lease_of(&self, cohort: &Cohort, member: SessionId) -> Option<&Lease> {
        self.leases.get(self.sessions.lease_in(member, cohort.key.shard)?)
    }

    fn is_open(&self, cohort: &Cohort, member: SessionId) -> bool {
        self.lease_of(cohort, member).is_some_and(Lease::is_open)
    }

    fn is_refused(&self, op: OpId) -> bool {
        let lease = self.ops.get(&op).and_then(|op| self.leases.get(op.lease()));
        lease.is_some_and(|lease| lease.state(self.cx) == LeaseState::Refused)
    }
}
