//! Time limits that do not depend on a client's thread, which may be the very thing that is stuck.
//!
//! A task on tokio has its runtime's timer, and a caller of `block_on` keeps time itself. Other executors
//! have no common timer, so each of their threads gets a helper thread that runs whenever it could.
//!
//! Everything here also works while the calling thread ends, when tokio's thread-locals may be gone.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::pin::{Pin, pin};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::task::coop::unconstrained;

use crate::clock::{BootTime, sleep_for};
use crate::shield::shielded;
use crate::threads::{self, Place};

/// A helper without timers stays this long, because a task that it has woken usually sets another one.
const IDLE_MAX: Duration = Duration::from_secs(10);
/// For this long, `sleep` assumes that its thread has not moved. Finding out takes four system calls,
/// and a loop with `select!` makes a new `sleep` in each turn.
const PLACE_TRUSTED_FOR: Duration = Duration::from_secs(1);

/// The number of clients that were started. A child of `fork` must start its own, so a change reveals
/// a possible fork without a system call.
static CLIENTS: AtomicU64 = AtomicU64::new(0);

thread_local! {
    /// While `block_on` polls its future: the earliest end of a `Sleep` in it.
    static BLOCKED_UNTIL: Cell<Option<BootTime>> = const { Cell::new(None) };
    static HELPER: RefCell<Option<Arc<Helper>>> = const { RefCell::new(None) };
    /// Until when, and for which value of `CLIENTS`, `sleep` uses `HELPER` without checking it.
    static TRUSTED: Cell<(BootTime, u64)> = const { Cell::new((BootTime(0), 0)) };
}

/// Must be called for each new client: see `CLIENTS`.
pub(crate) fn note_new_client() {
    CLIENTS.fetch_add(1, Ordering::Relaxed);
}

/// Sleeps on the caller's tokio runtime if there is one, and else like `sleep_apart`.
pub(crate) async fn sleep(duration: Duration) {
    if BLOCKED_UNTIL.get().is_none() && Handle::try_current().is_ok() {
        tokio::time::sleep(duration).await;
    } else {
        Sleep { is_frequent: true, ..sleep_apart(duration) }.await;
    }
}

/// Sleeps without any tokio runtime, whose time a test may have paused.
pub(crate) fn sleep_apart(duration: Duration) -> Sleep {
    Sleep { until: BootTime::now().after(duration), timer: None, is_frequent: false }
}

/// Runs a future on the calling thread. Each poll of it must poll all of its sleeps.
pub(crate) fn block_on<T>(future: impl Future<Output = T>) -> T {
    /// Restores `BLOCKED_UNTIL`, also after a panic.
    struct Outer(Option<BootTime>);
    impl Drop for Outer {
        fn drop(&mut self) {
            BLOCKED_UNTIL.set(self.0);
        }
    }

    let (caller, _outer) = (Arc::new(Caller::default()), Outer(BLOCKED_UNTIL.get()));
    let waker = Waker::from(Arc::clone(&caller));
    // Within a tokio task, a used-up budget would keep the future pending for ever.
    let mut future = pin!(unconstrained(future));
    loop {
        BLOCKED_UNTIL.set(Some(BootTime::NEVER));
        if let Poll::Ready(done) = future.as_mut().poll(&mut Context::from_waker(&waker)) {
            return done;
        }
        let is_woken = lock(&caller.is_woken);
        let until = BLOCKED_UNTIL.get().unwrap_or(BootTime::NEVER);
        *if *is_woken { is_woken } else { wait(&caller.woken, is_woken, until) } = false;
    }
}

/// A thread in `block_on`. `Thread::park` would need a thread-local with a destructor.
#[derive(Default)]
struct Caller {
    is_woken: Mutex<bool>,
    woken: Condvar,
}

impl Wake for Caller {
    fn wake(self: Arc<Self>) {
        *lock(&self.is_woken) = true;
        self.woken.notify_one();
    }
}

/// See `sleep_apart`.
pub(crate) struct Sleep {
    until: BootTime,
    timer: Option<Timer>,
    /// False for the limit of connecting, after which many programs pin their thread.
    is_frequent: bool,
}

impl Future for Sleep {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        let now = BootTime::now();
        if now >= self.until {
            return Poll::Ready(());
        }
        if let Some(earliest) = BLOCKED_UNTIL.get() {
            BLOCKED_UNTIL.set(Some(earliest.min(self.until)));
        } else if !self.timer.as_ref().is_some_and(|timer| timer.waker.will_wake(context.waker())) {
            let helper =
                if self.is_frequent { Helper::trusted(now) } else { Helper::of_this_thread() };
            self.timer = Some(helper.set(self.until, context.waker()));
        }
        Poll::Pending
    }
}

/// An entry in a helper's timers, which is removed when this is dropped.
struct Timer {
    helper: Arc<Helper>,
    key: (BootTime, u64),
    waker: Waker,
}

impl Drop for Timer {
    fn drop(&mut self) {
        // Dropping a waker runs the program's code, so the lock is released first.
        let waker = lock(&self.helper.timers).wakers.remove(&self.key);
        drop(waker);
    }
}

/// The timers of one of the program's threads.
struct Helper {
    /// A child of `fork` has none of its parent's threads.
    process: u32,
    /// How the program's thread was scheduled. If that changes, it gets a new helper.
    place: Place,
    timers: Mutex<Timers>,
    has_earlier: Condvar,
}

