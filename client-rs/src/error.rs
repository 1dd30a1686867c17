//! `Error`: the one error type of this library.
//!
//! Its content, `Failure`, is also what the core reports. The code decides everything else: the
//! kind, and whether the request was applied.

use std::fmt;
use std::time::Duration;

use leasehold_input::show::printable;
use leasehold_protocol::ids::Token;

pub use leasehold_protocol::error::{ErrorClass, ErrorCode};

/// What went wrong.
///
/// Programs branch on `kind`; `code` is the exact reason, with a number and a name that never
/// change. The text names the thing and, where there is one, the allowed range.
///
/// ```no_run
/// # async fn example(session: leasehold::Session) -> Result<(), leasehold::Error> {
/// use leasehold::ErrorKind;
///
/// match session.lock("jobs/nightly").no_wait().await {
///     Ok(guard) => println!("run the job under token {}", guard.token()),
///     Err(error) if error.kind() == ErrorKind::Held => println!("another process runs it"),
///     Err(error) => return Err(error),
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Clone, PartialEq, Eq)]
pub struct Error(Box<Failure>);

/// The kind of an error: what a program can do about it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum ErrorKind {
    /// The key is held or waited for, and the request does not wait.
    Held,
    /// A hold of the key was lost, its lock-delay is not over, and the request does not wait.
    /// `Error::retry_after` says how much of the delay is left.
    Delayed,
    /// The key did not become free within the time that the request may wait.
    TimedOut,
    /// The hold, or the lease that carries it, has ended. Stop the work that the lock protects.
    Lost,
    /// Others hold the key too, so the hold did not become exclusive. It is what it was.
    Conflict,
    /// A setting or an argument is not allowed. The text says what is.
    InvalidInput,
    /// The cluster refused the request, and would refuse it again.
    Refused,
    /// The cluster cannot serve the request now. It had no effect and may be repeated.
    Unavailable,
    /// The deadline passed before the outcome was known. If a lock was granted, the library gives
    /// it back.
    Unknown,
}

/// Why a node that runs could not be used. The command line chooses its advice by it.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Hindrance {
    /// TCP has connected, but the TLS hello got no answer.
    LargePackets,
    /// The node has no room for a connection.
    FullNode,
    /// The identity has as many connections as it may have.
    ConnectionQuota,
}

impl Error {
    /// Creates an error, for example to test how a program handles it.
    pub fn new(code: ErrorCode, message: impl Into<String>) -> Self {
        Failure::new(code, message).into()
    }

    /// Adds the token of the present holder.
    #[must_use]
    pub fn with_holder(mut self, token: Token) -> Self {
        self.0.token = token;
        self
    }

    /// What a program can do about it.
    pub const fn kind(&self) -> ErrorKind {
        match self.0.code {
            ErrorCode::HELD | ErrorCode::ALREADY_HELD | ErrorCode::ALREADY_QUEUED => {
                ErrorKind::Held
            }
            ErrorCode::DELAYED => ErrorKind::Delayed,
            ErrorCode::TIMED_OUT => ErrorKind::TimedOut,
            ErrorCode::LEASE_LOST | ErrorCode::LEASE_DEAD | ErrorCode::NOT_OWNER => ErrorKind::Lost,
            ErrorCode::UPGRADE_CONFLICT => ErrorKind::Conflict,
            ErrorCode(200..=299) => ErrorKind::InvalidInput,
            code => match code.class() {
                ErrorClass::NotApplied => ErrorKind::Refused,
                ErrorClass::Retryable => ErrorKind::Unavailable,
                ErrorClass::Unknown => ErrorKind::Unknown,
            },
        }
    }

    /// The exact reason. Its number and its name are the same on the wire, in the command line's
    /// JSON and in the documents.
    pub const fn code(&self) -> ErrorCode {
        self.0.code
    }

    /// The text without the code's name.
    pub fn message(&self) -> &str {
        &self.0.message
    }

    /// `Some(false)` if the request certainly had no effect, `None` if that is not known. Never
    /// `Some(true)`.
    pub const fn was_applied(&self) -> Option<bool> {
        match self.0.code.class() {
            ErrorClass::NotApplied | ErrorClass::Retryable => Some(false),
            ErrorClass::Unknown => None,
        }
    }

    /// Whether the same request may succeed later, because the cluster was not available or had no
    /// room. The request had no effect.
    pub const fn is_retryable(&self) -> bool {
        matches!(self.0.code.class(), ErrorClass::Retryable)
    }

