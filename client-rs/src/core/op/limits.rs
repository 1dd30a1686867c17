//! The time limits of an acquire: what its timer does, and which error its caller gets.
//!
//! An acquire has a *limit*, after which it is cancelled, and a *deadline*, which guards against a cluster that does not
//! answer. So for an acquire without a limit, the deadline moves on while the cluster answers the acquires ahead of it.
//! A *patient* acquire has no deadline before its limit.
//!
//! An acquire whose limit ends while it waits for room is in *overtime*: it still gets one attempt, so that a short
//! limit can win a free key. A refusal ends the overtime, because no turn would come soon.

use std::time::Duration;

use leasehold_protocol::error::{ErrorClass, ErrorCode};

use super::phase::Phase;
use super::state::Op;
use crate::clock::BootTime;
use crate::core::context::Context;
use crate::core::options::Wait;
use crate::core::transport::{Class, Exchange, ExchangeId};
use crate::error::Failure;

/// How long the cluster has after the limit to confirm the end of the wait, or the grant of a free key.
pub(crate) const LAST_ANSWER: Duration = Duration::from_secs(1);
/// An acquire that has waited is sent only if it has this share of the call timeout left. In a long queue,
/// every acquire would otherwise be sent just before its deadline, and none would succeed.
const LAST_SHARE: u32 = 20;
/// At most this, because a patient acquire has only a second after its limit.
const LAST_MAX: Duration = Duration::from_millis(500);

/// What a waiting op must know about its session's lease. The default stands for none.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct LeaseStatus {
    pub(crate) is_open: bool,
    /// The request that opens it.
    pub(crate) opening: Option<ExchangeId>,
    pub(crate) is_window_full: bool,
    /// Whether its renewals find the cluster unavailable.
    pub(crate) is_cut_off: bool,
}

/// What must be done when an op's timer has fired.
#[derive(Debug)]
pub(crate) enum Due {
    Nothing,
    /// Give it a session and a lease.
    StartAgain,
    /// Find out whether it is part of a deadlock, and call `requeue_checked`.
    CheckRequeue,
    Send,
    /// Let its local queue look at it again.
    TakeTurns,
    /// Its limit has ended. `wait_ended` says what follows.
    EndWait,
    /// Nothing of it is in the cluster.
    Fail(Failure),
    GiveUp(Failure),
    /// See `release_due`.
    Release,
}

/// What must be done with an acquire whose limit has ended.
#[derive(Debug)]
pub(crate) enum WaitEnded {
    /// It gets one attempt, and is cancelled if that is queued or refused.
    Overtime,
    Cancel,
    /// Its local queue refuses it, unless a release is about to make room.
    TakeTurns,
    TimeOut,
}

impl Op {
    pub(crate) fn timer_due(&mut self, cx: &mut Context, lease: LeaseStatus) -> Due {
        match self.phase {
            Phase::Releasing(..) => Due::Release,
            Phase::Unassigned => Due::StartAgain,
            _ if self.wait.requeue.check_at <= cx.now => Due::CheckRequeue,
            Phase::Pausing { until } if until <= cx.now && cx.now < self.wait.until => {
                self.phase = Phase::Ready;
                self.wait.set_unlimited_deadline(cx.call_deadline());
                self.arm(cx);
                Due::Send
            }
            Phase::Pausing { .. } => Due::Fail(Failure::of(ErrorCode::TIMED_OUT)),
            _ if self.is_patient() => self.patience_due(cx, lease),
            // The lease has been opened since the acquire was added.
            Phase::InLocalQueue { .. } if self.wait.is_unlimited() && lease.is_open => {
                Due::TakeTurns
            }
            _ => self.deadline_due(cx, lease),
        }
    }

    fn deadline_due(&mut self, cx: &mut Context, lease: LeaseStatus) -> Due {
        let later_deadline = self.backlog_moved_at(cx, lease).map(|at| at.after(cx.timing.call));
        if let Some(deadline) = later_deadline
            && self.wait.is_unlimited()
            && cx.now < deadline
        {
            self.wait.deadline = deadline;
            self.arm(cx);
            return Due::Nothing;
        }
        if cx.now >= self.wait.deadline || cx.is_kept_out(self.exchange().or(lease.opening)) {
            return Due::GiveUp(self.verdict(cx, lease));
        }
        self.end_wait(cx)
    }

    /// Handles the limit of a patient acquire, and then the end of the time for a last answer.
    fn patience_due(&mut self, cx: &mut Context, lease: LeaseStatus) -> Due {
        let awaited = self.exchange().or(lease.opening);
        let exchange = cx.exchange(awaited);
        let is_queued = exchange.is_some_and(Exchange::is_queued);
        let last = exchange.filter(|_| !is_queued).and_then(Exchange::last_failure);
        let is_outage = last
            .is_some_and(|last| matches!(last.code, ErrorCode::NO_QUORUM | ErrorCode::UNREACHABLE));
        // A short wait may have failed at one node only, so it gets the time to ask another.
        let is_long = matches!(self.wait.limit, Wait::For(wait) if wait >= LAST_ANSWER);
        let is_hopeless = self.wait.has_expired || is_outage && is_long || cx.is_kept_out(awaited);
        if !is_hopeless {
            self.wait.deadline = cx.now.after(LAST_ANSWER.min(cx.timing.call));
            return self.end_wait(cx);
        }
        Due::GiveUp(if is_queued && !lease.is_cut_off {
            // The cluster is merely slow to confirm the cancel.
            Failure::of(ErrorCode::TIMED_OUT)
        } else if exchange.is_some_and(Exchange::is_unsent) {
            cx.verdict(awaited)
        } else if !self.is_sent() && exchange.is_some() {
            // Only its lease was asked for, so the acquire had no effect.
            let cause = last.filter(|last| last.class() == ErrorClass::Retryable);
            let cause = cx.transport.credential_refusal().or(cause).cloned();
            cause.unwrap_or_else(|| Failure::unreachable("no node has answered within the limit"))
        } else {
            self.verdict(cx, lease)
        })
    }

