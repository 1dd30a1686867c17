//! A notification that wakes one waiting task, or all of them.
//!
//! If no task waits, `notify_one` is remembered once, so that "check, then wait" misses nothing. A
//! wait may also end spuriously; a task that waits for a condition must check it again.

use std::cell::Cell;
use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll};

use super::waiters::{Ticket, Waiters};

/// See the module documentation.
#[derive(Debug, Default)]
pub struct Notify {
    pending: Cell<bool>,
    waiters: Waiters,
}

impl Notify {
    /// Creates a `Notify` without a pending notification.
    pub fn new() -> Self {
        Self::default()
    }

    /// Wakes the task that has waited longest, or the next one that waits.
    pub fn notify_one(&self) {
        if !self.waiters.serve_first() {
            self.pending.set(true);
        }
    }

    /// Wakes all tasks that wait now. The notification is not remembered.
    pub fn notify_all(&self) {
        self.waiters.serve_all();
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
    fn drop(&mut self) {
        if self.waiter.is_some_and(|ticket| !self.notify.waiters.leave(ticket)) {
            // This waiter was notified but never polled again: pass the notification on.
            self.notify.notify_one();
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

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
