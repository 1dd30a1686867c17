//! A thread that only sleeps beside an open loop. It has a real-time priority where that is allowed, so
//! it wakes late only if the whole machine has paused. No request can be faster than that.

use std::ops::Range;
use std::thread;

use leasehold_harness::clock::now_ns;
use leasehold_harness::network::raise_priority;

use crate::load::time_until;
use crate::stats::{Latencies, Summary};

/// More wake-ups would take noticeable processor time from the load.
const WAKE_UPS_PER_S_MAX: f64 = 250.0;

/// Wakes as often as acquires are due, up to a limit. Returns how late it was, when the time is over.
pub(crate) fn run(during_ns: Range<u64>, acquires_per_s: f64) -> Summary {
    let period_ns = (1e9 / acquires_per_s.min(WAKE_UPS_PER_S_MAX)) as u64;
    let sleeper = thread::spawn(move || {
        raise_priority();
        let mut late = Latencies::default();
        // Between two rare acquires, so that it does not wake the processor for them.
        for due_ns in (during_ns.start + period_ns / 2..during_ns.end).step_by(period_ns as usize) {
            thread::sleep(time_until(due_ns));
            late.record(now_ns().saturating_sub(due_ns));
        }
        thread::sleep(time_until(during_ns.end));
        late.summary()
    });
    sleeper.join().expect("it only sleeps")
}
