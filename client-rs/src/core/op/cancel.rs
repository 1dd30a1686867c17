//! Undoes an acquire whose wait is over, or that nobody wants any more (`give_up`).
//!
//! A cancel has the number that its acquire reserved for it, and is retried until it is answered or the lease has
//! ended. It can cross a grant. If nobody wants the lock, it is then released like this:
//!
//! | What happens first | The lock is released by | Decided in |
//! |---|---|---|
//! | the grant arrives, and then the op is given up | a release | `give_up` |
//! | it is given up, and its cancel is answered | that cancel, in the cluster | `cancel_answered` |
//! | it is given up, and the grant arrives | that cancel, or a release if the cancel fails to | `after_grant`, `cancel_answered` |
//! | the same, for a hold with its own lease | a release | `after_grant` |
//! | a cancel with `IfGranted::Keep` is sent, and then it is given up | a release | `after_grant` |
//!
//! If the caller still waits, the lock is reported, unless that is too late for its limit (`is_too_late`).

use leasehold_protocol::command::{Caller, Command};
use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::Number;
use leasehold_protocol::outcome::Outcome;

use super::phase::{Cancel, IfGranted, Phase};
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
    /// A node has used the number for a cancel with `IfGranted::Keep` (`Answered::Evicted`). Send such a one instead.
    Replace,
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
            Phase::Unassigned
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
    pub(crate) fn cancel(&mut self, cx: &mut Context, if_granted: IfGranted) -> Option<Number> {
        if !matches!(self.phase, Phase::Sent(_) | Phase::Queued(_)) {
            return None;
        }
        let cancel = Cancel { exchange: cx.submit(Owner::Cancel(self.id), self.shard), if_granted };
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
        let release_if_granted = self.phase.cancel()?.if_granted == IfGranted::Release;
        Some(Command::Cancel { caller, release_if_granted })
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
                let must_replace = cancel.if_granted == IfGranted::Release && is_conflict;
                self.phase.advance(|phase| match phase {
                    Phase::Cancelling(attempt, _) => Phase::Sent(attempt),
                    other => other,
                });
                if must_replace { CancelAnswered::Replace } else { CancelAnswered::Outcome }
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
