//! A switch-over asks whether a waiting program runs. The library's own thread must not answer for it, so the
//! question stays open until a thread of the program waits for the request, reads it, or dispatches.

use std::future::poll_fn;
use std::mem;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use super::hold::BoxFuture;
use super::lock::Lock;
use crate::ffi::events::EventKind;

pub(crate) struct RollCall {
    is_open: AtomicBool,
    /// The option `roll_calls`: a dispatch is no answer.
    is_event: bool,
}

impl RollCall {
    pub(crate) const fn new(is_event: bool) -> Self {
        Self { is_open: AtomicBool::new(false), is_event }
    }

    pub(crate) fn is_open(&self) -> bool {
        self.is_open.load(Ordering::SeqCst)
    }
}

impl Lock {
    pub(crate) fn answer_roll_call(&self) {
        if self.roll_call.is_open()
            && self.roll_call.is_open.swap(false, Ordering::SeqCst)
            && let Some(standby) = self.standby()
        {
            standby.answer_roll_call();
        }
    }

    /// Answers an open roll call, or returns the event that leaves this to the program.
    pub(crate) fn dispatch_roll_call(&self) -> Option<EventKind> {
        if self.roll_call.is_event {
            return (self.roll_call.is_open() && self.hold().is_none())
                .then_some(EventKind::RollCall);
        }
        self.answer_roll_call();
        None
    }
}

/// Waits for the outcome of a request. Only a roll call wakes it earlier.
pub(crate) async fn noting<T>(lock: &Arc<Lock>, mut outcome: BoxFuture<T>) -> T {
    let mut was_polled = false;
    let noted = poll_fn(|context| {
        let polled = outcome.as_mut().poll(context);
        let was_woken = mem::replace(&mut was_polled, true) && polled.is_pending();
        if was_woken && lock.standby().is_some_and(|standby| standby.has_roll_call()) {
            lock.roll_call.is_open.store(true, Ordering::SeqCst);
            if !lock.report_roll_call() {
                lock.answer_roll_call();
            }
        }
        polled
    });
    noted.await
}
