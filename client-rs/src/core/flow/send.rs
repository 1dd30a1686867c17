//! Starts the requests of an op: its acquire, cancel, changes and release. Nothing here removes an op.

use leasehold_protocol::error::ErrorCode;

use super::state::Core;
use crate::core::ids::{LeaseKey, OpId};
use crate::core::op::IfGranted;
use crate::error::Failure;

impl Core {
    /// Sends an acquire that is ready, as soon as its lease has a number for it.
    #[inline]
    pub(super) fn send_acquire(&mut self, id: OpId) {
        let op = &mut self.ops[&id];
        if let Some(number) = self.leases[op.lease()].number_for(id) {
            op.send(&mut self.cx, number);
            self.note_change(id);
        }
    }

    /// Sends the acquires that had to wait for a lease, or for room in its window.
    #[inline]
    pub(super) fn send_unsent(&mut self, key: LeaseKey) {
        while let Some(lease) = self.leases.get_mut(key)
            && let Some((id, number)) = lease.next_unsent(&self.ops)
        {
            self.ops[&id].send(&mut self.cx, number);
            self.note_change(id);
        }
    }

    pub(super) fn start_cancel(&mut self, id: OpId, if_granted: IfGranted) {
        let op = &mut self.ops[&id];
        if let Some(number) = op.cancel(&mut self.cx, if_granted) {
            self.leases[op.lease()].begin_cancel(number);
            self.note_change(id);
        }
    }

    /// Releases a hold. With `is_awaited`, `Event::Released` follows.
    pub(super) fn start_release(&mut self, id: OpId, is_awaited: bool) {
        self.enter_release(id, is_awaited);
        let op = &mut self.ops[&id];
        let holder = op.holding_lease();
        // The release must name the hold's token, which a change in flight may replace. So it is
        // sent when that change has ended.
        if op.is_changing() {
            op.end_refused_change(&mut self.cx);
        } else {
            self.send_release(id);
        }
        self.note_change(id);
        self.leases.arm(&mut self.cx, holder);
    }

    /// Releases a hold, and tells nobody of the outcome.
    pub(super) fn release_quietly(&mut self, id: OpId) {
        self.start_release(id, false);
    }

    /// Makes a hold one of its lease's releases, without sending anything.
    #[inline]
    pub(super) fn enter_release(&mut self, id: OpId, is_awaited: bool) {
        let op = &mut self.ops[&id];
        if op.has_changes() {
            for change in op.take_changes(true) {
                self.leases.drop_change(&mut self.cx, op, change);
            }
        }
        let holder = &self.leases[op.holding_lease()];
        op.begin_release(&mut self.cx, is_awaited, holder.ttl());
        if op.own_lease().is_some() {
            self.sharing.queues.go_ahead(op);
            self.sharing.sessions.await_end_of(holder);
        }
        self.leases.begin_release(op);
    }

    #[inline]
    pub(super) fn send_release(&mut self, id: OpId) {
        let op = &mut self.ops[&id];
        let holder = &self.leases[op.holding_lease()];
        // A close ends the hold anyway.
        if holder.close_exchange().is_none() {
            op.send_release(&mut self.cx, holder.ttl());
        }
    }

    /// Sends the first change of a hold, unless that is under way.
    pub(super) fn send_change(&mut self, id: OpId) {
        let op = &mut self.ops[&id];
        if !op.has_unsent_change() {
            return;
        }
        if let Some(number) = self.leases[op.lease()].number_for_change() {
            op.send_change(&mut self.cx, number);
        } else {
            let text = "the session has too many requests open";
            self.end_change(id, Err(Failure::new(ErrorCode::BUSY, text)));
        }
    }

    /// Completes the first change of a hold, and sends what has waited for it.
    pub(super) fn end_change(&mut self, id: OpId, result: Result<(), Failure>) {
        let op = &mut self.ops[&id];
        op.end_change(&mut self.cx, result);
        let key = op.lease();
        if op.is_releasing() {
            self.send_release(id);
        } else {
            self.send_change(id);
        }
        self.send_unsent(key);
    }
}
