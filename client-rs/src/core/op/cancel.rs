//! Undoes an acquire whose wait is over, or whose caller has left.
//!
//! A cancel has the number that its acquire reserved for it, and is retried until it is answered or the lease has
//! ended. It can cross a grant. A lock that nobody wants is then released in one of three ways:
//!
//! | The client learns of the grant | The lock is released by | Decided in |
//! |---|---|---|
//! | before the caller leaves | a release | `give_up` |
//! | later, and the cancel was sent for a caller that had left | that cancel, in the cluster | `after_grant`, `cancel_answered` |
//! | later, and the cancel was sent for another reason | a release | `after_grant` |
//!
//! A hold with its own lease always gets a release. If the caller still waits, the lock is reported, unless that is
//! too late for its limit (`is_too_late`).

use leasehold_protocol::command::{Caller, Command};
use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::Number;
use leasehold_protocol::outcome::Outcome;

use super::phase::{Cancel, Phase};
use super::state::Op;
use crate::core::context::{Context, Timer};
use crate::core::owner::Owner;
use crate::core::transport::ExchangeId;
use crate::error::Failure;

/// How to undo what an op may have done in the cluster.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Undo {
    /// Its end is under way.
    Nothing,
    /// There is nothing to undo.
    Remove,
    /// With a cancel that releases a grant.
    Cancel,
    Release,
}

/// What must be done with the answer to a cancel.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum CancelAnswered {
    /// It is the outcome of the acquire. Pass it to `take_outcome`.
    Outcome,
    /// A node has used the number for a cancel that releases nothing (`Answered::Evicted`). Send that one.
    Repeat,
    /// The cancel has released the hold, or one entry of it.
    Remove,
    /// The hold is unwanted, and the cancel has not released it.
    Release,
    /// The grant has arrived first, and was dealt with.
    Nothing,
}

impl Op {
    /// Ends it for its caller, who gets the `verdict` unless it has left.
    pub(crate) fn give_up(&mut self, cx: &mut Context, verdict: Option<Failure>) -> Undo {
        if let Some(failure) = verdict {
            self.report_failure(cx, failure);
        }
        self.wait.is_abandoned = true;
        cx.timers.cancel(Timer::Op(self.id));
        match &self.phase {
            // Until it is confirmed, it still belongs to the other client.
            _ if self.was_taken_over() => Undo::Remove,
            Phase::Restarting
            | Phase::InLocalQueue { .. }
            | Phase::Ready
            | Phase::Pausing { .. } => Undo::Remove,
            Phase::Sent(attempt) | Phase::Queued(attempt) => match attempt.exchange {
                Some(exchange) if self.is_in_backlog(cx) => {
                    cx.transport.finish_soon(exchange, Err(Failure::of(ErrorCode::CANCELLED)));
                    Undo::Nothing
                }
                _ => Undo::Cancel,
            },
            Phase::Verifying(_) | Phase::Unwanted(_) | Phase::Held(..) => Undo::Release,
            Phase::Cancelling(..) | Phase::Releasing(..) => Undo::Nothing,
        }
    }

    /// Sends a cancel, and returns its number. Does nothing if the acquire is granted or being cancelled.
    pub(crate) fn cancel(&mut self, cx: &mut Context, releases_grant: bool) -> Option<Number> {
        if !matches!(self.phase, Phase::Sent(_) | Phase::Queued(_)) {
            return None;
        }
        let cancel =
            Cancel { exchange: cx.submit(Owner::Cancel(self.id), self.shard), releases_grant };
        self.phase.advance(|phase| match phase {
            Phase::Sent(attempt) | Phase::Queued(attempt) => Phase::Cancelling(attempt, cancel),
            other => other,
        });
        self.cancel_number()
    }

    /// Returns the number that its acquire has reserved for a cancel.
    pub(crate) fn cancel_number(&self) -> Option<Number> {
        self.number().map(|acquire| Number(acquire.0 + 1))
    }

    /// Returns its cancel, until that is answered.
    #[inline]
    pub(crate) fn cancel_exchange(&self) -> Option<ExchangeId> {
        self.phase.cancel().map(|cancel| cancel.exchange)
    }

    pub(crate) fn cancel_command(&self, caller: Caller) -> Option<Command> {
        Some(Command::Cancel { caller, release_if_granted: self.phase.cancel()?.releases_grant })
    }

    pub(crate) fn cancel_answered(&mut self, outcome: &Result<Outcome, Failure>) -> CancelAnswered {
        let has_released =
            matches!(outcome, Ok(Outcome::Released { .. } | Outcome::Changed { .. }));
        match &mut self.phase {
            Phase::Cancelling(_, cancel) => {
                let is_conflict = matches!(
                    outcome,
                    Ok(Outcome::Refused { code: ErrorCode::NUMBER_CONFLICT, .. })
                );
                let must_repeat = cancel.releases_grant && is_conflict;
                self.phase.advance(|phase| match phase {
                    Phase::Cancelling(attempt, _) => Phase::Sent(attempt),
                    other => other,
                });
                if must_repeat { CancelAnswered::Repeat } else { CancelAnswered::Outcome }
            }
            Phase::Unwanted(hold) => {
                hold.late_cancel = None;
                if has_released { CancelAnswered::Remove } else { CancelAnswered::Release }
            }
            Phase::Verifying(hold) | Phase::Held(hold, _) | Phase::Releasing(hold, ..) => {
                hold.late_cancel = None;
                if has_released { CancelAnswered::Remove } else { CancelAnswered::Nothing }
            }
            phase => unreachable!("a cancel is answered in the phase {phase:?}"),
        }
    }
}
