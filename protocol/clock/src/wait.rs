//! Two ways of waiting that are finer than a runtime's timers: polling, and pacing a load.
//!
//! Waking a thread is a large part of a lone commit in memory, and polling saves that. But a spinning thread
//! keeps the kernel's sync workers from its CPU, and loses the scheduler's preference for woken threads. So
//! polling is off by default, and nodes and libraries share these rules:
//!
//! - A thread yields after each empty poll. If others want the CPU, it sleeps as usual for a while.
//! - A real-time thread never polls, because it yields to no ordinary thread. Even CPUs that the program has
//!   named may be shared.
//!
//! No environment variable turns polling on in the libraries, because every child process would keep a CPU busy
//! too.

#![expect(clippy::disallowed_methods, reason = "both concern real threads")]

use std::ops::Range;
use std::thread;
use std::time::{Duration, Instant};

/// A thread that gets the CPU for this long wants whole time slices. Syncs and interrupts need less.
const CONTENDED: Duration = Duration::from_millis(1);
/// The first rest is short, because the other thread may have had only one job. The longest one makes a
/// lost time slice rarer than one request in a hundred.
const REST_MIN: Duration = Duration::from_millis(4);
const REST_MAX: Duration = Duration::from_secs(1);
/// How often a polling thread reads its policy, which `chrt` can change at any time.
const POLICY_CHECK_EVERY: Duration = Duration::from_millis(10);

/// Lets a polling thread share its CPU.
#[derive(Debug, Default)]
pub struct Poller {
    /// The length and the end of the last rest.
    rest: Option<(Duration, Instant)>,
    policy_checked_at: Option<Instant>,
}

impl Poller {
    /// Lets other threads run between two polls. If they take long, returns how long to stop polling: the
    /// scheduler runs a woken thread at once, but one that has yielded only after the others' time slices.
    ///
    /// A real-time thread yields to no ordinary one, so it always rests.
    pub fn give_way(&mut self, is_real_time: fn() -> bool) -> Option<Duration> {
        let began = Instant::now();
        if self.policy_checked_at.is_none_or(|checked| checked + POLICY_CHECK_EVERY <= began) {
            self.policy_checked_at = Some(began);
            if is_real_time() {
                return Some(REST_MAX);
            }
        }
        thread::yield_now();
        self.rest_after(began..Instant::now())
    }

    /// Like `give_way`, for a thread that has not run during this time.
    pub fn rest_after(&mut self, absence: Range<Instant>) -> Option<Duration> {
        let absent = absence.end - absence.start;
        if absent < CONTENDED {
            return None;
        }
        let rest = match self.rest {
            // The others take more than a tenth of the CPU.
            Some((last, ended)) if absence.start < ended + 10 * absent => (4 * last).min(REST_MAX),
            _ => REST_MIN,
        };
        self.rest = Some((rest, absence.end + rest));
        Some(rest)
    }
}

/// Calls `due` with `per_s` evenly spaced times a second, each as soon as it has come on the clock `now_ns`,
/// until that call returns false.
///
/// It blocks its thread. Tokio's timer counts whole milliseconds, and would add one or two to every latency.
pub fn pace(
    during_ns: Range<u64>,
    per_s: f64,
    now_ns: impl Fn() -> u64,
    mut due: impl FnMut(u64) -> bool,
) {
    let time_of =
        |number: u64| during_ns.start.saturating_add((number as f64 * 1e9 / per_s) as u64);
    for due_ns in (0..u64::MAX).map(time_of).take_while(|due_ns| *due_ns < during_ns.end) {
        thread::sleep(Duration::from_nanos(due_ns.saturating_sub(now_ns())));
        if !due(due_ns) {
            break;
        }
    }
}
