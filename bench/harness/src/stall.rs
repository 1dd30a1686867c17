//! Tells a fault from a host that stood still, for tests whose result depends on a timer.
//!
//! A thread sleeps on each CPU, at a real-time priority where that is allowed. Other programs cannot
//! delay it then, so it wakes late only if the CPU itself has not run.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};

use crate::clock::now_ns;
use crate::network::set_real_time;
use crate::skip;

/// The default `election-min-ms`: a leader that is silent for longer may be replaced.
pub const DEFAULT_ELECTION: Duration = Duration::from_millis(100);
/// The same in `Spec::default`.
pub const TEST_ELECTION: Duration = Duration::from_millis(300);

/// A stall is underestimated by at most this much.
const NAP: Duration = Duration::from_millis(10);
/// Above the priority of every thread that a test lets spin.
const PRIORITY: i32 = 50;

/// Runs `test`. If it fails after the host has stood still for longer than `timer`, the test is
/// reported as skipped instead.
pub fn unless_stalled(timer: Duration, test: impl FnOnce()) {
    let (result, stall) = longest_stall(|| catch_unwind(AssertUnwindSafe(test)));
    match result {
        Ok(()) => {}
        Err(_) if stall > timer => {
            skip::skipped(&format!("the host stalled for {stall:.0?}, longer than {timer:?}"));
        }
        Err(failure) => {
            println!("the host stalled for at most {stall:.0?}, which is no excuse");
            resume_unwind(failure);
        }
    }
}

/// Runs `action`, and also returns the longest time for which the host stood still meanwhile.
pub fn longest_stall<T>(action: impl FnOnce() -> T) -> (T, Duration) {
    let allowed = sched_getaffinity(None).expect("readable");
    let is_over = &AtomicBool::new(false);
    thread::scope(|scope| {
        let cpus = (0..CpuSet::MAX_CPU).filter(|cpu| allowed.is_set(*cpu));
        let sleepers: Vec<_> = cpus.map(|cpu| scope.spawn(move || nap_on(cpu, is_over))).collect();
        let result = catch_unwind(AssertUnwindSafe(action));
        is_over.store(true, Ordering::Relaxed);
        let result = result.unwrap_or_else(|panic| resume_unwind(panic));
        let stalls = sleepers.into_iter().map(|sleeper| sleeper.join().expect("it only sleeps"));
        (result, stalls.max().unwrap_or_default())
    })
}

/// Returns the longest time by which the thread overslept.
fn nap_on(cpu: usize, is_over: &AtomicBool) -> Duration {
    set_real_time(PRIORITY);
    let mut only = CpuSet::new();
    only.set(cpu);
    let _ = sched_setaffinity(None, &only);
    let (mut longest_ns, mut woke_ns) = (0, now_ns());
    while !is_over.load(Ordering::Relaxed) {
        thread::sleep(NAP);
        let before_ns = std::mem::replace(&mut woke_ns, now_ns());
        longest_ns = longest_ns.max(woke_ns - before_ns);
    }
    Duration::from_nanos(longest_ns).saturating_sub(NAP)
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;
    use crate::command::{Printed as _, Run as _};

    #[test]
    #[should_panic(expected = "a real fault")]
    fn a_failure_without_a_stall_stays_a_failure() {
        unless_stalled(Duration::from_hours(1), || panic!("a real fault"));
    }

    #[test]
    fn a_failure_after_a_stall_is_a_skip_that_names_it() {
        let mut child = Command::new(std::env::current_exe().unwrap());
        child.args(["--ignored", "--exact", "stall::tests::child_that_is_frozen"]);
        let printed = child.succeeds().stderr();
        assert!(printed.contains("skipped: ") && printed.contains("the host stalled"), "{printed}");
    }

    #[test]
    #[ignore = "manual: the child process of another test"]
    fn child_that_is_frozen() {
        unless_stalled(DEFAULT_ELECTION, || {
            let freeze = "sleep 0.5; kill -STOP $PPID; sleep 0.5; kill -CONT $PPID";
            Command::new("sh").args(["-c", freeze]).succeeds();
            panic!("a timer has expired");
        });
    }
}
