//! The answers to the requests of an op: its acquire, cancel, changes and release.

use std::sync::Arc;

use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::outcome::Outcome;

use super::state::Core;
use crate::core::cell::LossCause;
use crate::core::ids::OpId;
use crate::core::op::{
    Answered, CancelAnswered, ChangeAnswered, Circumstances, Concluded, Granted, IfGranted, Restart,
};
use crate::core::transport::ExchangeId;
use crate::error::Failure;

impl Core {
    pub(super) fn acquire_queued(&mut self, id: OpId) {
        let Some(op) = self.ops.get_mut(&id) else { return };
        let Some(number) = op.queued(&mut self.cx) else { return };
        op.plan_requeue(&mut self.cx);
        let (key, was_in_overtime) = (op.lease(), op.has_wait_expired());
        self.leases[key].queued(number);
        self.send_unsent(key);
        if was_in_overtime {
            self.start_cancel(id, IfGranted::Keep);
        }
    }

    /// With `is_open`, another copy of the acquire may still be executed.
    #[inline]
    pub(super) fn acquire_answered(
        &mut self,
        id: OpId,
        outcome: Result<Outcome, Failure>,
        was_retried: bool,
        is_open: bool,
    ) {
        let Some(op) = self.ops.get_mut(&id) else { return };
        match op.answered(&outcome, is_open) {
            Answered::Final => self.take_outcome(id, outcome, was_retried),
            Answered::Cancel => self.start_cancel(id, IfGranted::Keep),
            Answered::Evicted(number) => {
                let key = op.lease();
                self.leases[key].evicted(self.cx.now, number);
                self.send_acquire(id);
                self.leases.renew_soon(&mut self.cx, key);
            }
        }
    }

    pub(super) fn cancel_answered(&mut self, id: OpId, outcome: Result<Outcome, Failure>) {
        let Some(op) = self.ops.get_mut(&id) else { return };
        let next = op.cancel_answered(&outcome);
        if next != CancelAnswered::Replace
            && let Some((lease, number)) = self.leases.get_mut(op.lease()).zip(op.cancel_number())
        {
            lease.answered(number, false);
        }
        match next {
            CancelAnswered::Replace => return self.start_cancel(id, IfGranted::Keep),
            // A grant that is reported through a cancel may be outdated.
            CancelAnswered::Outcome => self.take_outcome(id, outcome, true),
            CancelAnswered::Remove => self.remove_op(id),
            CancelAnswered::Release => self.release_quietly(id),
            CancelAnswered::Nothing => {}
        }
        self.serve_behind(id);
    }

    /// Takes the final outcome of an acquire, from its own answer or from its cancel's.
    fn take_outcome(&mut self, id: OpId, outcome: Result<Outcome, Failure>, was_retried: bool) {
        let op = &self.ops[&id];
        let Some(number) = op.number() else { return };
        let (key, may_be_old) = (op.lease(), was_retried || op.has_queued());
        let lease = &mut self.leases[key];
        lease.answered(number, may_be_old);
        // A reentrant acquire can also be refused because of a hold that is valid.
        let meets_leftover =
            op.may_meet_leftover(&outcome) && !self.sharing.queues.has_grant_ahead(&self.ops, op);
        let facts = Circumstances { may_be_old, meets_leftover, lease_ttl: lease.ttl() };
        match self.ops[&id].take_outcome(&mut self.cx, outcome, facts) {
            Concluded::Granted { unanswered } => self.granted(id, unanswered, may_be_old),
            Concluded::LeaseDead => self.end_lease(key, LossCause::LeaseDead),
            Concluded::Setback(setback) => {
                self.follow_setback(id, setback);
                self.send_unsent(key);
            }
        }
    }

    fn granted(&mut self, id: OpId, unanswered: Option<ExchangeId>, may_be_old: bool) {
        let op = &mut self.ops[&id];
        let (key, holder) = (op.lease(), op.holding_lease());
        self.sharing.granted(op);
        self.leases.withdraw(&mut self.cx, unanswered);
        let is_current = self.leases.add_hold(&mut self.cx, op);
        match op.after_grant(is_current, may_be_old) {
            Granted::Report => self.report(id),
            Granted::Verify => {
                // A hold that is detached at once is not worth a round trip.
                let is_detached = op.options().detached && op.own_lease().is_some();
                if is_detached && self.leases[holder].trust_if_recent(self.cx.now, op.begun()) {
                    self.report(id);
                } else {
                    self.leases.renew_soon(&mut self.cx, holder);
                }
            }
            Granted::LeaveToCancel => self.leases[holder].count_as_release(op),
            Granted::Release => self.release_quietly(id),
        }
        self.serve_behind(id);
        self.call_in_reentrants(id);
        self.send_unsent(key);
        self.leases.resume_close(&mut self.cx, &self.ops, key);
        self.leases.arm(&mut self.cx, holder);
    }

