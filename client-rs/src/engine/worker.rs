//! `Worker`: a thread with a runtime of its own, for programs that have none.

use std::io;
use std::sync::{Mutex, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use tokio::runtime::{Builder, Handle, Runtime};
use tokio::sync::oneshot;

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
    /// Starts the thread.
    pub fn start() -> io::Result<Self> {
        let runtime =
            Builder::new_current_thread().enable_all().thread_name("leasehold").build()?;
        let (stop, stopped) = oneshot::channel();
        let handle = runtime.handle().clone();
        let thread = thread::Builder::new().name("leasehold".to_owned());
        let thread = thread.spawn(move || run(runtime, stopped))?;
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

fn run(runtime: Runtime, stopped: oneshot::Receiver<Duration>) {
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
    runtime.shutdown_background();
}
