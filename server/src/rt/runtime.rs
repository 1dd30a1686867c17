//! The runtime of one core: glommio on `io_uring`, or tokio's single-threaded runtime on epoll.
//!
//! Containers forbid `io_uring` by default, so each core picks one at its start. Both are one type, because the
//! server and openraft are generic over `Env`, and a second one would compile them twice. The variants cost
//! only one branch per spawn, read, write and sync.
//!
//! On epoll, a dedicated thread syncs the log, so that no sync waits for the creation of a segment. Such a node
//! appends `+epoll` to its version, because the status frame cannot grow in version 1 of the protocol.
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
use openraft_rt::{AsyncRuntime, Select4};
use rustix::thread::{CpuSet, sched_setaffinity};
use tokio::runtime::{Builder, LocalOptions, LocalRuntime};

use super::clock::{OsInstant, time_left};
use super::driver::{self, UringCore};
use super::select::FirstOfFour;
pub use super::timers::Sleep;
use super::{executor, timers};
use crate::env::channels::{LocalMpsc, LocalOneshot, LocalWatch, Mutex, OneshotReceiver, oneshot};
use crate::env::timeout::{Elapsed, Timeout};

/// How a core waits for sockets, timers and the disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Io {
    /// `io_uring`, below glommio's scheduler.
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
    Uring(Box<UringCore>),
    /// On epoll.
    Epoll(LocalRuntime),
}

impl OsRt {
    /// Creates the runtime of the current thread, and binds the thread to `cpu` if one is given.
    pub(super) fn open(io: Io, cpu: Option<usize>) -> io::Result<Self> {
        if io == Io::Uring {
            return Ok(Self::Uring(Box::new(UringCore::open(cpu)?)));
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
        JoinHandle::Uring(driver::spawn(future))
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

    fn select4<A: Future, B: Future, C: Future, D: Future>(
        first: A,
        second: B,
        third: C,
        fourth: D,
    ) -> impl Future<Output = Select4<A::Output, B::Output, C::Output, D::Output>> {
        FirstOfFour { first, second, third, fourth }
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
            Self::Uring(core) => {
                IO.set(Io::Uring);
                core.run(future)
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

/// Lets the core look at its sockets. A task that works for long, or for many, must call this now and
/// then.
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
