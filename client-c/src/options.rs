//! Arguments that need reading: addresses with options, time limits, and the options of a request.

use std::ffi::c_char;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::sync::{Condvar, MutexGuard, PoisonError};
use std::time::Duration;

use leasehold::error::ErrorCode;
use leasehold::lock::LockRequest;
use leasehold_protocol::limits::VALUE_LEN_MAX;

use crate::border::{self, LockOptions};
use crate::error::{self, Failure};

/// How long a caller wants to wait; `None` for ever.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Limit(pub(crate) Option<Duration>);

impl Limit {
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

pub(crate) fn address<'a>(address: *const c_char) -> Result<&'a str, Failure> {
    let address = std::str::from_utf8(border::text(address, "address")?);
    address.map_err(|_| Failure::new(error::BAD_ADDRESS, "it is not UTF-8"))
}

/// How a key is to be held.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Wanted {
    Exclusive,
    Shared,
    Permits(u32, u32),
}

impl Wanted {
    /// `of` names the struct that has these fields.
    pub(crate) fn read(shared: u32, permits: u32, limit: u32, of: &str) -> Result<Self, Failure> {
        match (flag(shared, of, "shared")?, permits, limit) {
            (false, 0, 0) => Ok(Self::Exclusive),
            (true, 0, 0) => Ok(Self::Shared),
            (false, ..) => Ok(Self::Permits(permits, limit)),
            (true, ..) => {
                let text = format!("{of}.shared does not go together with permits");
                Err(Failure::new(ErrorCode::BAD_COMBINATION, text))
            }
        }
    }
}

/// Reads a field that is 0 or 1.
pub(crate) fn flag(value: u32, of: &str, name: &str) -> Result<bool, Failure> {
    if value > 1 {
        let text = format!("{of}.{name} is {value}; it must be 0 or 1");
        return Err(Failure::new(error::BAD_ARGUMENT, text));
    }
    Ok(value == 1)
}

/// Reads a time whose upper limit the Rust library checks.
pub(crate) fn time(ms: i64, name: &str, code: ErrorCode) -> Result<Duration, Failure> {
    let time = u64::try_from(ms).map(Duration::from_millis);
    time.map_err(|_| Failure::new(code, format!("{name} is {ms}; it must not be negative")))
}

impl LockOptions {
    pub(crate) fn value(&self) -> Result<&[u8], Failure> {
        let size = (VALUE_LEN_MAX, ErrorCode::VALUE_TOO_LARGE);
        border::bytes(self.value, self.value_len, "options.value", size)
    }

    pub(crate) fn lock_delay(&self) -> Result<Duration, Failure> {
        let ms = self.lock_delay_ms;
        u64::try_from(ms).map(Duration::from_millis).map_err(|_| {
            let text = format!("options.lock_delay_ms is {ms}; it must be 0 to 60,000");
            Failure::new(ErrorCode::DELAY_OUT_OF_RANGE, text)
        })
    }

    pub(crate) fn progress_timeout(&self) -> Result<Option<Duration>, Failure> {
        let name = "options.progress_timeout_ms";
        let timeout = time(self.progress_timeout_ms, name, ErrorCode::DELAY_OUT_OF_RANGE)?;
        Ok(Some(timeout).filter(|timeout| !timeout.is_zero()))
    }

    /// Returns whether a request for several keys is patient, and refuses what only one key can have.
    pub(crate) fn check_for_several(&self) -> Result<bool, Failure> {
        let modes = (self.shared, self.permits, self.limit, self.reentrant);
        if modes != (0, 0, 0, 0)
            || (self.own_ttl_ms, self.min_hold_ms) != (0, 0)
            || self.patient > 1
        {
            let text = "with several keys, the options shared, permits, limit, reentrant, own_ttl_ms \
                        and min_hold_ms must be 0, and patient 0 or 1";
            return Err(Failure::new(ErrorCode::BAD_COMBINATION, text));
        }
        Ok(self.patient == 1)
    }
}

/// Adds the options of a request, and how long it waits in the queue.
pub(crate) fn apply(
    mut request: LockRequest,
    options: &LockOptions,
    wait: Limit,
) -> Result<LockRequest, Failure> {
    request = request.value(options.value()?);
    if let Some(wait) = wait.0 {
        request = request.wait(wait);
    }
    request = match options.patient {
        0 => request,
        1 => request.patient(),
        2 => request.outlast_pauses(),
        other => {
            let text = format!("options.patient is {other}; it must be 0, 1 or 2");
            return Err(Failure::new(error::BAD_ARGUMENT, text));
        }
    };
    request = match Wanted::read(options.shared, options.permits, options.limit, "options")? {
        Wanted::Exclusive => request,
        Wanted::Shared => request.shared(),
        Wanted::Permits(permits, limit) => request.permits(permits, limit),
    };
    if flag(options.reentrant, "options", "reentrant")? {
        request = request.reentrant();
    }
    let ttl = |ms, name| time(ms, name, ErrorCode::TTL_OUT_OF_RANGE);
    request = match (options.own_ttl_ms, options.min_hold_ms) {
        (0, 0) => request,
        (ms, 0) => request.with_own_ttl(ttl(ms, "options.own_ttl_ms")?),
        (0, ms) => request.min_hold(ttl(ms, "options.min_hold_ms")?),
        _ => {
            let text = "options.own_ttl_ms does not go together with min_hold_ms";
            return Err(Failure::new(ErrorCode::BAD_COMBINATION, text));
        }
    };
    if let Some(timeout) = options.progress_timeout()? {
        request = request.progress_timeout(timeout);
    }
    Ok(request.lock_delay(options.lock_delay()?))
}
