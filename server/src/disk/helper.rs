//! A thread for the system calls that would block a core: creating, renaming and removing files,
//! syncing directories, and reading past the page cache.
//!
//! There is one thread, which runs the jobs in order. The caller of a job waits on its core. The
//! queue needs no limit of its own: each task of the core waits for its job before it gives the next.

use std::future::Future;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll, Waker};
use std::thread;

use crossbeam_channel::{Receiver, Sender, unbounded};
use rustix::process::getpid;
use rustix::thread::{sched_getaffinity, sched_setaffinity};

type Job = Box<dyn FnOnce() + Send>;

/// A handle to the thread, which ends when the last handle is dropped.
#[derive(Clone)]
pub(super) struct Helper {
    jobs: Sender<Job>,
}

/// Passes a job's result from the thread to the caller.
struct Slot<T> {
    result: Option<io::Result<T>>,
    waker: Option<Waker>,
}

impl Helper {
    /// Starts the thread.
    pub(super) fn start() -> io::Result<Self> {
        let (jobs, queue): (Sender<Job>, Receiver<Job>) = unbounded();
        let work = move || {
            // Not only on the CPU of a pinned core. If this fails, it merely competes with that core.
            let _ =
                sched_getaffinity(Some(getpid())).and_then(|cpus| sched_setaffinity(None, &cpus));
            queue.iter().for_each(|job| job());
        };
        thread::Builder::new().name("disk".into()).spawn(work)?;
        Ok(Self { jobs })
    }

    /// Runs `work` on the thread. It is queued at once; dropping the future does not cancel it.
    pub(super) fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> Answer<T> {
        let slot = Arc::new(Mutex::new(Slot { result: None, waker: None }));
        let answered = slot.clone();
        let job = Box::new(move || {
            // A panic must not leave the caller waiting for ever.
            let result = catch_unwind(AssertUnwindSafe(work));
            answer(&answered, result.unwrap_or_else(|_| Err(io::Error::other("a job panicked"))));
        });
        if self.jobs.send(job).is_err() {
            answer(&slot, Err(io::Error::other("the disk's thread has ended")));
        }
        Answer { slot }
    }
}

/// Future for a job's result.
#[must_use = "it says whether the job succeeded"]
pub(super) struct Answer<T> {
    slot: Arc<Mutex<Slot<T>>>,
}

impl<T> Future for Answer<T> {
    type Output = io::Result<T>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<T>> {
        let mut slot = self.slot.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(result) = slot.result.take() {
            return Poll::Ready(result);
        }
        slot.waker = Some(context.waker().clone());
        Poll::Pending
    }
}

fn answer<T>(slot: &Mutex<Slot<T>>, result: io::Result<T>) {
    let waker = {
        let mut slot = slot.lock().unwrap_or_else(PoisonError::into_inner);
        slot.result = Some(result);
        slot.waker.take()
    };
    if let Some(waker) = waker {
        waker.wake();
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use futures_util::future::join_all;

    use super::*;

    /// A slow disk delays its jobs, but refuses none: a refused one would count as a broken disk.
    #[test]
    fn any_number_of_jobs_waits_behind_a_slow_one() {
        let helper = Helper::start().unwrap();
        let (release, released) = mpsc::channel();
        let slow = helper.run(move || released.recv().map_err(io::Error::other));
        let waiting: Vec<_> = (0..10_000).map(|job| helper.run(move || Ok(job))).collect();
        release.send(()).unwrap();
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        runtime.block_on(slow).unwrap();
        let done = runtime.block_on(join_all(waiting));
        assert!(done.into_iter().map(Result::unwrap).eq(0..10_000));
    }
}
