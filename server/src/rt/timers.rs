//! The timers of one core: a sorted map of sleeping tasks. On `io_uring` the earliest deadline is the
//! timeout of the driver's wait; on epoll it sets one `timerfd`. tokio's timers would round every sleep
//! up to a millisecond, and glommio's do not run (see the parent module).

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::future::Future;
use std::os::fd::OwnedFd;
use std::pin::Pin;
use std::rc::{Rc, Weak};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use rustix::time::{
    Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create,
    timerfd_settime,
};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

use crate::env::instant::TimeSource as _;
use crate::rt::clock::OsClock;
use crate::rt::runtime::spawn_on_tokio;

thread_local! {
    static TIMERS: Timers = Timers::default();
}

/// A deadline in nanoseconds on `OsClock`, and a serial number that makes it unique.
type Key = (u64, u64);

#[derive(Default)]
struct Timers {
    sleepers: RefCell<BTreeMap<Key, Waker>>,
    /// Sleepers that get no alarm. The first alarm after their deadline wakes them.
    dozers: RefCell<BTreeMap<Key, Waker>>,
    serial: Cell<u64>,
    /// The alarm on epoll.
    timerfd: RefCell<Weak<TimerFd>>,
}

struct TimerFd {
    fd: AsyncFd<OwnedFd>,
    /// The deadline that it is set to; `u64::MAX` if it is not set.
    due_ns: Cell<u64>,
}

impl TimerFd {
    /// Sets it to `due_ns`, unless it is set to an earlier time.
    fn set(&self, due_ns: u64) {
        if due_ns >= self.due_ns.get() {
            return;
        }
        self.due_ns.set(due_ns);
        let it_value = Timespec::try_from(Duration::from_nanos(due_ns)).expect("it fits");
        let time = Itimerspec { it_interval: Timespec::default(), it_value };
        timerfd_settime(&self.fd, TimerfdTimerFlags::ABSTIME, &time).expect("the time is valid");
    }
}

impl Timers {
    /// Ends its borrow before it returns: waking may drop a task, and its sleeps with it.
    fn pop_due(sleepers: &RefCell<BTreeMap<Key, Waker>>, now_ns: u64) -> Option<Waker> {
        let mut sleepers = sleepers.borrow_mut();
        let first = sleepers.first_entry().filter(|first| first.key().0 <= now_ns)?;
        Some(first.remove())
    }

    fn set_alarm(&self, due_ns: u64) {
        if let Some(timerfd) = self.timerfd.borrow().upgrade() {
            timerfd.set(due_ns);
        }
    }
}

/// Wakes the sleepers that are due.
pub(super) fn wake_due(now_ns: u64) {
    TIMERS.with(|timers| {
        let pop = |map| Timers::pop_due(map, now_ns);
        while let Some(waker) = pop(&timers.sleepers).or_else(|| pop(&timers.dozers)) {
            waker.wake();
        }
    });
}

/// Returns the earliest deadline for which the core must wake; `u64::MAX` if there is none.
pub(super) fn next_due() -> u64 {
    TIMERS.with(|timers| timers.sleepers.borrow().keys().next().map_or(u64::MAX, |key| key.0))
}

/// Runs the main future of tokio's runtime. Sleeps on this thread end only while it runs.
pub(super) async fn drive_on_epoll<F: Future>(main: F) -> F::Output {
    let flags = TimerfdFlags::CLOEXEC | TimerfdFlags::NONBLOCK;
    let fd = timerfd_create(TimerfdClockId::Boottime, flags).expect("a descriptor is free");
    // SAFETY: `fd` owns its descriptor, and is neither replaced nor closed while it is registered.
    let fd = unsafe { AsyncFd::register_with_interest(fd, Interest::READABLE) };
    let fd = fd.expect("epoll takes it");
    let timerfd = Rc::new(TimerFd { fd, due_ns: Cell::new(u64::MAX) });
    TIMERS.with(|timers| timers.timerfd.replace(Rc::downgrade(&timerfd)));
    // A task, not a part of the main future: tokio wakes that one with a system call.
    let alarm = Rc::clone(&timerfd);
    let driver = spawn_on_tokio(Box::pin(async move {
        loop {
            alarm.due_ns.set(u64::MAX);
            wake_due(OsClock::now_ns());
            alarm.set(next_due());
            // Every expiry is a new edge for epoll, so the descriptor is never read.
            let Ok(mut expired) = alarm.fd.readable().await else { return };
            expired.clear_ready();
        }
    }));
    let output = main.await;
    driver.abort();
    TIMERS.with(|timers| timers.timerfd.take());
    output
}

