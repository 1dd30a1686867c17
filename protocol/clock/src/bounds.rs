//! The fast and the slow clock: `CLOCK_BOOTTIME`, with the corrections of a time service undone in
//! one direction each.
//!
//! Invariants: neither goes back. Of the two measures of an interval, `CLOCK_BOOTTIME` and
//! `CLOCK_MONOTONIC_RAW` plus the time suspended, the fast clock counts at least the longer and the
//! slow one at most the shorter, but for the time that a reading takes.

use rustix::time::ClockId;

use crate::Reading;

/// What one thread has seen of the gap. Both clocks begin at `CLOCK_BOOTTIME`.
#[derive(Debug, Default)]
pub struct Bounds {
    first_gap_ns: Option<i64>,
    rises_and_falls: (u64, u64),
    slow_ns: u64,
}

impl Bounds {
    /// Returns the current times of the slow and of the fast clock, in nanoseconds.
    pub fn now(&mut self, read: impl Fn(ClockId) -> u64) -> (u64, u64) {
        let reading = Reading::take(read);
        let first_gap_ns = *self.first_gap_ns.get_or_insert(reading.gap_min_ns);
        self.rises_and_falls = reading.add_to(self.rises_and_falls, first_gap_ns);
        let (rises_ns, falls_ns) = self.rises_and_falls;
        self.slow_ns = self.slow_ns.max(reading.corrected_ns.saturating_sub(falls_ns));
        (self.slow_ns, reading.corrected_ns + rises_ns)
    }
}
