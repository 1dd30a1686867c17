//! Events and their reasons: the one event type behind watches, wake-ups, metrics, the trace log
//! and the simulator's run hash (G6).
#![expect(missing_docs, reason = "rkyv gives an enum a resolver whose fields take no docs")]

use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;

use rkyv::{Archive, Deserialize, Serialize};

use crate::ids::{LeaseId, Mode, Number, Revision, Token};
use crate::outcome::Outcome;
use crate::packed::Packed;

/// Why a hold or a wait ended.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub enum EndReason {
    /// Its client released it.
    Released,
    /// Its lease's deadline passed without a renewal.
    LeaseExpired,
    /// Its client closed the session.
    SessionClosed,
    /// An operator forced its end.
    Forced {
        /// Name of the operator.
        #[rkyv(with = Packed)]
        who: Vec<u8>,
        /// The operator's reason.
        #[rkyv(with = Packed)]
        why: Vec<u8>,
    },
    /// Its client cancelled the wait.
    Cancelled,
    /// Its wait limit passed.
    TimedOut,
    /// Its client upgraded it to exclusive: a grant with a new token follows in the same step.
    Upgraded,
}

impl fmt::Display for EndReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Released => f.write_str("released"),
            Self::LeaseExpired => f.write_str("its lease expired"),
            Self::SessionClosed => f.write_str("its session was closed"),
            Self::Forced { who, why } => {
                let (who, why) = (String::from_utf8_lossy(who), String::from_utf8_lossy(why));
                write!(f, "forced by {who}: {why}")
            }
            Self::Cancelled => f.write_str("cancelled"),
            Self::TimedOut => f.write_str("timed out"),
            Self::Upgraded => f.write_str("replaced by an exclusive hold"),
        }
    }
}

/// One event. All events of one command carry the same revision and are sent together.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct Event {
    /// The shard's revision.
    pub revision: Revision,
    /// What happened.
    pub kind: EventKind,
}

