//! The fast and the slow clock: `CLOCK_BOOTTIME`, with the corrections of a time service undone in
//! one direction each. docs/contributing/LEASES.md ("Clocks under correction") has the argument.
//!
//! Invariants: neither goes back. Of the two measures of an interval, `CLOCK_BOOTTIME` and
//! `CLOCK_MONOTONIC_RAW` plus the time suspended, the fast clock counts at least the longer and the
//! slow one at most the shorter, but for the time that a reading takes.

use rustix::time::ClockId;

use crate::env::{FastTime, SlowTime};

/// A reading that took longer was interrupted, and is repeated.
const READING_MAX_NS: u64 = 100_000;

/// The system's clocks at one moment.
#[expect(clippy::struct_field_names, reason = "the unit")]
struct Reading {
    boot_ns: u64,
    /// The gap, `CLOCK_MONOTONIC_RAW` − `CLOCK_MONOTONIC`, lies between these.
    gap_min_ns: i64,
    gap_max_ns: i64,
}

impl Reading {
    fn take(read: impl Fn(ClockId) -> u64) -> Self {
        let mut limit_ns = READING_MAX_NS;
        loop {
            let before = read(ClockId::Monotonic);
            let (boot_ns, raw) = (read(ClockId::Boottime), read(ClockId::MonotonicRaw));
            let after = read(ClockId::Monotonic);
            if after.saturating_sub(before) <= limit_ns {
                let gap = |corrected: u64| raw as i64 - corrected as i64;
                return Self { boot_ns, gap_min_ns: gap(after), gap_max_ns: gap(before) };
            }
            // The limit grows for machines on which every reading is slow.
            limit_ns *= 2;
        }
    }
}

/// What one thread has seen of the gap.
#[derive(Debug, Default)]
pub(super) struct Bounds {
    gap_ns: Option<i64>,
    rises_ns: u64,
    falls_ns: u64,
    slow: SlowTime,
}

impl Bounds {
    /// Returns the current times, given the system's clocks in nanoseconds.
    pub(super) fn now(&mut self, read: impl Fn(ClockId) -> u64) -> (SlowTime, FastTime) {
        let Reading { boot_ns, gap_min_ns, gap_max_ns } = Reading::take(read);
        let known = self.gap_ns.unwrap_or(gap_min_ns);
        // Only a change that is certain counts, or the noise of the readings would add up.
        let gap = known.max(gap_min_ns).min(gap_max_ns);
        self.gap_ns = Some(gap);
        self.rises_ns += (gap - known).max(0) as u64;
        self.falls_ns += (known - gap).max(0) as u64;
        self.slow = self.slow.max(SlowTime(boot_ns.saturating_sub(self.falls_ns)));
        (self.slow, FastTime(boot_ns + self.rises_ns))
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    const MS: u64 = 1_000_000;
    const SECOND: u64 = 1_000 * MS;
    /// Rates of the raw and of the corrected clock, in percent. One of each pair is right.
    const RATES: [(u64, u64); 5] = [(100, 100), (100, 90), (100, 110), (90, 100), (110, 100)];

    /// A machine's clocks. Each reading takes 100 ns.
    struct Machine {
        rates: (u64, u64),
        raw: Cell<u64>,
        corrected: Cell<u64>,
        slept: u64,
    }

    impl Machine {
        /// Earlier corrections have left a gap of `gap_s`.
        fn new(rates: (u64, u64), gap_s: i64) -> Self {
            let raw = Cell::new((1_000 + gap_s) as u64 * SECOND);
            Self { rates, raw, corrected: Cell::new(1_000 * SECOND), slept: 0 }
        }

        fn run(&self, ns: u64) {
            self.raw.set(self.raw.get() + ns * self.rates.0 / 100);
            self.corrected.set(self.corrected.get() + ns * self.rates.1 / 100);
        }

        fn read(&self, id: ClockId) -> u64 {
            self.run(100);
            match id {
                ClockId::MonotonicRaw => self.raw.get(),
                ClockId::Monotonic => self.corrected.get(),
                _ => self.corrected.get() + self.slept,
            }
        }
    }

    #[track_caller]
    fn assert_counted(from: (SlowTime, FastTime), to: (SlowTime, FastTime), ns: (u64, u64)) {
        let counted = (to.0.0 - from.0.0, to.1.0 - from.1.0);
        let is_near = counted.0.abs_diff(ns.0) < 2_000 && counted.1.abs_diff(ns.1) < 2_000;
        assert!(is_near, "{counted:?}, not {ns:?}");
    }

    #[test]
    fn each_interval_is_counted_by_the_slower_and_by_the_faster_clock() {
        for gap_s in [-60, 0, 60] {
            let (mut machine, mut bounds) = (Machine::new(RATES[0], gap_s), Bounds::default());
            for rates in RATES.into_iter().flat_map(|a| RATES.map(|b| [a, b])).flatten() {
                machine.rates = rates;
                let from = bounds.now(|id| machine.read(id));
                machine.run(10 * SECOND);
                machine.slept += 3 * SECOND;
                let to = bounds.now(|id| machine.read(id));
                let by = |percent: u64| 3 * SECOND + percent * 100 * MS;
                assert_counted(from, to, (by(rates.0.min(rates.1)), by(rates.0.max(rates.1))));
            }
        }
    }

    #[test]
    fn the_noise_of_many_readings_does_not_add_up() {
        let (machine, mut bounds) = (Machine::new((100, 100), 7), Bounds::default());
        let (from, began) = (bounds.now(|id| machine.read(id)), machine.raw.get());
        let readings = Cell::new(0);
        for _ in 0..50_000 {
            bounds.now(|id| {
                machine.run(readings.replace(readings.get() + 1) % 7 * 1_000);
                machine.read(id)
            });
        }
        let (to, passed) = (bounds.now(|id| machine.read(id)), machine.raw.get() - began);
        assert_counted(from, to, (passed, passed));
    }

    #[test]
    fn an_interrupted_reading_is_repeated() {
        for at in 1..4 {
            let (machine, mut bounds) = (Machine::new((100, 110), 0), Bounds::default());
            let from = bounds.now(|id| machine.read(id));
            machine.run(10 * SECOND);
            let readings = Cell::new(0);
            let to = bounds.now(|id| {
                if readings.replace(readings.get() + 1) == at {
                    machine.run(10 * SECOND);
                }
                machine.read(id)
            });
            assert_counted(from, to, (20 * SECOND, 22 * SECOND));
        }
    }
}
