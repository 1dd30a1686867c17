//! The fast clock: `CLOCK_BOOTTIME`, plus all the time by which a time service has held it back.
//!
//! Invariants: it never goes back; between two readings it advances at least as far as
//! `CLOCK_BOOTTIME`, and to within a millisecond as far as `CLOCK_MONOTONIC_RAW` plus the time
//! suspended. Reading it never waits for another thread, so it also works after a `fork`.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::{AcqRel, Acquire};

use rustix::time::ClockId;

use crate::Reading;

/// For how long one measurement of the gap is used.
const FRESH_NS: u64 = 1_000_000;

/// The changes of the gap, which is `CLOCK_MONOTONIC_RAW` − `CLOCK_MONOTONIC`. All fields only
/// grow, and the last known gap is the rises less the falls.
#[derive(Debug, Default)]
#[allow(clippy::struct_field_names, reason = "the unit")]
pub struct FastClock {
    rises_ns: AtomicU64,
    falls_ns: AtomicU64,
    /// When to measure again. A time of this clock, so that a rise which a delayed thread adds
    /// causes a new measurement too.
    fresh_until_ns: AtomicU64,
}

impl FastClock {
    /// Creates a clock that has seen no correction yet.
    pub const fn new() -> Self {
        Self {
            rises_ns: AtomicU64::new(0),
            falls_ns: AtomicU64::new(0),
            fresh_until_ns: AtomicU64::new(0),
        }
    }

    /// Returns a time of `CLOCK_BOOTTIME` by which this clock has reached `at_ns`.
    pub fn to_boottime_ns(&self, at_ns: u64) -> u64 {
        at_ns.saturating_sub(self.rises_ns.load(Acquire))
    }

    /// Returns the current time in nanoseconds.
    pub fn now_ns(&self, read: impl Fn(ClockId) -> u64) -> u64 {
        let fresh_until_ns = self.fresh_until_ns.load(Acquire);
        let now_ns = read(ClockId::Boottime) + self.rises_ns.load(Acquire);
        if now_ns < fresh_until_ns { now_ns } else { self.measure(read) }
    }

    #[cold]
    fn measure(&self, read: impl Fn(ClockId) -> u64) -> u64 {
        // Loaded first: with newer sums, an old measurement would look like a further change.
        let load = || (self.rises_ns.load(Acquire), self.falls_ns.load(Acquire));
        let (sums, reading) = Reading::take_after(load, read);
        let (rises, falls) = reading.add_to(sums, 0);
        self.falls_ns.fetch_max(falls, AcqRel);
        let now_ns = reading.corrected_ns + rises.max(self.rises_ns.fetch_max(rises, AcqRel));
        self.fresh_until_ns.fetch_max(now_ns + FRESH_NS, AcqRel);
        now_ns
    }
}
