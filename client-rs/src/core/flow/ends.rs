//! An op is given up or lost, and a lease ends with all its ops.

use super::state::Core;
use crate::core::cell::LossCause;
use crate::core::ids::{LeaseKey, OpId};
use crate::core::lease::{Claims, Lease};
use crate::core::op::{IfGranted, Loss, Undo};
use crate::error::Failure;

impl Core {
    /// Ends an op for its caller, and undoes in the cluster what may have been done.
    pub(super) fn give_up(&mut self, id: OpId, verdict: Option<Failure>) {
        let Some(op) = self.ops.get_mut(&id) else { return };
        match op.give_up(&mut self.cx, verdict) {
            Undo::Nothing => {}
            Undo::Remove => self.remove_op(id),
            Undo::Cancel => self.start_cancel(id, IfGranted::Release),
            Undo::Release => self.release_quietly(id),
        }
    }

    /// Handles the loss of a hold. Does nothing if that was given up before.
    pub(super) fn lose_hold(&mut self, id: OpId, cause: LossCause) {
        let now = self.cx.now;
        let Some(op) = self.ops.get_mut(&id).filter(|op| op.is_holding()) else { return };
        if let Some(setback) = op.patience_after(now, cause) {
            return self.follow_setback(id, setback);
        }
        let holder = &mut self.leases[op.holding_lease()];
        if cause == LossCause::Forced && op.needs_delay() {
            holder.keep_delay_of(now, op);
        }
        let end = holder.end_of_hold(now, op);
        match op.lose(&mut self.cx, cause, end) {
            Loss::Remove => self.remove_op(id),
            Loss::Release => self.release_quietly(id),
        }
    }

    /// Completes a release.
    #[inline]
    pub(super) fn end_release(&mut self, id: OpId, result: Result<(), Failure>) {
        let op = &mut self.ops[&id];
        op.report_release(&mut self.cx, result);
        let key = op.lease();
        self.remove_op(id);
        self.send_unsent(key);
    }

    /// Ends a lease, and those of its session that cannot outlive it.
    pub(super) fn end_lease(&mut self, key: LeaseKey, cause: LossCause) {
        let Some(lease) = self.leases.get(key) else { return };
        let siblings = match cause {
            LossCause::SessionClosed => Vec::new(),
            _ => self.sharing.lost_with(self.cx.now, &self.leases, lease),
        };
        self.end_one_lease(key, cause);
        for sibling in siblings {
            self.end_one_lease(sibling, LossCause::Expired);
        }
    }

    /// Ends a lease: its holds are lost, and its waits fail or go elsewhere. Nothing more is sent for it, except a
    /// request that frees its keys early.
    fn end_one_lease(&mut self, key: LeaseKey, cause: LossCause) {
        let Some(lease) = self.leases.get_mut(key) else { return };
        lease.stop_sending();
        self.sharing.queues.remove_lease(key);
        let is_outage = cause == LossCause::Expired && lease.cell().is_cut_off();
        let mut must_close = false;
        for id in lease.unreported() {
            must_close |= self.ops[id].lease_is_ending(is_outage);
        }
        let last_request = lease.request_after_loss(self.cx.now, &self.ops, cause, must_close);
        let (address, Claims { holds, releases, pending }) = (lease.address(), lease.claims());

        for id in holds {
            self.lose_hold(id, cause);
        }
        for id in releases {
            let Some(op) = self.ops.get(&id) else { continue };
            let close = self.leases.get(op.lease()).and_then(Lease::close_exchange);
            self.end_release(id, op.release_overtaken(&self.cx, cause, close));
        }
        self.remove_lease(key);
        for id in pending {
            let Some(op) = self.ops.get_mut(&id) else { continue };
            let is_session_open = self.sharing.sessions.is_open(op.session());
            let setback = op.lease_ended(&self.cx, cause, is_session_open);
            self.follow_setback(id, setback);
        }
        if let (LossCause::LeaseDead, Some(address)) = (cause, address) {
            self.leases.report(address.shard, address.lease, None);
        }
        if let Some(request) = last_request {
            self.cx.transport.submit(request);
        }
    }
}
