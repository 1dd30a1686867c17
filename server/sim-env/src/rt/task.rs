//! Tasks and their wakers.

use std::future::Future;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Wake, Waker};
use std::thread::{self, ThreadId};

use super::domain::DomainId;

/// Identifies a task. Never used twice in a world, so that a stale waker wakes no other task.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct TaskId(pub(super) u64);

impl TaskId {
    /// The future passed to `block_on`.
    pub(super) const MAIN: Self = Self(0);
}

/// A spawned future; its output is delivered separately.
pub(super) type BoxedTask = Pin<Box<dyn Future<Output = ()>>>;

/// A spawned task.
pub(super) struct Task {
    pub(super) domain: DomainId,
    pub(super) waker: Arc<TaskWaker>,
    /// `None` while the task is being polled.
    pub(super) future: Option<BoxedTask>,
}

/// The tasks that can run now, each at most once. The lock is needed only because a waker must be
/// `Send`; it is never contended.
#[derive(Clone, Debug, Default)]
pub(super) struct ReadyList {
    tasks: Arc<Mutex<Vec<TaskId>>>,
}

impl ReadyList {
    pub(super) fn push(&self, task: TaskId) {
        self.tasks.lock().expect("one thread").push(task);
    }

    pub(super) fn len(&self) -> usize {
        self.tasks.lock().expect("one thread").len()
    }

    /// Removes the task at `index`. The order of the others does not matter.
    pub(super) fn take(&self, index: usize) -> TaskId {
        self.tasks.lock().expect("one thread").swap_remove(index)
    }

    /// Removes the task that was woken first.
    pub(super) fn take_first(&self) -> TaskId {
        self.tasks.lock().expect("one thread").remove(0)
    }
}

/// Puts its task on the ready list when woken.
pub(super) struct TaskWaker {
    task: TaskId,
    queued: AtomicBool,
    ready: ReadyList,
    home: ThreadId,
}

impl TaskWaker {
    pub(super) fn new(task: TaskId, ready: ReadyList) -> Arc<Self> {
        let home = thread::current().id();
        Arc::new(Self { task, queued: AtomicBool::new(false), ready, home })
    }

    /// Notes that the task was removed from the list, so that the next wake-up adds it again.
    pub(super) fn taken(&self) {
        self.queued.store(false, Ordering::Relaxed);
    }

    pub(super) fn waker(self: &Arc<Self>) -> Waker {
        Waker::from(Arc::clone(self))
    }
}

impl Wake for TaskWaker {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        assert_eq!(thread::current().id(), self.home, "a simulated run has one thread");
        if !self.queued.swap(true, Ordering::Relaxed) {
            self.ready.push(self.task);
        }
    }
}
