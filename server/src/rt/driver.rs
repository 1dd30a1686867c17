//! A core on `io_uring`: glommio schedules its tasks, and one of them, the driver, turns its ring.
//!
//! The driver always goes to the back of the run queue. If no task was woken since its last turn,
//! the queue is empty: it then submits and waits in one system call, until the next timer is due.
//! So glommio's own reactor has nothing to do.
//!
//! That reactor needs about eleven system calls per wake-up, which makes it slower than epoll. A lone commit
//! wakes the cores of three nodes about seven times.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::os::fd::OwnedFd;
use std::rc::{Rc, Weak};
use std::task::{Poll, Waker};
use std::time::Duration;
use std::{fmt, io};

use futures_util::FutureExt as _;
use glommio::task::JoinHandle;
use glommio::{LocalExecutor, LocalExecutorBuilder, Placement, PoolPlacement};
use rustix::event::{EventfdFlags, eventfd};

use super::clock::OsClock;
use super::ring::{Kind, Operation, Ring};
use super::wakers::Wakers;
use super::{polling, timers};
use crate::env::instant::TimeSource as _;

/// Memory that glommio registers with each of its rings: the minimum that it accepts.
pub(super) const IO_MEMORY_BYTES: usize = 64 << 10;
/// Entries of glommio's rings, which carry only its preemption timers.
const GLOMMIO_ENTRIES: usize = 16;
/// Entries of the core's ring. Recent kernels count rings as locked memory.
const RING_ENTRIES: u32 = 128;
/// With one task queue there is nothing to preempt, and each expiry is a chance for glommio to park
/// by mistake (`executor::pulse`).
const PREEMPT_AFTER: Duration = Duration::from_mins(1);
/// While tasks keep waking each other, the ring and the timers get a turn after this time.
const BUSY_TURN_NS: u64 = 400_000;

thread_local! {
    static CURRENT: RefCell<Weak<Driver>> = const { RefCell::new(Weak::new()) };
    /// Makes the driver leave the run queue once, so that glommio parks the core.
    #[cfg(test)]
    pub(super) static PARKS_ONCE: Cell<bool> = const { Cell::new(false) };
}

struct Driver {
    ring: Ring,
    wakers: Rc<Wakers>,
    eventfd: Rc<OwnedFd>,
    /// glommio's waker of the driver's task.
    task: RefCell<Option<Waker>>,
    /// The tasks that wait for the next turn of the ring.
    deferred: RefCell<Vec<Waker>>,
    turns: Cell<u64>,
}

/// See the module documentation.
pub struct UringCore {
    driver: Rc<Driver>,
    executor: LocalExecutor,
}

impl UringCore {
    pub(super) fn open(cpu: Option<usize>) -> io::Result<Self> {
        // First, because glommio takes what is left of the locked memory, and can do without.
        let ring = Ring::new(RING_ENTRIES)?;
        let eventfd = Rc::new(eventfd(0, EventfdFlags::CLOEXEC)?);
        let wakers = Wakers::new(eventfd.try_clone()?);
        let executor = LocalExecutorBuilder::new(cpu.map_or(Placement::Unbound, Placement::Fixed))
            .io_memory(IO_MEMORY_BYTES)
            .ring_depth(GLOMMIO_ENTRIES)
            .preempt_timer(PREEMPT_AFTER)
            // The pool is unused, and must not be bound to the core's CPU.
            .blocking_thread_pool_placement(PoolPlacement::Unbound(1))
            .make()?;
        let driver = Rc::new(Driver {
            ring,
            wakers,
            eventfd,
            task: RefCell::default(),
            deferred: RefCell::default(),
            turns: Cell::new(0),
        });
        Ok(Self { driver, executor })
    }

    /// Runs `main` and the tasks that it spawns, until `main` ends.
    pub(super) fn run<F: Future>(&self, main: F) -> F::Output {
        let Self { driver, executor } = self;
        CURRENT.set(Rc::downgrade(driver));
        let main = Box::pin(driver.wakers.track(main));
        let output = driver.wakers.enter(|| {
            executor.run(async {
                let _cancelled_on_drop = glommio::spawn_local(Rc::clone(driver).drive());
                let output = main.await;
                driver.task.take();
                output
            })
        });
        CURRENT.take();
        // Sends the last bytes, and closes the sockets that were dropped.
        driver.turn(Duration::ZERO, &mut Vec::new());
        output
    }
}

