//! The polling mode: an idle core keeps looking for work, and so need not be woken.
//!
//! It is off by default, and `leasehold_clock::wait` has its rules. A polling node always looks busy, so heap
//! trimming detects idleness by counting applied commands. Polling only for 200 µs before each sleep gained
//! nothing.

use std::cell::RefCell;

use leasehold_clock::wait::Poller;
use openraft_rt::AsyncRuntime as _;

use super::clock::OsClock;
use super::runtime::{Io, OsRt};
use crate::env::instant::TimeSource as _;

thread_local! {
    /// Set on a polling core on `io_uring`, with the time at which its rest ends.
    static POLLER: RefCell<Option<(Poller, u64)>> = const { RefCell::new(None) };
}

/// Returns whether the calling thread has a real-time policy. It then yields to no ordinary thread, and
/// its polling would starve the kernel's workers.
pub(crate) fn is_real_time() -> bool {
    // SAFETY: the call takes no pointer and changes nothing.
    let policy = unsafe { libc::sched_getscheduler(0) } & !libc::SCHED_RESET_ON_FORK;
    matches!(policy, libc::SCHED_FIFO | libc::SCHED_RR | libc::SCHED_DEADLINE)
}

/// Makes the current core poll.
pub(super) fn start() {
    if is_real_time() {
        tracing::warn!("poll is ignored, because the node has a real-time scheduling policy");
    } else if Io::current() == Io::Uring {
        POLLER.set(Some((Poller::default(), 0)));
    } else {
        drop(OsRt::spawn(poll_on_epoll()));
    }
}

async fn poll_on_epoll() {
    let mut poller = Poller::default();
    loop {
        match poller.give_way(is_real_time) {
            Some(rest) => OsRt::sleep(rest).await,
            // Tokio runs all other tasks, and then asks epoll without waiting.
            None => tokio::task::yield_now().await,
        }
    }
}

/// Returns how long an idle core on `io_uring` may sleep.
pub(super) fn sleep_ns_max(now_ns: u64) -> u64 {
    POLLER.with_borrow(|it| it.as_ref().map_or(u64::MAX, |(_, until)| until.saturating_sub(now_ns)))
}

/// Follows a poll of the ring that has found nothing.
pub(super) fn give_way(now_ns: u64) {
    POLLER.with_borrow_mut(|polling| {
        if let Some((poller, until_ns)) = polling
            && *until_ns <= now_ns
            && let Some(rest) = poller.give_way(is_real_time)
        {
            *until_ns = OsClock::now_ns() + rest.as_nanos() as u64;
        }
    });
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use super::*;

    #[test]
    #[expect(clippy::disallowed_methods, reason = "any time will do")]
    fn rests_grow_only_while_other_threads_keep_taking_the_cpu() {
        let (mut poller, mut now) = (Poller::default(), Instant::now());
        let mut rest_ms = |(polled_ms, absent_us)| {
            let left = now + Duration::from_millis(polled_ms);
            let back = left + Duration::from_micros(absent_us);
            let rest = poller.rest_after(left..back).unwrap_or_default();
            now = back + rest;
            rest.as_millis()
        };
        assert_eq!([(1, 3_000); 6].map(&mut rest_ms), [4, 16, 64, 256, 1_000, 1_000]);
        assert_eq!([(1, 200), (500, 3_000), (500, 3_000)].map(&mut rest_ms), [0, 4, 4]);
    }
}
