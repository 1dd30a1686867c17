//! One consistent reading of the system's clocks, and the correction that it proves.
//!
//! The gap between the two clocks cannot be read in one step, and adding up the noise would make the fast clock
//! run away. So the raw clock is read between two readings of the corrected one. The known gap moves only as
//! far as it must to lie in the resulting range. A reading that was interrupted for more than 0.1 ms is
//! repeated.

use rustix::time::{ClockId, clock_gettime};

/// A reading that took longer was interrupted, and is repeated.
const READING_MAX_NS: u64 = 100_000;

/// Reads one of the system's clocks that count from boot.
#[inline]
pub fn system_ns(id: ClockId) -> u64 {
    let time = clock_gettime(id);
    time.tv_sec as u64 * 1_000_000_000 + time.tv_nsec as u64
}

/// The system's clocks at one moment.
#[derive(Clone, Copy, Debug)]
#[allow(clippy::struct_field_names, reason = "the unit")]
pub struct Reading {
    /// `CLOCK_BOOTTIME`.
    pub corrected_ns: u64,
    /// The gap, `CLOCK_MONOTONIC_RAW` − `CLOCK_MONOTONIC`, lies between these.
    pub(crate) gap_min_ns: i64,
    gap_max_ns: i64,
}

impl Reading {
    /// Reads the clocks, again if the thread was interrupted.
    pub fn take(read: impl Fn(ClockId) -> u64) -> Self {
        Self::take_after(|| (), read).1
    }

    /// Like `take`, but calls `prepare` before each attempt and returns its last result too.
    pub(crate) fn take_after<T>(
        prepare: impl Fn() -> T,
        read: impl Fn(ClockId) -> u64,
    ) -> (T, Self) {
        let mut limit_ns = READING_MAX_NS;
        loop {
            let prepared = prepare();
            let before = read(ClockId::Monotonic);
            let (corrected_ns, raw) = (read(ClockId::Boottime), read(ClockId::MonotonicRaw));
            let after = read(ClockId::Monotonic);
            if after.saturating_sub(before) <= limit_ns {
                let [gap_min_ns, gap_max_ns] = [after, before].map(|ns| raw as i64 - ns as i64);
                return (prepared, Self { corrected_ns, gap_min_ns, gap_max_ns });
            }
            // The limit grows for machines on which every reading is slow.
            limit_ns *= 2;
        }
    }

    /// Returns `CLOCK_MONOTONIC_RAW` plus the time suspended.
    pub const fn uncorrected_ns(self) -> u64 {
        self.corrected_ns.saturating_add_signed(self.gap_max_ns)
    }

    /// Returns the sums of the gap's rises and falls after this reading, given the sums before it
    /// and the gap at which they began.
    pub(crate) fn add_to(self, (rises_ns, falls_ns): (u64, u64), first_gap_ns: i64) -> (u64, u64) {
        let known = first_gap_ns + rises_ns as i64 - falls_ns as i64;
        // Only a change that is certain counts, or the noise of the readings would add up.
        let change = known.max(self.gap_min_ns).min(self.gap_max_ns) - known;
        (rises_ns + change.max(0).unsigned_abs(), falls_ns + change.min(0).unsigned_abs())
    }
}
