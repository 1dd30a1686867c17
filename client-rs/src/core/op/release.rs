//! The release of a hold. It has the number that its acquire reserved for it, and is retried until it is answered
//! or the lease has ended.
//!
//! The cluster begins a lock-delay only when a whole lease is lost. So if an interrupted hold's lease goes on, the
//! client itself holds the release back for that time.

use std::time::Duration;

use leasehold_protocol::command::{Caller, Command};
use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::Number;
use leasehold_protocol::outcome::Outcome;
use leasehold_protocol::request::{AbandonLaterRequest, Request, ShortenRequest};
use leasehold_protocol::work::Unfinished;

use super::hold::drift;
use super::phase::{Phase, Release};
use super::state::Op;
use crate::clock::BootTime;
use crate::core::cell::{LossCause, Work};
use crate::core::context::{Context, Timer};
use crate::core::event::Event;
use crate::core::owner::{LeaseAddress, LeaseEnd, Owner, as_request};
use crate::core::transport::ExchangeId;
use crate::error::{Failure, unexpected_reply};

/// The last part of a TTL is for stopping, as under `leasehold lock`: one in this many.
pub(crate) const STOPPING_SHARE: u32 = 5;
/// How long a release within a minimum hold waits for the cluster. Without an answer, the hold expires.
const SHORTEN_WAIT: Duration = Duration::from_secs(1);

/// What the answer to a release means.
#[derive(Debug)]
pub(crate) struct ReleaseAnswered {
    /// What its caller is told.
    pub(crate) result: Result<(), Failure>,
    /// Whether the hold may still exist.
    pub(crate) is_unconfirmed: bool,
    pub(crate) found_lease_dead: bool,
}

impl Op {
    /// Gives up its hold, whose lease has this TTL. Nothing is sent before `send_release`.
    #[inline]
    pub(crate) fn begin_release(&mut self, cx: &mut Context, is_awaited: bool, ttl: Duration) {
        let now = cx.now;
        let is_early = self.kept_until().is_some_and(|until| now < until);
        let is_held_back = self.is_interrupted() && self.own_lease().is_none();
        let delay = Duration::from_millis(self.options.delay_ms);
        if let Some(usage) = self.phase.usage_mut() {
            if is_held_back {
                usage.kept_until = usage.kept_until.max(Some(now.after(delay + drift(delay))));
            } else if !is_early {
                usage.kept_until = None;
            }
        }
        let awaited_until = is_awaited.then(|| match self.end() {
            // The cluster is probably out of reach, and the holder has little time to stop.
            LeaseEnd::RanOut => now.after(cx.timing.call.min(ttl / STOPPING_SHARE)),
            _ if is_early => now.after(SHORTEN_WAIT),
            _ => self.kept_until().unwrap_or(now).after(cx.timing.call),
        });
        let valid_until = self.cell().map_or(now, |cell| cell.until());
        let release = Release { exchange: None, awaited_until, names_acquire: false, valid_until };
        self.phase.advance(|phase| match phase {
            Phase::Held(hold, usage) => Phase::Releasing(hold, Some(usage), release),
            Phase::Verifying(hold) | Phase::Unwanted(hold) => Phase::Releasing(hold, None, release),
            phase => unreachable!("a release in the phase {phase:?}"),
        });
        self.arm_release(cx);
    }

    /// Sets its timer: for its caller, and for the end of a lock-delay that holds it back.
    #[inline]
    fn arm_release(&self, cx: &mut Context) {
        let caller_due = self.phase.release().and_then(|release| release.awaited_until);
        let send_due = self.kept_until().filter(|_| self.is_held_back(cx.now));
        if let Some(due) = caller_due.into_iter().chain(send_due).min() {
            cx.timers.set(Timer::Op(self.id), due);
        }
    }

    /// Sends the release, unless a lock-delay holds it back. `ttl` is that of its `holding_lease`.
    #[inline]
    pub(crate) fn send_release(&mut self, cx: &mut Context, ttl: Duration) {
        if self.is_held_back(cx.now) {
            return;
        }
        if let Phase::Releasing(hold, _, release) = &mut self.phase {
            // The hold's own lease outlives the session, but not its own TTL.
            let deadline =
                if hold.own_lease.is_some() { cx.now.after(ttl) } else { BootTime::NEVER };
            release.exchange = Some(cx.submit_until(Owner::Release(self.id), self.shard, deadline));
        }
    }

