//! The engine: the core behind a lock, and the tasks that drive it, on the caller's runtime or on a
//! thread of their own (`worker`).
//!
//! Every entry point locks, passes the current time and its input to the core, and then does what
//! the core asks for: it has the output written (`port`) and delivers results to waiting callers.
//! While the lock is held, no socket is touched and no caller is woken: a waker is the caller's
//! code and may call the client again.
//!
//! Background work is two tasks per client and two per connection, on the runtime in
//! which the client was made. They end when the client and everything made from it are dropped and
//! the last requests have been handed to the sockets. Neither a blocked task stops them (`blocked_worker`), nor a
//! crowd of callers (`crowded_runtime`).
//!
//! A panic under the lock is a fault of this library. The state may then be anything, so it is
//! discarded: all holds are lost at once, all waits fail, and later calls are refused.

mod alarm;
mod blocked_worker;
pub(crate) mod completions;
mod conn;
mod crowded_runtime;
pub(crate) mod dial;
mod inner;
mod keyring;
mod port;
mod reader;
pub(crate) mod releases;
pub(crate) mod signal;
#[cfg(test)]
mod tests;
pub(crate) mod worker;

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, TryLockError};
use std::time::Duration;

use leasehold_protocol::error::ErrorCode;
use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::sync::{oneshot, watch};
use tokio::task::JoinSet;

use self::alarm::Alarm;
use self::blocked_worker::Tasks;
use self::completions::Delivery;
use self::crowded_runtime::Crowd;
pub(crate) use self::inner::Inner;
use self::keyring::{Keyring, Keys, follow_files};
use self::port::{Order, Port};
use self::releases::Releases;
use self::worker::Worker;
use crate::clock::BootTime;
use crate::config::Config;
use crate::core::Output;
use crate::error::{Error, Failure, runtime_ended};
#[cfg(target_os = "linux")]
use crate::process_guard::Reporter;
use crate::shield::shielded;
use crate::threads::Threads;

/// How long the tasks continue after the last handle was dropped, to release what is still held.
const GOODBYE: Duration = Duration::from_secs(1);
/// How long a reader lets another thread go first. A thread that sleeps needs about that long to wake.
const GIVE_WAY: Duration = Duration::from_micros(100);

/// See the module.
#[derive(Debug)]
pub(crate) struct Engine {
    inner: Mutex<Inner>,
    /// The number of threads that wait for `inner`.
    contenders: AtomicUsize,
    releases: Releases,
    alarm: Alarm,
    runtime: Handle,
    /// Only on a multi-thread runtime.
    tasks: Option<Tasks>,
    /// Only on a current-thread runtime of the program.
    crowd: Option<Arc<Crowd>>,
    pub(crate) threads: Threads,
    keyring: Arc<Keyring>,
    /// Set when the nodes first refuse the client's credential.
    pub(crate) refusal: watch::Sender<Option<Failure>>,
    /// If this process runs under `leasehold guard`.
    #[cfg(target_os = "linux")]
    reporter: Option<Reporter>,
}

impl Engine {
    /// Starts the timer task on the worker's thread, or else on the present runtime.
    pub(crate) fn start(
        config: &Config,
        seed: u64,
        worker: Option<&Worker>,
    ) -> Result<Arc<Self>, Error> {
        let alarm = Alarm::new().map_err(|error| {
            let text = format!("the client cannot set a timer: {error}");
            Failure::new(ErrorCode::INTERNAL, text)
        })?;
        let (runtime, threads) = match worker {
            Some(worker) => (worker.runtime().clone(), worker.threads.clone()),
            None => (Handle::current(), Threads::of(config)?),
        };
        let is_multi_thread = runtime.runtime_flavor() == RuntimeFlavor::MultiThread;
        let engine = Arc::new(Self {
            inner: Mutex::new(Inner::new(config, seed)),
            contenders: AtomicUsize::new(0),
            releases: Releases::default(),
            alarm,
            tasks: is_multi_thread.then(Tasks::default),
            crowd: (!is_multi_thread && worker.is_none()).then(Crowd::new),
            runtime,
            keyring: Keyring::open(config, &threads)?,
            threads,
            refusal: watch::Sender::new(None),
            #[cfg(target_os = "linux")]
            reporter: Reporter::find(config),
        });
        #[cfg(target_os = "linux")]
        if engine.reporter.is_some() {
            engine.lock().core.begin_lease_reports();
        }
        let end = End(Arc::clone(&engine));
        let (is_running, has_ended) = oneshot::channel::<()>();
        engine.spawn(async move {
            run_timer(end.engine()).await;
            drop(is_running);
        });
        engine.spawn(serve_other_threads(Arc::clone(&engine), engine.keyring.newest(), has_ended));
        if let Err(error) = blocked_worker::watch(&engine) {
            tracing::warn!(%error, "the client has no watchdog, so a blocked task can cost locks");
        }
        Ok(engine)
    }

