//! The transitions from the call to the grant.
//!
//! A grant is reported at once if its version follows directly on the known one and the session's
//! lease is still valid: then the hold cannot have ended, however long ago it was granted
//! (docs/contributing/PROOFS.md#a-grant-after-a-wait). Any other grant is reported when a
//! renewal has shown that it is current.
//!
//! A forced hold ends for its client before it ends in the cluster. Until then it is a *leftover*, and the cluster
//! refuses its lease another hold of the key, and a place in its queue. So an acquire that may wait pauses, and is sent
//! again under a new number. Releasing the leftover would be quicker, but would skip its lock-delay and report it as
//! released.

use std::time::Duration;

use leasehold_protocol::command::{Caller, Command, OwnLease};
use leasehold_protocol::error::{ErrorClass, ErrorCode};
use leasehold_protocol::ids::{Number, ShardId};
use leasehold_protocol::outcome::{Grant, Outcome};

use super::phase::{Attempt, Hold, IfGranted, Phase};
use super::restart::{Restart, Setback};
use super::state::Op;
use crate::clock::BootTime;
use crate::core::cell::LossCause;
use crate::core::context::{Context, Timer};
use crate::core::ids::{LeaseKey, SessionId};
use crate::core::key::Key;
use crate::core::options::Wait;
use crate::core::owner::Owner;
use crate::core::transport::ExchangeId;
use crate::error::{Failure, unexpected_reply};

/// A leftover usually ends within 200 ms. After a change of leader it can take a whole TTL, so
/// the pauses grow with the time that the acquire has waited.
const PAUSE_MIN: Duration = Duration::from_millis(20);
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// What must be done with the answer to an acquire.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Answered {
    /// Pass it to `take_outcome`.
    Final,
    /// Another copy may still be granted, and only a cancel can tell.
    Cancel,
    /// A node has cancelled this number in the client's name. Send the acquire again, after a renewal.
    ///
    /// Nodes do that to the waits of a credential that they no longer accept, and of a session that an operator
    /// has ended. The renewal tells these apart.
    Evicted(Number),
}

/// What the final outcome of an acquire calls for.
#[derive(Debug)]
pub(crate) enum Concluded {
    /// Add the hold to its lease, withdraw the `unanswered` request, and call `after_grant`.
    Granted {
        unanswered: Option<ExchangeId>,
    },
    LeaseDead,
    Setback(Setback),
}

/// What must be done with a new hold.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Granted {
    Report,
    /// Report it when a renewal has shown that it is current.
    Verify,
    /// Nobody wants it, and its cancel releases it. Count it as a release of its lease.
    LeaveToCancel,
    /// Nobody wants it.
    Release,
}

impl Op {
    /// Puts it under a lease. Its local queues then decide whether it waits, or is sent.
    #[inline]
    pub(crate) fn enter(&mut self, session: SessionId, lease: LeaseKey, shard: ShardId) {
        assert!(!self.is_granted(), "a hold keeps its lease");
        (self.session, self.lease, self.shard) = (session, lease, shard);
        self.phase = Phase::Ready;
        // A leftover concerns only the lease that the acquire had before.
        self.wait.leftover_since = None;
    }

    /// Sets its timer, once it has entered a lease and its local queues.
    pub(crate) fn entered(&self, cx: &mut Context) {
        self.arm(cx);
    }

    /// Makes it wait for another acquire of its session.
    ///
    /// Without a limit it waits as long as the lease lives. But until that is open its deadline runs, so that a
    /// local queue fails as a whole if the cluster cannot be reached, and not one acquire after the other.
    pub(crate) fn wait_locally(&mut self, cx: &mut Context, key: Key, is_lease_open: bool) {
        self.phase = Phase::InLocalQueue { key };
        self.wait.timeline.queued(cx.now);
        if self.wait.is_unlimited() && is_lease_open {
            self.wait.deadline = BootTime::NEVER;
            self.arm(cx);
        }
    }

    /// Notes that it has its turn at all its keys. From now on it waits for the cluster's answer only.
    #[inline]
    pub(crate) fn has_turn(&mut self, cx: &mut Context, is_lease_open: bool) {
        self.phase = Phase::Ready;
        if self.wait.is_unlimited() && is_lease_open {
            self.wait.deadline = cx.call_deadline();
            self.arm(cx);
        }
    }

    #[inline]
    pub(crate) fn send(&mut self, cx: &mut Context, number: Number) {
        assert!(self.is_ready(), "an acquire has one number at a time");
        let exchange = Some(cx.submit(Owner::Acquire(self.id), self.shard));
        self.phase =
            Phase::Sent(Attempt { number, exchange, refusal: None, found_lease_dead: false });
    }

