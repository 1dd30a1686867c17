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
mod keyring;
mod port;
mod reader;
pub(crate) mod releases;
pub(crate) mod signal;
pub(crate) mod worker;

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, TryLockError};
use std::time::Duration;

use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::reply::Reply;
use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::sync::{oneshot, watch};
use tokio::task::JoinSet;

use self::alarm::Alarm;
use self::blocked_worker::Tasks;
use self::completions::{Answer, Completion, Completions, Delivery, Waiter};
use self::crowded_runtime::Crowd;
use self::keyring::{Keyring, Keys, follow_files};
use self::port::{Burst, Order, Port};
use self::releases::Releases;
use self::signal::Signal;
use self::worker::Worker;
use crate::clock::{BootTime, sleep_for};
use crate::config::Config;
use crate::core::watch::Item;
use crate::core::{CallId, ConnId, Core, Event, Held, OpId, Output, SessionId, WatchId};
use crate::error::{Error, Failure, runtime_ended};
use crate::metrics::{HoldLog, Metrics};
#[cfg(target_os = "linux")]
use crate::process_guard::Reporter;
use crate::shield::shielded;
use crate::threads::Threads;

/// How long the tasks continue after the last handle was dropped, to release what is still held.
const GOODBYE: Duration = Duration::from_secs(1);
/// How long a reader lets another thread go first. A thread that sleeps needs about that long to wake.
const GIVE_WAY: Duration = Duration::from_micros(100);

#[derive(Debug)]
pub(crate) struct Inner {
    pub(crate) core: Core,
    ports: BTreeMap<ConnId, Arc<Port>>,
    burst: Burst,
    completions: Completions,
    /// Callers that wait until everything has been released, and the first failure so far.
    farewells: Vec<(Waiter<()>, Result<(), Failure>)>,
    /// Time at which the tasks end.
    ends_at: Option<BootTime>,
    /// Whether the tasks have ended, possibly because their runtime has.
    ended: bool,
    /// Time at which the timer task will wake.
    wakes_at: BootTime,
    /// The number of renewals when that time was chosen, and the time from which it is worth choosing again.
    renewals_seen: u64,
    alarm_ages_at: BootTime,
    /// Whether the core was entered since the watchdog's last check, and a task may have work left.
    was_used: bool,
    /// The metrics that are counted here.
    pub(crate) counters: Metrics,
}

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
        let inner = Inner {
            core: Core::new(
                config.timing(),
                config.credentials.clone(),
                config.endpoints.clone(),
                seed,
            ),
            ports: BTreeMap::new(),
            burst: Burst::default(),
            completions: Completions::new(),
            farewells: Vec::new(),
            ends_at: None,
            ended: false,
            wakes_at: BootTime(0),
            renewals_seen: 0,
            alarm_ages_at: BootTime::NEVER,
            was_used: false,
            counters: Metrics::default(),
        };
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
            inner: Mutex::new(inner),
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

/// The result of a call that may be refused at once.
type Entered<Id, T> = Result<(Id, Answer<T>), Failure>;

impl Inner {
    pub(crate) fn await_acquire(&mut self, op: Result<OpId, Failure>) -> Entered<OpId, Held> {
        op.map(|op| (op, self.completions.of_acquire(op)))
    }

    /// Resolves at the end of a renewal or of a change.
    pub(crate) fn await_confirmation(
        &mut self,
        call: Result<CallId, Failure>,
    ) -> Entered<CallId, ()> {
        call.map(|call| (call, self.completions.of_confirmation(call)))
    }

    pub(crate) fn await_call(&mut self, call: Result<CallId, Failure>) -> Entered<CallId, Reply> {
        call.map(|call| (call, self.completions.of_call(call)))
    }

    /// Resolves when the session has ended. Any number of callers may wait.
    pub(crate) fn await_close(&mut self, session: SessionId) -> Answer<()> {
        self.completions.of_close(session)
    }

    /// Resolves when everything has been released.
    pub(crate) fn await_given_back(&mut self) -> Answer<()> {
        let (sender, receiver) = oneshot::channel();
        self.farewells.push((sender, Ok(())));
        receiver
    }