    /// Starts a task that does not have to wait for its caller, which may go on to spin or block.
    pub(crate) fn spawn_apart(&self, future: impl Future<Output: Send> + Send + 'static) {
        self.runtime.spawn(future);
        // Other workers may steal all of this worker's tasks but the last one.
        if self.tasks.is_some() {
            self.runtime.spawn(async {});
        }
    }

    /// Starts a task that renewals depend on.
    fn spawn(&self, future: impl Future<Output = ()> + Send + 'static) {
        match (&self.tasks, &self.crowd) {
            (Some(tasks), _) => self.runtime.spawn(tasks.add(Box::pin(future))),
            (None, Some(crowd)) => self.runtime.spawn(crowd.host(Box::pin(future))),
            (None, None) => self.runtime.spawn(future),
        };
    }

    /// Sleeps on any executor. Outside tokio, it fails if the client's runtime ends.
    pub(crate) async fn sleep(&self, duration: Duration) -> Result<(), Failure> {
        if Handle::try_current().is_ok() {
            tokio::time::sleep(duration).await;
            return Ok(());
        }
        // Dropping the set cancels the timer.
        let mut timer = JoinSet::new();
        timer.spawn_on(async move { tokio::time::sleep(duration).await }, &self.runtime);
        timer.join_next().await.and_then(Result::ok).ok_or_else(runtime_ended)
    }

    // `enter` has dealt with a panic before it released the lock, so poison means nothing.

    fn try_lock(&self) -> Option<MutexGuard<'_, Inner>> {
        match self.inner.try_lock() {
            Ok(inner) => Some(inner),
            Err(TryLockError::Poisoned(inner)) => Some(inner.into_inner()),
            Err(TryLockError::WouldBlock) => None,
        }
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, Inner> {
        self.try_lock().unwrap_or_else(|| {
            self.contenders.fetch_add(1, Ordering::Relaxed);
            let inner = self.inner.lock().unwrap_or_else(PoisonError::into_inner);
            self.contenders.fetch_sub(1, Ordering::Relaxed);
            inner
        })
    }

    /// Lets a thread that waits for the lock go first. The mutex is not fair: whoever has just released
    /// it takes it again before a sleeping thread has woken.
    fn give_way(&self) {
        let contenders = || self.contenders.load(Ordering::Relaxed);
        let before = contenders();
        if before > 0 {
            let until = BootTime::now().after(GIVE_WAY);
            while contenders() >= before && BootTime::now() < until {
                std::thread::yield_now();
            }
        }
    }

    /// Calls the core and carries out what it asks for.
    pub(crate) fn enter<T>(self: &Arc<Self>, entry: impl FnOnce(&mut Inner, BootTime) -> T) -> T {
        self.enter_locked(self.lock(), entry)
    }

