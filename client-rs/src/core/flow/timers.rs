//! What each timer does.

use leasehold_protocol::error::ErrorCode;

use super::state::Core;
use crate::core::cell::LossCause;
use crate::core::context::{Call, Timer};
use crate::core::event::Event;
use crate::core::ids::{CallId, CohortId, LeaseKey, OpId, SessionId};
use crate::core::key::Key;
use crate::core::lease::Lease;
use crate::core::op::{Due, IfGranted, Obstruction, WaitEnded};
use crate::core::sharing::{CohortDue, Departure, MOVES_MAX, Stranded};
use crate::error::Failure;

impl Core {
    pub(super) fn timer_due(&mut self, timer: Timer) {
        match timer {
            Timer::Lease(lease) => self.lease_due(lease),
            Timer::Batch(batch) => {
                for lease in self.leases.batch_due(&mut self.cx, batch) {
                    self.lease_due(lease);
                }
            }
            Timer::Op(op) => self.op_due(op),
            Timer::Session(session) => self.session_due(session),
            Timer::Cohort(cohort) => self.cohort_due(cohort),
            Timer::Call(call) => self.call_due(call),
            Timer::Watch(watch) => {
                if let Some(watch) = self.watches.get_mut(watch) {
                    watch.timer_due(&mut self.cx);
                }
            }
        }
    }

    fn lease_due(&mut self, key: LeaseKey) {
        if self.leases.get(key).is_some_and(|lease| lease.has_run_out(&self.cx)) {
            return self.end_lease(key, LossCause::Expired);
        }
        while let Some(id) = self.leases.get_mut(key).and_then(|it| it.pop_capped(self.cx.now)) {
            self.lose_hold(id, LossCause::Forced);
        }
        self.leases.timer_done(&mut self.cx, &self.ops, key);
    }

    fn op_due(&mut self, id: OpId) {
        let Some(op) = self.ops.get_mut(&id) else { return };
        let lease = self.leases.get(op.lease());
        match op.timer_due(&mut self.cx, lease.map_or_default(Lease::status)) {
            Due::Nothing => {}
            Due::StartAgain => self.start_again(id),
            Due::CheckRequeue => self.check_requeue(id),
            Due::Send => self.send_acquire(id),
            Due::TakeTurns => self.take_turns(id),
            Due::EndWait => self.end_wait(id),
            Due::Fail(failure) => self.fail(id, failure),
            Due::GiveUp(verdict) => self.give_up(id, Some(verdict)),
            Due::Release => {
                if op.release_due(&mut self.cx, lease.and_then(Lease::close_exchange)) {
                    self.send_release(id);
                }
            }
        }
    }

    /// Gives a restarted acquire to the present lease of its session, or of a side session.
    fn start_again(&mut self, id: OpId) {
        let op = &self.ops[&id];
        if !self.sharing.sessions.is_open(op.session()) {
            return self.fail(id, Failure::session_closed());
        }
        let shard = self.cx.known_shard_of(op.key());
        let session = self.sharing.session_after_restart(&mut self.cx, &self.ops, op, shard);
        self.ops[&id].end_move();
        self.enter(id, session, shard);
    }

    /// Cancels the wait of an acquire if it could be part of a deadlock. It restarts when that has succeeded.
    fn check_requeue(&mut self, id: OpId) {
        let found = self.sharing.obstruction(&self.ops, &self.leases, &self.ops[&id]);
        self.ops[&id].requeue_checked(&mut self.cx, found);
        if found == Obstruction::Deadlock {
            self.start_cancel(id, IfGranted::Keep);
        }
    }

    fn end_wait(&mut self, id: OpId) {
        while self.overtime.front().is_some_and(|first| !self.awaits_room_in_overtime(*first)) {
            self.overtime.pop_front();
        }
        if self.awaits_room_in_overtime(id) {
            self.overtime.push_back(id);
        }
        match self.ops[&id].wait_ended(&self.cx) {
            WaitEnded::Overtime => {}
            WaitEnded::Cancel => self.start_cancel(id, IfGranted::Keep),
            WaitEnded::TakeTurns => self.take_turns(id),
            WaitEnded::TimeOut => self.fail(id, Failure::of(ErrorCode::TIMED_OUT)),
        }
    }

