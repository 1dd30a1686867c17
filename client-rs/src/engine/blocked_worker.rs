//! Keeps the client's tasks running on a multi-thread runtime while one of its workers is blocked.
//!
//! Idle workers do not help by themselves. None of them takes over the polling of sockets and timers
//! (tokio#4730), and none may steal the task that the blocked worker has woken last. So each future of
//! the client can move from one tokio task, its *host*, to another. A watchdog thread spawns an empty task
//! from outside the runtime, which wakes an idle worker, and that worker then goes on polling. And it spawns a new
//! host for each future that has been woken but has not run.
//!
//! The watchdog never polls a future itself. So a runtime that is blocked as a whole renews nothing.
//!
//! Rejected:
//!
//! - Only waking an idle worker. That restores the polling of sockets, but leaves the client's timer behind the
//!   blocked task.
//! - Moving all futures of a client that was used. That costs a light client more than its requests do.
//! - Always using a dedicated thread, which `Config::own_thread` offers. That costs a thread switch per answer.
//!   A program whose whole runtime hangs would also keep its locks, and released programs may rely on losing
//!   them.
//! - Tokio's eager driver handoff. It is unstable, and only the program can turn it on.

use std::future::poll_fn;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, Weak};
use std::task::{Context, Poll, Wake, Waker};
use std::thread::{self, Thread};
use std::time::Duration;

use futures_core::future::BoxFuture;
use leasehold_protocol::lease::scaled;
use leasehold_protocol::limits::FAST_TTL_MS_MIN;
use tokio::runtime::Id;
use tokio::task::coop::has_budget_remaining;

use super::Engine;
use crate::clock::BootTime;

/// With a TTL of 1 s, a renewal may be rescued twice in the time that it has. Shorter TTLs shorten this.
const CHECK_EVERY: Duration = Duration::from_millis(250);
/// While all clients are idle, the watchdog looks this often whether any is left.
const SLEEP_MAX: Duration = Duration::from_secs(10);
/// More hosts of one future only pile up in a runtime that is blocked as a whole.
const HOSTS_MAX: usize = 64;

/// A future of the client, and its present host.
struct Task {
    /// `None` once it has ended.
    future: Option<BoxFuture<'static, ()>>,
    /// How many hosts it has had. Only the last one polls it.
    hosts: u64,
    wake_up: Arc<WakeUp>,
    /// That of `wake_up`.
    waker: Waker,
}

/// Passes a future's wake-ups on to its host, and remembers them.
#[derive(Debug)]
struct WakeUp {
    is_pending: AtomicBool,
    host: Mutex<Waker>,
}

impl Wake for WakeUp {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.is_pending.store(true, Ordering::Relaxed);
        lock(&self.host).wake_by_ref();
    }
}

/// What the watchdog sees of a `Task` without its lock.
#[derive(Clone, Debug)]
struct Watched {
    task: Weak<Mutex<Task>>,
    wake_up: Arc<WakeUp>,
}

/// The futures of one client. Their hosts own them, so they end with the runtime.
#[derive(Debug, Default)]
pub(super) struct Tasks {
    all: Mutex<Vec<Watched>>,
    /// The watchdog's empty task has a clone. More of them only pile up in a runtime that is blocked as a whole.
    nudge: Arc<()>,
    watchdog: OnceLock<Thread>,
}

impl Tasks {
    /// Call it when an idle client is used again.
    pub(super) fn wake_watchdog(&self) {
        self.watchdog.get().inspect(|watchdog| watchdog.unpark());
    }

    /// Returns the first host of a future.
    pub(super) fn add(&self, future: BoxFuture<'static, ()>) -> impl Future<Output = ()> + use<> {
        let host_waker = Mutex::new(Waker::noop().clone());
        let wake_up = Arc::new(WakeUp { is_pending: AtomicBool::new(true), host: host_waker });
        let (future, waker) = (Some(future), Arc::clone(&wake_up).into());
        let task =
            Arc::new(Mutex::new(Task { future, hosts: 0, wake_up: Arc::clone(&wake_up), waker }));
        let mut tasks = lock(&self.all);
        tasks.retain(|watched| watched.task.strong_count() > 0);
        tasks.push(Watched { task: Arc::downgrade(&task), wake_up });
        host(task)
    }
}

