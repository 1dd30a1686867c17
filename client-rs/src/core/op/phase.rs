//! The phases of an op.
//!
//! ```text
//!               ┌───────▶ InLocalQueue               Pausing
//!       another │              │ its turn            │     ▲
//!      is ahead │              ▼                     │     │ a leftover is in its way
//!  Unassigned ──┴──────────▶ Ready ◀─────────────────┘     │
//!               a lease        │ a number                  │
//!                              ▼                           │
//!            ┌────────────── Sent ─────────────────────────┘
//!            │                 │ │
//!            │          queued ▼ └─────────┐ its limit ends, its caller
//!    granted ├───────────── Queued ────────┤ leaves, or it must make way
//!            │                             ▼
//!            ├──────────────────────── Cancelling ── cancelled, or released by the cancel ──▶ removed
//!            ▼
//!        Verifying ── nobody wants it, and ──▶ Unwanted ── released by the cancel ──▶ removed
//!         │     │     its cancel releases it      │
//! current │     │ nobody wants it,                │ not released
//!         ▼     ▼ or it is too late               │ by the cancel
//!       Held ─▶ Releasing ◀───────────────────────┘
//!                   └── confirmed ──▶ removed
//! ```
//!
//! The diagram leaves out:
//!
//! | From | To | When |
//! |---|---|---|
//! | any phase | removed | it fails, or its hold is lost or handed over |
//! | any phase up to `Verifying` | `Unassigned` | it restarts (`restart`) |
//! | any phase up to `Sent` | `Ready` | it moves to another lease |
//! | `Sent`, `Queued` | `Ready` | a node has cancelled it in the client's name |
//! | `Cancelling` | `Sent` | the cancel is answered. That answer then counts as the acquire's own |
//! | nothing | `Verifying` | it is taken over from another client (`handover`) |

use std::collections::VecDeque;
use std::sync::Arc;

use leasehold_protocol::ids::{Mode, Number};
use leasehold_protocol::outcome::Grant;

use crate::clock::BootTime;
use crate::core::cell::HoldCell;
use crate::core::ids::{CallId, LeaseKey};
use crate::core::key::Key;
use crate::core::owner::LeaseEnd;
use crate::core::transport::ExchangeId;
use crate::error::Failure;

#[derive(Debug)]
pub(super) enum Phase {
    /// It has no lease. After a restart its timer gives it one, so that it never joins a lease that is being ended.
    Unassigned,
    /// Another acquire of its session is ahead at this key.
    InLocalQueue {
        key: Key,
    },
    /// It is sent as soon as its lease is open and has a number for it.
    Ready,
    /// A leftover is in its way (`acquire`).
    Pausing {
        until: BootTime,
    },
    Sent(Attempt),
    /// It waits in the cluster's queue.
    Queued(Attempt),
    /// The answer to either request decides how it goes on.
    Cancelling(Attempt, Cancel),
    /// It was granted. Its caller is told once the grant is known to be current.
    Verifying(Hold),
    /// It was granted after its caller had left, and its cancel is about to release it.
    Unwanted(Hold),
    /// Its caller has the lock.
    Held(Hold, Usage),
    /// It has no `Usage` if its caller never got the lock.
    Releasing(Hold, Option<Usage>, Release),
}

/// An acquire under one number, with all its copies.
#[derive(Debug)]
pub(super) struct Attempt {
    pub(super) number: Number,
    /// `None` once it is answered.
    pub(super) exchange: Option<ExchangeId>,
    /// A refusal for lack of room while another copy was under way. It is reported only after a cancel has
    /// shown that the other copy was not granted.
    pub(super) refusal: Option<Box<Failure>>,
    /// Whether its only copy found its lease dead, so that it cannot have been granted.
    pub(super) found_lease_dead: bool,
}

/// A cancel without an answer.
#[derive(Clone, Copy, Debug)]
pub(super) struct Cancel {
    pub(super) exchange: ExchangeId,
    pub(super) if_granted: IfGranted,
}

