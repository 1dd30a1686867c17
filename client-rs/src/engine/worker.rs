//! `Worker`: a thread with a runtime of its own, for programs that have none.

use std::sync::{Mutex, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use tokio::runtime::{Builder, Handle, Runtime};
use tokio::sync::oneshot;

use crate::config::Config;
use crate::error::Error;
use crate::threads::{Threads, no_thread};

/// How long the thread goes on after its client was dropped, to send the last releases.
pub(crate) const LINGER: Duration = Duration::from_secs(1);
/// How often the thread checks whether the last releases were sent.
const LINGER_STEP: Duration = Duration::from_millis(1);

/// A thread with a runtime of its own. It ends when this is dropped and its tasks are done.
#[derive(Debug)]
pub struct Worker {
    runtime: Handle,
    stop: Mutex<Option<oneshot::Sender<Duration>>>,
    thread: Mutex<Option<JoinHandle<()>>>,
}

impl Worker {
    /// Starts the thread, on the CPUs of these settings.
    pub fn start(config: &Config) -> Result<Self, Error> {
        let threads = Threads::of(config)?;
        if threads.depend_on_caller() {
            tracing::warn!("the client's thread has no CPU besides that of its real-time caller");
        }
        let runtime = Builder::new_current_thread().enable_all().build();
        let runtime = runtime.map_err(|error| no_thread(&error))?;
        let (stop, stopped) = oneshot::channel();
        let (handle, runtime) = (runtime.handle().clone(), Owned(Some(runtime)));
        let thread = threads.spawn("leasehold", move || runtime.run(stopped));
        let thread = thread.map_err(|error| no_thread(&error))?;
        Ok(Self { runtime: handle, stop: Mutex::new(Some(stop)), thread: Mutex::new(Some(thread)) })
    }

    /// The runtime, for tasks that run on the thread.
    pub const fn runtime(&self) -> &Handle {
        &self.runtime
    }

    /// Makes the thread end once all tasks are done, or after `linger`, and does not wait for that.
    /// Tasks that are left are dropped. Only the first call counts.
    pub fn stop(&self, linger: Duration) {
        let stop = self.stop.lock().unwrap_or_else(PoisonError::into_inner).take();
        if let Some(stop) = stop {
            let _ = stop.send(linger);
        }
    }

    /// Waits for the thread's end, unless this is that thread. Call `stop` first.
    pub fn join(&self) {
        let thread = self.thread.lock().unwrap_or_else(PoisonError::into_inner).take();
        if let Some(thread) = thread.filter(|it| it.thread().id() != thread::current().id()) {
            let _ = thread.join();
        }
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        self.stop(LINGER);
    }
}

/// The thread's runtime, which ends without blocking. If the thread cannot be started, it ends in the
/// caller's runtime, where tokio forbids an ordinary drop.
struct Owned(Option<Runtime>);

impl Owned {
    fn run(self, stopped: oneshot::Receiver<Duration>) {
        let Some(runtime) = &self.0 else { return };
        runtime.block_on(async {
            let linger = stopped.await.unwrap_or(LINGER);
            let tasks = runtime.metrics();
            let done = async {
                while tasks.num_alive_tasks() > 0 {
                    tokio::time::sleep(LINGER_STEP).await;
                }
            };
            let _ = tokio::time::timeout(linger, done).await;
        });
    }
}

impl Drop for Owned {
    fn drop(&mut self) {
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}
