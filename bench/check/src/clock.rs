//! The harness's clock: the only place in these crates that reads the time from the operating system.
//!
//! All processes on one machine read the same clock, so their times are comparable.

use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};

/// Returns the nanoseconds of `CLOCK_BOOTTIME`, the clock that Leasehold's clients use.
pub fn now_ns() -> u64 {
    let time = clock_gettime(ClockId::Boottime);
    time.tv_sec as u64 * 1_000_000_000 + time.tv_nsec as u64
}

/// The point in time at which an operation has timed out.
#[derive(Clone, Copy, Debug)]
pub struct Deadline(u64);

impl Deadline {
    /// Returns the deadline `duration` from now.
    pub fn after(duration: Duration) -> Self {
        Self(now_ns().saturating_add(duration.as_nanos() as u64))
    }

    /// Returns true once the deadline has passed.
    pub fn passed(self) -> bool {
        now_ns() >= self.0
    }

    /// Returns the remaining time; zero once the deadline has passed.
    pub fn left(self) -> Duration {
        Duration::from_nanos(self.0.saturating_sub(now_ns()))
    }
}

/// Converts nanoseconds to milliseconds, for output.
pub fn to_ms(nanos: u64) -> f64 {
    nanos as f64 / 1e6
}
