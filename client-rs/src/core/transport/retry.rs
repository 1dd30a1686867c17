//! Decides which errors pass by themselves, and when the next attempt follows. It keeps no state. All
//! libraries, the command line and the gateway inherit these rules.
//!
//! Two more cases depend on the client's state: the end of a waiter's lease (`patience`), and a new
//! cluster in place of the client's own (`cluster`).
//!
//! All quotas share one error code, so a `rate` quota is recognised by its message, which must not change.

use std::time::Duration;

use leasehold_protocol::error::{ErrorClass, ErrorCode};
use leasehold_protocol::ids::NodeId;
use leasehold_protocol::reply::Reply;

use super::{Class, Refusal};
use crate::core::rng::{Backoff, Rng};

/// Number of leader hints that are followed at once; after that, a redirected request pauses
/// between attempts.
const REDIRECTS_MAX: u32 = 2;
/// Failed attempts after which a keepalive connects to a further node.
const KEEPALIVE_FAILURES_MAX: u32 = 4;
/// The same if an attempt may take less than `SHORT_ATTEMPT`, because the TTL is short.
const HASTY_KEEPALIVE_FAILURES_MAX: u32 = 2;
const SHORT_ATTEMPT: Duration = Duration::from_millis(500);
/// Longest pause of a keepalive after the loss of a node. A grant may wait for the keepalive.
const KEEPALIVE_PAUSE_MAX: Duration = Duration::from_millis(500);
/// Failed attempts, about a second of them, after which the pauses grow.
const QUICK_RETRIES: u32 = 16;

/// Who repeats a request after an error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Retry {
    /// Every request, until its deadline.
    Always,
    /// Patient acquires, and watches that have begun. Other callers decide for themselves.
    IfPatient,
    /// Nobody: the request, the permissions or the settings must change first.
    Never,
}

impl Retry {
    pub(crate) const fn after(code: ErrorCode) -> Self {
        match (code, code.class()) {
            (ErrorCode::QUEUE_FULL | ErrorCode::LEASES_FULL | ErrorCode::WATCHES_FULL, _) => {
                Self::IfPatient
            }
            (_, ErrorClass::Retryable | ErrorClass::Unknown) => Self::Always,
            (_, ErrorClass::NotApplied) => Self::Never,
        }
    }
}

/// What a refusal says about the requests behind the refused one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Scope {
    /// Nothing, or they must hear it themselves.
    Request,
    /// They are too many.
    Load,
    /// They would fail too, until a node can serve.
    Outage,
}

impl Scope {
    pub(super) fn of(refusal: &Refusal) -> Self {
        let Reply::Error(error) = &refusal.reply else { return Self::Request };
        match error.code {
            ErrorCode::BUSY | ErrorCode::TOO_MANY_IN_FLIGHT => Self::Load,
            _ if error.is_rate_limit() => Self::Load,
            code if keeps_out(code) => Self::Request,
            _ => Self::Outage,
        }
    }
}

/// Whether the cluster works, but admits no such acquire for a while.
pub(crate) const fn keeps_out(code: ErrorCode) -> bool {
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

/// Whether the next attempt should go to another node: this one has lost track of a wait, has not
/// joined the cluster yet, is about to stop, or has no room for a stream.
pub(super) const fn another_may_answer(code: ErrorCode) -> bool {
    matches!(
        code,
        ErrorCode::RESYNC
            | ErrorCode::NOT_READY
            | ErrorCode::SHUTTING_DOWN
            | ErrorCode::WATCHES_FULL
    )
}

/// Returns the pause after so many failures. It is short while the cluster may just be electing a
/// leader, and long once that has taken too long.
pub(super) fn pause(failures: u32, rng: &mut Rng) -> Duration {
    let quick = Backoff { first: Duration::from_millis(8), longest: Duration::from_millis(80) };
    let slow = Backoff { first: Duration::from_millis(80), longest: Duration::from_secs(1) };
    match failures.checked_sub(QUICK_RETRIES) {
        None | Some(0) => quick.pause(failures, rng),
        Some(further) => slow.pause(further, rng),
    }
}

/// All that the next attempt depends on, after a node has refused one.
#[derive(Clone, Copy, Debug)]
pub(super) struct FailedAttempt {
    pub(super) class: Class,
    pub(super) code: ErrorCode,
    /// The node that has refused.
    pub(super) node: Option<NodeId>,
    /// The leader that it has named.
    pub(super) leader: Option<NodeId>,
    /// The pause that it has asked for.
    pub(super) retry_after: Duration,
    pub(super) attempt_timeout: Duration,
    /// Including this one.
    pub(super) failures: u32,
    /// Before this one.
    pub(super) redirects: u32,
    pub(super) has_other_node: bool,
    /// Whether a connection has just broken, so that the cluster is probably electing a leader.
    pub(super) follows_crash: bool,
}

impl FailedAttempt {
    pub(super) fn is_redirect(&self) -> bool {
        let names_another = self.leader.is_some() && self.leader != self.node;
        names_another || self.code == ErrorCode::NO_QUORUM && self.has_other_node
    }

    pub(super) fn pause(&self, rng: &mut Rng) -> Duration {
        let is_first_resync = self.code == ErrorCode::RESYNC && self.failures == 1;
        if is_first_resync || self.is_redirect() && self.redirects < REDIRECTS_MAX {
            return Duration::ZERO;
        }
        let pause = match self.class {
            // It has time, and the retries of thousands of clients would delay the election.
            Class::Keepalive if self.follows_crash => {
                let longest = (self.attempt_timeout / 2).min(KEEPALIVE_PAUSE_MAX);
                rng.between(longest / 2, longest)
            }
            Class::Keepalive => pause(self.failures, rng).min(self.attempt_timeout / 4),
            _ => pause(self.failures, rng),
        };
        pause.max(self.retry_after)
    }

    /// Whether a keepalive has failed so often that all connected nodes may have lost the majority.
    pub(super) fn needs_further_node(&self) -> bool {
        let has_new_leader = self.code == ErrorCode::OUTCOME_UNKNOWN && self.leader.is_some();
        let is_hasty = !has_new_leader && self.attempt_timeout < SHORT_ATTEMPT;
        let most = if is_hasty { HASTY_KEEPALIVE_FAILURES_MAX } else { KEEPALIVE_FAILURES_MAX };
        self.class == Class::Keepalive && self.failures >= most
    }
}
