//! Progress timeouts: a session is not renewed while the work under one of its holds is stuck.
//!
//! Its holds stay valid until their leases run out, and a report of progress before that resumes the
//! renewals. When the stuck hold is lost, so are the session's other leases.

use std::time::Duration;

use leasehold_protocol::error::ErrorCode;

use super::cell::RiskCause;
use super::{Core, LeaseKey, OpId, Options};
use crate::error::Failure;

const TIMEOUT_MIN: Duration = Duration::from_millis(100);
/// How often a renewal that is held back looks for a report. A report itself wakes nobody.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);

impl Options {
    pub(crate) fn check_progress_timeout(&self, has_own_lease: bool) -> Result<(), Failure> {
        let Some(timeout) = self.progress_timeout else { return Ok(()) };
        if timeout < TIMEOUT_MIN {
            let ms = timeout.as_millis();
            let text =
                format!("a progress timeout of {ms} ms is out of range: it is at least 100 ms");
            return Err(Failure::new(ErrorCode::DELAY_OUT_OF_RANGE, text));
        }
        if has_own_lease && !self.min_hold {
            let text =
                "a lock with its own TTL is renewed only on request, and has no progress timeout";
            return Err(Failure::new(ErrorCode::BAD_COMBINATION, text));
        }
        Ok(())
    }
}

impl Core {
    /// Makes the renewals of a hold's session depend on the progress of its work.
    pub(super) fn watch_progress(&mut self, key: LeaseKey, hold: OpId) {
        self.leases.get_mut(&key).expect("a hold has a lease").watched.insert(hold);
        self.siblings_of(key).for_each(|sibling| self.leases[&sibling].cell.set_calm(false));
    }

    /// Returns a lease and its siblings.
    fn with_siblings(&self, key: LeaseKey) -> impl Iterator<Item = LeaseKey> {
        std::iter::once(key).chain(self.siblings_of(key))
    }

    /// Whether each renewal of a lease must first ask `is_stuck`.
    pub(super) fn needs_progress(&self, key: LeaseKey) -> bool {
        self.with_siblings(key).any(|lease| !self.leases[&lease].watched.is_empty())
    }

    pub(super) fn is_stuck(&self, key: LeaseKey) -> bool {
        self.with_siblings(key).any(|lease| self.has_stuck_hold(lease))
    }

    pub(super) fn has_stuck_hold(&self, key: LeaseKey) -> bool {
        let mut cells =
            self.leases[&key].watched.iter().filter_map(|op| self.ops[op].cell.as_ref());
        cells.any(|cell| cell.is_stuck(self.now))
    }

    /// Puts off the renewal of a lease that is stuck, and in no group.
    pub(super) fn hold_renewal_back(&mut self, key: LeaseKey) {
        self.leases[&key].cell.set_cause(RiskCause::NoProgress);
        self.set_renew_at(key, self.now.after(self.transport.scaled(CHECK_INTERVAL)));
        self.arm(key);
    }
}