    /// Signalled when a watch has items.
    pub(crate) fn await_watch(&mut self, watch: WatchId) -> Arc<Signal> {
        self.completions.of_watch(watch)
    }

    // Dropping what these return may wake a caller, so it must be dropped after the lock is
    // released.

    /// Nobody waits for a watch's items any more.
    pub(crate) fn forget_watch(&mut self, watch: WatchId) -> Option<Completion> {
        self.completions.forget(watch.0)
    }

    /// The caller of an acquire has gone.
    pub(crate) fn forget_acquire(&mut self, op: OpId) -> Option<Completion> {
        // Nobody has polled that answer, so its drop wakes nobody.
        self.completions.after_roll_call(op);
        self.completions.forget(op.0)
    }

    /// See `Completions::after_roll_call`.
    pub(crate) fn after_roll_call(&mut self, op: OpId) -> Option<Answer<Held>> {
        self.completions.after_roll_call(op)
    }

    /// The caller of a call has gone.
    pub(crate) fn forget_call(&mut self, call: CallId) -> Option<Completion> {
        self.core.forget_call(call);
        self.completions.forget(call.0)
    }

    /// The next item of a watch. Without the tasks there will be none.
    pub(crate) fn take_item(
        &mut self,
        now: BootTime,
        watch: WatchId,
    ) -> Option<Result<Item, Failure>> {
        let item = self.core.take_item(now, watch);
        item.or_else(|| self.ended.then(|| Err(runtime_ended())))
    }

    /// Acquires that wait for an answer.
    pub(crate) fn waiting(&self) -> usize {
        self.completions.acquires()
    }

    /// Takes the core's events. The caller sends the deliveries after it has released the lock.
    fn pump(&mut self, now: BootTime, mut deliveries: Vec<Delivery>) -> Vec<Delivery> {
        if self.core.events_len() > 0 {
            self.take_events(now, &mut deliveries);
        }
        if self.ended {
            deliveries.extend(self.completions.fail_all(&runtime_ended()));
        }
        if !self.farewells.is_empty() {
            self.say_farewell(&mut deliveries);
        }
        deliveries
    }

    /// Returns a new time for the alarm, if it must ring earlier, or may well ring for nothing.
    ///
    /// It is mostly set for an answer that then comes in time. Moving it while the thread is awake is cheaper than
    /// letting it ring, but doing so for each of many requests is not.
    #[inline]
    fn next_alarm(&mut self, now: BootTime) -> Option<BootTime> {
        if let Some(earlier) = self.core.deadline_before(self.wakes_at) {
            return Some(self.plan_alarm(now, earlier));
        }
        let is_renewed = self.core.renewals_total() != self.renewals_seen;
        let is_outdated = is_renewed || now >= self.alarm_ages_at || self.is_over(now);
        is_outdated.then(|| self.replan_alarm(now))
    }

    fn replan_alarm(&mut self, now: BootTime) -> BootTime {
        if self.core.is_idle() {
            // No request is open, so the watchdog has nothing to rescue.
            self.was_used = false;
        }
        let deadline = self.core.next_deadline().unwrap_or(BootTime::NEVER);
        self.plan_alarm(now, deadline)
    }

    /// Returns when the alarm must ring for the core's next deadline.
    fn plan_alarm(&mut self, now: BootTime, deadline: BootTime) -> BootTime {
        let ends_at = if self.is_over(now) { Some(now) } else { self.ends_at };
        self.wakes_at = deadline.min(ends_at.unwrap_or(BootTime::NEVER));
        self.renewals_seen = self.core.renewals_total();
        let wait = self.wakes_at.since(now);
        // A time that is due stays, until the timer task has run.
        self.alarm_ages_at = if wait.is_zero() { BootTime::NEVER } else { now.after(wait / 4) };
        if self.core.is_end_near() { now.after(sleep_for(wait)) } else { self.wakes_at }
    }

    /// Whether the tasks must end.
    fn is_over(&self, now: BootTime) -> bool {
        self.ends_at.is_some_and(|at| at <= now || self.core.is_idle())
    }

    fn close_ports(&mut self) {
        std::mem::take(&mut self.ports).into_values().for_each(|port| port.order(Order::Close));
    }

