//! An op enters a lease and its local queues, takes its turn there, and leaves them.
//!
//! These steps call each other: when one op leaves, the next has its turn, which may refuse it, so that it leaves too.

use leasehold_protocol::ids::ShardId;

use super::state::Core;
use crate::core::context::Timer;
use crate::core::ids::{LeaseKey, OpId, SessionId};
use crate::core::key::Key;
use crate::core::lease::Lease;
use crate::core::op::{Op, Restart, Setback};
use crate::core::sharing::{OutOfTurn, Turn};
use crate::error::Failure;

impl Core {
    /// Puts an acquire under its session's lease in a shard, which is opened if there is none.
    pub(super) fn enter(&mut self, id: OpId, session: SessionId, shard: ShardId) {
        let known = self.sharing.sessions.lease_in(session, shard);
        let key = known.unwrap_or_else(|| self.open_lease(session, shard));
        self.leases[key].add_pending(id);
        self.ops[&id].enter(session, key, shard);
        self.take_turns(id);
        // A local queue may have refused it.
        if let Some(op) = self.ops.get(&id) {
            op.entered(&mut self.cx);
            self.sharing.entered(&mut self.cx, &self.ops, &self.leases, op);
        }
    }

    #[cold]
    fn open_lease(&mut self, session: SessionId, shard: ShardId) -> LeaseKey {
        let key = self.leases.open(&mut self.cx, shard, self.sharing.sessions.terms(session));
        self.sharing.add_lease(session, &self.leases[key]);
        key
    }

    /// Takes an acquire through the local queues of its remaining keys, and then sends it.
    pub(super) fn take_turns(&mut self, id: OpId) {
        match self.sharing.queues.take_turns(&mut self.cx, &self.ops, &self.ops[&id]) {
            Turn::Send => self.send_in_turn(id),
            Turn::Wait { key, behind } => {
                let op = &mut self.ops[&id];
                self.leases.end_calm(op.lease());
                op.wait_locally(&mut self.cx, key, self.leases[op.lease()].is_open());
                if let Some(blocker) = behind.and_then(|id| self.ops.get_mut(&id)) {
                    blocker.plan_requeue(&mut self.cx);
                }
            }
            Turn::Refuse(failure) => self.fail(id, failure),
        }
    }

    #[inline]
    fn send_in_turn(&mut self, id: OpId) {
        let op = &mut self.ops[&id];
        op.has_turn(&mut self.cx, self.leases[op.lease()].is_open());
        self.send_acquire(id);
    }

    /// Gives their turns to those who wait behind an op that was granted, or whose cancel was answered.
    #[inline]
    pub(super) fn serve_behind(&mut self, id: OpId) {
        let Some(op) = self.ops.get(&id) else { return };
        let lease = op.lease();
        for key in self.sharing.queues.advanced(op) {
            self.serve(lease, key);
        }
    }

    /// Takes an op, which is not in the table, out of its local queues.
    #[inline]
    pub(super) fn leave_queues(&mut self, op: &Op) {
        for key in self.sharing.queues.leave(op) {
            self.serve(op.lease(), key);
        }
    }

    /// Sends or refuses the acquires whose turn has come in a queue, and in all queues that move because of that.
    fn serve(&mut self, lease: LeaseKey, key: Key) {
        let mut next = self.sharing.queues.begin_serving(lease, key);
        while let Some((lease, key)) = next {
            if let Some(first) = self.sharing.queues.next_in_turn(lease, &key) {
                self.take_turns(first);
            }
            let OutOfTurn { can_enter, refused } =
                self.sharing.queues.out_of_turn(&self.ops, lease, &key);
            while can_enter
                && let Some(id) = self.sharing.queues.next_reentrant(&self.ops, lease, &key)
            {
                self.send_in_turn(id);
            }
            for id in refused {
                // The end of an earlier one may have ended this one.
                if self.ops.get(&id).is_some_and(|op| op.waits_locally_for().is_some()) {
                    self.take_turns(id);
                }
            }
            next = self.sharing.queues.serve_next();
        }
    }

    pub(super) fn follow_setback(&mut self, id: OpId, setback: Setback) {
        match setback {
            Setback::Fail(failure) => self.fail(id, failure),
            Setback::Restart(why) => self.restart(id, why),
            Setback::Pause { unanswered } => self.leases.withdraw(&mut self.cx, unanswered),
            Setback::Move { unanswered } => {
                self.leases.withdraw(&mut self.cx, unanswered);
                let op = &self.ops[&id];
                self.enter(id, op.session(), self.cx.known_shard_of(op.key()));
            }
        }
    }

    /// Removes an acquire, and starts it again from its timer.
    pub(super) fn restart(&mut self, id: OpId, why: Restart) {
        let op = &self.ops[&id];
        // A side session may be closed by then.
        let session = self.sharing.sessions.parent_of(op.session()).unwrap_or(op.session());
        let again = op.restarted(&mut self.cx, session, why);
        self.remove_op(id);
        self.ops.insert(id, again);
        self.cx.timers.set(Timer::Op(id), self.cx.now);
    }

    /// Ends an acquire of which nothing is left in the cluster.
    pub(super) fn fail(&mut self, id: OpId, failure: Failure) {
        if let Some(op) = self.ops.get(&id) {
            op.fail(&mut self.cx, failure);
            self.remove_op(id);
        }
    }

    /// Removes an op from every part.
    pub(super) fn remove_op(&mut self, id: OpId) {
        let Some(mut op) = self.ops.remove(&id) else { return };
        let key = op.lease();
        self.cx.timers.cancel(Timer::Op(id));
        if op.has_changes() {
            for change in op.take_changes(false) {
                self.leases.drop_change(&mut self.cx, &op, change);
            }
        }
        self.leases.forget(&mut self.cx, &op);
        self.stop_awaiting(key, id);
        if let Some(own) = op.own_lease() {
            self.remove_lease(own);
        }
        self.leave_queues(&op);
        self.sharing.left(&mut self.cx, &self.ops, &self.leases, &op);
        self.forget_if_needless(key);
        self.leases.resume_close(&mut self.cx, &self.ops, key);
        self.leases.arm(&mut self.cx, key);
    }

    /// Notes that the close of a session need not wait for this op of a lingering lease.
    #[inline]
    pub(super) fn stop_awaiting(&mut self, key: LeaseKey, id: OpId) {
        if self.leases.stop_awaiting(key, id) {
            self.sharing.sessions.stop_awaiting(&mut self.cx, &self.leases[key]);
        }
    }

    /// Stops opening a lease that nobody waits for any more.
    #[inline]
    pub(super) fn forget_if_needless(&mut self, key: LeaseKey) {
        if self.leases.get(key).is_some_and(Lease::is_needless) {
            self.remove_lease(key);
        }
    }

    /// Removes a lease from every part.
    pub(super) fn remove_lease(&mut self, key: LeaseKey) {
        let Some(lease) = self.leases.get(key) else { return };
        self.sharing.remove_lease(lease);
        self.sharing.sessions.stop_awaiting(&mut self.cx, lease);
        self.leases.remove(&mut self.cx, key);
    }
}