impl fmt::Debug for UringCore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("UringCore").finish_non_exhaustive()
    }
}

impl Driver {
    async fn drive(self: Rc<Self>) {
        self.task.replace(Some(poll_fn(|cx| Poll::Ready(cx.waker().clone())).await));
        let listen = |buffer| self.ring.start(Kind::Read, &self.eventfd, buffer);
        let mut remote_wake_up = listen(Vec::with_capacity(size_of::<u64>()));
        let (mut ready, mut turned_ns) = (Vec::new(), OsClock::now_ns());
        poll_fn(|cx| {
            #[cfg(test)]
            if PARKS_ONCE.take() {
                return Poll::Pending;
            }
            let (is_busy, now_ns) = (self.wakers.take_activity(), OsClock::now_ns());
            if !is_busy || now_ns - turned_ns >= BUSY_TURN_NS {
                ready.append(&mut self.deferred.borrow_mut());
                let wait_ns = if is_busy || !ready.is_empty() {
                    0
                } else {
                    timers::next_due().saturating_sub(now_ns)
                };
                let wait = Duration::from_nanos(wait_ns.min(polling::sleep_ns_max(now_ns)));
                if !self.turn(wait.min(PREEMPT_AFTER), &mut ready) && wait_ns > 0 {
                    polling::give_way(now_ns);
                    // Another thread may have run for long.
                    self.turn(Duration::ZERO, &mut ready);
                }
                if let Some((_, buffer)) = (&mut remote_wake_up).now_or_never() {
                    remote_wake_up = listen(buffer);
                }
                // After the sockets: what arrived during a pause is read before a timeout ends.
                turned_ns = OsClock::now_ns();
                timers::wake_due(turned_ns);
            }
            cx.waker().wake_by_ref();
            Poll::<()>::Pending
        })
        .await;
    }

    /// Returns whether it has woken a task.
    fn turn(&self, timeout: Duration, ready: &mut Vec<Waker>) -> bool {
        self.ring.turn(timeout, ready);
        self.turns.update(|turns| turns + 1);
        let has_completed = !ready.is_empty();
        ready.drain(..).for_each(Waker::wake);
        has_completed
    }
}

fn current() -> Rc<Driver> {
    CURRENT.with_borrow(Weak::upgrade).expect("the thread runs a core on io_uring")
}

/// Starts an operation in the current core's ring.
pub(super) fn start(kind: Kind, fd: &Rc<OwnedFd>, buffer: Vec<u8>) -> Operation {
    current().ring.start(kind, fd, buffer)
}

/// Waits until the ring has submitted what the other tasks have started. Returns at once on epoll.
pub(crate) async fn after_turn() {
    let Some(turns) = CURRENT.with_borrow(Weak::upgrade).map(|driver| driver.turns.get()) else {
        return;
    };
    poll_fn(|cx| {
        let driver = current();
        if driver.turns.get() > turns {
            return Poll::Ready(());
        }
        driver.deferred.borrow_mut().push(cx.waker().clone());
        Poll::Pending
    })
    .await;
}

/// Schedules a task on the current core.
pub(super) fn spawn<F: Future + 'static>(future: F) -> JoinHandle<F::Output> {
    let queue = glommio::executor().current_task_queue();
    let task = glommio::spawn_local_into(current().wakers.track(future), queue);
    task.expect("the current queue exists").detach()
}

/// Returns a waker with which another thread can end a wrong park of the current core; `None` on
/// epoll.
pub(super) fn unparker() -> Option<Waker> {
    CURRENT.with_borrow(Weak::upgrade)?.task.borrow().clone()
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;
    use std::os::unix::net::UnixStream;

    use openraft_rt::AsyncRuntime as _;

    use super::*;
    use crate::rt::runtime::{Io, OsRt};

    #[test]
    fn a_deferred_task_continues_after_the_send_and_also_on_an_idle_core() {
        OsRt::run(async {
            after_turn().await;
            if Io::current() == Io::Epoll {
                return;
            }
            let (near, mut far) = UnixStream::pair().unwrap();
            far.set_nonblocking(true).unwrap();
            let _send = start(Kind::Send, &Rc::new(near.into()), vec![7]);
            let mut deferred = std::pin::pin!(after_turn());
            for _ in 0..2 {
                assert!(deferred.as_mut().now_or_never().is_none() && far.read(&mut [0]).is_err());
            }
            deferred.await;
            assert_eq!(far.read(&mut [0]).unwrap(), 1);
        });
    }
}