/// What a cancel does in the cluster if its acquire has been granted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum IfGranted {
    /// It answers with the grant.
    Keep,
    Release,
}

/// What the cluster has granted.
#[derive(Clone, Copy, Debug)]
pub(super) struct Hold {
    /// The number of the acquire.
    pub(super) number: Number,
    pub(super) grant: Grant,
    pub(super) own_lease: Option<LeaseKey>,
    /// A cancel that the grant has overtaken.
    pub(super) late_cancel: Option<Cancel>,
}

/// What a hold has once it is reported to its caller.
#[derive(Debug)]
pub(super) struct Usage {
    pub(super) cell: Arc<HoldCell>,
    /// The requested changes that are not completed, in order. Only the first may have been sent.
    pub(super) changes: VecDeque<Change>,
    /// The key stays taken until then: the end of a minimum hold, or of a lock-delay.
    pub(super) kept_until: Option<BootTime>,
    /// What it requires of its lease when it is given up.
    pub(super) end: LeaseEnd,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Release {
    /// `None` while it waits for a change or a lock-delay, or is left to the close of its lease.
    pub(super) exchange: Option<ExchangeId>,
    /// When its caller stops waiting; `None` if nobody waits.
    pub(super) awaited_until: Option<BootTime>,
    /// Whether it names the acquire instead of the token, which an earlier change may have replaced.
    pub(super) names_acquire: bool,
    /// The end of the hold's validity when it was given up. The hold may expire after that without harm.
    pub(super) valid_until: BootTime,
}

/// The requested change of a hold.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Intent {
    /// A new mode.
    Mode(Mode),
    /// A new value.
    Value(Vec<u8>),
}

/// A change that is not completed.
#[derive(Debug)]
pub(crate) struct Change {
    pub(super) call: CallId,
    pub(super) intent: Intent,
    pub(super) stage: Stage,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stage {
    Unsent,
    Sent {
        number: Number,
        exchange: ExchangeId,
    },
    /// An upgrade was granted, but is not known to be current yet.
    Verifying,
}

impl Phase {
    #[inline]
    pub(super) const fn attempt(&self) -> Option<&Attempt> {
        match self {
            Self::Sent(attempt) | Self::Queued(attempt) | Self::Cancelling(attempt, _) => {
                Some(attempt)
            }
            _ => None,
        }
    }

    #[inline]
    pub(super) const fn attempt_mut(&mut self) -> Option<&mut Attempt> {
        match self {
            Self::Sent(attempt) | Self::Queued(attempt) | Self::Cancelling(attempt, _) => {
                Some(attempt)
            }
            _ => None,
        }
    }

    #[inline]
    pub(super) const fn hold(&self) -> Option<&Hold> {
        match self {
            Self::Verifying(hold)
            | Self::Unwanted(hold)
            | Self::Held(hold, _)
            | Self::Releasing(hold, ..) => Some(hold),
            _ => None,
        }
    }

    #[inline]
    pub(super) const fn usage(&self) -> Option<&Usage> {
        match self {
            Self::Held(_, usage) | Self::Releasing(_, Some(usage), _) => Some(usage),
            _ => None,
        }
    }

    #[inline]
    pub(super) const fn usage_mut(&mut self) -> Option<&mut Usage> {
        match self {
            Self::Held(_, usage) | Self::Releasing(_, Some(usage), _) => Some(usage),
            _ => None,
        }
    }

    #[inline]
    pub(super) const fn release(&self) -> Option<&Release> {
        match self {
            Self::Releasing(_, _, release) => Some(release),
            _ => None,
        }
    }

    #[inline]
    pub(super) fn cancel(&self) -> Option<Cancel> {
        match self {
            Self::Cancelling(_, cancel) => Some(*cancel),
            _ => self.hold()?.late_cancel,
        }
    }

    /// Moves to the next phase, which takes over the data of this one.
    #[inline]
    pub(super) fn advance(&mut self, next: impl FnOnce(Self) -> Self) {
        let present = std::mem::replace(self, Self::Unassigned);
        *self = next(present);
    }
}