    fn enter_locked<T>(
        self: &Arc<Self>,
        mut inner: MutexGuard<'_, Inner>,
        entry: impl FnOnce(&mut Inner, BootTime) -> T,
    ) -> T {
        if !std::mem::replace(&mut inner.was_used, true)
            && let Some(tasks) = &self.tasks
        {
            tasks.wake_watchdog();
        }
        let now = BootTime::now();
        let done = catch_unwind(AssertUnwindSafe(|| {
            let refusals = self.releases.start(&mut inner, now);
            let result = entry(&mut inner, now);
            let deliveries = inner.pump(now, refusals);
            let has_chosen = inner.next_alarm(now).map(|at| self.alarm.choose(at)).is_some();
            (result, deliveries, self.pump_outputs(&mut inner, now), has_chosen)
        }));
        let (result, deliveries, port, has_chosen) = match done {
            Ok((result, deliveries, port, has_chosen)) => {
                (Ok(result), deliveries, port, has_chosen)
            }
            Err(panic) => (Err(panic), inner.break_down(), None, false),
        };
        #[cfg(target_os = "linux")]
        let (reports, cluster) = (inner.core.take_lease_reports(), inner.core.cluster());
        drop(inner);
        #[cfg(target_os = "linux")]
        if let Some(reporter) = &self.reporter {
            reporter.send(cluster, &reports);
        }
        // First, because the program's wakers and its log subscriber may block.
        if let Some(port) = port {
            port.write_now(self);
        }
        if has_chosen {
            self.alarm.set();
        }
        deliver(deliveries);
        result.unwrap_or_else(|panic| resume_unwind(panic))
    }

    /// Does what the core asks of connections. Returns the one to which the caller must write after
    /// it has released the lock.
    fn pump_outputs(self: &Arc<Self>, inner: &mut Inner, now: BootTime) -> Option<Arc<Port>> {
        let mut at_once = None;
        while let Some(output) = inner.core.poll_output() {
            match output {
                Output::Connect { conn, addr } => conn::start(self, inner, conn, addr, None),
                Output::Write { conn } => {
                    let Some(port) = inner.ports.get(&conn) else { continue };
                    if inner.burst.is_on(now) {
                        port.order(Order::Write);
                    } else {
                        at_once = Some(Arc::clone(port));
                    }
                    inner.burst.extend(now);
                }
                Output::Inspect { conn } => {
                    inner.ports.get(&conn).inspect(|port| port.order(Order::Inspect));
                }
                Output::Close { conn } => {
                    inner.ports.remove(&conn).inspect(|port| port.order(Order::Close));
                }
            }
        }
        at_once
    }

    /// Called when all handles were dropped.
    pub(crate) fn say_goodbye(self: &Arc<Self>) {
        self.enter(|inner, now| {
            inner.ends_at = Some(now.after(GOODBYE));
            inner.alarm_ages_at = now;
        });
    }
}

fn deliver(all: impl IntoIterator<Item = Delivery>) {
    for delivery in all {
        shielded(|| delivery.send());
    }
}

/// The timer task's own part of the engine. It ends all waits when the task ends, even if that never
/// ran: without it no answer comes any more.
struct End(Arc<Engine>);

impl End {
    const fn engine(&self) -> &Arc<Engine> {
        &self.0
    }
}

impl Drop for End {
    fn drop(&mut self) {
        let mut inner = self.0.lock();
        inner.ended = true;
        let left = inner.completions.fail_all(&runtime_ended());
        drop(inner);
        deliver(left);
        shielded(|| self.0.releases.end());
    }
}

/// Does all that other threads wake a task for, until the timer task ends. A busy runtime takes such
/// wake-ups last, and a task that waits among them does not hear its alarm.
async fn serve_other_threads(
    engine: Arc<Engine>,
    keys: Arc<Keys>,
    has_ended: oneshot::Receiver<()>,
) {
    tokio::select! {
        biased;
        _ = has_ended => {}
        never = releases::start_left(&engine) => never,
        never = follow_files(&engine, keys) => never,
    }
}

/// Calls the core when something is due.
async fn run_timer(engine: &Arc<Engine>) {
    let alarm = engine.alarm.listen().expect("the runtime takes a timer");
    loop {
        let is_over = engine.enter(|inner, now| {
            inner.core.tick(now);
            inner.alarm_ages_at = now;
            inner.is_over(now)
        });
        if is_over {
            return engine.lock().close_ports();
        }
        alarm.ring().await.expect("a timer can be read");
    }
}
