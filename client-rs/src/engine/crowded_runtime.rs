//! Keeps the client's tasks running on a current-thread runtime that has a crowd of its callers.
//!
//! tokio runs tasks in the order in which they were woken. Behind 100,000 tasks that each begin an acquire, a
//! renewal would wait for longer than a short TTL. So every thousand calls, the caller polls the
//! client's futures itself.

use std::future::poll_fn;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, Weak};
use std::task::{Context, Poll, Waker};
use std::thread::{self, ThreadId};

use futures_core::future::BoxFuture;
use futures_util::FutureExt as _;
use tokio::runtime::Handle;
use tokio::task::unconstrained;

use super::Engine;
use super::blocked_worker::lock;
use crate::shield::shielded;

/// So many calls take a few milliseconds.
const CALLS_PER_TURN: usize = 1024;

/// A future of the client, and the waker of the tokio task that owns it.
struct Task {
    /// `None` once it has ended.
    future: Option<BoxFuture<'static, ()>>,
    waker: Waker,
}

impl Task {
    fn poll(&mut self) -> Poll<()> {
        let Some(future) = &mut self.future else { return Poll::Ready(()) };
        future.as_mut().poll(&mut Context::from_waker(&self.waker)).map(|()| self.future = None)
    }
}

#[derive(Debug)]
pub(super) struct Crowd {
    /// The runtime's thread. Callers on other threads do not hold its tasks up.
    thread: ThreadId,
    /// Since the runtime last ran one of the tasks.
    calls: AtomicUsize,
    tasks: Mutex<Vec<Weak<Mutex<Task>>>>,
}

impl Crowd {
    pub(super) fn new() -> Arc<Self> {
        Arc::new(Self {
            thread: thread::current().id(),
            calls: AtomicUsize::new(0),
            tasks: Mutex::default(),
        })
    }

    /// Returns what the runtime must run for this future.
    pub(super) fn host(
        self: &Arc<Self>,
        future: BoxFuture<'static, ()>,
    ) -> impl Future<Output = ()> + use<> {
        let task =
            Arc::new(Mutex::new(Task { future: Some(future), waker: Waker::noop().clone() }));
        let mut tasks = lock(&self.tasks);
        tasks.retain(|task| task.strong_count() > 0);
        tasks.push(Arc::downgrade(&task));
        let crowd = Arc::clone(self);
        poll_fn(move |context| {
            crowd.calls.store(0, Relaxed);
            // A future that has panicked is over.
            let Ok(mut task) = task.lock() else { return Poll::Ready(()) };
            task.waker.clone_from(context.waker());
            task.poll()
        })
    }

    pub(super) fn is_on_its_thread(&self) -> bool {
        thread::current().id() == self.thread
    }

    fn poll_tasks(&self) {
        let tasks = lock(&self.tasks).clone();
        for task in tasks.iter().filter_map(Weak::upgrade) {
            // The caller may be a waker that this very task has called.
            let Ok(mut task) = task.try_lock() else { continue };
            // Its owner learns whether it has ended.
            task.waker.wake_by_ref();
            // The caller's budget may be used up.
            let _ = unconstrained(async { task.poll() }).now_or_never();
        }
    }
}

impl Engine {
    /// Call it before an acquire, a cancel or a release, with none of the client's locks held.
    #[inline]
    pub(crate) fn count_caller(&self) {
        let Some(crowd) = &self.crowd else { return };
        // Calls on several threads may be miscounted, which does no harm.
        let calls = (crowd.calls.load(Relaxed) + 1) % CALLS_PER_TURN;
        crowd.calls.store(calls, Relaxed);
        if calls == 0 && Handle::try_current().is_ok() && crowd.is_on_its_thread() {
            let _inside = self.runtime.enter();
            shielded(|| crowd.poll_tasks());
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test]
    async fn answers_are_read_before_a_crowd_of_callers_has_passed() {
        let server = leasehold_fake::TestServer::start();
        let client = crate::Client::connect(&server.endpoint()).await.expect("connected");
        let session = client.session(Duration::from_secs(600)).expect("in range");
        let guard = session.lock("kept").await.expect("free");
        let renewals = move || client.inner.engine.lock().core.renewals_total();
        let mut renewal = Box::pin(guard.renew());
        // Each task is ready before the renewal's answer can wake anything.
        let callers = (0..16 * CALLS_PER_TURN).map(|index| {
            let request = session.lock("kept");
            let renewals = renewals.clone();
            tokio::spawn(async move {
                drop(request.into_future().now_or_never());
                if index % CALLS_PER_TURN == 0 && renewals() == 0 {
                    thread::sleep(Duration::from_millis(index as u64 / 10));
                }
                renewals()
            })
        });
        let last = callers.collect::<Vec<_>>().pop().expect("there are some");
        assert!(renewal.as_mut().now_or_never().is_none());
        assert_eq!(last.await.expect("it has run"), 1);
    }
}
