//! Errors of the library as gRPC statuses. `leasehold.proto` has the table.
//!
//! An error carries two plain trailers, which every gRPC library can read without further packages.

use leasehold::error::ErrorCode;
use leasehold::{Error, ErrorKind};
use tonic::metadata::MetadataValue;
use tonic::{Code, Status};

/// Returns the status of an error.
pub(crate) fn of(mut error: Error) -> Status {
    // The deadline is the library's, and not the caller's.
    if error.code() == ErrorCode::DEADLINE {
        error = Error::new(ErrorCode::DEADLINE, "the cluster did not answer in time");
    }
    with_code(code_of(&error), &error)
}

/// Returns the status of a refusal by the gateway itself.
pub(crate) fn refusal(code: ErrorCode, text: impl Into<String>) -> Status {
    of(Error::new(code, text))
}

/// Returns the status of an error that its code alone does not explain.
pub(crate) fn with_code(code: Code, error: &Error) -> Status {
    let mut status = Status::new(code, error.to_string());
    let applied = if error.was_applied().is_some() { "no" } else { "unknown" };
    for (name, value) in [("leasehold-code", error.code().name()), ("leasehold-applied", applied)] {
        status.metadata_mut().insert(name, MetadataValue::from_static(value));
    }
    status
}

const fn code_of(error: &Error) -> Code {
    match error.code() {
        ErrorCode::MALFORMED => Code::InvalidArgument,
        ErrorCode::IDENTITY_REFUSED => Code::Unauthenticated,
        ErrorCode::PERMISSION_DENIED => Code::PermissionDenied,
        ErrorCode::CANCELLED => Code::Cancelled,
        ErrorCode::INTERNAL => Code::Internal,
        // A wait has lost its place. A lock that has ended is `lease_dead`.
        ErrorCode::LEASE_LOST => Code::Unavailable,
        ErrorCode::QUOTA_REACHED
        | ErrorCode::QUEUE_FULL
        | ErrorCode::LEASES_FULL
        | ErrorCode::LEASE_FULL
        | ErrorCode::WATCHES_FULL
        | ErrorCode::TOO_MANY_CONNECTIONS
        | ErrorCode::TOO_MANY_IN_FLIGHT => Code::ResourceExhausted,
        _ => match error.kind() {
            ErrorKind::Held | ErrorKind::Delayed | ErrorKind::TimedOut => Code::Aborted,
            ErrorKind::Lost => Code::NotFound,
            ErrorKind::InvalidInput => Code::InvalidArgument,
            ErrorKind::Unavailable | ErrorKind::Unknown => Code::Unavailable,
            _ => Code::FailedPrecondition,
        },
    }
}
