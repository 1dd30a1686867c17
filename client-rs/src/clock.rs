//! The clock for validity: nanoseconds of a clock that never steps and, where the platform has one,
//! continues during suspend. On Linux it is the fast clock, which a time service cannot slow down.
//!
//! Only this module reads the platform's clock. Everything else takes a `BootTime` as an argument,
//! so that the core runs on virtual time in tests.
//!
//! Timers run on the corrected clock, so they may ring 11 % late by this one. To report a loss in time, a
//! client whose hold is at risk therefore sleeps for only seven eighths of the time to its next event,
//! repeatedly, until 16 ms are left. So does `leasehold lock`, whose supervisor never sleeps for more than
//! 100 ms.

use std::time::Duration;

pub(crate) use leasehold_clock::sleep_for;

#[cfg(target_os = "linux")]
static CLOCK: leasehold_clock::FastClock = leasehold_clock::FastClock::new();

/// A point on the clock. It means nothing to another process.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct BootTime(pub(crate) u64);

impl BootTime {
    /// A time that is never reached.
    pub(crate) const NEVER: Self = Self(u64::MAX);

    /// Returns the current time.
    #[cfg(target_os = "linux")]
    pub(crate) fn now() -> Self {
        Self(CLOCK.now_ns(leasehold_clock::system_ns))
    }

    /// Returns a time of `CLOCK_BOOTTIME`, in nanoseconds, by which this one has been reached.
    #[cfg(target_os = "linux")]
    pub(crate) fn system_ns(self) -> u64 {
        CLOCK.to_boottime_ns(self.0)
    }

    /// Returns the current time. Unlike `Instant`, this clock counts sleep, and no time service slows it.
    #[cfg(target_vendor = "apple")]
    #[expect(unsafe_code, reason = "rustix lacks this clock")]
    pub(crate) fn now() -> Self {
        let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
        // SAFETY: the pointer is valid for the call.
        let code = unsafe { libc::clock_gettime(libc::CLOCK_MONOTONIC_RAW, &raw mut time) };
        assert_eq!(code, 0, "the system has a monotonic clock");
        Self(time.tv_sec as u64 * 1_000_000_000 + time.tv_nsec as u64)
    }

    /// Returns the current time. This platform's clock may stop while the machine is suspended: a
    /// hold can then look valid for as long as the machine slept.
    #[cfg(not(any(target_os = "linux", target_vendor = "apple")))]
    #[allow(clippy::disallowed_methods, reason = "this is the clock")]
    pub(crate) fn now() -> Self {
        static START: std::sync::OnceLock<std::time::Instant> = std::sync::OnceLock::new();
        let start = *START.get_or_init(std::time::Instant::now);
        Self(u64::try_from(start.elapsed().as_nanos()).unwrap_or(u64::MAX))
    }

    /// Returns the time `duration` after this one, or `NEVER` on overflow.
    #[must_use]
    pub(crate) fn after(self, duration: Duration) -> Self {
        let nanos = u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX);
        Self(self.0.saturating_add(nanos))
    }

    /// Returns the time `duration` before this one, or zero on underflow.
    #[must_use]
    pub(crate) fn before(self, duration: Duration) -> Self {
        let nanos = u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX);
        Self(self.0.saturating_sub(nanos))
    }

    /// Returns the time that passed since `earlier`; zero if `earlier` is not earlier.
    pub(crate) fn since(self, earlier: Self) -> Duration {
        Duration::from_nanos(self.0.saturating_sub(earlier.0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arithmetic_saturates() {
        assert_eq!(BootTime(5).after(Duration::MAX), BootTime::NEVER);
        assert_eq!(BootTime(5).since(BootTime(7)), Duration::ZERO);
        assert_eq!(BootTime(5).before(Duration::from_nanos(9)), BootTime(0));
    }

    #[test]
    fn the_clock_does_not_go_back() {
        let first = BootTime::now();
        assert!(BootTime::now() >= first);
        assert!(first > BootTime(0));
    }
}