    /// How long to wait before a retry, if the cluster said so: what is left of a lock-delay.
    pub const fn retry_after(&self) -> Option<Duration> {
        self.0.retry_after
    }

    /// The token of a hold that is in the way, if the cluster named one.
    pub fn holder(&self) -> Option<Token> {
        Some(self.0.token).filter(|token| token.0 != 0)
    }

    /// The number of permits that the semaphore has, if the request stated another one.
    pub const fn limit(&self) -> Option<u32> {
        self.0.limit
    }

    #[doc(hidden)]
    pub const fn hindrance(&self) -> Option<Hindrance> {
        self.0.hindrance
    }

    /// Replaces its text.
    pub(crate) fn with_message(mut self, message: impl AsRef<str>) -> Self {
        self.0.message = printable(message.as_ref()).into_owned();
        self
    }

    /// Puts the name of what the error is about in front of its text.
    pub(crate) fn about(mut self, subject: &str) -> Self {
        self.0.message = format!("{}: {}", printable(subject), self.0.message);
        self
    }
}

impl std::error::Error for Error {}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0, f)
    }
}

impl fmt::Debug for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0, f) // `main` prints errors with `Debug`.
    }
}

impl From<ErrorCode> for Error {
    /// An error with the code's own text.
    fn from(code: ErrorCode) -> Self {
        Failure::of(code).into()
    }
}

impl From<Failure> for Error {
    fn from(failure: Failure) -> Self {
        Self(Box::new(failure))
    }
}

/// The content of an `Error`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Failure {
    pub(crate) code: ErrorCode,
    pub(crate) message: String,
    /// See `Error::holder`; 0 for none.
    pub(crate) token: Token,
    pub(crate) retry_after: Option<Duration>,
    pub(crate) limit: Option<u32>,
    pub(crate) hindrance: Option<Hindrance>,
}

impl Failure {
    /// A failure with the code's own text.
    pub(crate) fn of(code: ErrorCode) -> Self {
        Self::new(code, code.text())
    }

    /// A failure with a text of its own, which may quote keys and labels, and may end up in a log.
    pub(crate) fn new(code: ErrorCode, message: impl Into<String>) -> Self {
        let message = printable(&message.into()).into_owned();
        Self { code, message, token: Token(0), retry_after: None, limit: None, hindrance: None }
    }

    /// The loss of a connection, or a node that does not answer.
    pub(crate) fn unreachable(message: impl Into<String>) -> Self {
        Self::new(ErrorCode::UNREACHABLE, message)
    }

    /// What may be concluded about the request.
    pub(crate) const fn class(&self) -> ErrorClass {
        self.code.class()
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.code.name(), self.message)
    }
}

/// A setting that cannot be used.
pub(crate) fn invalid_config(message: impl Into<String>) -> Error {
    Error::new(ErrorCode::INVALID_CONFIG, message)
}

/// The node's answer does not fit the request, so the outcome of the request is unknown.
pub(crate) fn unexpected_reply() -> Failure {
    Failure::new(ErrorCode::OUTCOME_UNKNOWN, "the reply does not match the request")
}

/// The error after the runtime of the client's tasks has ended.
pub(crate) fn runtime_ended() -> Failure {
    Failure::new(ErrorCode::DEADLINE, "the runtime of this client has ended")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_kind_follows_the_code() {
        let kind = |code| Error::from(code).kind();
        assert_eq!(kind(ErrorCode::HELD), ErrorKind::Held);
        assert_eq!(kind(ErrorCode::LEASE_DEAD), ErrorKind::Lost);
        assert_eq!(kind(ErrorCode::KEY_EMPTY), ErrorKind::InvalidInput);
        assert_eq!(kind(ErrorCode::MODE_MISMATCH), ErrorKind::Refused);
        assert_eq!(kind(ErrorCode::NO_QUORUM), ErrorKind::Unavailable);
        assert_eq!(kind(ErrorCode::DEADLINE), ErrorKind::Unknown);
    }

    #[test]
    fn only_an_unknown_outcome_leaves_open_whether_it_was_applied() {
        for code in ErrorCode::ALL {
            let error = Error::from(*code);
            assert_eq!(error.was_applied().is_none(), error.kind() == ErrorKind::Unknown, "{code}");
            assert!(!error.is_retryable() || error.was_applied() == Some(false), "{code}");
        }
    }

    #[test]
    fn an_error_is_one_word() {
        assert_eq!(size_of::<Result<(), Error>>(), size_of::<usize>());
    }
}
