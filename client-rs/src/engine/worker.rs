//! `Worker`: a thread with a runtime of its own, for programs that have none.

use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::thread::JoinHandle;
use std::time::Duration;

use leasehold_clock::wait::Poller;
use tokio::runtime::{Builder, Handle};
use tokio::sync::{Notify, oneshot};

use crate::config::Config;
use crate::error::Error;
use crate::threads::{self, ThreadId, Threads, no_thread};

/// How long the thread goes on after its client was dropped, to send the last releases.
pub(crate) const LINGER: Duration = Duration::from_secs(1);
/// How often the thread checks whether the last releases were sent.
const LINGER_STEP: Duration = Duration::from_millis(1);
/// A thread that has not ended this long after it was told to is starved.
const JOIN_MAX: Duration = LINGER.saturating_mul(2);

/// A thread with a runtime of its own. It ends when this is dropped and its tasks are done.
#[derive(Debug)]
pub struct Worker {
    start: Arc<Start>,
    stop: Mutex<Option<oneshot::Sender<Duration>>>,
    /// With a channel that closes when the thread's work is done.
    thread: Mutex<Option<(JoinHandle<()>, Receiver<()>)>>,
    pub(crate) threads: Threads,
}

/// What the thread reports when it first runs. It builds its runtime itself, because tokio cannot do that
/// on a thread that is ending.
#[derive(Debug, Default)]
struct Start {
    outcome: OnceLock<Result<(Handle, ThreadId), Error>>,
    has_outcome: Notify,
}

impl Worker {
    /// Starts the thread, on the CPUs of these settings, and does not wait for it.
    pub fn start(config: &Config) -> Result<Self, Error> {
        let (threads, start) = (Threads::of(config)?, Arc::<Start>::default());
        let ((stop, stopped), (running, ended)) = (oneshot::channel(), mpsc::sync_channel(0));
        let reported = Arc::clone(&start);
        let polls = config.scheduling.polls;
        let thread = threads.spawn("leasehold", move || {
            run(&reported, stopped, polls);
            drop(running);
        });
        let thread = Mutex::new(Some((thread.map_err(|error| no_thread(&error))?, ended)));
        Ok(Self { start, stop: Mutex::new(Some(stop)), thread, threads })
    }

    /// Resolves when the thread runs.
    pub(crate) async fn started(&self) -> Result<(), Error> {
        loop {
            if let Some(outcome) = self.start.outcome.get() {
                return outcome.clone().map(drop);
            }
            self.start.has_outcome.notified().await;
        }
    }

    fn running(&self) -> &(Handle, ThreadId) {
        let outcome = self.start.outcome.get().and_then(|outcome| outcome.as_ref().ok());
        outcome.expect("a client has connected on it")
    }

    pub(crate) fn id(&self) -> ThreadId {
        self.running().1
    }

    /// The runtime, for tasks that run on the thread. It exists once a client has connected.
    pub fn runtime(&self) -> &Handle {
        &self.running().0
    }

    /// Makes the thread end once all tasks are done, or after `linger`, and does not wait for that.
    /// Tasks that are left are dropped. Only the first call counts.
    pub fn stop(&self, linger: Duration) {
        let stop = self.stop.lock().unwrap_or_else(PoisonError::into_inner).take();
        if let Some(stop) = stop {
            let _ = stop.send(linger);
        }
    }

    /// Waits for the thread's end, unless it is starved or the caller is a thread of the library. Call
    /// `stop` first.
    pub fn join(&self) {
        let thread = self.thread.lock().unwrap_or_else(PoisonError::into_inner).take();
        if let Some((thread, ended)) = thread.filter(|_| !threads::is_ours())
            && ended.recv_timeout(JOIN_MAX) == Err(RecvTimeoutError::Disconnected)
        {
            let _ = thread.join();
        }
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        self.stop(LINGER);
    }
}

fn run(start: &Start, stopped: oneshot::Receiver<Duration>, polls: bool) {
    let runtime = Builder::new_current_thread().enable_all().build();
    let running = runtime.as_ref().map(|runtime| (runtime.handle().clone(), ThreadId::current()));
    start.outcome.get_or_init(|| running.map_err(no_thread));
    start.has_outcome.notify_one();
    let Ok(runtime) = runtime else { return };
    runtime.block_on(async {
        let polling = polls.then(|| tokio::spawn(poll()));
        let linger = stopped.await.unwrap_or(LINGER);
        polling.inspect(tokio::task::JoinHandle::abort);
        let tasks = runtime.metrics();
        let done = async {
            while tasks.num_alive_tasks() > 0 {
                tokio::time::sleep(LINGER_STEP).await;
            }
        };
        let _ = tokio::time::timeout(linger, done).await;
    });
    runtime.shutdown_background();
}

/// Keeps the runtime from sleeping: while a task has yielded, tokio asks its sockets without waiting.
async fn poll() {
    let mut poller = Poller::default();
    loop {
        tokio::task::yield_now().await;
        if let Some(rest) = poller.give_way(threads::caller_is_real_time) {
            tokio::time::sleep(rest).await;
        }
    }
}
