//! Errors as C sees them: a number, whether the request took effect, and a text.
//!
//! Codes below 600 are the protocol's and come here through `from_api` alone. The others are this
//! library's own.

use std::collections::BTreeMap;
use std::ffi::{CStr, CString};
use std::sync::OnceLock;

use leasehold::LossCause;
use leasehold::error::{ErrorClass, ErrorCode};
use leasehold::lock::RiskCause;
use leasehold::watch::EndReason;

/// When to repeat a request that was refused for the moment.
const RETRY_MS: i64 = 100;

macro_rules! codes {
    ($($constant:ident = $number:literal, $name:literal, $text:literal;)*) => {
        $(pub(crate) const $constant: ErrorCode = ErrorCode($number);)*

        /// The codes of this library, with their names and meanings.
        const OWN: &[(ErrorCode, &str, &str)] = &[$(($constant, $name, $text)),*];
    };
}

codes! {
    BAD_ARGUMENT = 600, "bad_argument", "An argument is NULL or out of range.";
    BAD_ADDRESS = 601, "bad_address", "The address, one of its options, or a LEASEHOLD_ variable cannot be used.";
    BAD_HANDLE = 602, "bad_handle", "The handle was closed or released, or never was one of this kind.";
    FORKED = 603, "forked", "The handle belongs to the parent of this process; open a client here.";
    DISPATCHING = 604, "dispatching", "leasehold_dispatch already runs for this client.";
    PENDING = 605, "pending", "The request still waits for the lock.";
    HANDLES_FULL = 606, "handles_full", "The process has more than a million handles.";
    NO_RESOURCES = 607, "no_resources", "The system gave no thread or descriptor.";
    LIBRARY_FAULT = 608, "library_fault", "The library had a fault, so all locks of this client are lost.";
    EXPIRED = 610, "expired", "The lease was not renewed in time.";
    SESSION_CLOSED = 611, "session_closed", "The session was closed.";
    RENEWAL_LATE = 612, "renewal_late", "No renewal was acknowledged for half of the TTL.";
    GRACE_OVER = 613, "grace_over", "The partition was not released within its grace, and has moved.";
    NO_PROGRESS = 614, "no_progress", "No progress was reported in time, so the lock is not renewed.";
}

/// A call that failed.
#[derive(Clone, Debug)]
pub(crate) struct Failure {
    pub(crate) code: ErrorCode,
    pub(crate) text: String,
    /// The present holder's token, or 0.
    pub(crate) holder: u64,
    /// When the same call can succeed, in milliseconds from now, or -1.
    pub(crate) retry_ms: i64,
    /// Whether the request may have taken effect, although the code does not say so.
    pub(crate) is_uncertain: bool,
}

impl Failure {
    /// A failure with the code's own text.
    pub(crate) fn of(code: ErrorCode) -> Self {
        Self::new(code, meaning(code).1)
    }

    pub(crate) fn new(code: ErrorCode, text: impl AsRef<str>) -> Self {
        let text = format!("{}: {}", meaning(code).0, text.as_ref());
        Self { code, text, holder: 0, retry_ms: -1, is_uncertain: false }
    }

    /// The failure of a request that the close of its client has overtaken.
    pub(crate) fn cut_off() -> Self {
        let failure = Self::new(BAD_HANDLE, "the client was closed before the cluster answered");
        Self { is_uncertain: true, ..failure }
    }

    /// 0 if the request had no effect, -1 if that is unknown.
    pub(crate) fn applied(&self) -> i32 {
        let unknown = match self.code {
            PENDING | LIBRARY_FAULT => true,
            code if code.0 >= BAD_ARGUMENT.0 => false,
            code => code.class() == ErrorClass::Unknown,
        };
        -i32::from(unknown || self.is_uncertain)
    }
}

/// The one place where errors of the Rust library are read.
pub(crate) fn from_api(error: &leasehold::Error) -> Failure {
    if error.code() == ErrorCode::INVALID_CONFIG {
        return Failure::new(BAD_ADDRESS, error.message());
    }
    let retry_ms = match error.retry_after() {
        Some(after) => i64::try_from(after.as_millis()).unwrap_or(i64::MAX),
        None if error.is_retryable() => RETRY_MS,
        None => -1,
    };
    let holder = error.holder().map_or(0, |token| token.0);
    Failure { code: error.code(), text: error.to_string(), holder, retry_ms, is_uncertain: false }
}

/// The code of a loss.
pub(crate) fn of_loss(cause: LossCause) -> ErrorCode {
    match cause {
        LossCause::LeaseDead => ErrorCode::LEASE_DEAD,
        LossCause::Forced => ErrorCode::HOLD_FORCED,
        LossCause::SessionClosed => SESSION_CLOSED,
        LossCause::ClientFailed => LIBRARY_FAULT,
        _ => EXPIRED,
    }
}

/// The code of the end of somebody's hold; 0 if it was released.
pub(crate) fn of_end(reason: &EndReason) -> u16 {
    match reason {
        EndReason::LeaseExpired => EXPIRED.0,
        EndReason::SessionClosed => SESSION_CLOSED.0,
        EndReason::Forced { .. } => ErrorCode::HOLD_FORCED.0,
        _ => 0,
    }
}

/// The code of a risk.
pub(crate) fn of_risk(cause: RiskCause) -> ErrorCode {
    match cause {
        RiskCause::Unreachable => ErrorCode::UNREACHABLE,
        RiskCause::NoQuorum => ErrorCode::NO_QUORUM,
        RiskCause::Expiring => ErrorCode::LEASE_EXPIRING,
        RiskCause::Forced => ErrorCode::HOLD_FORCED,
        RiskCause::IdentityRefused => ErrorCode::IDENTITY_REFUSED,
        RiskCause::CertificateRefused => ErrorCode::CERTIFICATE_REFUSED,
        RiskCause::NoProgress => NO_PROGRESS,
        _ => RENEWAL_LATE,
    }
}

/// A code's name and meaning.
fn meaning(code: ErrorCode) -> (&'static str, &'static str) {
    let own = OWN.iter().find(|(own, ..)| *own == code);
    own.map_or((code.name(), code.text()), |(_, name, text)| (name, text))
}

/// See `leasehold_strerror`.
pub(crate) fn describe(code: i32) -> &'static CStr {
    static TEXTS: OnceLock<BTreeMap<i32, CString>> = OnceLock::new();
    let texts = TEXTS.get_or_init(|| {
        let known = ErrorCode::ALL.iter().chain(OWN.iter().map(|(code, ..)| code));
        let text = |code: &ErrorCode| {
            let (name, text) = meaning(*code);
            (code.0.into(), CString::new(format!("{name}: {text}")).expect("no text has a NUL"))
        };
        known.map(text).chain([(0, c"ok: Success.".to_owned())]).collect()
    });
    texts.get(&code).map_or(c"unknown_code: a code of a newer version", CString::as_c_str)
}
