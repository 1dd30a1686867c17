//! The ways in which the program ends a lock.

use std::sync::Arc;

use leasehold::error::ErrorCode;

use super::answer::Answer;
use super::hold::Owned;
use super::lock::Lock;
use super::request::Request;
use crate::ffi::error::Failure;
use crate::ffi::handle::{self, Handle};
use crate::ffi::time::TimeLimit;

impl Lock {
    /// See `leasehold_release`. The handle is invalid already.
    pub(crate) fn release(self: &Arc<Self>, limit: TimeLimit) -> Result<(), Failure> {
        if limit.is_zero() {
            return self.release_by(drop);
        }
        let released = self.begin_release().confirm(limit);
        self.client.note_release(self.id, limit);
        released
    }

    /// See `leasehold_abandon`. The handle is invalid already.
    pub(crate) fn abandon(self: &Arc<Self>) -> Result<(), Failure> {
        self.release_by(Owned::abandon)
    }

    /// See `leasehold_restart`.
    pub(crate) fn restart(partition: Handle<Self>) -> Result<(), Failure> {
        if handle::find(partition)?.hold().is_none_or(|hold| hold.partition.is_none()) {
            return Err(Failure::new(ErrorCode::BAD_COMBINATION, "the lock is not a partition"));
        }
        handle::remove(partition)?.release_by(Owned::restart)
    }

    /// Returns the request that gives the hold back. `Client::note_release` must follow its first poll.
    pub(crate) fn begin_release(self: &Arc<Self>) -> Request {
        match self.stop() {
            Ok(Some(owned)) => Request::new(&self.client, owned.release()),
            stopped => Request::answered(&self.client, stopped.map(|_| Answer::default())),
        }
    }
}
