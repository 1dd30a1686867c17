//! openraft's runtime on glommio: one executor is one core.
//!
//! A spawned task is only scheduled and never runs on the stack of the code that spawns it, as it
//! does with glommio's own `spawn_local`. That code may hold a borrow that the task needs.

pub(super) mod timers;

use std::fmt;
use std::future::{Future, poll_fn};
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use glommio::{LocalExecutor, LocalExecutorBuilder, Placement, PoolPlacement};
use openraft_rt::AsyncRuntime;

pub use self::timers::Sleep;
use super::blocking;
use super::clock::{OsInstant, time_left};
use crate::env::channels::{LocalMpsc, LocalOneshot, LocalWatch, Mutex};
use crate::env::timeout::{Elapsed, Timeout};

/// Memory registered with each ring. Nothing here does direct I/O through glommio, so this is the
/// minimum that it accepts; the default of 10 MiB per ring exceeds the usual MEMLOCK limit.
pub(super) const IO_MEMORY_BYTES: usize = 64 << 10;

/// See the module documentation.
#[derive(Debug)]
pub struct GlommioRt {
    executor: LocalExecutor,
}

/// Returns a builder with the settings that all cores use.
pub(super) fn builder(placement: Placement) -> LocalExecutorBuilder {
    // By default glommio's pool has the executor's placement, so it would use the very CPU that
    // must not block. Nothing here uses the pool.
    LocalExecutorBuilder::new(placement)
        .io_memory(IO_MEMORY_BYTES)
        .blocking_thread_pool_placement(PoolPlacement::Unbound(1))
}

impl AsyncRuntime for GlommioRt {
    type JoinError = JoinError;
    type JoinHandle<T: 'static> = JoinHandle<T>;
    type Sleep = Sleep;
    type Instant = OsInstant;
    type TimeoutError = Elapsed;
    type Timeout<R, T: Future<Output = R>> = Timeout<T, Sleep>;
    type ThreadLocalRng = rand::rngs::ThreadRng;
    type Mpsc = LocalMpsc;
    type Watch = LocalWatch;
    type Oneshot = LocalOneshot;
    type Mutex<T: 'static> = Mutex<T>;

    fn spawn<T>(future: T) -> JoinHandle<T::Output>
    where
        T: Future + 'static,
        T::Output: 'static,
    {
        let queue = glommio::executor().current_task_queue();
        let task = glommio::spawn_local_into(future, queue).expect("the current queue exists");
        JoinHandle { inner: task.detach() }
    }

    fn sleep(duration: Duration) -> Sleep {
        Sleep::new(duration)
    }

    fn sleep_until(deadline: OsInstant) -> Sleep {
        Self::sleep(time_left(deadline))
    }

    fn timeout<R, F: Future<Output = R>>(duration: Duration, future: F) -> Timeout<F, Sleep> {
        Timeout::new(future, Self::sleep(duration))
    }

    fn timeout_at<R, F: Future<Output = R>>(deadline: OsInstant, future: F) -> Timeout<F, Sleep> {
        Timeout::new(future, Self::sleep_until(deadline))
    }

    fn is_panic(_error: &JoinError) -> bool {
        // Release builds abort on a panic, so a task that did not finish was cancelled.
        false
    }

    fn thread_rng() -> Self::ThreadLocalRng {
        rand::rng()
    }

    fn new(_threads: usize) -> Self {
        let executor = builder(Placement::Unbound).make().expect("io_uring is available");
        Self { executor }
    }

    fn block_on<F, T>(&mut self, future: F) -> T
    where
        F: Future<Output = T>,
    {
        self.executor.run(timers::drive(future))
    }

    fn spawn_blocking<F, T>(work: F) -> impl Future<Output = Result<T, io::Error>> + Send
    where
        F: FnOnce() -> T + Send + 'static,
        T: Send + 'static,
    {
        blocking::run(work)
    }
}

/// The task was cancelled before it finished.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the task was cancelled")]
pub struct JoinError;

/// A spawned task. It continues if the handle is dropped.
pub struct JoinHandle<T> {
    inner: glommio::task::JoinHandle<T>,
}

impl<T> Future for JoinHandle<T> {
    type Output = Result<T, JoinError>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        Pin::new(&mut self.inner).poll(cx).map(|output| output.ok_or(JoinError))
    }
}

impl<T> fmt::Debug for JoinHandle<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("JoinHandle").finish_non_exhaustive()
    }
}

/// Lets the core look at its sockets. glommio does that only when no task can run, so a task that works
/// for long, or for many, must leave the run queue now and then.
pub async fn breathe() {
    let (mut pause, mut sleep): (_, Option<Sleep>) = (Duration::from_micros(1), None);
    poll_fn(|cx| {
        if let Some(sleep) = &mut sleep {
            return Pin::new(sleep).poll(cx);
        }
        loop {
            let mut next = GlommioRt::sleep(pause);
            if Pin::new(&mut next).poll(cx).is_pending() {
                sleep = Some(next);
                return Poll::Pending;
            }
            // It was over before the timer was set: the thread is slow, or has just waited for a CPU.
            pause *= 2;
        }
    })
    .await;
}
