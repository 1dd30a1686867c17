//! The watchdog: a thread that wakes a core whose pulse pauses, and ends the process if it stops.
//!
//! It counts only time in which it ran itself: while the machine was suspended or the process
//! stopped, no core could tick.

use std::io;
use std::os::fd::AsFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, Timespec, poll};

use super::super::clock::OsClock;
use super::pulse::CoreGauges;
use crate::env::Clock;
use crate::threads;
use crate::trace;

/// Interval between checks. It is longer than the pulse's longest interval, so that an idle core is
/// not disturbed.
const LOOK_INTERVAL: Duration = Duration::from_millis(150);

/// Minimum number of checks per stall limit.
const LOOKS_MIN: u32 = 3;

/// See the module documentation. The thread stops when this is dropped.
#[derive(Debug)]
pub(super) struct Watchdog {
    stopping: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl Watchdog {
    pub(super) fn start(cores: Vec<Arc<CoreGauges>>, limit: Duration, exit_code: i32) -> Self {
        let stopping = Arc::new(AtomicBool::new(false));
        let body = {
            let stopping = Arc::clone(&stopping);
            move || {
                if let Some(core) = watch(&cores, limit, &stopping) {
                    die(core, limit, exit_code);
                }
            }
        };
        Self { stopping, thread: Some(threads::spawn("watchdog", body)) }
    }
}

impl Drop for Watchdog {
    fn drop(&mut self) {
        self.stopping.store(true, Ordering::Release);
        if let Some(thread) = self.thread.take() {
            thread.thread().unpark();
            // A panic of the thread has already printed its message.
            let _ = thread.join();
        }
    }
}

/// Returns the first core that is stalled, or `None` when stopped.
fn watch(cores: &[Arc<CoreGauges>], limit: Duration, stopping: &AtomicBool) -> Option<usize> {
    let clock = OsClock;
    let step = LOOK_INTERVAL.min(limit / LOOKS_MIN);
    let mut suspects: Vec<Suspect> = cores.iter().map(|_| Suspect::default()).collect();
    let mut last = clock.now();
    loop {
        thread::park_timeout(step);
        if stopping.load(Ordering::Acquire) {
            return None;
        }
        let now = clock.now();
        let passed = now.since(last).min(step * 2);
        last = now;
        for (core, (suspect, gauges)) in suspects.iter_mut().zip(cores).enumerate() {
            if gauges.is_retired() {
                continue;
            }
            let still = suspect.still_for(gauges.beats(), passed);
            if still >= limit {
                return Some(core);
            }
            if still > Duration::ZERO {
                gauges.kick();
            }
        }
    }
}

/// How long a core has not ticked.
#[derive(Debug, Default)]
struct Suspect {
    beats: u64,
    still: Duration,
}

impl Suspect {
    fn still_for(&mut self, beats: u64, passed: Duration) -> Duration {
        self.still = if beats == self.beats { self.still + passed } else { Duration::ZERO };
        self.beats = beats;
        self.still
    }
}

fn die(core: usize, limit: Duration, exit_code: i32) -> ! {
    let line = trace::last_line(format_args!("core {core} made no progress for {limit:?}"));
    write_if_possible(line.as_bytes());
    // SAFETY: `_exit` ends the process at once and accesses no memory. It runs no exit handlers and
    // takes no locks, any of which the stalled core may hold.
    unsafe { libc::_exit(exit_code) }
}

/// Writes to standard error unless that would block: it may be a full pipe, and the core may be
/// stalled because of that.
fn write_if_possible(bytes: &[u8]) {
    let stderr = io::stderr();
    let mut ready = [PollFd::new(&stderr, PollFlags::OUT)];
    if matches!(poll(&mut ready, Some(&Timespec::default())), Ok(1)) {
        // There is nowhere to report a failure.
        let _ = rustix::io::write(stderr.as_fd(), bytes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stillness_adds_up_until_the_next_beat() {
        let ms = Duration::from_millis;
        let mut suspect = Suspect::default();
        assert_eq!(suspect.still_for(1, ms(100)), Duration::ZERO);
        assert_eq!(suspect.still_for(1, ms(100)), ms(100));
        assert_eq!(suspect.still_for(1, ms(150)), ms(250));
        assert_eq!(suspect.still_for(2, ms(100)), Duration::ZERO);
        assert_eq!(suspect.still_for(2, ms(100)), ms(100));
    }
}
