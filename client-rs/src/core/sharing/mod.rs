//! The sharing of sessions: which session an acquire uses, and when its turn comes.
//!
//! To the cluster, a session is one holder with one place in each key's queue. But a program's tasks share it. So
//! their acquires wait for each other in `local_queues`, or get further sessions: the members of a `pool`, or
//! `side_sessions`. This part reads ops and leases, and changes neither.

mod deadlock;
mod lending;
mod lobby;
mod local_queues;
mod pool;
mod sessions;
mod side_sessions;

use leasehold_protocol::ids::ShardId;

use self::deadlock::HeldKeys;
pub(super) use self::lending::CohortDue;
pub(super) use self::lobby::{Departure, MOVES_MAX, Stranded};
use self::local_queues::LocalQueues;
pub(super) use self::local_queues::{OutOfTurn, Turn};
pub(super) use self::pool::Lender;
use self::pool::Pools;
pub(crate) use self::sessions::PoolKind;
use self::sessions::Sessions;
use self::side_sessions::SideSessions;
use crate::clock::BootTime;
use crate::core::context::Context;
use crate::core::ids::{LeaseKey, OpId, SessionId};
use crate::core::lease::{Lease, Leases};
use crate::core::op::{Obstruction, Op, Ops};

/// The sessions of a client, and what its tasks have in them.
#[derive(Debug)]
pub(crate) struct Sharing {
    pub(crate) sessions: Sessions,
    pub(crate) queues: LocalQueues,
    pools: Pools,
    sides: SideSessions,
    held_keys: HeldKeys,
}

impl Sharing {
    pub(crate) fn new() -> Self {
        Self {
            sessions: Sessions::new(),
            queues: LocalQueues::new(),
            pools: Pools::new(),
            sides: SideSessions::default(),
            held_keys: HeldKeys::default(),
        }
    }

    #[inline]
    pub(crate) const fn lender<'a>(
        &'a mut self,
        cx: &'a mut Context,
        ops: &'a Ops,
        leases: &'a Leases,
    ) -> Lender<'a> {
        let Self { sessions, queues, pools, .. } = self;
        Lender { cx, pools, sessions, queues, ops, leases }
    }

    #[cfg(test)]
    pub(crate) fn is_empty(&self) -> bool {
        let has_extras = !self.pools.is_empty() || !self.sides.is_empty();
        self.sessions.len() == 0
            && self.queues.is_empty()
            && self.held_keys.is_empty()
            && !has_extras
    }
}

/// The life of an op.
impl Sharing {
    /// Returns the session in which a new acquire belongs.
    #[inline]
    pub(crate) fn session_for(&self, ops: &Ops, op: &Op, shard: ShardId) -> SessionId {
        self.sides.session_for(&self.sessions, &self.queues, ops, op, shard)
    }

    /// Returns the session in which an acquire belongs that has restarted.
    pub(crate) fn session_after_restart(
        &mut self,
        cx: &mut Context,
        ops: &Ops,
        op: &Op,
        shard: ShardId,
    ) -> SessionId {
        if op.options().reentrant {
            self.session_for(ops, op, shard)
        } else if op.is_moving() {
            self.sides.find(cx, &mut self.sessions, &self.queues, op, shard).unwrap_or(op.session())
        } else {
            op.session()
        }
    }

    /// Notes that an acquire has entered a lease and its local queues.
    #[inline]
    pub(crate) fn entered(&mut self, cx: &mut Context, ops: &Ops, leases: &Leases, op: &Op) {
        if !self.pools.is_empty() {
            self.lender(cx, ops, leases).op_entered(op);
        }
    }

    /// Notes that an acquire was sent or reported, or is being given back.
    #[inline]
    pub(crate) fn changed(&mut self, cx: &mut Context, ops: &Ops, leases: &Leases, id: OpId) {
        if !self.pools.is_empty() {
            let op = &ops[&id];
            let needs_no_member = op.own_lease().is_some() && op.cell().is_some();
            self.lender(cx, ops, leases).op_changed(op, needs_no_member);
        }
    }

