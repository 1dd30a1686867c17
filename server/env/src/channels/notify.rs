//! A notification that wakes one waiting task, or all of them.
//!
//! If no task waits, `notify_one` is remembered once, so that "check, then wait" misses nothing. A
//! wait may also end spuriously; a task that waits for a condition must check it again, as
//! `until` does.

use std::cell::Cell;
use std::future::{Future, poll_fn};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use super::waiters::{Ticket, Waiters};

/// See the module documentation.
#[derive(Debug, Default)]
pub struct Notify {
    pending: Cell<bool>,
    version: Cell<u64>,
    waiters: Waiters,
}

impl Notify {
    /// Creates a `Notify` without a pending notification.
    pub fn new() -> Self {
        Self::default()
    }

    /// Wakes the task that has waited longest, or the next one that waits.
    #[inline]
    pub fn notify_one(&self) {
        if !self.waiters.serve_first() {
            self.pending.set(true);
        }
    }

    /// Wakes all tasks that wait now. The notification is not remembered.
    #[inline]
    pub fn notify_all(&self) {
        self.version.set(self.version.get() + 1);
        self.waiters.serve_all();
    }

    /// Returns how often `notify_all` has been called.
    pub fn version(&self) -> u64 {
        self.version.get()
    }

    /// Waits until the version differs from `version`, so no call of `notify_all` is missed.
    pub fn since(&self, version: u64) -> impl Future<Output = ()> {
        self.until(move || self.version() != version)
    }

    /// Waits until `condition` holds. Code that makes it true must call `notify_all`.
    pub async fn until(&self, mut condition: impl FnMut() -> bool) {
        let mut wait = self.notified();
        poll_fn(|cx| {
            while !condition() {
                ready!(Pin::new(&mut wait).poll(cx));
            }
            // Leaves the queue without passing the notification on.
            if let Some(ticket) = wait.waiter.take() {
                self.waiters.leave(ticket);
            }
            Poll::Ready(())
        })
        .await;
    }

    /// Waits for a notification. The place in the queue is taken at the first poll.
    pub fn notified(&self) -> Notified<'_> {
        Notified { notify: self, waiter: None }
    }
}

/// See `Notify::notified`.
#[derive(Debug)]
pub struct Notified<'a> {
    notify: &'a Notify,
    waiter: Option<Ticket>,
}

impl Future for Notified<'_> {
    type Output = ();

    #[inline]
    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        match self.waiter {
            Some(ticket) if self.notify.waiters.renew(ticket, cx) => Poll::Pending,
            Some(_) => {
                self.waiter = None;
                Poll::Ready(())
            }
            None if self.notify.pending.take() => Poll::Ready(()),
            None => {
                self.waiter = Some(self.notify.waiters.join(cx));
                Poll::Pending
            }
        }
    }
}

impl Drop for Notified<'_> {
    #[inline]
    fn drop(&mut self) {
        if self.waiter.is_some_and(|ticket| !self.notify.waiters.leave(ticket)) {
            // This waiter was notified but never polled again: pass the notification on.
            self.notify.notify_one();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::sync::Arc;
    use std::task::{Wake, Waker};

    use futures_util::FutureExt;

    use super::*;

    struct Task;

    impl Wake for Task {
        fn wake(self: Arc<Self>) {}
    }

    #[test]
    fn a_wait_that_is_dropped_leaves_nothing_behind() {
        let (bell, task) = (Notify::new(), Arc::new(Task));
        {
            let waker = Waker::from(Arc::clone(&task));
            let wait = pin!(bell.since(0));
            assert!(wait.poll(&mut Context::from_waker(&waker)).is_pending());
        }
        assert_eq!(Arc::strong_count(&task), 1);
    }

    #[test]
    fn a_change_reaches_all_who_wait_and_all_who_missed_it() {
        let bell = Notify::new();
        let (mut first, mut second) = (pin!(bell.since(0)), pin!(bell.since(0)));
        assert!((&mut first).now_or_never().is_none() && (&mut second).now_or_never().is_none());
        bell.notify_all();
        assert!(first.now_or_never().is_some() && second.now_or_never().is_some());
        assert!(bell.since(0).now_or_never().is_some());
        assert!(bell.since(1).now_or_never().is_none());
    }

    #[test]
    fn one_ring_is_remembered_once() {
        let bell = Notify::new();
        bell.notify_one();
        bell.notify_one();
        assert!(bell.notified().now_or_never().is_some());
        assert!(bell.notified().now_or_never().is_none());
    }

    #[test]
    fn a_ring_for_a_dropped_waiter_reaches_the_next() {
        let bell = Notify::new();
        let mut first = bell.notified();
        let mut second = bell.notified();
        assert!((&mut first).now_or_never().is_none());
        assert!((&mut second).now_or_never().is_none());
        bell.notify_one();
        assert!((&mut second).now_or_never().is_none());
        drop(first);
        assert!(second.now_or_never().is_some());
    }

    #[test]
    fn ringing_for_all_is_not_remembered() {
        let bell = Notify::new();
        let mut first = bell.notified();
        let mut second = bell.notified();
        assert!((&mut first).now_or_never().is_none());
        assert!((&mut second).now_or_never().is_none());
        bell.notify_all();
        assert!(first.now_or_never().is_some());
        assert!(second.now_or_never().is_some());
        assert!(bell.notified().now_or_never().is_none());
    }
}
