//! Decides which errors pass by themselves, and which are final. All libraries, the command line and
//! the gateway inherit this.
//!
//! Two more cases depend on the client's state: the end of a waiter's lease (`patience`), and a new
//! cluster in place of the client's own (`cluster`).

use leasehold_protocol::error::{ErrorClass, ErrorCode};

/// Who repeats a request after an error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Retry {
    /// Every request, until its deadline.
    Always,
    /// Patient acquires, and watches that have begun. Other callers decide for themselves.
    IfPatient,
    /// Nobody: the request, the permissions or the settings must change first.
    Never,
}

impl Retry {
    pub(super) const fn after(code: ErrorCode) -> Self {
        match (code, code.class()) {
            (ErrorCode::QUEUE_FULL | ErrorCode::LEASES_FULL | ErrorCode::WATCHES_FULL, _) => {
                Self::IfPatient
            }
            (_, ErrorClass::Retryable | ErrorClass::Unknown) => Self::Always,
            (_, ErrorClass::NotApplied) => Self::Never,
        }
    }
}

/// Whether the cluster works, but admits no such acquire for a while.
pub(super) const fn keeps_out(code: ErrorCode) -> bool {
    matches!(
        code,
        ErrorCode::QUARANTINED
            | ErrorCode::QUOTA_REACHED
            | ErrorCode::QUEUE_FULL
            | ErrorCode::LEASES_FULL
    )
}

/// Whether a handshake refused with this code will be refused again for as long as the same node
/// answers. Requests fail only once no other address is left.
pub(super) const fn is_final_refusal(code: ErrorCode, has_connected: bool) -> bool {
    match code {
        ErrorCode::WRONG_CLUSTER
        | ErrorCode::AUTH_FAILED
        | ErrorCode::IDENTITY_REFUSED
        | ErrorCode::TLS_REQUIRED
        | ErrorCode::CERTIFICATE_REQUIRED
        | ErrorCode::CERTIFICATE_REFUSED
        | ErrorCode::UNSUPPORTED_VERSION => true,
        // At first, this means a wrong address. Later, something answers for a node that is down.
        ErrorCode::MALFORMED | ErrorCode::UNKNOWN_KIND => !has_connected,
        _ => false,
    }
}
