//! Tasks that start and end without waking the client's thread.
//!
//! Each lock has one, and tokio would wake that thread to start it and again to end it. Here the caller
//! polls a new task once, and drops a cancelled one. Only in between does the client's thread run it.

use std::future::poll_fn;
use std::mem;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::task::{Context, Poll, Wake, Waker};

use tokio::runtime::Handle;
use tokio::sync::Notify;
use tokio::task::coop::{consume_budget, unconstrained};

use super::hold::BoxFuture;

/// The tasks of one client that were woken.
#[derive(Default)]
pub(crate) struct Tasks {
    woken: Mutex<Vec<Arc<Task>>>,
    has_woken: Notify,
}

pub(crate) struct Task {
    /// `None` once it has ended.
    future: Mutex<Option<BoxFuture<()>>>,
    tasks: Weak<Tasks>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Tasks {
    /// Makes a task, which does nothing until it is polled or woken.
    pub(crate) fn add(self: &Arc<Self>, future: BoxFuture<()>) -> Arc<Task> {
        Arc::new(Task { future: Mutex::new(Some(future)), tasks: Arc::downgrade(self) })
    }

    /// Polls the tasks that are woken, for ever. Runs on the client's thread.
    pub(crate) async fn run(self: Arc<Self>) {
        let mut woken = Vec::new();
        loop {
            self.has_woken.notified().await;
            mem::swap(&mut woken, &mut lock(&self.woken));
            for task in woken.drain(..) {
                // Each counts as one step of this task, so the connections get their turns.
                unconstrained(async { task.poll() }).await;
                consume_budget().await;
            }
        }
    }
}

impl Task {
    /// Runs the task on this thread until it has to wait.
    pub(crate) fn poll(self: &Arc<Self>) {
        let waker = Waker::from(Arc::clone(self));
        let mut context = Context::from_waker(&waker);
        lock(&self.future).take_if(|future| future.as_mut().poll(&mut context).is_ready());
    }

    /// Drops the task's future. Waits if another thread is polling it.
    pub(crate) fn cancel(&self) {
        let future = lock(&self.future).take();
        drop(future);
    }

    /// Like `cancel`, but leaves the task alone if another thread is polling it.
    pub(crate) fn try_cancel(&self) {
        let future = self.future.try_lock().ok().and_then(|mut future| future.take());
        drop(future);
    }
}

/// Within a task: goes on only on the client's thread.
pub(crate) async fn leave_callers_thread() {
    let moved = poll_fn(|context| {
        if Handle::try_current().is_ok() {
            return Poll::Ready(());
        }
        context.waker().wake_by_ref();
        Poll::Pending
    });
    moved.await;
}

impl Wake for Task {
    fn wake(self: Arc<Self>) {
        let Some(tasks) = self.tasks.upgrade() else { return };
        let mut woken = lock(&tasks.woken);
        woken.push(self);
        if woken.len() == 1 {
            drop(woken);
            tasks.has_woken.notify_one();
        }
    }
}