/// A timer on the current core.
#[derive(Debug)]
pub struct Sleep {
    key: Key,
    is_registered: bool,
    has_alarm: bool,
}

impl Sleep {
    pub(super) fn new(duration: Duration) -> Self {
        let duration_ns = u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX);
        let serial = TIMERS.with(|timers| timers.serial.replace(timers.serial.get() + 1));
        let key = (OsClock::now_ns().saturating_add(duration_ns), serial);
        Self { key, is_registered: false, has_alarm: true }
    }

    /// Returns a sleep that ends with the first other one after `duration`: on a core, at the latest
    /// with its pulse.
    pub fn without_alarm(duration: Duration) -> Self {
        let mut sleep = Self::new(duration);
        sleep.has_alarm = false;
        sleep
    }

    fn map<'t>(&self, timers: &'t Timers) -> &'t RefCell<BTreeMap<Key, Waker>> {
        if self.has_alarm { &timers.sleepers } else { &timers.dozers }
    }
}

impl Future for Sleep {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        let (due_ns, now_ns) = (self.key.0, OsClock::now_ns());
        if due_ns <= now_ns {
            return Poll::Ready(());
        }
        self.is_registered = true;
        TIMERS.with(|timers| {
            let _replaced = self.map(timers).borrow_mut().insert(self.key, cx.waker().clone());
            if self.has_alarm {
                timers.set_alarm(due_ns);
            }
        });
        Poll::Pending
    }
}

impl Drop for Sleep {
    fn drop(&mut self) {
        if self.is_registered {
            // The waker is dropped after the borrow has ended. An error means that the thread is
            // ending and the map is gone.
            let _removed =
                TIMERS.try_with(|timers| self.map(timers).borrow_mut().remove(&self.key));
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use openraft_rt::AsyncRuntime as _;

    use super::*;
    use crate::rt::runtime::{Io, OsRt};

    fn sleepers() -> usize {
        TIMERS.with(|timers| timers.sleepers.borrow().len())
    }

    #[test]
    fn a_sleep_is_registered_once_however_often_it_is_polled() {
        OsRt::run(async {
            let mut sleep = Sleep::new(Duration::from_secs(59));
            for _ in 0..1_000 {
                assert!((&mut sleep).now_or_never().is_none());
            }
            assert_eq!(sleepers(), 1);
            drop(sleep);
            assert_eq!(sleepers(), 0);
        });
    }

    #[test]
    fn a_sleep_without_an_alarm_ends_with_the_next_one() {
        OsRt::run(async {
            let began = OsClock::now_ns();
            // Made before the alarm: with a later deadline than that, it would never end.
            let sleep = Sleep::without_alarm(Duration::from_secs(1));
            let doze = OsRt::spawn(async {
                sleep.await;
                OsClock::now_ns()
            });
            Sleep::new(Duration::from_millis(1_200)).await;
            assert!(doze.await.unwrap() - began >= 1_200_000_000);
        });
    }

    #[test]
    fn many_sleeps_all_end_and_none_ends_early() {
        many_sleeps(OsRt::new(1));
        many_sleeps(OsRt::open(Io::Epoll, None).expect("epoll is available"));
    }

    fn many_sleeps(mut runtime: OsRt) {
        runtime.block_on(async {
            let early = Rc::new(Cell::new(0));
            let sleeper = |step: u64| {
                let (length_ns, early) = (50_000 * (1_000 - step), early.clone());
                OsRt::spawn(async move {
                    let due_ns = OsClock::now_ns() + length_ns;
                    Sleep::new(Duration::from_nanos(length_ns)).await;
                    early.set(early.get() + u32::from(OsClock::now_ns() < due_ns));
                })
            };
            for task in (0..1_000).map(sleeper).collect::<Vec<_>>() {
                task.await.expect("it ends");
            }
            assert_eq!((early.get(), sleepers()), (0, 0));
        });
    }

    #[test]
    fn a_sleep_continues_in_the_executors_next_run() {
        let mut runtime = OsRt::new(1);
        let mut task = None;
        runtime.block_on(async {
            task = Some(OsRt::spawn(Sleep::new(Duration::from_millis(50))));
            Sleep::new(Duration::from_millis(1)).await;
        });
        runtime.block_on(task.expect("it was spawned")).expect("it ends");
    }
}