#[derive(Default)]
struct Timers {
    /// By their end, and a number that tells equal ones apart.
    wakers: BTreeMap<(BootTime, u64), Waker>,
    last_number: u64,
    /// When the helper's thread looks at them next; `None` if it does not run.
    wakes_at: Option<BootTime>,
}

impl Helper {
    /// Like `of_this_thread`, but usually without a system call.
    fn trusted(now: BootTime) -> Arc<Self> {
        let ((until, clients_then), clients) = (TRUSTED.get(), CLIENTS.load(Ordering::Relaxed));
        if now < until
            && clients_then == clients
            && let Ok(Some(helper)) = HELPER.try_with(|kept| kept.borrow().clone())
        {
            return helper;
        }
        TRUSTED.set((now.after(PLACE_TRUSTED_FOR), clients));
        Self::of_this_thread()
    }

    fn of_this_thread() -> Arc<Self> {
        let (process, place) = (std::process::id(), threads::callers_place());
        let new = || {
            let (place, timers, has_earlier) = (place.clone(), Mutex::default(), Condvar::new());
            Arc::new(Self { process, place, timers, has_earlier })
        };
        let kept = HELPER.try_with(|kept| {
            let mut kept = kept.borrow_mut();
            kept.take_if(|helper| helper.process != process || helper.place != place);
            Arc::clone(kept.get_or_insert_with(new))
        });
        kept.unwrap_or_else(|_| new())
    }

    fn set(self: Arc<Self>, until: BootTime, waker: &Waker) -> Timer {
        let (stored, mut timers) = (waker.clone(), lock(&self.timers));
        timers.last_number += 1;
        let key = (until, timers.last_number);
        timers.wakers.insert(key, stored);
        match timers.wakes_at {
            Some(wakes_at) if wakes_at <= until => {}
            Some(_) => {
                timers.wakes_at = Some(until);
                self.has_earlier.notify_one();
            }
            None => {
                let helper = Arc::clone(&self);
                // Without a thread, only the client's messages wake the task. The next timer tries again.
                let started = threads::spawn_beside_caller("leasehold-timer", move || helper.run());
                timers.wakes_at = started.ok().map(|()| until);
            }
        }
        drop(timers);
        Timer { helper: self, key, waker: waker.clone() }
    }

    fn run(&self) {
        let (mut timers, mut idle_until) = (lock(&self.timers), None);
        loop {
            let (now, next) = (BootTime::now(), timers.wakers.keys().next().map(|(end, _)| *end));
            if next.is_some_and(|end| end <= now) {
                let due = timers.wakers.pop_first();
                drop(timers);
                shielded(|| due.into_iter().for_each(|(_, waker)| waker.wake()));
                timers = lock(&self.timers);
                continue;
            }
            idle_until = next.is_none().then(|| idle_until.unwrap_or(now.after(IDLE_MAX)));
            timers.wakes_at = next.or(idle_until.filter(|until| now < *until));
            let Some(wakes_at) = timers.wakes_at else { return };
            timers = wait(&self.has_earlier, timers, wakes_at);
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Waits for a notification, at most until `until`. It may return early.
fn wait<'a, T>(notified: &Condvar, guard: MutexGuard<'a, T>, until: BootTime) -> MutexGuard<'a, T> {
    let waited = notified.wait_timeout(guard, sleep_for(until.since(BootTime::now())));
    waited.unwrap_or_else(PoisonError::into_inner).0
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    const SHORT: Duration = Duration::from_millis(20);
    const LONG: Duration = Duration::from_secs(3_600);

    struct Reports(mpsc::Sender<&'static str>, &'static str);

    impl Wake for Reports {
        fn wake(self: Arc<Self>) {
            self.0.send(self.1).unwrap();
        }
    }

    #[test]
    fn a_helper_wakes_the_last_waker_of_each_sleep_that_is_due() {
        let (sender, woken) = mpsc::channel();
        let poll = |sleep: &mut Sleep, name| {
            let waker = Waker::from(Arc::new(Reports(sender.clone(), name)));
            Pin::new(sleep).poll(&mut Context::from_waker(&waker)).is_ready()
        };
        let mut long = sleep_apart(LONG);
        assert!(!poll(&mut long, "long"));
        let [mut dropped, mut short] = [SHORT * 50, SHORT * 60].map(sleep_apart);
        assert!(!poll(&mut dropped, "dropped") && !poll(&mut short, "replaced"));
        assert!(!poll(&mut short, "short"));
        drop(dropped);
        assert_eq!(woken.recv_timeout(Duration::from_secs(60)), Ok("short"));
        assert!(poll(&mut short, "ended") && !poll(&mut long, "long"));
    }

    #[tokio::test]
    async fn a_blocked_caller_keeps_time_itself_even_within_tokio() {
        let start = BootTime::now();
        block_on(async {
            tokio::select! {
                () = sleep(LONG) => panic!("too early"),
                () = sleep(SHORT) => {}
            }
        });
        assert!(BootTime::now().since(start) >= SHORT);
        assert!(HELPER.with_borrow(Option::is_none) && BLOCKED_UNTIL.get().is_none());
    }
}