/// What happened.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub enum EventKind {
    /// A lease was created, by `Open` or by a grant with a lease of its own.
    LeaseOpened {
        /// The lease.
        lease: LeaseId,
        /// Its time to live, in milliseconds.
        #[rkyv(with = Packed)]
        ttl_ms: u32,
    },
    /// A lease ended for good.
    LeaseEnded {
        /// The lease.
        lease: LeaseId,
        /// The reason.
        reason: EndReason,
    },
    /// A hold began.
    Granted {
        /// The key.
        #[rkyv(with = Packed)]
        key: Vec<u8>,
        /// The holder's lease.
        lease: LeaseId,
        /// The mode.
        mode: Mode,
        /// The fencing token.
        token: Token,
        /// The slots taken by its permits: bit `i` of the bytes, lowest first, is slot `i`. Empty
        /// for other modes.
        #[rkyv(with = Packed)]
        slots: Vec<u8>,
        /// Total permits of the semaphore; 0 for a lock.
        #[rkyv(with = Packed)]
        limit: u32,
    },
    /// An acquire entered the queue. An acquire of several keys has one such event for each key.
    Queued {
        /// The key.
        #[rkyv(with = Packed)]
        key: Vec<u8>,
        /// The waiting lease.
        lease: LeaseId,
        /// The acquire's number.
        number: Number,
        /// Its wait limit, in milliseconds.
        #[rkyv(with = Packed)]
        wait_ms: u32,
        /// The mode that it waits for.
        mode: Mode,
    },
    /// A wait ended; `outcome` is the result for its client. An acquire of several keys has one
    /// such event for each key, all with the same outcome.
    WaitEnded {
        /// The key.
        #[rkyv(with = Packed)]
        key: Vec<u8>,
        /// The waiting lease.
        lease: LeaseId,
        /// The acquire's number.
        number: Number,
        /// Granted, cancelled, timed out, or refused because the lease ended.
        outcome: Outcome,
    },
    /// A hold ended.
    Ended {
        /// The key.
        #[rkyv(with = Packed)]
        key: Vec<u8>,
        /// The lease that held.
        lease: LeaseId,
        /// Its token.
        token: Token,
        /// The reason.
        reason: EndReason,
    },
    /// An operator forced the end of a hold, but the key is not passed on yet; the leader ends the
    /// hold with `EndForced`.
    ForcedPending {
        /// The key.
        #[rkyv(with = Packed)]
        key: Vec<u8>,
        /// The holder's lease.
        lease: LeaseId,
        /// Its token.
        token: Token,
        /// Name of the operator.
        #[rkyv(with = Packed)]
        who: Vec<u8>,
        /// The operator's reason.
        #[rkyv(with = Packed)]
        why: Vec<u8>,
    },
    /// The key has neither holders nor waiters.
    Vacant {
        /// The key.
        #[rkyv(with = Packed)]
        key: Vec<u8>,
    },
    /// A hold changed its mode and kept its token.
    Converted {
        /// The key.
        #[rkyv(with = Packed)]
        key: Vec<u8>,
        /// The holder's lease.
        lease: LeaseId,
        /// Its token.
        token: Token,
        /// The new mode.
        mode: Mode,
    },
    /// A semaphore's number of permits changed.
    LimitChanged {
        /// The key.
        #[rkyv(with = Packed)]
        key: Vec<u8>,
        /// The new number of permits.
        #[rkyv(with = Packed)]
        limit: u32,
        /// Who changed it.
        #[rkyv(with = Packed)]
        who: Vec<u8>,
    },
    /// A hold with a lock-delay was lost: its place stays taken until `DelayEnded`.
    DelayBegan {
        /// The key.
        #[rkyv(with = Packed)]
        key: Vec<u8>,
        /// The lost hold's token.
        token: Token,
        /// Length of the delay, in milliseconds.
        #[rkyv(with = Packed)]
        delay_ms: u32,
    },
    /// A lock-delay is over.
    DelayEnded {
        /// The key.
        #[rkyv(with = Packed)]
        key: Vec<u8>,
        /// The lost hold's token.
        token: Token,
    },
    /// The value of a hold changed.
    ValueChanged {
        /// The key.
        #[rkyv(with = Packed)]
        key: Vec<u8>,
        /// The holder's lease.
        lease: LeaseId,
        /// Its token.
        token: Token,
        /// The new value.
        #[rkyv(with = Packed)]
        value: Vec<u8>,
    },
    /// A client asked the holder to release the key.
    YieldAsked {
        /// The key.
        #[rkyv(with = Packed)]
        key: Vec<u8>,
        /// The holder's lease.
        lease: LeaseId,
        /// Its token.
        token: Token,
        /// Name of the requester.
        #[rkyv(with = Packed)]
        who: Vec<u8>,
        /// The requester's reason.
        #[rkyv(with = Packed)]
        why: Vec<u8>,
        /// Time in which the key should be released, in milliseconds.
        #[rkyv(with = Packed)]
        within_ms: u32,
    },
    /// A shard of a restored cluster started: no key is granted until `QuarantineEnded`.
    QuarantineBegan {
        /// Length of the quarantine, in milliseconds.
        #[rkyv(with = Packed)]
        for_ms: u32,
    },
    /// The quarantine is over: keys are granted from now on.
    QuarantineEnded,
}

impl EventKind {
    /// Returns the key that the event concerns; `None` for events of a lease or of the whole shard.
    pub fn key(&self) -> Option<&[u8]> {
        match self {
            Self::LeaseOpened { .. }
            | Self::LeaseEnded { .. }
            | Self::QuarantineBegan { .. }
            | Self::QuarantineEnded => None,
            Self::Granted { key, .. }
            | Self::Queued { key, .. }
            | Self::WaitEnded { key, .. }
            | Self::Ended { key, .. }
            | Self::ForcedPending { key, .. }
            | Self::Vacant { key }
            | Self::Converted { key, .. }
            | Self::LimitChanged { key, .. }
            | Self::DelayBegan { key, .. }
            | Self::DelayEnded { key, .. }
            | Self::ValueChanged { key, .. }
            | Self::YieldAsked { key, .. } => Some(key),
        }
    }
}
