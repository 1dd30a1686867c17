//! The runtime of one core: glommio on `io_uring`, or tokio's single-threaded runtime on epoll.
//!
//! Both are one type, so that the server and openraft are compiled once (decision 012).
//!
//! A spawned task is only scheduled and never runs on the stack of the code that spawns it, as it
//! does with glommio's own `spawn_local`. That code may hold a borrow that the task needs.

use std::cell::Cell;
use std::fmt;
use std::future::{Future, poll_fn};
use std::io;
use std::panic::AssertUnwindSafe;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::FutureExt as _;
use glommio::{LocalExecutor, LocalExecutorBuilder, Placement, PoolPlacement};
use openraft_rt::AsyncRuntime;
use rustix::thread::{CpuSet, sched_setaffinity};
use tokio::runtime::{Builder, LocalOptions, LocalRuntime};

use super::clock::{OsInstant, time_left};
pub use super::timers::Sleep;
use super::{executor, timers};
use crate::env::channels::{LocalMpsc, LocalOneshot, LocalWatch, Mutex, OneshotReceiver, oneshot};
use crate::env::timeout::{Elapsed, Timeout};

/// Memory registered with each ring. Nothing here does direct I/O through glommio, so this is the
/// minimum that it accepts; the default of 10 MiB per ring exceeds the usual MEMLOCK limit.
pub(super) const IO_MEMORY_BYTES: usize = 64 << 10;

/// How a core waits for sockets, timers and the disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Io {
    /// `io_uring`, through glommio.
    Uring,
    /// epoll, through tokio; a thread syncs the log.
    Epoll,
}

thread_local! {
    static IO: Cell<Io> = const { Cell::new(Io::Uring) };
}

impl Io {
    /// Returns what the current core uses.
    pub fn current() -> Self {
        IO.get()
    }

    /// Returns the name, as the setting `io` spells it.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Uring => "uring",
            Self::Epoll => "epoll",
        }
    }
}

/// See the module documentation.
#[derive(Debug)]
pub enum OsRt {
    /// On `io_uring`.
    Uring(Box<LocalExecutor>),
    /// On epoll.
    Epoll(LocalRuntime),
}

/// Returns a builder with the settings that all cores use.
pub(super) fn builder(placement: Placement) -> LocalExecutorBuilder {
    // By default glommio's pool has the executor's placement, so it would use the very CPU that
    // must not block. Nothing here uses the pool.
    LocalExecutorBuilder::new(placement)
        .io_memory(IO_MEMORY_BYTES)
        .blocking_thread_pool_placement(PoolPlacement::Unbound(1))
}

impl OsRt {
    /// Creates the runtime of the current thread, and binds the thread to `cpu` if one is given.
    pub(super) fn open(io: Io, cpu: Option<usize>) -> io::Result<Self> {
        if io == Io::Uring {
            let executor = builder(cpu.map_or(Placement::Unbound, Placement::Fixed)).make()?;
            return Ok(Self::Uring(Box::new(executor)));
        }
        if let Some(cpu) = cpu {
            let mut cpus = CpuSet::new();
            cpus.set(cpu);
            sched_setaffinity(None, &cpus)?;
        }
        let runtime =
            Builder::new_current_thread().enable_io().build_local(LocalOptions::default());
        runtime.map(Self::Epoll)
    }
}

/// Takes a boxed task, so that tokio's code for tasks is compiled once. A panic ends the process,
/// as in a release build: tokio would end only the task.
pub(super) fn spawn_on_tokio(
    task: Pin<Box<dyn Future<Output = ()>>>,
) -> tokio::task::JoinHandle<()> {
    let task = AssertUnwindSafe(task).catch_unwind();
    tokio::task::spawn_local(task.map(|ended| ended.unwrap_or_else(|_| std::process::abort())))
}

impl AsyncRuntime for OsRt {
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
        if Io::current() == Io::Epoll {
            let (sender, output) = oneshot();
            // Boxed, or the block below would have room for it twice.
            let future = Box::pin(future);
            // The handle may have been dropped.
            drop(spawn_on_tokio(Box::pin(async move { drop(sender.send(future.await)) })));
            return JoinHandle::Epoll(output);
        }
        let queue = glommio::executor().current_task_queue();
        let task = glommio::spawn_local_into(future, queue).expect("the current queue exists");
        JoinHandle::Uring(task.detach())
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
        let uring = executor::probe(1).ok().and_then(|()| Self::open(Io::Uring, None).ok());
        uring.unwrap_or_else(|| Self::open(Io::Epoll, None).expect("epoll is available"))
    }

    fn block_on<F, T>(&mut self, future: F) -> T
    where
        F: Future<Output = T>,
    {
        match self {
            Self::Uring(executor) => {
                IO.set(Io::Uring);
                executor.run(timers::drive(future))
            }
            Self::Epoll(runtime) => {
                IO.set(Io::Epoll);
                runtime.block_on(timers::drive_on_epoll(future))
            }
        }
    }
}

/// The task was cancelled before it finished.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the task was cancelled")]
pub struct JoinError;

/// A spawned task. It continues if the handle is dropped.
pub enum JoinHandle<T> {
    /// One of glommio.
    Uring(glommio::task::JoinHandle<T>),
    /// One of tokio.
    Epoll(OneshotReceiver<T>),
}

impl<T> Future for JoinHandle<T> {
    type Output = Result<T, JoinError>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        match &mut *self {
            Self::Uring(task) => Pin::new(task).poll(cx).map(|output| output.ok_or(JoinError)),
            Self::Epoll(output) => Pin::new(output).poll(cx).map_err(|_| JoinError),
        }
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
            let mut next = OsRt::sleep(pause);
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
