//! What a lock keeps for its program beside its own state, until the program asks.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

use leasehold::lock::StandbyChange;

use crate::ffi::error::{self, Failure};
use crate::ffi::events::EventKind;

/// A switch-over asks whether a waiting program runs. The library's own thread must not answer for it, so the
/// question stays open until a thread of the program waits for the request, reads it, or dispatches.
pub(crate) struct RollCall {
    is_open: AtomicBool,
    /// The option `roll_calls`: a dispatch is no answer.
    pub(crate) is_event: bool,
}

impl RollCall {
    pub(crate) const fn new(is_event: bool) -> Self {
        Self { is_open: AtomicBool::new(false), is_event }
    }

    pub(crate) fn open(&self) {
        self.is_open.store(true, Ordering::SeqCst);
    }

    pub(crate) fn is_open(&self) -> bool {
        self.is_open.load(Ordering::SeqCst)
    }

    /// Returns true to the one thread that must answer an open roll call.
    pub(crate) fn take(&self) -> bool {
        self.is_open() && self.is_open.swap(false, Ordering::SeqCst)
    }
}

/// The events about a request's place that the program has not taken yet.
#[derive(Default)]
pub(crate) struct StandbyEvents {
    pub(crate) is_followed: bool,
    pub(crate) events: Vec<(EventKind, u16)>,
}

impl StandbyEvents {
    /// Only the latest state and the latest loss matter, so a program that never dispatches keeps two.
    pub(crate) fn add(&mut self, change: StandbyChange) {
        let event = match change {
            StandbyChange::Ready => (EventKind::StandbyReady, 0),
            StandbyChange::AtRisk(cause) => (EventKind::StandbyAtRisk, error::of_risk(cause).0),
            _ => (EventKind::StandbyLost, 0),
        };
        self.events.retain(|earlier| earlier.0 == EventKind::StandbyLost && *earlier != event);
        self.events.push(event);
    }
}

/// What a lock knows about its contenders. Reading takes no lock.
#[derive(Default)]
pub(crate) struct Wanted {
    pub(crate) is_listening: AtomicBool,
    /// `Ok` if the lock is wanted, or else why the listening has ended.
    pub(crate) outcome: OnceLock<Result<(), Failure>>,
}
