//! The wakers of tasks on a core that waits in its ring.
//!
//! The driver must know whether any task can run before it waits, and other threads must be able to
//! end that wait. glommio's wakers offer neither, so they stay in a table on the core, and tasks get
//! wakers that refer to the table.

use std::cell::{Cell, RefCell};
use std::os::fd::OwnedFd;
use std::pin::Pin;
use std::rc::{Rc, Weak};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Wake, Waker};

use slab::Slab;

thread_local! {
    /// The table of the core that runs on this thread.
    static CURRENT: RefCell<Weak<Wakers>> = const { RefCell::new(Weak::new()) };
}

/// The table of one core.
pub(super) struct Wakers {
    tasks: RefCell<Slab<Waker>>,
    /// A task was woken or spawned since the last `take_activity`.
    is_active: Cell<bool>,
    remote: Arc<Remote>,
}

/// The part that other threads use.
struct Remote {
    eventfd: OwnedFd,
    state: Mutex<RemoteState>,
}

#[derive(Default)]
struct RemoteState {
    woken: Vec<usize>,
    /// The core may be waiting, so the next wake-up must write to the eventfd.
    is_waiting: bool,
}

impl Remote {
    fn state(&self) -> MutexGuard<'_, RemoteState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Wakers {
    /// Creates the table of a core whose wait ends when `eventfd` is written.
    pub(super) fn new(eventfd: OwnedFd) -> Rc<Self> {
        let remote = Arc::new(Remote { eventfd, state: Mutex::default() });
        Rc::new(Self { tasks: RefCell::default(), is_active: Cell::new(true), remote })
    }

    /// Makes this the current thread's table while `run` runs.
    pub(super) fn enter<T>(self: &Rc<Self>, run: impl FnOnce() -> T) -> T {
        CURRENT.set(Rc::downgrade(self));
        let output = run();
        CURRENT.take();
        output
    }

    /// Wraps the future of a new task. Every task but the driver must be wrapped.
    pub(super) fn track<F>(self: &Rc<Self>, future: F) -> Tracked<F> {
        self.is_active.set(true);
        let index = self.tasks.borrow_mut().insert(Waker::noop().clone());
        let waker = Waker::from(Arc::new(TaskWaker { remote: Arc::clone(&self.remote), index }));
        Tracked { future, waker, entry: Entry { table: Rc::downgrade(self), index }, is_new: true }
    }

    /// Delivers the wake-ups from other threads, and returns whether any task was woken or spawned
    /// since the last call. If none was, the core may wait until the eventfd is written.
    pub(super) fn take_activity(&self) -> bool {
        let mut state = self.remote.state();
        for index in state.woken.drain(..) {
            self.wake(index);
        }
        state.is_waiting = !self.is_active.get();
        self.is_active.take()
    }

    /// The waker of a finished task may wake the task that has its index now, which is harmless.
    fn wake(&self, index: usize) {
        if let Some(task) = self.tasks.borrow().get(index) {
            self.is_active.set(true);
            task.wake_by_ref();
        }
    }
}

struct TaskWaker {
    remote: Arc<Remote>,
    index: usize,
}

impl Wake for TaskWaker {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if let Ok(Some(table)) = CURRENT.try_with(|current| current.borrow().upgrade())
            && Arc::ptr_eq(&table.remote, &self.remote)
        {
            return table.wake(self.index);
        }
        let mut state = self.remote.state();
        state.woken.push(self.index);
        if std::mem::take(&mut state.is_waiting) {
            drop(state);
            rustix::io::write(&self.remote.eventfd, &1_u64.to_ne_bytes()).expect("it has room");
        }
    }
}

/// A task's place in the table.
struct Entry {
    table: Weak<Wakers>,
    index: usize,
}

impl Drop for Entry {
    fn drop(&mut self) {
        if let Some(table) = self.table.upgrade() {
            // Dropped after the borrow has ended.
            let _waker = table.tasks.borrow_mut().remove(self.index);
        }
    }
}

pin_project_lite::pin_project! {
    /// A task's future, polled with a waker of the table.
    pub(super) struct Tracked<F> {
        #[pin]
        future: F,
        waker: Waker,
        entry: Entry,
        is_new: bool,
    }
}

impl<F: Future> Future for Tracked<F> {
    type Output = F::Output;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<F::Output> {
        let this = self.project();
        if std::mem::take(this.is_new) {
            let table = this.entry.table.upgrade().expect("the core runs");
            table.tasks.borrow_mut()[this.entry.index].clone_from(cx.waker());
        }
        this.future.poll(&mut Context::from_waker(this.waker))
    }
}
