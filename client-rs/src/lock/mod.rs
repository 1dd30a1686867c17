//! Locks: how to ask for them, and what a holder knows.
//!
//! `Session::lock` begins a request, awaiting the request acquires the lock, and the [`Guard`]
//! releases it when it is dropped. What else there is:
//!
//! - shared locks, semaphores, re-entry, a lock-delay and a value are options of a [`LockRequest`];
//! - a stuck holder that gives its lock up: [`LockRequest::progress_timeout`];
//! - several keys at once: `Session::lock_all`, or one after the other: `Session::lock_each`;
//! - a place in the queue while waiting: [`Acquiring::queue_positions`];
//! - what happens to a hold: [`HoldMonitor`], and [`ReleaseRequests`] by other clients;
//! - a lock that is kept until somebody wants it: [`Guard::wanted`];
//! - a hold that goes on in another process: [`Handover`];
//! - a hold that any client renews and releases for its holder: [`Detached`].

mod acquiring;
mod detached;
mod guard;
mod handover;
mod monitor;
mod outcome;
mod queue;
mod release_requests;
mod request;
mod several;
mod standby;
mod switch_over;
mod wanted;

use std::fmt;

pub use leasehold_protocol::ids::Mode;

pub use self::acquiring::Acquiring;
pub use self::detached::Detached;
pub use self::guard::Guard;
pub use self::handover::Handover;
pub use self::monitor::{HoldChanges, HoldMonitor};
pub use self::queue::{QueuePosition, QueuePositions};
pub use self::release_requests::{ReleaseRequest, ReleaseRequests};
pub use self::request::LockRequest;
pub(crate) use self::request::millis;
pub use self::several::{AcquiringAll, LockAllRequest, LockEachRequest, MultiGuard};
pub use self::standby::{Standby, StandbyChange};
pub use crate::core::{Acquisition, HoldState, LossCause, RiskCause};
pub use crate::session::{Session, SessionBuilder};

impl fmt::Display for LossCause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Expired => "it was not renewed in time",
            Self::LeaseDead => "the cluster ended its lease",
            Self::Forced => "an operator forced its release",
            Self::SessionClosed => "its session was closed",
            Self::ClientFailed => "the client library has failed",
        })
    }
}

impl fmt::Display for RiskCause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Late => "the renewal is overdue",
            Self::Unreachable => "no node can be reached",
            Self::NoQuorum => "the cluster has no majority or no leader",
            Self::Expiring => "the cluster is about to end its lease",
            Self::Forced => "an operator forced its release",
            Self::NotRenewed => "its own lease is renewed only on request",
            Self::IdentityRefused => "the nodes refuse this client's identity",
            Self::CertificateRefused => "the client's or the nodes' certificate is refused",
            Self::NoProgress => "no progress was reported in time",
        })
    }
}
