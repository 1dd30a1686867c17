//! The transitions of a hold that its holder has not asked for: it is reported, put at risk, or lost.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use leasehold_protocol::command::OwnLease;
use leasehold_protocol::error::ErrorCode;

use super::phase::{Phase, Usage};
use super::state::Op;
use crate::clock::BootTime;
use crate::core::cell::{HoldCell, LeaseCell, LossCause};
use crate::core::context::{Context, Timer};
use crate::core::event::{Event, Held, HoldChange};
use crate::core::owner::LeaseEnd;
use crate::error::Failure;

/// Returns by how much two machines' clocks may disagree about this time.
pub(super) fn drift(time: Duration) -> Duration {
    time / 1000
}

/// What must be done with a hold that was lost.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Loss {
    Remove,
    /// The cluster still has a part of it.
    Release,
}

impl Op {
    /// Gives a hold, which is current, to its caller. `validity` is that of its `holding_lease`.
    #[inline]
    pub(crate) fn report(&mut self, cx: &mut Context, validity: Arc<LeaseCell>) {
        let Phase::Verifying(hold) = self.phase else { unreachable!("a hold is reported once") };
        let mut cell =
            HoldCell::new(validity, (hold.grant.token, hold.grant.floor), self.options.mode);
        cell.acquisition = self.wait.timeline.end(cx.now);
        let cell = Arc::new(cell.with_progress_timeout(self.options.progress_timeout, cx.now));
        let min_hold = self.own.filter(|_| self.options.min_hold && !self.options.detached);
        let kept_until = min_hold.map(|own| {
            let time = Duration::from_millis((own.ttl_ms & !OwnLease::MIN_HOLD).into());
            cx.now.after(time + drift(time))
        });
        let changes = VecDeque::new();
        let usage = Usage { cell: Arc::clone(&cell), changes, kept_until, end: LeaseEnd::Close };
        self.phase = Phase::Held(hold, usage);
        cx.timers.cancel(Timer::Op(self.id));
        cx.events.push_back(Event::Acquired { op: self.id, result: Ok(Held { cell }) });
    }

    /// Tells its holder of a change, if it has a holder.
    pub(crate) fn tell(&self, cx: &mut Context, change: HoldChange) {
        if let Some(cell) = self.cell() {
            let (key, cell) = (self.key.clone(), Arc::clone(cell));
            cx.events.push_back(Event::Hold { op: self.id, key, cell, change });
        }
    }

    /// Tells its holder of the loss that its cell shows, if any.
    pub(crate) fn tell_loss(&self, cx: &mut Context) {
        if let Some(cause) = self.loss() {
            self.tell(cx, HoldChange::Lost(cause));
        }
    }

    /// Limits its validity, because an operator has forced its end. Returns whether that is new.
    pub(crate) fn cap(&self, cx: &mut Context, until: BootTime) -> bool {
        let Some(cell) = self.cell() else { return false };
        let is_new = !cell.is_capped();
        cell.cap(until);
        if is_new {
            self.tell(cx, HoldChange::AtRisk);
        }
        is_new
    }

    /// Reports the loss of a hold that `is_holding`. If a close is the cause, `end` is what its work requires.
    ///
    /// Several keys form one hold: if one is forced, the others are released. A hold with its own lease is
    /// released when the client is closed.
    pub(crate) fn lose(&mut self, cx: &mut Context, cause: LossCause, end: LeaseEnd) -> Loss {
        match self.cell() {
            Some(cell) => {
                if let Some(first_cause) = cell.lose(cause)
                    && !cell.has_outlasted_close()
                {
                    self.tell(cx, HoldChange::Lost(first_cause));
                }
            }
            None if cause == LossCause::Forced => {
                let text = "the hold was ended by an operator before it was confirmed";
                self.report_failure(cx, Failure::new(ErrorCode::LEASE_LOST, text));
            }
            None => {
                self.report_failure(
                    cx,
                    Failure::new(ErrorCode::LEASE_LOST, ErrorCode::LEASE_LOST.text()),
                );
            }
        }
        match cause {
            LossCause::SessionClosed if self.own_lease().is_some() => self.require_end(end),
            LossCause::Forced if self.has_several_keys() => {
                if self.needs_delay() {
                    self.require_end(LeaseEnd::Abandon);
                }
            }
            _ => return Loss::Remove,
        }
        cx.timers.cancel(Timer::Op(self.id));
        Loss::Release
    }

    /// Whether the hold may have a lock-delay, and its caller may have begun to work.
    pub(crate) fn needs_delay(&self) -> bool {
        // A handover does not tell the lock-delay. The cluster knows it.
        self.cell().is_some() && (self.options.delay_ms > 0 || self.was_taken_over())
    }

    /// Returns what it requires of its lease, as far as that is decided.
    #[inline]
    pub(crate) fn end(&self) -> LeaseEnd {
        self.phase.usage().map_or(LeaseEnd::Close, |usage| usage.end)
    }

    /// A hold that was never reported has no work, and requires nothing.
    pub(crate) const fn require_end(&mut self, end: LeaseEnd) {
        if let Some(usage) = self.phase.usage_mut() {
            usage.end = end;
        }
    }

    /// Whether it must end like a lost hold.
    pub(crate) fn is_interrupted(&self) -> bool {
        self.end() != LeaseEnd::Close
    }
}