    /// Gives a hold, which is current, to its caller. The caller must `arm` its lease.
    pub(super) fn report(&mut self, id: OpId) {
        let op = &mut self.ops[&id];
        if op.is_too_late(self.cx.now) {
            return self.give_up(id, Some(Failure::of(ErrorCode::TIMED_OUT)));
        }
        let holder = &mut self.leases[op.holding_lease()];
        holder.verified(id);
        op.report(&mut self.cx, Arc::clone(holder.cell()));
        if op.options().progress_timeout.is_some() {
            let siblings = self.sharing.siblings_of(holder);
            self.leases.watch_progress(op, &siblings);
        }
        self.note_change(id);
    }

    /// Moves the parent's reentrant waiters for the keys of a new hold to the side session that has it.
    #[inline]
    fn call_in_reentrants(&mut self, hold: OpId) {
        for id in self.sharing.waiters_at_parent(&self.ops, hold) {
            let Some(op) = self.ops.get_mut(&id) else { continue };
            let waits = !op.is_granted() && !op.is_leaving() && !op.tries_once();
            if !(op.options().reentrant && waits) {
                continue;
            }
            if op.is_sent() {
                op.begin_move();
                self.start_cancel(id, IfGranted::Keep);
            } else {
                self.restart(id, Restart::Unchanged);
            }
        }
    }

    pub(super) fn change_answered(
        &mut self,
        id: OpId,
        outcome: Result<Outcome, Failure>,
        was_retried: bool,
    ) {
        let Some(op) = self.ops.get_mut(&id) else { return };
        let Some(number) = op.change_number() else { return };
        let key = op.lease();
        let lease = &mut self.leases[key];
        lease.answered(number, false);
        match op.change_answered(outcome) {
            ChangeAnswered::Upgraded { former, grant } => {
                let is_current = lease.upgraded(&mut self.cx, op, former, &grant);
                if op.is_releasing() {
                    self.end_change(id, Ok(()));
                } else if is_current && !was_retried {
                    self.report_upgrade(id);
                } else {
                    self.leases.renew_soon(&mut self.cx, key);
                }
            }
            ChangeAnswered::Done(Err(failure)) if failure.code == ErrorCode::LEASE_DEAD => {
                self.end_lease(key, LossCause::LeaseDead);
            }
            ChangeAnswered::Done(result) => {
                // The hold has ended without this client's knowledge, so it reads again what it holds.
                if result.as_ref().is_err_and(|failure| failure.code == ErrorCode::NOT_OWNER) {
                    lease.doubt(&mut self.cx);
                }
                self.end_change(id, result);
            }
        }
    }

    /// Tells the holder that its upgraded hold is current.
    pub(super) fn report_upgrade(&mut self, id: OpId) {
        let op = &self.ops[&id];
        self.leases[op.lease()].upgrade_verified(id);
        op.upgrade_verified();
        self.end_change(id, Ok(()));
    }

    #[inline]
    pub(super) fn release_answered(
        &mut self,
        id: OpId,
        outcome: Result<Outcome, Failure>,
        was_retried: bool,
    ) {
        let Some(op) = self.ops.get(&id) else { return };
        let (key, own_lease) = (op.lease(), op.own_lease());
        let mut is_lease_closing = false;
        if own_lease.is_none()
            && let Some((lease, number)) = self.leases.get_mut(key).zip(op.release_number())
        {
            lease.answered(number, false);
            is_lease_closing = lease.close_exchange().is_some();
        }
        let answer = op.release_answered(self.cx.now, outcome, was_retried, is_lease_closing);
        if answer.is_unconfirmed
            && let (Some(own), Err(failure)) = (own_lease, &answer.result)
        {
            self.sharing.sessions.end_is_unconfirmed(&self.leases[own], failure.clone());
        }
        self.end_release(id, answer.result);
        if answer.found_lease_dead && own_lease.is_none() {
            self.end_lease(key, LossCause::LeaseDead);
        }
    }
}