    #[inline]
    pub(crate) fn granted(&mut self, op: &Op) {
        self.held_keys.insert(op);
        self.sides.withdraw_application(op);
    }

    /// Notes that an op was removed, and has left its local queues.
    #[inline]
    pub(crate) fn left(&mut self, cx: &mut Context, ops: &Ops, leases: &Leases, op: &Op) {
        self.held_keys.remove(op);
        if !self.pools.is_empty() {
            self.lender(cx, ops, leases).op_changed(op, true);
        }
        if !self.sides.is_empty() {
            self.sides.op_removed(cx, &self.sessions, op);
        }
    }

    pub(crate) fn obstruction(&mut self, ops: &Ops, leases: &Leases, op: &Op) -> Obstruction {
        self.held_keys.obstruction(ops, leases, &self.queues, op)
    }

    /// Returns the acquires of a parent that may want to enter this hold, if a side session has it.
    #[inline]
    pub(crate) fn waiters_at_parent(&self, ops: &Ops, hold: OpId) -> Vec<OpId> {
        if self.sides.is_empty() {
            return Vec::new();
        }
        let hold = ops.get(&hold).filter(|op| op.is_holding());
        hold.map_or_default(|op| SideSessions::waiters_at_parent(&self.sessions, &self.queues, op))
    }
}

/// The life of a lease.
impl Sharing {
    pub(crate) fn add_lease(&mut self, session: SessionId, lease: &Lease) {
        self.sessions.add_lease(session, lease);
        self.queues.add_lease(lease.key());
    }

    /// Ends the use of a lease for new acquires.
    pub(crate) fn remove_lease(&mut self, lease: &Lease) {
        self.sessions.remove_lease(lease);
        self.queues.remove_lease(lease.key());
    }

    /// Returns the other leases of what the program knows as one session: those in other shards, and those of
    /// side sessions. A hold's own lease has none, nor has that of a pool's member.
    pub(crate) fn siblings_of(&self, lease: &Lease) -> Vec<LeaseKey> {
        let Some(session) = lease.session() else { return Vec::new() };
        let parent = self.sessions.parent_of(session).unwrap_or(session);
        let family = [parent].into_iter().chain(self.sides.of(parent));
        let leases = family.flat_map(|session| self.sessions.leases_of(session));
        leases.filter(|sibling| *sibling != lease.key()).collect()
    }

    /// Returns the leases that are lost if this one is. The outage of one shard spares the others.
    pub(crate) fn lost_with(&self, now: BootTime, leases: &Leases, lease: &Lease) -> Vec<LeaseKey> {
        let mut siblings = self.siblings_of(lease);
        if !lease.has_stuck_hold(now) {
            let is_parent = !self.sessions.is_side_lease(lease);
            siblings.retain(|sibling| is_parent && leases[*sibling].shard() == lease.shard());
        }
        siblings
    }
}

/// The life of a session.
impl Sharing {
    #[cfg(test)]
    pub(crate) fn side_sessions_of(&self, parent: SessionId) -> impl Iterator<Item = SessionId> {
        self.sides.of(parent)
    }

    /// Returns the leases of a session, of its members and of its side sessions.
    pub(crate) fn all_leases_of(&self, id: SessionId) -> Vec<LeaseKey> {
        let family = self.pools.members_of(id).into_iter().chain(self.sides.of(id)).chain([id]);
        family.flat_map(|session| self.sessions.leases_of(session)).collect()
    }

    /// Forgets the members or side sessions of a session that is being closed, and returns them.
    pub(crate) fn dissolve(&mut self, cx: &mut Context, id: SessionId) -> Vec<SessionId> {
        let mut dependents = self.pools.dissolve(cx, id);
        dependents.extend(self.sides.dissolve(id));
        dependents
    }

    /// Gives up a side session if it is idle, and returns whether it was.
    pub(crate) fn take_if_idle(
        &mut self,
        leases: &Leases,
        parent: SessionId,
        side: SessionId,
    ) -> bool {
        let is_idle = self.sessions.leases_of(side).all(|lease| leases[lease].is_unused());
        if is_idle {
            self.sides.vacate(parent, side);
        }
        is_idle
    }
}
