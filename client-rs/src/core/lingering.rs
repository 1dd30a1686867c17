//! A close that meets holds in use (`crate::users`).
//!
//! Their users are told of a loss, but may be in the middle of a step for which they were promised time. So their
//! lease *lingers*: it is renewed no more, and all else under it is given back one by one. Each of those holds ends
//! like interrupted work when its guard does, or else expires with the lease.
//!
//! The close waits for what it gives back, and for the work that the library stops itself. Other work may never end.

use std::collections::BTreeSet;
use std::sync::Arc;

use leasehold_protocol::error::ErrorCode;

use super::cell::{LossCause, Work};
use super::interrupted::LeaseEnd;
use super::{Core, Event, HoldChange, LeaseKey, OpId};
use crate::error::Failure;
use crate::users::Caller;

impl Core {
    /// Makes a lease linger if somebody other than the closer uses one of its holds.
    pub(super) fn linger_if_in_use(&mut self, key: LeaseKey, closer: Caller) {
        let holds: BTreeSet<OpId> = self.leases[&key].holds.iter().map(|(_, id)| *id).collect();
        let (in_use, idle): (Vec<OpId>, Vec<OpId>) =
            holds.into_iter().partition(|id| self.end_for_users(*id, closer));
        if in_use.is_empty() {
            return;
        }
        let pending = self.leave_session(key);
        for id in idle {
            self.give_back_idle(id);
        }
        for id in pending {
            if self.ops.get(&id).is_some_and(|op| !op.abandoned) {
                let failure = Failure::new(ErrorCode::LEASE_LOST, "the session was closed");
                self.give_up(id, Some(failure));
            }
        }
        for id in &in_use {
            self.ops[id].cell.as_ref().expect("it was reported").note_outlasted_close();
            self.report_loss_by_close(*id);
        }
        self.await_lingering(key, &in_use);
        self.arm(key);
    }

    /// Ends a hold for its users. Returns whether they may still be working.
    fn end_for_users(&self, id: OpId, closer: Caller) -> bool {
        let op = &self.ops[&id];
        // `interrupt_all` says that the work has ended.
        op.cell.as_ref().is_some_and(|cell| cell.lose_to_close(closer) && !op.is_interrupted())
    }

    /// Ends the renewals of a lease and its use for new acquires. Returns its pending ones.
    fn leave_session(&mut self, key: LeaseKey) -> Vec<OpId> {
        self.leave_batch(key);
        let lease = self.leases.get_mut(&key).expect("the caller looked it up");
        lease.lingers = true;
        lease.stop_sending();
        if let Some(session) = lease.session.take().and_then(|id| self.sessions.get_mut(&id)) {
            session.leases.remove(&lease.shard);
        }
        lease.pending.iter().copied().collect()
    }

    fn give_back_idle(&mut self, id: OpId) {
        let Some(op) = self.ops.get(&id) else { return };
        let (end, was_reported) = (self.end_of_hold(op), op.cell.is_some());
        let failure = Failure::new(ErrorCode::LEASE_LOST, "the session was closed");
        let verdict = (!was_reported && !op.abandoned).then_some(failure);
        self.report_loss_by_close(id);
        self.ops.get_mut(&id).expect("looked up above").end = end;
        self.give_up(id, verdict);
    }

    fn report_loss_by_close(&mut self, id: OpId) {
        let op = &self.ops[&id];
        if let (Some(cell), Some(cause)) = (&op.cell, op.loss()) {
            let (key, cell) = (op.key.clone(), Arc::clone(cell));
            self.events.push_back(Event::Hold {
                op: id,
                key,
                cell,
                change: HoldChange::Lost(cause),
            });
        }
    }

    /// Makes the close wait for the ops of a lingering lease that will soon end.
    fn await_lingering(&mut self, key: LeaseKey, in_use: &[OpId]) {
        let lease = &self.leases[&key];
        let is_being_stopped = |id: &&OpId| {
            let cell = self.ops[*id].cell.as_ref();
            cell.is_some_and(|it| it.work() != Work::Unknown && !it.is_left_to_monitors())
        };
        let releases = lease.releasing.iter().filter(|id| !self.ops[*id].is_held_back(self.now));
        let awaited = in_use.iter().filter(is_being_stopped).chain(lease.pending.iter());
        let awaited: BTreeSet<OpId> = awaited.chain(releases).copied().collect();
        if !awaited.is_empty() {
            self.lingering.insert(key, awaited);
            self.await_end_of(key);
        }
    }

    /// Notes that a close need not wait for this op any more.
    #[inline]
    pub(super) fn stop_awaiting(&mut self, key: LeaseKey, id: OpId) {
        let Some(awaited) = self.lingering.get_mut(&key) else { return };
        if awaited.remove(&id) && awaited.is_empty() {
            self.lingering.remove(&key);
            self.lease_is_gone(self.leases[&key].owner, key);
        }
    }

    /// Gives back a hold that has outlasted a close, because its guard has ended.
    pub(super) fn let_go(&mut self, id: OpId) {
        let op = self.ops.get_mut(&id).expect("the caller looked it up");
        assert!(matches!(op.loss(), None | Some(LossCause::SessionClosed)), "the first end stays");
        let is_finished = op.cell.as_ref().is_some_and(|cell| cell.work() == Work::Finished);
        op.end = if op.needs_delay() && !is_finished { LeaseEnd::Abandon } else { LeaseEnd::Close };
        let (key, has_own_lease) = (op.lease, op.own_lease.is_some());
        if !has_own_lease && self.leases[&key].holds.iter().all(|(_, hold)| *hold == id) {
            // From here on, a close waits for the end of the whole lease.
            self.lingering.remove(&key);
            self.enter_release(id, false);
            return self.close_lease(key);
        }
        self.start_release(id, false);
        if self.ops.get(&id).is_some_and(|op| op.is_held_back(self.now)) {
            self.stop_awaiting(key, id);
        }
    }
}
