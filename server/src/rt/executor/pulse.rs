//! The pulse of a core: a task that ticks, and measures how late its ticks are. When they stop, the
//! watchdog wakes the core, which glommio may have parked by mistake.
//!
//! An idle core ticks rarely, so that an idle server needs almost no processor time.
//!
//! glommio-ng 0.12.0 can park an executor that has runnable tasks, if its preemption timer expires between
//! being set and the next look at the run queue. The ring's driver is such a task, so no socket or timer would
//! wake the core again. We set that timer to one minute, so the fault needs a process that is paused for a
//! minute at that very moment. The watchdog checks each core every 150 ms. A wrong park therefore lasts at most
//! about 300 ms, and loses no completion or wake-up.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::task::Waker;
use std::time::Duration;

use openraft_rt::AsyncRuntime;
use rustix::time::{ClockId, clock_gettime};

use super::super::clock::OsClock;
use super::super::driver;
use super::super::runtime::OsRt;
use crate::env::Clock;

/// Interval between the ticks of a busy core.
pub(super) const REST_BUSY: Duration = Duration::from_millis(4);

/// Maximum interval between the ticks of an idle core.
pub(super) const REST_IDLE: Duration = Duration::from_millis(100);

/// A core is busy if it ran tasks for more than one part in this many of the last interval.
const BUSY_SHARE: u32 = 20;

/// Value of `beats` after a core has ended, so that the watchdog ignores it.
const RETIRED: u64 = u64::MAX;

/// Gauges of a core that other threads can read.
#[derive(Debug, Default)]
pub struct CoreGauges {
    beats: AtomicU64,
    longest_gap_ns: AtomicU64,
    kicks: AtomicU64,
    /// Ends a wrong park. The core itself locks it only at its beginning and end.
    waker: Mutex<Option<Waker>>,
}

impl CoreGauges {
    /// Number of ticks so far.
    pub fn beats(&self) -> u64 {
        self.beats.load(Ordering::Relaxed)
    }

    /// Returns the longest time since the last call in which the core handled neither timers nor
    /// sockets: roughly its longest task, or its wait for a CPU. Gaps shorter than the interval of
    /// the pulse (100 ms on an idle core) may be missed.
    pub fn take_longest_gap(&self) -> Duration {
        Duration::from_nanos(self.longest_gap_ns.swap(0, Ordering::Relaxed))
    }

    /// Number of times that the watchdog woke the core because its ticks had stopped.
    pub fn kicks(&self) -> u64 {
        self.kicks.load(Ordering::Relaxed)
    }

    /// Wakes the core from another thread, if glommio has parked it.
    pub(super) fn kick(&self) {
        let waker = self.waker.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(waker) = &*waker {
            waker.wake_by_ref();
            self.kicks.fetch_add(1, Ordering::Relaxed);
        }
    }

    fn set_waker(&self, waker: Option<Waker>) {
        *self.waker.lock().unwrap_or_else(PoisonError::into_inner) = waker;
    }

    pub(super) fn is_retired(&self) -> bool {
        self.beats() == RETIRED
    }

    fn beat(&self, late: Duration) {
        self.beats.fetch_add(1, Ordering::Relaxed);
        self.longest_gap_ns.fetch_max(late.as_nanos() as u64, Ordering::Relaxed);
    }
}

/// Marks the core as ended when dropped: missing ticks then no longer matter. Also drops the
/// waker, which must not outlive the core.
pub(super) struct Retiring {
    gauges: Arc<CoreGauges>,
}

impl Retiring {
    pub(super) fn new(gauges: &Arc<CoreGauges>) -> Self {
        Self { gauges: Arc::clone(gauges) }
    }
}

impl Drop for Retiring {
    fn drop(&mut self) {
        self.gauges.set_waker(None);
        self.gauges.beats.store(RETIRED, Ordering::Relaxed);
    }
}

/// Ticks for ever.
pub(super) async fn run(gauges: Arc<CoreGauges>) {
    gauges.set_waker(driver::unparker());
    let clock = OsClock;
    let mut rest = REST_BUSY;
    let mut last = clock.now();
    let mut cpu_time = Duration::ZERO;
    loop {
        OsRt::sleep(rest).await;
        let now = clock.now();
        let passed = now.since(last);
        last = now;
        gauges.beat(passed.saturating_sub(rest));
        rest = next_rest(rest, passed, busy_time(&mut cpu_time));
    }
}

/// Returns how long the core has worked since the last call.
fn busy_time(cpu_time: &mut Duration) -> Duration {
    let now = Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).unwrap_or_default();
    now.saturating_sub(std::mem::replace(cpu_time, now))
}

/// Returns the next interval. Work shortens it at once; idleness lengthens it step by step.
fn next_rest(rest: Duration, passed: Duration, busy: Duration) -> Duration {
    if busy * BUSY_SHARE > passed { REST_BUSY } else { (rest * 2).min(REST_IDLE) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rests_follow_the_load() {
        let ms = Duration::from_millis;
        let mut rest = REST_BUSY;
        let idle: Vec<Duration> = std::iter::repeat_with(|| {
            rest = next_rest(rest, rest, Duration::ZERO);
            rest
        })
        .take(6)
        .collect();
        assert_eq!(idle, [ms(8), ms(16), ms(32), ms(64), ms(100), ms(100)]);
        assert_eq!(next_rest(REST_IDLE, ms(100), ms(6)), REST_BUSY);
        assert_eq!(next_rest(REST_IDLE, ms(100), ms(5)), REST_IDLE);
    }

    #[test]
    fn the_longest_gap_is_taken_once() {
        let gauges = CoreGauges::default();
        gauges.beat(Duration::from_millis(7));
        gauges.beat(Duration::from_millis(2));
        assert_eq!(gauges.take_longest_gap(), Duration::from_millis(7));
        assert_eq!(gauges.take_longest_gap(), Duration::ZERO);
        assert_eq!(gauges.beats(), 2);
    }
}
