//! Arguments that need reading: addresses with options, time limits, and the options of a request.

use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::Duration;

use leasehold::Config;
use leasehold::error::ErrorCode;
use leasehold::lock::LockRequest;
use leasehold_protocol::limits::VALUE_LEN_MAX;

use crate::border::{self, LockOptions};
use crate::error::{self, Failure};

/// How long a caller wants to wait; `None` for ever.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Limit(pub(crate) Option<Duration>);

impl Limit {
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

    /// Waits for a message.
    pub(crate) fn receive<T>(self, from: &Receiver<T>) -> Result<T, RecvTimeoutError> {
        match self.0 {
            Some(limit) => from.recv_timeout(limit),
            None => from.recv().map_err(|_| RecvTimeoutError::Disconnected),
        }
    }
}

/// Reads `HOST:PORT,HOST:PORT?name=value&name=value`.
pub(crate) fn address(address: &[u8]) -> Result<Config, Failure> {
    let address = std::str::from_utf8(address)
        .map_err(|_| Failure::new(error::BAD_ADDRESS, "it is not UTF-8"))?;
    Config::new(address).map_err(|error| error::from_api(&error))
}

/// Adds the options of a request, and how long it waits in the queue.
pub(crate) fn apply(
    mut request: LockRequest,
    options: &LockOptions,
    wait: Limit,
) -> Result<LockRequest, Failure> {
    let LockOptions { shared, permits, limit, lock_delay_ms, value, value_len, .. } = *options;
    let value = border::bytes(
        value,
        value_len,
        "options.value",
        (VALUE_LEN_MAX, ErrorCode::VALUE_TOO_LARGE),
    )?;
    request = request.value(value);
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
    request = match (shared, permits, limit) {
        (0, 0, 0) => request,
        (1, 0, 0) => request.shared(),
        (0, ..) => request.permits(permits, limit),
        (1, ..) => {
            let text = "options.shared does not go together with permits";
            return Err(Failure::new(ErrorCode::BAD_COMBINATION, text));
        }
        _ => {
            let text = format!("options.shared is {shared}; it must be 0 or 1");
            return Err(Failure::new(error::BAD_ARGUMENT, text));
        }
    };
    let Ok(delay_ms) = u64::try_from(lock_delay_ms) else {
        let text = format!("options.lock_delay_ms is {lock_delay_ms}; it must be 0 to 60,000");
        return Err(Failure::new(ErrorCode::DELAY_OUT_OF_RANGE, text));
    };
    Ok(if delay_ms == 0 { request } else { request.lock_delay(Duration::from_millis(delay_ms)) })
}