pub(super) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Takes a future over, and polls it until it ends or another host has taken it over.
fn host(task: Arc<Mutex<Task>>) -> impl Future<Output = ()> {
    let mut own_number = None;
    poll_fn(move |context| {
        // A future that is being polled needs no rescue, and one that has panicked gets none.
        let task = if own_number.is_some() { task.lock().ok() } else { task.try_lock().ok() };
        let Some(mut task) = task else { return Poll::Ready(()) };
        if own_number.is_none() {
            task.hosts += 1;
            own_number = Some(task.hosts);
            let former = std::mem::replace(&mut *lock(&task.wake_up.host), context.waker().clone());
            former.wake();
        }
        if own_number != Some(task.hosts) {
            return Poll::Ready(());
        }
        let Task { future: Some(future), wake_up, waker, .. } = &mut *task else {
            return Poll::Ready(());
        };
        wake_up.is_pending.store(false, Ordering::Relaxed);
        let polled = future.as_mut().poll(&mut Context::from_waker(waker));
        // Then tokio holds the wake-up back until this worker has run its other tasks, one of which may block.
        if !has_budget_remaining() {
            wake_up.is_pending.store(true, Ordering::Relaxed);
        }
        polled.map(|()| task.future = None)
    })
}

/// The thread that checks the clients of a process. It ends after the last of them.
struct Watchdog {
    /// A child of `fork` has none of its parent's threads.
    process: u32,
    thread: Thread,
    engines: Vec<Weak<Engine>>,
}

static WATCHDOG: Mutex<Option<Watchdog>> = Mutex::new(None);

/// Has the watchdog check this client for as long as it exists.
pub(super) fn watch(engine: &Arc<Engine>) -> io::Result<()> {
    let Some(tasks) = &engine.tasks else { return Ok(()) };
    let (mut running, process) = (lock(&WATCHDOG), std::process::id());
    let mut watchdog = if let Some(watchdog) = running.take().filter(|it| it.process == process) {
        watchdog
    } else {
        let thread = engine.threads.spawn("leasehold-watch", run_watchdog)?.thread().clone();
        Watchdog { process, thread, engines: Vec::new() }
    };
    watchdog.engines.push(Arc::downgrade(engine));
    tasks.watchdog.get_or_init(|| watchdog.thread.clone()).unpark();
    *running = Some(watchdog);
    Ok(())
}

fn run_watchdog() {
    // A new client has not said its TTL yet.
    let mut interval = scaled(CHECK_EVERY, Duration::from_millis(FAST_TTL_MS_MIN.into()));
    loop {
        thread::sleep(std::mem::replace(&mut interval, CHECK_EVERY));
        let mut running = lock(&WATCHDOG);
        let Some(Watchdog { engines, .. }) = &mut *running else { return };
        engines.retain(|engine| engine.strong_count() > 0);
        if engines.is_empty() {
            *running = None;
            return;
        }
        let engines = engines.clone();
        drop(running);
        let mut nudged = Vec::new();
        let engines = engines.iter().filter_map(Weak::upgrade);
        let idle_for = engines.map(|engine| check(&engine, &mut interval, &mut nudged));
        let idle_for = idle_for.fold(SLEEP_MAX, Duration::min);
        // A shorter rest would add a wake-up and save none.
        if idle_for > interval {
            thread::park_timeout(idle_for);
        }
    }
}

/// Rescues a client's futures. Returns how long it stays idle if unused, and shortens `interval` to what it needs.
/// `nudged` has the runtimes that have got an empty task in this round.
fn check(engine: &Engine, interval: &mut Duration, nudged: &mut Vec<Id>) -> Duration {
    let mut inner = engine.lock();
    *interval = inner.core.scaled(CHECK_EVERY).min(*interval);
    inner.ports.values().for_each(|port| port.remind());
    // Each use may be waiting for an answer that nobody polls for.
    let was_used = std::mem::take(&mut inner.was_used);
    let idle_for = if inner.ended { Duration::MAX } else { inner.wakes_at.since(BootTime::now()) };
    drop(inner);
    let Some(tasks) = &engine.tasks else { return idle_for };
    let is_stuck = |watched: &&Watched| {
        watched.wake_up.is_pending.load(Ordering::Relaxed)
            && watched.task.strong_count() < HOSTS_MAX
    };
    let stuck: Vec<_> = lock(&tasks.all).iter().filter(is_stuck).cloned().collect();
    for task in stuck.iter().filter_map(|watched| watched.task.upgrade()) {
        engine.runtime.spawn(host(task));
    }
    if (was_used || idle_for.is_zero()) && !nudged.contains(&engine.runtime.id()) {
        nudged.push(engine.runtime.id());
        if Arc::strong_count(&tasks.nudge) == 1 {
            let nudge = Arc::clone(&tasks.nudge);
            engine.runtime.spawn(async move { drop(nudge) });
        }
    }
    idle_for
}