    fn take_events(&mut self, now: BootTime, deliveries: &mut Vec<Delivery>) {
        let mut log = HoldLog::default();
        deliveries.reserve(self.core.events_len());
        while let Some(event) = self.core.poll_event() {
            self.counters.count(&event);
            if let Event::Hold { key, change, .. } = &event {
                log.add(key, *change);
            }
            deliveries.extend(self.completions.deliver(event));
        }
        if deliveries.len() > 1 {
            self.burst.extend(now);
        }
        if !log.is_empty() {
            deliveries.push(Delivery::Log(Box::new(log)));
        }
    }

    /// Answers the callers that wait until everything has been released, if it has.
    fn say_farewell(&mut self, deliveries: &mut Vec<Delivery>) {
        if let Some(failure) = self.core.take_unconfirmed() {
            let confirmed = self.farewells.iter_mut().filter(|(_, result)| result.is_ok());
            confirmed.for_each(|(_, result)| *result = Err(failure.clone()));
        }
        if !self.core.is_giving_back() {
            let farewells = self.farewells.drain(..);
            deliveries.extend(farewells.map(|(to, result)| Delivery::Done(to, result)));
        }
    }

    /// Discards a state that a panic has left behind.
    fn break_down(&mut self) -> Vec<Delivery> {
        let failure = Core::failure();
        let lost = self.core.break_down();
        self.close_ports();
        let farewells = std::mem::take(&mut self.farewells);
        let farewells = farewells.into_iter().map(|(to, _)| (to, Err(failure.clone())));
        let farewells = farewells.map(|(to, result)| Delivery::Done(to, result));
        let mut deliveries = self.completions.fail_all(&failure);
        deliveries.extend(lost.into_iter().map(Delivery::Changed).chain(farewells));
        deliveries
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

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::sync::atomic::AtomicBool;
    use std::task::{Context, Wake};

    use leasehold_protocol::request::Request;

    use super::*;
    use crate::core::CallRequest;

    fn start() -> Arc<Engine> {
        Engine::start(&Config::new("127.0.0.1:1").expect("valid"), 1, None).expect("a timer")
    }

    /// A caller whose waker calls the client again.
    struct Returning {
        engine: Arc<Engine>,
        woken: AtomicBool,
        found_free: AtomicBool,
    }

    impl Wake for Returning {
        fn wake(self: Arc<Self>) {
            self.found_free.store(self.engine.inner.try_lock().is_ok(), Ordering::SeqCst);
            self.woken.store(true, Ordering::SeqCst);
        }
    }

    #[tokio::test]
    async fn every_close_of_a_session_ends() {
        let engine = start();
        let secret = leasehold_protocol::ids::Secret([1; 16]);
        let answers = engine.enter(|inner, now| {
            let session = inner.core.open_session(now, 1_000, String::new(), secret);
            let session = session.expect("in range");
            let together = [inner.await_close(session), inner.await_close(session)];
            inner.core.close_session(now, session);
            (session, together)
        });
        let (session, [first, second]) = answers;
        first.await.expect("answered").expect("closed");
        second.await.expect("answered").expect("closed");
        let late = engine.enter(|inner, now| {
            let answer = inner.await_close(session);
            inner.core.close_session(now, session);
            answer
        });
        late.await.expect("answered").expect("it is closed");
        engine.say_goodbye();
    }

    // On a single thread this deadlocks if a caller is woken while the lock is held.
    #[tokio::test]
    async fn callers_are_woken_when_the_lock_is_free() {
        let timeout = Duration::from_millis(20);
        let engine = start();
        let call = CallRequest { shard: None, request: Request::Ping, timeout };
        let (_, answer) = engine
            .enter(|inner, now| {
                let call = inner.core.call(now, call);
                inner.await_call(call)
            })
            .expect("room");
        let (woken, found_free) = (AtomicBool::new(false), AtomicBool::new(false));
        let caller = Arc::new(Returning { engine: Arc::clone(&engine), woken, found_free });
        let mut answer = pin!(answer);
        let waker = Arc::clone(&caller).into();
        assert!(answer.as_mut().poll(&mut Context::from_waker(&waker)).is_pending());
        while !caller.woken.load(Ordering::SeqCst) {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        assert!(caller.found_free.load(Ordering::SeqCst));
        engine.say_goodbye();
    }

    fn ping(engine: &Arc<Engine>, timeout: Duration) -> Result<Answer<Reply>, Failure> {
        let call = CallRequest { shard: None, request: Request::Ping, timeout };
        let begun = engine.enter(|inner, now| {
            let call = inner.core.call(now, call);
            inner.await_call(call)
        });
        begun.map(|(_, answer)| answer)
    }

    #[tokio::test]
    async fn after_a_panic_all_waits_fail_and_calls_are_refused() {
        let engine = start();
        let answer = ping(&engine, Duration::from_mins(1)).expect("room");
        let panicked = catch_unwind(AssertUnwindSafe(|| {
            engine.enter(|_, _| panic!("a fault of this library"));
        }));
        assert!(panicked.is_err(), "whoever called sees the panic");
        let failure = answer.await.expect("answered").expect_err("the client has failed");
        assert_eq!(failure.code, ErrorCode::INTERNAL);
        let refused = ping(&engine, Duration::from_mins(1)).expect_err("refused");
        assert_eq!(refused.code, ErrorCode::INTERNAL);
        engine.say_goodbye();
    }

    /// A waker of the program that panics.
    struct Panicking;

    impl Wake for Panicking {
        fn wake(self: Arc<Self>) {
            panic!("the program's own code");
        }
    }

    #[tokio::test]
    async fn a_panic_of_the_programs_own_code_stops_nothing() {
        let engine = start();
        let mut first = pin!(ping(&engine, Duration::from_millis(20)).expect("room"));
        let waker = Arc::new(Panicking).into();
        assert!(first.as_mut().poll(&mut Context::from_waker(&waker)).is_pending());
        let second = ping(&engine, Duration::from_millis(40)).expect("room");
        assert!(second.await.expect("answered").is_err(), "nobody listens there");
        engine.say_goodbye();
    }

    #[tokio::test]
    async fn hot_calls_and_releases_do_not_wait_for_the_lock() {
        let server = leasehold_fake::TestServer::start();
        let client = crate::Client::connect(&server.endpoint()).await.expect("connected");
        let session = client.session(Duration::from_mins(10)).expect("in range");
        let dropped = session.lock("dropped").await.expect("free");
        let awaited = session.lock("awaited").await.expect("free");
        let mut observation = client.election("e").observe().expect("accepted");
        observation.next().await.expect("an item").expect("vacant");
        let mut context = Context::from_waker(std::task::Waker::noop());
        assert!(!dropped.is_wanted() && pin!(observation.next()).poll(&mut context).is_pending());
        let (monitor, mut released) = (dropped.monitor(), Box::pin(awaited.release()));

        let (done, calls) = std::sync::mpsc::channel();
        std::thread::scope(|scope| {
            let _inner = client.inner.engine.lock();
            scope.spawn(|| {
                let mut context = Context::from_waker(std::task::Waker::noop());
                dropped.progress();
                assert!(!dropped.remaining().is_zero() && !dropped.is_wanted());
                assert!(pin!(observation.next()).poll(&mut context).is_pending());
                assert!(released.as_mut().poll(&mut context).is_pending());
                drop(dropped);
                done.send(monitor.state())
            });
            let state = calls.recv_timeout(Duration::from_secs(30)).expect("no call waits");
            assert_eq!(state, crate::HoldState::Released);
        });
        released.await.expect("confirmed");
        drop(session.lock("dropped").wait(Duration::from_secs(30)).await.expect("free"));
    }

    #[test]
    fn nobody_waits_for_a_runtime_that_has_ended() {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.expect("a runtime");
        let engine = runtime.block_on(async { start() });
        let earlier = ping(&engine, Duration::from_mins(1)).expect("room");
        drop(runtime);
        let later = ping(&engine, Duration::from_mins(1)).expect("room");
        for answer in [earlier, later] {
            let failure = answer.blocking_recv().expect("answered").expect_err("it has ended");
            assert_eq!(failure.code, ErrorCode::DEADLINE);
        }
    }
}
