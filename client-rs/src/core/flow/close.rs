//! Gives leases back to the cluster, alone or with their sessions.
//!
//! A close can meet holds that are in use (`crate::users`). Their users are told of a loss, but may be in the middle of
//! a step for which they were promised time. So their lease *lingers*: it is renewed no more, and all else under it is
//! given back one by one. Each of those holds ends like interrupted work when its guard does, or else expires with the
//! lease. The close waits for what it gives back, and for the work that the library stops itself.

use std::collections::BTreeSet;

use super::state::Core;
use crate::core::cell::{LossCause, Work};
use crate::core::event::HoldChange;
use crate::core::ids::{LeaseKey, OpId, SessionId};
use crate::core::lease::Claims;
use crate::core::op::Op;
use crate::core::owner::LeaseEnd;
use crate::error::Failure;
use crate::users::Caller;

impl Core {
    /// Closes or abandons a session's lease, as its holds require. The session opens another if it needs one.
    pub(super) fn close_lease(&mut self, key: LeaseKey) {
        let lease = &self.leases[key];
        if !lease.is_open() {
            return self.end_lease(key, LossCause::SessionClosed);
        }
        self.sharing.sessions.await_end_of(lease);
        self.sharing.remove_lease(lease);
        let Claims { holds, releases, pending } = lease.claims();
        self.leases.close(&mut self.cx, &self.ops, key);
        for id in holds {
            self.lose_hold(id, LossCause::SessionClosed);
        }
        for id in releases {
            if !self.ops[&id].is_release_awaited() {
                self.remove_op(id);
            }
        }
        for id in pending {
            let op = &self.ops[&id];
            let may_outlive_lease = op.own().is_some() && op.is_sent();
            if !may_outlive_lease {
                self.fail(id, Failure::session_closed());
            } else if !op.is_abandoned() {
                self.give_up(id, Some(Failure::session_closed()));
            }
        }
        self.leases.arm(&mut self.cx, key);
    }

    /// Closes a session that is open, with its members or side sessions.
    pub(super) fn close_family(&mut self, id: SessionId, closer: Caller) {
        let mut leases = self.sharing.all_leases_of(id);
        leases.retain(|key| self.leases[*key].has_holds());
        for key in leases {
            self.linger_if_in_use(key, closer);
        }
        for dependent in self.sharing.dissolve(&mut self.cx, id) {
            self.close_dependent(dependent);
        }
        self.close_leases(id);
        self.sharing.sessions.await_close(&mut self.cx, id);
    }

    /// Closes a member or a side session. Its owner awaits the confirmation.
    pub(super) fn close_dependent(&mut self, id: SessionId) {
        self.sharing.sessions.detach(id);
        self.close_leases(id);
        self.sharing.sessions.remove(&mut self.cx, id);
    }

    fn close_leases(&mut self, id: SessionId) {
        for key in self.sharing.sessions.leases_of(id).collect::<Vec<_>>() {
            self.close_lease(key);
        }
    }

    /// Gives up a hold that must end as lost.
    pub(super) fn release_interrupted(&mut self, id: OpId, end: LeaseEnd, is_awaited: bool) {
        let op = &mut self.ops[&id];
        op.require_end(end);
        if end == LeaseEnd::RanOut {
            // The client's log and metrics agree with the cluster's history.
            op.tell(&mut self.cx, HoldChange::Lost(LossCause::Expired));
        }
        let key = op.lease();
        if op.own_lease().is_none() && self.leases[key].is_last_user(&self.ops, id) {
            self.enter_release(id, is_awaited);
            self.close_lease(key);
        } else {
            self.start_release(id, is_awaited);
        }
    }

    /// Ends the holds of a lease for their users. It lingers if somebody other than the closer may still be working.
    pub(super) fn linger_if_in_use(&mut self, key: LeaseKey, closer: Caller) {
        let lease = &self.leases[key];
        // `interrupt_all` says that the work has ended.
        let lose_to_close = |op: &Op| {
            op.cell().is_some_and(|cell| cell.lose_to_close(closer) && !op.is_interrupted())
        };
        let holds: BTreeSet<OpId> = lease.holds().collect();
        let (in_use, idle): (Vec<OpId>, Vec<OpId>) =
            holds.into_iter().partition(|id| lose_to_close(&self.ops[id]));
        if in_use.is_empty() {
            return;
        }
        let pending = lease.pending();
        self.sharing.remove_lease(lease);
        self.leases.linger(&mut self.cx, key);
        for id in idle {
            let op = &mut self.ops[&id];
            op.require_end(self.leases[key].end_of_hold(self.cx.now, op));
            op.tell_loss(&mut self.cx);
            let verdict = op.is_awaited().then(Failure::session_closed);
            self.give_up(id, verdict);
        }
        for id in pending {
            if self.ops.get(&id).is_some_and(|op| !op.is_abandoned()) {
                self.give_up(id, Some(Failure::session_closed()));
            }
        }
        for op in in_use.iter().map(|id| &self.ops[id]) {
            op.cell().inspect(|cell| cell.note_outlasted_close());
            op.tell_loss(&mut self.cx);
        }
        if self.leases.await_lingering(self.cx.now, &self.ops, key, &in_use) {
            self.sharing.sessions.await_end_of(&self.leases[key]);
        }
        self.leases.arm(&mut self.cx, key);
    }

    /// Gives back a hold that lingers, because its guard has ended.
    pub(super) fn let_go(&mut self, id: OpId) {
        let op = &mut self.ops[&id];
        assert!(matches!(op.loss(), None | Some(LossCause::SessionClosed)), "the first end stays");
        let is_finished = op.cell().is_some_and(|cell| cell.work() == Work::Finished);
        let needs_delay = op.needs_delay() && !is_finished;
        op.require_end(if needs_delay { LeaseEnd::Abandon } else { LeaseEnd::Close });
        let key = op.lease();
        if op.own_lease().is_none() && self.leases[key].holds_only(id) {
            self.leases.await_whole(key);
            self.enter_release(id, false);
            return self.close_lease(key);
        }
        self.release_quietly(id);
        if self.ops[&id].is_held_back(self.cx.now) {
            self.stop_awaiting(key, id);
        }
    }
}
