//! Points in time that mean the same in all processes of a machine.
//!
//! A time service may slow down the system's clock by a tenth, and the uncorrected clock may be
//! wrong too. So a point is a time of both, and is reached as soon as one of them says so
//! (docs/contributing/PROOFS.md#clocks-under-correction).

use std::time::Duration;

use leasehold_clock::{Reading, system_ns};
use rustix::time::ClockId;
use serde::{Deserialize, Serialize};

/// See the module.
#[derive(Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Moment {
    /// `CLOCK_BOOTTIME`.
    pub(super) corrected_ns: u64,
    /// `CLOCK_MONOTONIC_RAW` plus the time suspended.
    pub(super) uncorrected_ns: u64,
}

impl Moment {
    pub(super) fn now() -> Self {
        Self::read(system_ns)
    }

    fn read(read: impl Fn(ClockId) -> u64) -> Self {
        let reading = Reading::take(read);
        Self { corrected_ns: reading.corrected_ns, uncorrected_ns: reading.uncorrected_ns() }
    }

    pub(super) fn after(self, duration: Duration) -> Self {
        let ns = u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX);
        Self {
            corrected_ns: self.corrected_ns.saturating_add(ns),
            uncorrected_ns: self.uncorrected_ns.saturating_add(ns),
        }
    }

    /// Returns the time until it is reached.
    pub(super) fn left(self) -> Duration {
        self.left_at(Self::now())
    }

    fn left_at(self, now: Self) -> Duration {
        let corrected = self.corrected_ns.saturating_sub(now.corrected_ns);
        Duration::from_nanos(corrected.min(self.uncorrected_ns.saturating_sub(now.uncorrected_ns)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The clocks of a machine, in seconds since an end was computed. The corrected clock was a
    /// minute ahead then.
    fn at(raw: u64, corrected: u64, slept: u64) -> Moment {
        Moment::read(|id| match id {
            ClockId::MonotonicRaw => raw * 1_000_000_000,
            ClockId::Monotonic => (60 + corrected) * 1_000_000_000,
            _ => (60 + corrected + slept) * 1_000_000_000,
        })
    }

    #[test]
    fn the_faster_clock_decides_and_suspend_counts() {
        let end = at(0, 0, 0).after(Duration::from_secs(15));
        for (now, left) in [(at(10, 9, 0), 5), (at(9, 10, 0), 5), (at(10, 9, 3), 2)] {
            assert_eq!(end.left_at(now), Duration::from_secs(left), "{now:?}");
        }
        assert_eq!(end.left_at(at(15, 14, 0)), Duration::ZERO);
    }
}