    /// Handles the timer of a release: its caller has waited long enough, or its lock-delay is over. The release
    /// itself continues. Returns whether it must still be sent. `close` is the last request of its session's lease.
    pub(crate) fn release_due(&mut self, cx: &mut Context, close: Option<ExchangeId>) -> bool {
        let awaited_until = self.phase.release().and_then(|release| release.awaited_until);
        if awaited_until.is_some_and(|until| until <= cx.now) {
            let verdict = self.release_verdict(cx, close);
            self.report_release(cx, Err(verdict));
        }
        self.arm_release(cx);
        self.release_exchange().is_none() && !self.is_changing()
    }

    /// Returns the number that its acquire has reserved for the release. A hold with its own lease does not use it.
    #[inline]
    pub(crate) fn release_number(&self) -> Option<Number> {
        self.phase.hold().map(|hold| Number(hold.number.0 + 2))
    }

    #[inline]
    pub(crate) fn release_exchange(&self) -> Option<ExchangeId> {
        self.phase.release()?.exchange
    }

    pub(crate) fn is_release_awaited(&self) -> bool {
        self.phase.release().is_some_and(|release| release.awaited_until.is_some())
    }

    #[inline]
    fn kept_until(&self) -> Option<BootTime> {
        self.phase.usage()?.kept_until
    }

    /// Whether its release waits for the end of its lock-delay.
    #[inline]
    pub(crate) fn is_held_back(&self, now: BootTime) -> bool {
        self.kept_until().is_some_and(|until| now < until) && self.own_lease().is_none()
    }

    /// Whether its release came within its minimum hold, and so only shortens its lease.
    fn is_released_early(&self) -> bool {
        self.options.min_hold && self.kept_until().is_some()
    }

    /// Whether it may have expired after its release, rather than been lost before.
    fn may_have_expired(&self, now: BootTime) -> bool {
        self.phase.release().is_some_and(|release| release.valid_until <= now)
    }

    /// Returns what its release says about its work.
    #[inline]
    pub(crate) fn unfinished(&self) -> Option<Unfinished> {
        let cell = self.cell()?;
        let is_lost = cell.lost().is_some_and(|cause| cause != LossCause::SessionClosed);
        match cell.work() {
            Work::Running | Work::Failed | Work::Interrupted => Some(Unfinished::Failed),
            _ if self.end() == LeaseEnd::RanOut || is_lost => Some(Unfinished::Failed),
            Work::Dropped => Some(Unfinished::Dropped),
            Work::Unknown | Work::Finished => None,
        }
    }

    /// Returns the release of a hold under its session's lease.
    #[inline]
    pub(crate) fn release_command(&self, cx: &mut Context, caller: Caller) -> Option<Command> {
        let Phase::Releasing(hold, _, release) = &self.phase else { return None };
        Some(if self.has_several_keys() || release.names_acquire {
            Command::ReleaseAll { caller, acquire: hold.number }
        } else {
            Command::Release { caller, key: cx.spare_key.copy(&self.key), token: hold.grant.token }
        })
    }

    /// Returns the request that ends its own lease, which has this address and TTL.
    pub(crate) fn own_release_request(
        &self,
        cx: &Context,
        (address, ttl): (LeaseAddress, Duration),
        timeout_ms: u32,
    ) -> Option<Request> {
        let LeaseAddress { shard, lease, secret } = address;
        let token = self.grant()?.token;
        // The leader adds the drift itself.
        let remaining_ms = self
            .kept_until()
            .filter(|_| self.options.min_hold)
            .map(|until| until.before(drift(ttl)).since(cx.now).as_micros().div_ceil(1000) as u32);
        // Only an abandon carries a cause for a lease of its own. It must bring no lock-delay that is not due.
        let has_only_a_cause = self.unfinished() == Some(Unfinished::Failed) && !self.needs_delay();
        let abandon = (self.is_interrupted() || has_only_a_cause)
            .then(|| cx.abandon_request(address, self.end(), timeout_ms));
        Some(match (abandon, remaining_ms) {
            (Some(abandon), Some(remaining_ms)) => {
                Request::AbandonLater(AbandonLaterRequest { abandon, remaining_ms })
            }
            (Some(abandon), None) => Request::Abandon(abandon),
            (None, Some(remaining_ms)) => {
                let close = self.needs_delay();
                Request::Shorten(ShortenRequest {
                    shard,
                    lease,
                    secret,
                    remaining_ms,
                    close,
                    timeout_ms,
                })
            }
            (None, None) => {
                let key = self.key.to_vec();
                as_request(shard, timeout_ms, Command::ReleaseOwn { lease, secret, key, token })
            }
        })
    }

