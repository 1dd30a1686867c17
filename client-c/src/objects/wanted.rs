//! Tells a holder that somebody wants its lock.
//!
//! The first call starts a task on the client's thread, which stores the outcome in the lock and
//! reports it as an event.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::lock::Lock;
use crate::ffi::error::{self, Failure};
use crate::ffi::handle::{self, Handle};
use crate::ffi::time::TimeLimit;

/// Starts the task, unless that was done before.
fn listen(lock: &Arc<Lock>) -> Result<(), Failure> {
    lock.with_owned(|owned| {
        if !lock.wanted.is_listening.swap(true, Ordering::Relaxed) {
            let (wanted, listener) = (owned.wanted(), Arc::clone(lock));
            lock.client.worker.runtime().spawn(async move {
                listener.report_wanted(wanted.await.map_err(|error| error::from_api(&error)));
            });
        }
        Ok(())
    })
}

/// Answers `leasehold_wanted`; `None` if the task has yet to be started.
fn peek(lock: &Lock) -> Option<bool> {
    if lock.wanted.is_listening.load(Ordering::Relaxed) {
        Some(lock.wanted.outcome.get().is_some() || lock.client.is_broken())
    } else {
        lock.hold().is_none().then_some(false)
    }
}

impl Lock {
    /// See `leasehold_wanted`.
    pub(crate) fn is_wanted(lock: Handle<Self>) -> bool {
        let begin = || handle::find(lock).and_then(|lock| listen(&lock)).is_err();
        handle::peek(lock, peek).flatten().unwrap_or_else(begin)
    }

    /// See `leasehold_await_wanted`.
    pub(crate) fn await_wanted(self: &Arc<Self>, limit: TimeLimit) -> Result<(), Failure> {
        let waited = listen(self).and_then(|()| self.wait_wanted(limit));
        // A lock can outlive its client. Closing the client refuses calls a moment before it marks the
        // lock as lost, and the caller must hear of the loss either way.
        let is_lost_by_close = self.client.is_closed() && !self.client.is_broken();
        if waited.is_err() && is_lost_by_close {
            return Err(Failure::of(error::SESSION_CLOSED));
        }
        waited
    }
}