    #[inline]
    pub(crate) fn acquire_command(&self, cx: &mut Context, caller: Caller) -> Command {
        // The server's limit is later than ours, and the same in each retry.
        let wait_ms = match self.wait.limit {
            Wait::Try => 0,
            Wait::Unlimited => u32::MAX,
            Wait::For(wait) => {
                let backstop = (wait + cx.timing.call).as_millis();
                u32::try_from(backstop).unwrap_or(u32::MAX).clamp(1, u32::MAX - 1)
            }
        };
        let key = cx.spare_key.copy(&self.key);
        self.options.command(caller, (key, &self.more), self.own, &self.value, wait_ms)
    }

    /// Notes that the cluster has queued it, and returns under which number.
    pub(crate) fn queued(&mut self, cx: &mut Context) -> Option<Number> {
        let number = self.phase.attempt()?.number;
        self.phase.advance(|phase| match phase {
            Phase::Sent(attempt) => Phase::Queued(attempt),
            queued_or_cancelling => queued_or_cancelling,
        });
        self.wait.queued_as = Some(number);
        self.wait.timeline.queued(cx.now);
        if self.wait.is_unlimited() {
            self.wait.deadline = BootTime::NEVER;
            cx.timers.cancel(Timer::Op(self.id));
        }
        Some(number)
    }

    /// Takes the answer to its acquire. With `is_open`, another copy may still be executed.
    #[inline]
    pub(crate) fn answered(
        &mut self,
        outcome: &Result<Outcome, Failure>,
        is_open: bool,
    ) -> Answered {
        let code = match outcome {
            Ok(Outcome::Cancelled { .. }) => Some(ErrorCode::CANCELLED),
            Ok(Outcome::Refused { code, .. }) => Some(*code),
            _ => None,
        };
        match (&self.phase, code) {
            (Phase::Sent(attempt) | Phase::Queued(attempt), Some(ErrorCode::CANCELLED))
            // If this client has missed a node's cancel, its own floor makes the cluster forget the acquire.
            | (Phase::Queued(attempt), Some(ErrorCode::NUMBER_BELOW_FLOOR)) => {
                let number = attempt.number;
                self.phase = Phase::Ready;
                return Answered::Evicted(number);
            }
            _ => {}
        }
        let refusal = match outcome {
            _ if !is_open => None,
            Ok(Outcome::Refused { code, token, .. }) => Some(self.options.refusal(*code, *token)),
            Ok(_) => None,
            Err(failure) => Some(failure.clone()),
        };
        let Some(attempt) = self.phase.attempt_mut() else { return Answered::Final };
        attempt.exchange = None;
        match refusal.filter(is_forgotten) {
            Some(refusal) => {
                attempt.refusal = Some(Box::new(refusal));
                Answered::Cancel
            }
            None => Answered::Final,
        }
    }

    /// Whether this outcome is due to a leftover, unless its session has a valid hold of one of its keys.
    #[inline]
    pub(crate) const fn may_meet_leftover(&self, outcome: &Result<Outcome, Failure>) -> bool {
        let Ok(Outcome::Refused { code, .. }) = outcome else { return false };
        matches!(*code, ErrorCode::ALREADY_HELD | ErrorCode::HOLD_FORCED) && !self.tries_once()
    }

    /// Takes the final outcome of its acquire, from that request's answer or from its cancel's.
    #[inline]
    pub(crate) fn take_outcome(
        &mut self,
        cx: &mut Context,
        outcome: Result<Outcome, Failure>,
        facts: Circumstances,
    ) -> Concluded {
        let may_wait_on = !self.wait.has_expired && !self.wait.is_abandoned && !self.is_leaving();
        let failure = match outcome {
            Ok(Outcome::Granted(grant)) => return self.granted(cx, grant),
            _ if facts.meets_leftover && may_wait_on => return Concluded::Setback(self.pause(cx)),
            _ if facts.meets_leftover => self.cancelled(),
            Ok(outcome) => self.failure_of(&outcome),
            Err(failure) => failure,
        };
        let is_wanted = !self.wait.is_abandoned;
        Concluded::Setback(match failure.code {
            ErrorCode::LEASE_DEAD => {
                if let Some(attempt) = self.phase.attempt_mut() {
                    attempt.found_lease_dead = !facts.may_be_old;
                }
                return Concluded::LeaseDead;
            }
            ErrorCode::CANCELLED if is_wanted && self.wait.requeue.is_moving => {
                Setback::Restart(Restart::Requeue)
            }
            ErrorCode::TTL_OUT_OF_RANGE if is_wanted && self.holds_longer_than(facts.lease_ttl) => {
                Setback::Restart(Restart::AsLongHold)
            }
            ErrorCode::LEASE_LOST => {
                self.patience_after(cx.now, LossCause::LeaseDead).unwrap_or(Setback::Fail(failure))
            }
            _ => Setback::Fail(failure),
        })
    }

