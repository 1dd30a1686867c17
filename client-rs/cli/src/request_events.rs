//! The names of the JSON events that report requests to release a lock.
//!
//! A caller that asks for these events with the deprecated option `yields` expects the names that
//! went with it.

use serde::{Deserialize, Serialize};

/// Which names the events have.
#[derive(Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RequestEvents {
    Current,
    Deprecated,
}

impl RequestEvents {
    /// Chooses by the options that were given; `None` if neither asks for the events.
    pub(super) const fn asked_for(current: bool, deprecated: bool) -> Option<Self> {
        match (current, deprecated) {
            (true, _) => Some(Self::Current),
            (false, true) => Some(Self::Deprecated),
            (false, false) => None,
        }
    }

    /// The event for a request.
    pub(super) const fn requested(self) -> &'static str {
        match self {
            Self::Current => "release_requested",
            Self::Deprecated => "yield",
        }
    }

    /// The event after which no more requests are reported.
    pub(super) const fn ended(self) -> &'static str {
        match self {
            Self::Current => "release_requests_ended",
            Self::Deprecated => "yields_ended",
        }
    }
}