    /// Judges the answer to its release. `is_lease_closing` is about its session's lease.
    #[inline]
    pub(crate) fn release_answered(
        &self,
        now: BootTime,
        outcome: Result<Outcome, Failure>,
        was_retried: bool,
        is_lease_closing: bool,
    ) -> ReleaseAnswered {
        let failure = match outcome {
            // `Changed`: a re-entrant hold has one entry less.
            Ok(Outcome::Released { .. } | Outcome::Changed { .. } | Outcome::Closed { .. }) => {
                return ReleaseAnswered {
                    result: Ok(()),
                    is_unconfirmed: false,
                    found_lease_dead: false,
                };
            }
            Ok(Outcome::Refused { code, token, .. }) => Failure { token, ..Failure::of(code) },
            Ok(_) => unexpected_reply(),
            Err(failure) => failure,
        };
        let failure = match failure.code {
            // An acquire's numbers are forgotten together with its hold.
            ErrorCode::NUMBER_BELOW_FLOOR => {
                Failure::new(ErrorCode::NOT_OWNER, "the hold had ended before")
            }
            _ => failure,
        };
        let found_lease_dead = failure.code == ErrorCode::LEASE_DEAD;
        let is_over = found_lease_dead || failure.code == ErrorCode::NOT_OWNER;
        // If an earlier attempt may have released the hold, the release counts as successful.
        let has_asked_for_end = self.own_lease().is_some() || is_lease_closing;
        let may_be_released = was_retried && (!found_lease_dead || has_asked_for_end);
        let is_success = is_over && (may_be_released || self.may_have_expired(now));
        let result = if is_success { Ok(()) } else { Err(failure) };
        ReleaseAnswered { result, is_unconfirmed: !is_over, found_lease_dead }
    }

    /// Returns the result of a release whose lease has ended. `close` is the last request of its session's lease.
    pub(crate) fn release_overtaken(
        &self,
        cx: &Context,
        cause: LossCause,
        close: Option<ExchangeId>,
    ) -> Result<(), Failure> {
        // A renewal can learn of the end that this client has asked for before the answer does.
        let has_asked_for_end = self.own_lease().is_some() || close.is_some();
        match cause {
            // The cluster has confirmed the close, which ends all holds.
            LossCause::SessionClosed => Ok(()),
            LossCause::LeaseDead if has_asked_for_end || self.may_have_expired(cx.now) => Ok(()),
            LossCause::Expired => Err(self.release_verdict(cx, close)),
            _ => Err(Failure::of(ErrorCode::LEASE_LOST)),
        }
    }

    /// Returns the error for a release that is not confirmed.
    fn release_verdict(&self, cx: &Context, close: Option<ExchangeId>) -> Failure {
        let exchange = self.release_exchange().or(close);
        if exchange.is_none() && self.is_held_back(cx.now) {
            let text = "the lock was about to expire, so it is released only after its lock-delay";
            return Failure::new(ErrorCode::DEADLINE, text);
        }
        cx.verdict(exchange)
    }

    /// Tells a caller that waits for the release, once.
    #[inline]
    pub(crate) fn report_release(&mut self, cx: &mut Context, result: Result<(), Failure>) {
        // A minimum hold ends by itself, so its early release cannot fail.
        let result = if self.is_released_early() { Ok(()) } else { result };
        if let Phase::Releasing(_, _, release) = &mut self.phase
            && release.awaited_until.is_some()
        {
            release.awaited_until = None;
            cx.events.push_back(Event::Released { op: self.id, result });
        }
    }
}