    /// Returns the error for an outcome without a grant.
    fn failure_of(&self, outcome: &Outcome) -> Failure {
        let earlier = self.phase.attempt().and_then(|attempt| attempt.refusal.as_deref()).cloned();
        match *outcome {
            Outcome::Cancelled { .. }
            | Outcome::Released { .. }
            | Outcome::Changed { .. }
            | Outcome::Refused { code: ErrorCode::CANCELLED, .. } => {
                earlier.unwrap_or_else(|| self.cancelled())
            }
            Outcome::TimedOut { .. } => Failure::of(ErrorCode::TIMED_OUT),
            // A cancel found that the acquire had been granted and that its hold is over already.
            Outcome::Refused { code: ErrorCode::NOT_QUEUED, .. } => {
                let text = "the hold had ended before it was confirmed";
                earlier.unwrap_or_else(|| Failure::new(ErrorCode::LEASE_LOST, text))
            }
            // A node's cancel came before this client's own, which followed the refusal.
            Outcome::Refused { code: code @ ErrorCode::NUMBER_BELOW_FLOOR, token, .. } => {
                earlier.unwrap_or_else(|| self.options.refusal(code, token))
            }
            Outcome::Refused { code, token, .. } => self.options.refusal(code, token),
            _ => unexpected_reply(),
        }
    }

    fn cancelled(&self) -> Failure {
        Failure::of(if self.wait.has_expired { ErrorCode::TIMED_OUT } else { ErrorCode::CANCELLED })
    }

    /// Whether it asks for a minimum hold above this TTL, and has not marked that as a long one yet.
    fn holds_longer_than(&self, ttl: Duration) -> bool {
        let longer = ttl.as_millis() as u32 + 1..OwnLease::MIN_HOLD;
        self.options.min_hold && self.own.is_some_and(|own| longer.contains(&own.ttl_ms))
    }

    fn pause(&mut self, cx: &mut Context) -> Setback {
        // The refusal may have come through a cancel. Its own answer must not end the next attempt.
        let unanswered = self.exchange();
        let waited = cx.now.since(*self.wait.leftover_since.get_or_insert(cx.now));
        self.phase =
            Phase::Pausing { until: cx.now.after((waited / 4).clamp(PAUSE_MIN, PAUSE_MAX)) };
        self.wait.set_unlimited_deadline(BootTime::NEVER);
        self.arm(cx);
        Setback::Pause { unanswered }
    }

    #[inline]
    fn granted(&mut self, cx: &mut Context, grant: Grant) -> Concluded {
        let (&Attempt { number, exchange, .. }, late_cancel) = match &self.phase {
            Phase::Sent(attempt) | Phase::Queued(attempt) => (attempt, None),
            Phase::Cancelling(attempt, cancel) => (attempt, Some(*cancel)),
            phase => unreachable!("a grant in the phase {phase:?}"),
        };
        let own_lease = self.own.map(|_| LeaseKey(cx.fresh_id()));
        self.phase = Phase::Verifying(Hold { number, grant, own_lease, late_cancel });
        Concluded::Granted { unanswered: exchange }
    }

    /// Decides what becomes of a new hold. `is_current` says whether its lease vouches for it.
    #[inline]
    pub(crate) fn after_grant(&mut self, is_current: bool, may_be_old: bool) -> Granted {
        let Phase::Verifying(hold) = &self.phase else { unreachable!("it was just granted") };
        if self.wait.is_abandoned {
            // A cancel ends with the session's lease, which a hold's own lease may outlive.
            let cancel_releases_it = hold.own_lease.is_none()
                && hold.late_cancel.is_some_and(|cancel| cancel.if_granted == IfGranted::Release);
            if !cancel_releases_it {
                return Granted::Release;
            }
            self.phase = Phase::Unwanted(*hold);
            return Granted::LeaveToCancel;
        }
        // The end of a hold that was entered again leaves no trace in the version.
        let is_reentry = hold.grant.version_before == hold.grant.version_after;
        if is_current && !(may_be_old && is_reentry) { Granted::Report } else { Granted::Verify }
    }

    /// Tells its caller that it has failed, unless the caller has left.
    pub(crate) fn fail(&self, cx: &mut Context, failure: Failure) {
        if !self.wait.is_abandoned {
            self.report_failure(cx, failure);
        }
    }
}

/// What an op must know to judge an outcome.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Circumstances {
    /// Whether the cluster may have decided it a while ago, because the acquire has waited or was repeated.
    pub(crate) may_be_old: bool,
    pub(crate) meets_leftover: bool,
    pub(crate) lease_ttl: Duration,
}

/// Whether the cluster does not remember this refusal, so that another copy may still be granted: there was no
/// room, or the permissions or limits have changed.
fn is_forgotten(refusal: &Failure) -> bool {
    let may_have_changed =
        [ErrorCode::PERMISSION_DENIED, ErrorCode::TTL_OUT_OF_RANGE, ErrorCode::LIMIT_MISMATCH];
    refusal.class() == ErrorClass::Retryable || may_have_changed.contains(&refusal.code)
}
