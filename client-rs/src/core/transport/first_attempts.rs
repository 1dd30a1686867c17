//! The timers of most requests: they are sent once, become late in the order of sending, and are answered
//! before that. A FIFO queue does this much more cheaply than `Timers`.
//!
//! Invariant: an exchange here has no other timer while its first attempt is unanswered.

use std::time::Duration;

use super::exchange::State;
use super::{ExchangeId, Timer, Transport};
use crate::clock::BootTime;

/// How much later than its hedge delay an attempt may be noticed, to keep its place here.
const DISORDER_MAX: Duration = Duration::from_millis(20);

#[derive(Clone, Copy, Debug)]
pub(super) struct FirstAttempt {
    id: ExchangeId,
    late_at: BootTime,
}

impl<T> Transport<T> {
    #[inline]
    pub(super) fn time_first_attempt(&mut self, id: ExchangeId, late_at: BootTime) {
        self.timers.cancel(Timer::Exchange(id));
        // The hedge delay may have shrunk, but the queue must stay in order.
        if self.first_attempts.back().is_some_and(|last| last.late_at > late_at.after(DISORDER_MAX))
        {
            return self.timers.set(Timer::Exchange(id), late_at);
        }
        let late_at = self.first_attempts.back().map_or(late_at, |last| last.late_at.max(late_at));
        self.first_attempts.push_back(FirstAttempt { id, late_at });
    }

    /// Returns when the oldest unanswered one is late, unless that is after `limit`.
    #[inline]
    pub(super) fn first_late_at(&mut self, limit: BootTime) -> Option<BootTime> {
        loop {
            let first = *self.first_attempts.front().filter(|first| first.late_at <= limit)?;
            let exchange = self.exchanges.get(first.id);
            if exchange.is_some_and(|exchange| {
                exchange.attempts == 1 && matches!(exchange.state, State::Sent(_))
            }) {
                return Some(first.late_at);
            }
            self.first_attempts.pop_front();
        }
    }

    /// Drops the entry of an ended exchange if it is the oldest, as it usually is.
    #[inline]
    pub(super) fn forget_first_attempt(&mut self, id: ExchangeId) {
        if self.first_attempts.front().is_some_and(|first| first.id == id) {
            self.first_attempts.pop_front();
        }
    }

    /// Gives the late ones timers of their own.
    pub(super) fn expire_first_attempts(&mut self) {
        while self.first_late_at(self.now).is_some() {
            let late = self.first_attempts.pop_front().expect("just found");
            self.timers.set(Timer::Exchange(late.id), late.late_at);
        }
    }
}
