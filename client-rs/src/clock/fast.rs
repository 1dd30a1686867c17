//! The fast clock: `CLOCK_BOOTTIME`, plus all the time by which a time service has held it back.
//! docs/contributing/LEASES.md ("Clocks under correction") has the argument.
//!
//! Invariants: it never goes back; between two readings it advances at least as far as
//! `CLOCK_BOOTTIME`, and to within a millisecond as far as `CLOCK_MONOTONIC_RAW` plus the time
//! suspended. Reading it never waits for another thread, so it also works after a `fork`.

use std::sync::atomic::Ordering::{AcqRel, Acquire};
use std::sync::atomic::{AtomicI64, AtomicU64};

use rustix::time::{ClockId, clock_gettime};

/// For how long one measurement of the gap is used.
const FRESH_NS: u64 = 1_000_000;
/// A measurement that took longer was interrupted, and is repeated.
const MEASURE_MAX_NS: u64 = 100_000;

static CLOCK: FastClock = FastClock::new();

/// Returns the current time in nanoseconds.
pub(super) fn now_ns() -> u64 {
    CLOCK.now_ns(|id| {
        let time = clock_gettime(id);
        time.tv_sec as u64 * 1_000_000_000 + time.tv_nsec as u64
    })
}

/// Returns a time of `CLOCK_BOOTTIME` by which this clock has reached `at_ns`.
pub(super) fn to_boottime_ns(at_ns: u64) -> u64 {
    at_ns.saturating_sub(CLOCK.rises_ns.load(Acquire) as u64)
}

/// The changes of the gap, which is `CLOCK_MONOTONIC_RAW` − `CLOCK_MONOTONIC`. All fields only
/// grow, and the last known gap is the rises less the falls.
#[derive(Debug)]
#[expect(clippy::struct_field_names, reason = "the unit")]
struct FastClock {
    rises_ns: AtomicI64,
    falls_ns: AtomicI64,
    /// When to measure again. A time of this clock, so that a rise which a delayed thread adds
    /// causes a new measurement too.
    fresh_until_ns: AtomicU64,
}

impl FastClock {
    const fn new() -> Self {
        Self {
            rises_ns: AtomicI64::new(0),
            falls_ns: AtomicI64::new(0),
            fresh_until_ns: AtomicU64::new(0),
        }
    }

    fn now_ns(&self, read: impl Fn(ClockId) -> u64) -> u64 {
        let fresh_until_ns = self.fresh_until_ns.load(Acquire);
        let now_ns = read(ClockId::Boottime) + self.rises_ns.load(Acquire) as u64;
        if now_ns < fresh_until_ns { now_ns } else { self.measure(read) }
    }

