//! Keeps the client's tasks running on a multi-thread runtime while one of its workers is blocked.
//!
//! Idle workers do not help by themselves. None of them takes over the polling of sockets and timers
//! (tokio#4730), and none may steal the task that the blocked worker has woken last. So each future of
//! the client can move from one tokio task, its *host*, to another. A watchdog thread spawns new hosts
//! from outside the runtime, which wakes an idle worker, and that worker then goes on polling.
//!
//! The watchdog never polls a future itself. So a runtime that is blocked as a whole renews nothing.

use std::future::poll_fn;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::task::{Poll, Waker};
use std::time::Duration;

use futures_core::future::BoxFuture;

use super::{Engine, shielded};
use crate::clock::BootTime;

/// With the shortest TTL, a renewal has two thirds of a second, in which it may be rescued twice.
const CHECK_EVERY: Duration = Duration::from_millis(250);
/// More hosts of one future only pile up in a runtime that is blocked as a whole.
const HOSTS_MAX: usize = 64;

/// A future of the client, and its present host.
struct Task {
    /// `None` once it has ended.
    future: Option<BoxFuture<'static, ()>>,
    /// How many hosts it has had. Only the last one polls it.
    hosts: u64,
    waker: Option<Waker>,
}

/// The futures of one client. Their hosts own them, so they end with the runtime.
#[derive(Debug, Default)]
pub(super) struct Tasks(Mutex<Vec<Weak<Mutex<Task>>>>);

impl Tasks {
    /// Returns the first host of a future.
    pub(super) fn add(&self, future: BoxFuture<'static, ()>) -> impl Future<Output = ()> + use<> {
        let task = Arc::new(Mutex::new(Task { future: Some(future), hosts: 0, waker: None }));
        let mut tasks = lock(&self.0);
        tasks.retain(|task| task.strong_count() > 0);
        tasks.push(Arc::downgrade(&task));
        host(task)
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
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
            if let Some(former) = task.waker.replace(context.waker().clone()) {
                former.wake();
            }
        }
        if own_number != Some(task.hosts) {
            return Poll::Ready(());
        }
        let Some(future) = &mut task.future else { return Poll::Ready(()) };
        future.as_mut().poll(context).map(|()| task.future = None)
    })
}

/// The clients that the watchdog checks. It runs while there are any.
struct Watched {
    /// A child of `fork` has none of its parent's threads.
    process: u32,
    engines: Vec<Weak<Engine>>,
}

static WATCHED: Mutex<Watched> = Mutex::new(Watched { process: 0, engines: Vec::new() });

/// Has the watchdog check this client for as long as it exists.
pub(super) fn watch(engine: &Arc<Engine>) {
    let (mut watched, process) = (lock(&WATCHED), std::process::id());
    if std::mem::replace(&mut watched.process, process) != process {
        watched.engines.clear();
    }
    if watched.engines.is_empty()
        && let Err(error) = engine.threads.spawn("leasehold-watch", run_watchdog)
    {
        drop(watched);
        return shielded(|| tracing::warn!(%error, "no watchdog: a blocked task can cost locks"));
    }
    watched.engines.push(Arc::downgrade(engine));
}

fn run_watchdog() {
    loop {
        std::thread::sleep(CHECK_EVERY);
        let mut watched = lock(&WATCHED);
        watched.engines.retain(|engine| engine.strong_count() > 0);
        let engines = watched.engines.clone();
        drop(watched);
        if engines.is_empty() {
            return;
        }
        engines.iter().filter_map(Weak::upgrade).for_each(|engine| rescue(&engine));
    }
}

/// Gives a client's futures new hosts, unless it is idle.
fn rescue(engine: &Engine) {
    let mut inner = engine.lock();
    // Each use may have woken a task that is now stuck behind its caller.
    let may_be_stuck = std::mem::take(&mut inner.was_used) || inner.wakes_at <= BootTime::now();
    drop(inner);
    let Some(tasks) = engine.tasks.as_ref().filter(|_| may_be_stuck) else { return };
    let tasks = lock(&tasks.0).clone();
    for task in tasks.iter().filter(|it| it.strong_count() < HOSTS_MAX).filter_map(Weak::upgrade) {
        engine.runtime.spawn(host(task));
    }
}