    pub(super) fn awaits_room_in_overtime(&self, id: OpId) -> bool {
        let op = self.ops.get(&id);
        op.is_some_and(|op| op.awaits_room_in_overtime(&self.cx, self.lease_status(op)))
    }

    /// Closes a side session that is idle, or ends the wait for a close that was not confirmed in time.
    fn session_due(&mut self, id: SessionId) {
        let Some(parent) = self.sharing.sessions.parent_of(id) else {
            let failure = Failure::of(ErrorCode::DEADLINE);
            return self.sharing.sessions.report_close(&mut self.cx, id, Err(failure));
        };
        if self.sharing.take_if_idle(&self.leases, parent, id) {
            self.close_dependent(id);
        }
    }

    /// Answers a requested renewal or change that was not acknowledged in time.
    fn call_due(&mut self, call: CallId) {
        match self.cx.calls.remove(&call) {
            Some(Call::Renew { lease }) => self.leases.ask_due(&mut self.cx, lease, call),
            Some(Call::Change { op }) => {
                let verdict = self.ops.get(&op).and_then(|op| op.change_verdict(&self.cx, call));
                let text = "an earlier change of the hold has no answer yet";
                let result = Err(verdict.unwrap_or_else(|| Failure::new(ErrorCode::BUSY, text)));
                self.cx.events.push_back(Event::Changed { call, result });
            }
            Some(Call::Request(_) | Call::UnclearChange(_)) | None => {}
        }
    }

    /// Moves acquires between the members of a pool, and closes the members that are idle.
    fn cohort_due(&mut self, cohort: CohortId) {
        let CohortDue { keys, is_refused } = self.lender().timer_due(cohort);
        for key in keys {
            if is_refused {
                self.gather_stranded(cohort, &key);
            }
            self.empty_lobby(cohort, &key);
        }
        for member in self.lender().take_idle(cohort) {
            self.close_dependent(member);
        }
        self.lender().timer_done(cohort);
    }

    fn gather_stranded(&mut self, cohort: CohortId, key: &Key) {
        let Some(Stranded { tries, waits }) = self.lender().stranded(cohort, key) else { return };
        for id in tries {
            if let Some(member) = self.lender().member_for_try(cohort, key, id) {
                self.move_to_member(cohort, id, member);
            }
        }
        let Some(lobby) = self.lender().gather(cohort, key, &waits) else { return };
        for id in waits {
            self.move_to_member(cohort, id, lobby);
        }
    }

    fn empty_lobby(&mut self, cohort: CohortId, key: &Key) {
        for _ in 0..MOVES_MAX {
            let departure = self.lender().next_departure(cohort, key);
            let Some(Departure { ops, member, takes_lobby }) = departure else { return };
            for id in ops {
                self.move_to_member(cohort, id, member);
            }
            if takes_lobby {
                self.lender().set_lobby(cohort, key, member);
            }
        }
    }

    /// Moves an acquire to another member of its pool, unless it has been sent meanwhile.
    fn move_to_member(&mut self, cohort: CohortId, id: OpId, member: SessionId) {
        let may_move = self.ops.get(&id).is_some_and(|op| !op.is_sent() && op.session() != member);
        let Some(mut op) = may_move.then(|| self.ops.remove(&id)).flatten() else { return };
        self.leases[op.lease()].remove_unsent(id);
        self.leave_queues(&op);
        self.forget_if_needless(op.lease());
        self.lender().op_moved(cohort, &op);
        op.change_member(&self.cx);
        let shard = self.cx.known_shard_of(op.key());
        self.ops.insert(id, op);
        self.enter(id, member, shard);
    }
}
