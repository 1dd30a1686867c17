//! Patient acquires: their limit bounds the call, and until then they outlast outages and pauses.
//!
//! A patient acquire has no deadline before its limit. If its lease ends before a hold was reported,
//! it is removed like any other acquire, and then starts again under the same id and with the same
//! limit. The caller notices nothing but a new position in the queue.
//!
//! Invariants:
//! - A hold that was reported is never acquired again: its loss is reported.
//! - An acquire starts again from its timer, never while its old lease is being ended.
//! - The old lease is closed as soon as the cluster answers, because it may still be in the queue.

use std::time::Duration;

use leasehold_protocol::error::{ErrorClass, ErrorCode};

use super::acquire::{AcquireRequest, NO_LEASE, Op, Wait};
use super::cell::LossCause;
use super::transport::Exchange;
use super::{Core, LeaseKey, OpId, Timer};
use crate::error::Failure;

/// How long the cluster has after the limit to confirm the end of the wait, or the grant of a free key.
pub(crate) const LAST_ANSWER: Duration = Duration::from_secs(1);

/// What a waiting acquire outlasts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Patience {
    /// It fails when its lease ends, or when the cluster does not answer within the call timeout.
    None,
    /// The same, but it queues again if its lease ended while the cluster was available.
    Pauses,
    /// See the module.
    Full,
}

impl Op {
    /// Whether only its limit ends its wait.
    pub(super) fn is_patient(&self) -> bool {
        self.options.patience == Patience::Full && !self.tries_once()
    }
}

impl Core {
    /// Prepares the acquires of a lease for its end. Returns whether the lease must be closed however
    /// long that takes: a restarted cluster revives it, and would grant it keys that nobody takes.
    pub(super) fn prepare_waits(&mut self, key: LeaseKey, cause: LossCause) -> bool {
        let Some(lease) = self.leases.get(&key) else { return false };
        let is_outage = cause == LossCause::Expired && lease.cell.is_cut_off();
        let mut must_close = false;
        for id in lease.pending.iter().chain(lease.verifying.iter()).chain(lease.releasing.iter()) {
            let Some(op) = self.ops.get_mut(id).filter(|op| op.cell.is_none()) else { continue };
            if is_outage && op.options.patience == Patience::Pauses {
                op.options.patience = Patience::None;
            }
            must_close |= op.options.patience != Patience::None;
        }
        must_close
    }

    /// Handles the end of an acquire's lease if the acquire outlasts it. Otherwise returns false.
    pub(super) fn outlast(&mut self, id: OpId, cause: LossCause) -> bool {
        let Some(op) = self.ops.get(&id) else { return false };
        let waits = !op.tries_once() && !op.abandoned && op.cell.is_none();
        let is_accident = matches!(cause, LossCause::Expired | LossCause::LeaseDead);
        if op.options.patience == Patience::None || !waits || !is_accident {
            return false;
        }
        if self.now >= op.wait_until {
            self.finish_op(id, Failure::of(ErrorCode::TIMED_OUT));
            return true;
        }
        self.restart(id);
        true
    }

    /// Removes an acquire, and starts it again from its timer, with the same id and limit.
    pub(super) fn restart(&mut self, id: OpId) -> &mut Op {
        let op = &self.ops[&id];
        let request = AcquireRequest {
            // A side session may be closed by then.
            session: self.parent_of(op.session).unwrap_or(op.session),
            key: op.key.clone(),
            more: op.more.clone(),
            value: op.value.clone(),
            wait: op.wait,
            own: None,
            options: op.options,
        };
        let mut again = self.new_op(request, op.own);
        again.timeline = op.timeline;
        if op.wait != Wait::Unlimited {
            (again.wait_until, again.deadline) = (op.wait_until, op.deadline);
        }
        self.remove_op(id);
        self.ops.insert(id, Box::new(again));
        self.timers.set(Timer::Op(id), self.now);
        self.ops.get_mut(&id).expect("just inserted")
    }

    /// Gives a restarted acquire to the present lease of its session, or of a side session.
    pub(super) fn start_again(&mut self, id: OpId) {
        let op = &self.ops[&id];
        assert_eq!(op.lease, NO_LEASE, "it has left its old lease");
        let session = op.session;
        if self.sessions.get(&session).is_none_or(|session| session.closing) {
            let failure = Failure::new(ErrorCode::LEASE_LOST, "the session was closed");
            return self.finish_op(id, failure);
        }
        let shard = self.shard_of(&op.key).expect("the shards are known since the acquire began");
        let side = if op.options.reentrant {
            Some(self.session_for(op, shard))
        } else if op.aside.is_moving {
            self.find_side_session(id, shard)
        } else {
            None
        };
        let op = self.ops.get_mut(&id).expect("looked up above");
        op.aside.is_moving = false;
        op.session = side.unwrap_or(session);
        self.enter_line(side.unwrap_or(session), shard, id);
    }

    /// Handles the limit of a patient acquire, and then the end of the time for a last answer.
    pub(super) fn limit_due(&mut self, id: OpId) {
        let op = &self.ops[&id];
        let lease = self.leases.get(&op.lease);
        let awaited = op.exchange.or(lease.and_then(|lease| lease.opening));
        let exchange = awaited.and_then(|id| self.exchange(id));
        let is_queued = exchange.is_some_and(Exchange::is_queued);
        let last = exchange.filter(|_| !is_queued).and_then(Exchange::last_failure);
        let is_outage = last
            .is_some_and(|last| matches!(last.code, ErrorCode::NO_QUORUM | ErrorCode::UNREACHABLE));
        // A short wait may have failed at one node only, so it gets the time to ask another.
        let is_long = matches!(op.wait, Wait::For(wait) if wait >= LAST_ANSWER);
        if !(op.has_waited_enough() || is_outage && is_long || self.is_kept_out(awaited)) {
            let deadline = self.now.after(LAST_ANSWER.min(self.timing.call));
            self.ops.get_mut(&id).expect("looked up above").deadline = deadline;
            return self.end_wait(id);
        }
        let verdict = if is_queued && lease.is_some_and(|lease| !lease.cell.is_cut_off()) {
            // The cluster is merely slow to confirm the cancel.
            Failure::of(ErrorCode::TIMED_OUT)
        } else if exchange.is_some_and(Exchange::is_unsent) {
            self.verdict(awaited)
        } else if op.number.is_none() && exchange.is_some() {
            // Only its lease was asked for, so the acquire had no effect.
            let cause = last.filter(|last| last.class() == ErrorClass::Retryable);
            let cause = self.transport.credential_refusal().or(cause).cloned();
            cause.unwrap_or_else(|| Failure::unreachable("no node has answered within the limit"))
        } else {
            self.acquire_verdict(id)
        };
        self.give_up(id, Some(verdict));
    }
}