    #[cold]
    fn measure(&self, read: impl Fn(ClockId) -> u64) -> u64 {
        let mut limit_ns = MEASURE_MAX_NS;
        loop {
            // Loaded first: with newer sums, an old measurement would look like a further change.
            let (rises, falls) = (self.rises_ns.load(Acquire), self.falls_ns.load(Acquire));
            let before = read(ClockId::Monotonic);
            let (boot, raw) = (read(ClockId::Boottime), read(ClockId::MonotonicRaw));
            let after = read(ClockId::Monotonic);
            if after.saturating_sub(before) > limit_ns {
                // The limit grows for machines on which every measurement is slow.
                limit_ns *= 2;
                continue;
            }
            let (gap_min, gap_max) = (raw as i64 - after as i64, raw as i64 - before as i64);
            let rises = rises.max(falls + gap_min);
            self.falls_ns.fetch_max(rises - gap_max, AcqRel);
            let rises = rises.max(self.rises_ns.fetch_max(rises, AcqRel));
            let now_ns = boot + rises as u64;
            self.fresh_until_ns.fetch_max(now_ns + FRESH_NS, AcqRel);
            return now_ns;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;
    use crate::clock::{BootTime, margin, sleep_for};

    const MS: u64 = 1_000_000;
    const SECOND: u64 = 1_000 * MS;
    /// Rates of the raw and of the corrected clock, in percent. One of each pair is right.
    const RATES: [(u64, u64); 5] = [(100, 100), (100, 90), (100, 110), (90, 100), (110, 100)];

    /// A machine's clocks, and a process's fast clock on it. Each reading takes 100 ns.
    struct Machine {
        rates: Cell<(u64, u64)>,
        real: Cell<u64>,
        raw: Cell<u64>,
        corrected: Cell<u64>,
        slept: Cell<u64>,
        clock: FastClock,
    }

    impl Machine {
        /// Earlier corrections have left a gap of `gap_s`.
        fn new(rates: (u64, u64), gap_s: i64) -> Self {
            Self {
                rates: Cell::new(rates),
                real: Cell::new(0),
                raw: Cell::new((1_000 + gap_s) as u64 * SECOND),
                corrected: Cell::new(1_000 * SECOND),
                slept: Cell::new(0),
                clock: FastClock::new(),
            }
        }

        fn run(&self, ns: u64) {
            let (raw, corrected) = self.rates.get();
            self.real.set(self.real.get() + ns);
            self.raw.set(self.raw.get() + ns * raw / 100);
            self.corrected.set(self.corrected.get() + ns * corrected / 100);
        }

        fn suspend(&self, ns: u64) {
            self.real.set(self.real.get() + ns);
            self.slept.set(self.slept.get() + ns);
        }

        fn read(&self, id: ClockId) -> u64 {
            self.run(100);
            match id {
                ClockId::MonotonicRaw => self.raw.get(),
                ClockId::Monotonic => self.corrected.get(),
                _ => self.corrected.get() + self.slept.get(),
            }
        }

        fn now(&self) -> u64 {
            self.clock.now_ns(|id| self.read(id))
        }

        /// Returns by how much `clock` counts too little while `meanwhile` runs.
        fn lag(&self, clock: impl Fn(&Self) -> u64, meanwhile: impl Fn(&Self)) -> i64 {
            let (began, real) = (clock(self), self.real.get());
            meanwhile(self);
            let real = self.real.get() - real;
            real as i64 - (clock(self) - began) as i64
        }
    }

    fn run_and_suspend(machine: &Machine) {
        machine.run(10 * SECOND);
        machine.suspend(3 * SECOND);
        machine.run(2 * SECOND);
    }

    #[test]
    fn no_interval_is_counted_too_short() {
        for gap_s in [-60, 0, 60] {
            for (earlier, rates) in RATES.into_iter().flat_map(|a| RATES.map(|b| (a, b))) {
                let machine = Machine::new(earlier, gap_s);
                machine.lag(Machine::now, run_and_suspend);
                machine.rates.set(rates);
                let lag = machine.lag(Machine::now, run_and_suspend);
                // The faster of the two, and no more: it gains a tenth of the 12 s awake.
                let gain = (rates.0.max(rates.1) - 100) * 120 * MS;
                assert!((lag + gain as i64).abs() < 2_000, "{gap_s} {earlier:?} {rates:?}: {lag}");
            }
        }
    }

    #[test]
    fn simpler_clocks_count_too_little() {
        let margin = margin(std::time::Duration::from_secs(15)).as_nanos() as i64;
        let boottime = |m: &Machine| m.read(ClockId::Boottime);
        let uncorrected = |m: &Machine| m.read(ClockId::MonotonicRaw) + m.slept.get();
        assert!(Machine::new((100, 90), 0).lag(boottime, run_and_suspend) > margin);
        assert!(Machine::new((90, 100), 0).lag(uncorrected, run_and_suspend) > margin);
        let larger = |m: &Machine| boottime(m).max(uncorrected(m));
        assert!(Machine::new((100, 90), -60).lag(larger, run_and_suspend) > margin);
    }

    #[test]
    fn frequent_readings_neither_lose_time_nor_gain_it() {
        for (rates, step) in [((100, 100), MS), ((100, 90), MS), ((100, 90), 30_000)] {
            let lag = Machine::new(rates, 7).lag(Machine::now, |machine| {
                let mut last = 0;
                for _ in 0..50_000 {
                    machine.run(step);
                    let now = machine.now();
                    assert!(now > last);
                    last = now;
                }
            });
            assert!((-2_000..120_000).contains(&lag), "{rates:?} {step}: {lag}");
        }
    }

    /// Between any two of its readings a thread is delayed, while another one goes on and the
    /// correction ends or turns round.
    #[test]
    fn an_interrupted_reading_does_no_harm() {
        for (at, corrected) in (0..5).flat_map(|at| [90, 100, 110].map(|rate| (at, rate))) {
            let machine = Machine::new((100, 90), 0);
            let began = machine.now();
            machine.run(10 * SECOND);
            let readings = Cell::new(0);
            let delayed = machine.clock.now_ns(|id| {
                if readings.replace(readings.get() + 1) == at {
                    machine.now();
                    machine.rates.set((100, corrected));
                    machine.run(5 * SECOND);
                    machine.now();
                }
                machine.read(id)
            });
            let expected = 10 * SECOND + 5 * SECOND * corrected.max(100) / 100;
            assert!((delayed - began).abs_diff(expected) < MS, "{at} {corrected}");
            machine.rates.set((100, 90));
            assert!(machine.lag(Machine::now, run_and_suspend).abs() < MS as i64);
        }
    }

    #[test]
    fn a_machine_that_reads_its_clocks_slowly_still_gets_the_time() {
        let machine = Machine::new((100, 100), 0);
        let now = machine.clock.now_ns(|id| {
            machine.run(MS);
            machine.read(id)
        });
        assert!(machine.corrected.get() - now < 3 * MS);
    }

    #[test]
    fn timers_of_a_slowed_clock_wake_in_time() {
        let late = |sleep_for: fn(_) -> std::time::Duration| {
            let machine = Machine::new((100, 90), 0);
            let end = machine.now() + 300 * SECOND;
            while machine.now() < end {
                let sleep = sleep_for(BootTime(end).since(BootTime(machine.now())));
                machine.run(sleep.as_nanos() as u64 * 100 / 90);
            }
            machine.now() - end
        };
        assert!(late(sleep_for) < 2 * MS);
        assert!(late(|left| left) > 30 * SECOND);
    }
}
