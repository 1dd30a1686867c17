//! The clocks on a simulated machine whose time is corrected.
#![cfg(target_os = "linux")]

use std::cell::Cell;
use std::time::Duration;

use leasehold_clock::{Bounds, FastClock, sleep_for};
use rustix::time::ClockId;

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
    // A client's safety margin at a TTL of 15 s.
    let margin = 75 * MS as i64;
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
    let late = |sleep_for: fn(_) -> Duration| {
        let machine = Machine::new((100, 90), 0);
        let end = machine.now() + 300 * SECOND;
        while machine.now() < end {
            let sleep = sleep_for(Duration::from_nanos(end.saturating_sub(machine.now())));
            machine.run(sleep.as_nanos() as u64 * 100 / 90);
        }
        machine.now() - end
    };
    assert!(late(sleep_for) < 2 * MS);
    assert!(late(|left| left) > 30 * SECOND);
}

#[track_caller]
fn assert_counted(from: (u64, u64), to: (u64, u64), ns: (u64, u64)) {
    let counted = (to.0 - from.0, to.1 - from.1);
    let is_near = counted.0.abs_diff(ns.0) < 2_000 && counted.1.abs_diff(ns.1) < 2_000;
    assert!(is_near, "{counted:?}, not {ns:?}");
}

#[test]
fn each_interval_is_counted_by_the_slower_and_by_the_faster_clock() {
    for gap_s in [-60, 0, 60] {
        let (machine, mut bounds) = (Machine::new(RATES[0], gap_s), Bounds::default());
        for rates in RATES.into_iter().flat_map(|a| RATES.map(|b| [a, b])).flatten() {
            machine.rates.set(rates);
            let from = bounds.now(|id| machine.read(id));
            machine.run(10 * SECOND);
            machine.suspend(3 * SECOND);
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