    /// From now on, its outcome is awaited until its deadline.
    fn end_wait(&mut self, cx: &mut Context) -> Due {
        self.wait.has_expired = true;
        self.arm(cx);
        Due::EndWait
    }

    pub(crate) fn wait_ended(&self, cx: &Context) -> WaitEnded {
        match self.phase {
            Phase::InLocalQueue { .. } => WaitEnded::TakeTurns,
            // It has left the cluster's queue, and was not sent again yet.
            Phase::Ready if self.has_queued() => WaitEnded::TimeOut,
            Phase::Ready => WaitEnded::Overtime,
            _ if self.is_in_backlog(cx) => WaitEnded::Overtime,
            _ => WaitEnded::Cancel,
        }
    }

    /// Returns the error for an acquire without an outcome in time.
    fn verdict(&self, cx: &Context, lease: LeaseStatus) -> Failure {
        if self.is_sent() {
            return match (self.exchange(), cx.transport.all_refused()) {
                (exchange @ Some(_), _) => cx.verdict(exchange),
                // No node accepts the renewal of a hold that is being taken over.
                (None, Some(refusal)) if self.was_taken_over() => refusal.clone(),
                (None, _) => Failure::of(ErrorCode::DEADLINE),
            };
        }
        if lease.opening.is_some() {
            return cx.verdict(lease.opening);
        }
        let text = match self.phase {
            Phase::InLocalQueue { .. } => {
                "an earlier release or cancel of this key has no answer yet"
            }
            _ => "the session has too many requests open",
        };
        Failure::new(ErrorCode::BUSY, text)
    }

    /// Whether its grant must be given back. A key that was free counts even if the answer takes longer than a
    /// short limit.
    pub(crate) fn is_too_late(&self, now: BootTime) -> bool {
        let overtime = if self.has_queued() { Duration::ZERO } else { LAST_ANSWER };
        now > self.wait.until && now.since(self.wait.until) > overtime
    }

    /// Whether it has its number, but waits in the transport's backlog for its first attempt.
    pub(super) fn is_in_backlog(&self, cx: &Context) -> bool {
        cx.exchange(self.exchange()).is_some_and(Exchange::is_unsent)
    }

    /// Returns when the requests ahead of it last moved, if it waits for room in the backlog or in its lease's window.
    fn backlog_moved_at(&self, cx: &Context, lease: LeaseStatus) -> Option<BootTime> {
        let waits_for_room = match self.exchange().or(lease.opening) {
            awaited @ Some(_) => cx.exchange(awaited)?.is_backlogged(),
            None => !self.is_sent() && lease.is_window_full,
        };
        let class = if lease.opening.is_some() { Class::Setup } else { Class::Blocking };
        waits_for_room.then(|| cx.transport.queue_moved_at(self.shard, class))
    }

    /// Whether its limit has ended, and nothing is ending the acquire yet.
    pub(crate) fn is_in_overtime(&self) -> bool {
        let is_open = !self.wait.is_abandoned && !self.is_leaving() && !self.is_granted();
        is_open && self.wait.has_expired && matches!(self.wait.limit, Wait::For(_))
    }

    pub(crate) fn awaits_room_in_overtime(&self, cx: &Context, lease: LeaseStatus) -> bool {
        let is_untried = self.wait.timeline.sends == 0;
        self.is_in_overtime() && is_untried && self.backlog_moved_at(cx, lease).is_some()
    }

    /// Ensures that an acquire which is about to be sent has time for its answer.
    #[inline]
    pub(crate) fn check_time_left(&mut self, cx: &mut Context) -> Result<(), Failure> {
        let wait = &mut self.wait;
        if wait.timeline.sends > 0 || wait.begun == cx.now {
            return Ok(());
        }
        let call = cx.timing.call;
        let needed = if wait.is_unlimited() { call / 2 } else { (call / LAST_SHARE).min(LAST_MAX) };
        if wait.deadline >= cx.now.after(needed) {
            return Ok(());
        }
        let moved_at = cx.transport.queue_moved_at(self.shard, Class::Blocking);
        let has_waited = wait.begun < moved_at;
        if has_waited && !wait.is_unlimited() {
            return Err(cx.transport.queue_failure(self.shard, Class::Blocking));
        }
        if has_waited && !wait.is_abandoned {
            wait.deadline = wait.deadline.max(moved_at.after(call));
            self.arm(cx);
        }
        Ok(())
    }

    /// Handles a cluster that grants nothing yet. The request is repeated after `pause`. An acquire
    /// without a limit waits for as long as that takes.
    pub(crate) fn kept_out(&mut self, cx: &mut Context, pause: Duration) {
        let has_deadline = self.wait.deadline != BootTime::NEVER;
        if self.wait.is_unlimited() && !self.wait.is_abandoned && has_deadline {
            self.wait.deadline = cx.now.after(pause).after(cx.timing.call);
            self.arm(cx);
        }
    }
}
