//! How long a caller wants to wait, and until when that is.

use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::sync::{Condvar, MutexGuard, PoisonError};
use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};

use super::error::{self, Failure};

/// How long a caller wants to wait; `None` for ever.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TimeLimit(pub(crate) Option<Duration>);

impl TimeLimit {
    /// Does not wait.
    pub(crate) const NOW: Self = Self(Some(Duration::ZERO));

    /// Reads a number of milliseconds; `name` is the argument's.
    pub(crate) fn from_ms(ms: i64, name: &str) -> Result<Self, Failure> {
        match u64::try_from(ms) {
            Ok(ms) => Ok(Self(Some(Duration::from_millis(ms)))),
            Err(_) if ms == -1 => Ok(Self(None)),
            Err(_) => {
                let text = format!("{name} is {ms}; it must be 0 or more, or LEASEHOLD_FOREVER");
                Err(Failure::new(error::BAD_ARGUMENT, text))
            }
        }
    }

    pub(crate) fn is_zero(self) -> bool {
        self.0 == Some(Duration::ZERO)
    }

    /// Waits until the condition is false, or this limit has passed.
    pub(crate) fn wait_while<'a, T>(
        self,
        changed: &Condvar,
        state: MutexGuard<'a, T>,
        waits: impl FnMut(&mut T) -> bool,
    ) -> MutexGuard<'a, T> {
        match self.0 {
            Some(limit) => {
                changed
                    .wait_timeout_while(state, limit, waits)
                    .unwrap_or_else(PoisonError::into_inner)
                    .0
            }
            None => changed.wait_while(state, waits).unwrap_or_else(PoisonError::into_inner),
        }
    }

    /// Waits for a message.
    pub(crate) fn receive<T>(self, from: &Receiver<T>) -> Result<T, RecvTimeoutError> {
        match self.0 {
            Some(limit) => from.recv_timeout(limit),
            None => from.recv().map_err(|_| RecvTimeoutError::Disconnected),
        }
    }
}

/// Nanoseconds of the clock that counts a suspend too.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Time(pub(crate) u64);

impl Time {
    pub(crate) const NEVER: Self = Self(u64::MAX);

    fn now() -> Self {
        let now = clock_gettime(ClockId::Boottime);
        Self(now.tv_sec as u64 * 1_000_000_000 + now.tv_nsec as u64)
    }

    /// Returns the time at which a limit that begins now ends.
    pub(crate) fn after(limit: TimeLimit) -> Self {
        let nanos = limit.0.and_then(|limit| u64::try_from(limit.as_nanos()).ok());
        nanos.map_or(Self::NEVER, |nanos| Self(Self::now().0.saturating_add(nanos)))
    }

    pub(crate) fn left(self) -> TimeLimit {
        let left = || Duration::from_nanos(self.0.saturating_sub(Self::now().0));
        TimeLimit((self != Self::NEVER).then(left))
    }
}
