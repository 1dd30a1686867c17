//! Arguments that need reading: addresses with options, and the options of a request.

use std::ffi::c_char;
use std::time::Duration;

use leasehold::error::ErrorCode;
use leasehold::lock::LockRequest;
use leasehold_protocol::limits::VALUE_LEN_MAX;

use super::border;
use super::error::{self, Failure};
use super::structs::LockOptions;
use super::time::TimeLimit;

pub(crate) fn address<'a>(address: *const c_char) -> Result<&'a str, Failure> {
    let address = std::str::from_utf8(border::text(address, "address")?);
    address.map_err(|_| Failure::new(error::BAD_ADDRESS, "it is not UTF-8"))
}

/// How a key is to be held.
#[derive(Clone, Copy, Debug)]
pub(crate) enum HoldMode {
    Exclusive,
    Shared,
    Permits(u32, u32),
}

impl HoldMode {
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

/// What the program wants to hear of a lock.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Interest {
    pub(crate) user: usize,
    pub(crate) release_requests: bool,
    pub(crate) roll_calls: bool,
    /// The outcome of the request is for the caller alone, and no event.
    pub(crate) is_awaited: bool,
}

impl Interest {
    /// For a lock that has no options.
    pub(crate) const fn plain(user: usize, is_awaited: bool) -> Self {
        Self { user, release_requests: false, roll_calls: false, is_awaited }
    }
}

impl LockOptions {
    pub(crate) fn interest(&self, is_awaited: bool) -> Result<Interest, Failure> {
        Ok(Interest {
            user: self.user.expose_provenance(),
            release_requests: flag(self.release_requests, "options", "release_requests")?,
            roll_calls: flag(self.roll_calls, "options", "roll_calls")?,
            is_awaited,
        })
    }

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
    wait: TimeLimit,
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
    request = match HoldMode::read(options.shared, options.permits, options.limit, "options")? {
        HoldMode::Exclusive => request,
        HoldMode::Shared => request.shared(),
        HoldMode::Permits(permits, limit) => request.permits(permits, limit),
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
