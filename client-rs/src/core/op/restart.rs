//! What becomes of an acquire that cannot go on under its lease.
//!
//! It fails, moves to the session's next lease, or *restarts*: it is removed like any other acquire, and starts again
//! under the same id and with the same limit. The caller notices nothing but a new position in the queue.
//!
//! Invariants:
//! - A hold that was reported is never acquired again: its loss is reported.
//! - The old lease of a patient acquire is closed as soon as the cluster answers, because it may still be in the queue.

use leasehold_protocol::command::OwnLease;
use leasehold_protocol::error::ErrorCode;

use super::phase::Phase;
use super::state::Op;
use super::waiting::{Requeue, Ticket};
use crate::clock::BootTime;
use crate::core::cell::LossCause;
use crate::core::context::Context;
use crate::core::ids::SessionId;
use crate::core::options::{AcquireRequest, Patience};
use crate::core::transport::ExchangeId;
use crate::error::Failure;

/// What must be done with an acquire that has not got its lock. An `unanswered` request must be withdrawn.
#[derive(Debug)]
pub(crate) enum Setback {
    Fail(Failure),
    Restart(Restart),
    /// Give it the next lease of its session.
    Move {
        unanswered: Option<ExchangeId>,
    },
    /// Its timer sends it again.
    Pause {
        unanswered: Option<ExchangeId>,
    },
}

/// Why an acquire restarts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Restart {
    /// It has lost its lease, or can enter a hold of another session.
    Unchanged,
    /// The cluster has refused its minimum hold as a TTL. It asks again, with the session's TTL as its validity.
    AsLongHold,
    /// It has left the cluster's queue to make way for others, and looks for a side session.
    Requeue,
    /// The cluster has refused its side session, so it returns to its own.
    SideRefused,
}

impl Op {
    /// Returns the op that replaces this one.
    pub(crate) fn restarted(
        &self,
        cx: &mut Context,
        session: SessionId,
        why: Restart,
    ) -> Box<Self> {
        let request = AcquireRequest {
            session,
            key: self.key.clone(),
            more: self.more.clone(),
            value: self.value.clone(),
            wait: self.wait.limit,
            own: None,
            options: self.options,
        };
        let mut again = Self::new(cx, self.id, request, self.own, self.shard);
        again.wait.timeline = self.wait.timeline;
        if !self.wait.is_unlimited() {
            (again.wait.until, again.wait.deadline) = (self.wait.until, self.wait.deadline);
        }
        let requeue = self.wait.requeue;
        match why {
            Restart::Unchanged => {}
            Restart::AsLongHold => {
                again.own =
                    self.own.map(|own| OwnLease { ttl_ms: own.ttl_ms | OwnLease::MIN_HOLD, ..own });
            }
            Restart::Requeue => {
                again.wait.requeue = Requeue {
                    check_at: BootTime::NEVER,
                    is_moving: true,
                    first_at: requeue.first_at.or(Some(cx.now)),
                    refusals: requeue.refusals,
                    new_ticket: Some(Ticket(cx.fresh_id())),
                };
            }
            Restart::SideRefused => {
                again.wait.requeue = Requeue { refusals: requeue.refusals + 1, ..requeue };
            }
        }
        again
    }

    /// Prepares it for the end of its lease. Returns whether that lease must be closed however long it takes:
    /// a restarted cluster revives the lease, and would grant it keys that nobody takes.
    pub(crate) fn lease_is_ending(&mut self, is_outage: bool) -> bool {
        if self.cell().is_some() {
            return false;
        }
        if is_outage && self.options.patience == Patience::Pauses {
            self.options.patience = Patience::None;
        }
        self.options.patience != Patience::None
    }

    /// Returns how it goes on, if its patience covers this end of its lease.
    pub(crate) fn patience_after(&self, now: BootTime, cause: LossCause) -> Option<Setback> {
        let is_accident = matches!(cause, LossCause::Expired | LossCause::LeaseDead);
        let waits = self.is_awaited() && !self.tries_once();
        if self.options.patience == Patience::None || !waits || !is_accident {
            return None;
        }
        Some(if now < self.wait.until {
            Setback::Restart(Restart::Unchanged)
        } else {
            Setback::Fail(Failure::of(ErrorCode::TIMED_OUT))
        })
    }

    /// Handles the end of its lease before a grant. Without patience, it moves to a new lease at most once
    /// after it was sent, and only if the cluster never admitted it.
    pub(crate) fn lease_ended(
        &mut self,
        cx: &Context,
        cause: LossCause,
        is_session_open: bool,
    ) -> Setback {
        if let Some(setback) = self.patience_after(cx.now, cause) {
            return setback;
        }
        let is_safe_to_resend = match &self.phase {
            Phase::InLocalQueue { .. } | Phase::Ready | Phase::Pausing { .. } => true,
            // With a lease of its own it may have been granted, and would then wait for its own hold.
            Phase::Sent(attempt) => self.own.is_none() || attempt.found_lease_dead,
            _ => false,
        };
        let is_fresh = !self.has_queued() && !self.wait.has_moved && !self.wait.is_abandoned;
        if is_safe_to_resend && is_fresh && is_session_open && cause != LossCause::SessionClosed {
            if self.is_sent() {
                self.wait.has_moved = true;
            } else {
                self.wait.set_unlimited_deadline(cx.call_deadline());
            }
            return Setback::Move { unanswered: self.exchange() };
        }
        Setback::Fail(match (cause, cx.transport.credential_refusal()) {
            (LossCause::SessionClosed, _) => Failure::session_closed(),
            (LossCause::Expired, Some(refusal)) => refusal.clone(),
            _ => Failure::of(ErrorCode::LEASE_LOST),
        })
    }

    /// Prepares an acquire that was not sent for another member of its pool. It keeps its limit.
    pub(crate) fn change_member(&mut self, cx: &Context) {
        assert!(!self.is_sent(), "its number belongs to its lease");
        self.wait.set_unlimited_deadline(cx.call_deadline());
    }
}

impl Failure {
    /// The error of an acquire whose session was closed while it waited.
    pub(crate) fn session_closed() -> Self {
        Self::new(ErrorCode::LEASE_LOST, "the session was closed")
    }
}
