//! A thread for the system calls that would block a core: creating, renaming and removing files,
//! syncing directories, and reading past the page cache. TLS handshakes have such a thread too.
//!
//! There is one thread, which runs the jobs in order. The caller of a job waits on its core. The
//! queue needs no limit of its own: each task of the core waits for its job before it gives the next.

use std::cell::OnceCell;
use std::future::Future;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};

use crossbeam_channel::{Receiver, Sender, unbounded};
use rustix::process::getpid;
use rustix::thread::{sched_getaffinity, sched_setaffinity};
use tokio::sync::oneshot;

use crate::env::SYNCS_MAX;

type Job = Box<dyn FnOnce() + Send>;

/// A handle to the thread, which ends when the last handle is dropped.
#[derive(Clone)]
pub(crate) struct Helper {
    jobs: Sender<Job>,
}

impl Helper {
    /// Starts the thread, or ends the process.
    pub(crate) fn start(name: &str) -> Self {
        Self::try_start(name).unwrap_or_else(|error| crate::threads::exit_at_limit(error))
    }

    fn try_start(name: &str) -> io::Result<Self> {
        let (jobs, queue): (Sender<Job>, Receiver<Job>) = unbounded();
        let work = move || {
            // Not only on the CPU of a pinned core. If this fails, it merely competes with that core.
            // A sandbox may kill the process for the call, so none is made without need.
            if let (Ok(all), Ok(own)) = (sched_getaffinity(Some(getpid())), sched_getaffinity(None))
                && all != own
            {
                let _ = sched_setaffinity(None, &all);
            }
            queue.iter().for_each(|job| job());
        };
        std::thread::Builder::new().name(name.into()).spawn(work)?;
        Ok(Self { jobs })
    }

    /// Runs `work` on the thread. It is queued at once; dropping the future does not cancel it.
    pub(crate) fn run<T, F>(&self, work: F) -> impl Future<Output = io::Result<T>> + use<T, F>
    where
        T: Send + 'static,
        F: FnOnce() -> io::Result<T> + Send + 'static,
    {
        let (sender, receiver) = oneshot::channel();
        // A job that cannot be queued drops its sender, which the receiver reports.
        let _ = self.jobs.send(Box::new(move || {
            let result = catch_unwind(AssertUnwindSafe(work));
            let _ = sender.send(result.unwrap_or_else(|_| Err(io::Error::other("a job panicked"))));
        }));
        async { receiver.await.map_err(|_| io::Error::other("the disk's thread has ended"))? }
    }
}

/// The threads for syncs, which must not wait for other jobs. Each starts when it is first needed.
#[derive(Default)]
pub(super) struct Helpers([OnceCell<Helper>; SYNCS_MAX]);

impl Helpers {
    /// At the limit of threads, the first one does the work of the others.
    pub(super) fn get(&self, number: usize) -> &Helper {
        self.0[number].get_or_init(|| match number {
            0 => Helper::start("disk"),
            _ => Helper::try_start("disk").unwrap_or_else(|_| self.get(0).clone()),
        })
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
        let helper = Helper::start("disk");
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
