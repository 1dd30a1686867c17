//! Waiting for a condition on one core without a channel: the state is in cells, code that changes
//! it notifies, and waiting tasks check their conditions again.

use std::cell::RefCell;
use std::future::{Future, poll_fn};
use std::task::{Poll, Waker};

/// Wakes all waiting tasks; each checks its own condition.
#[derive(Default)]
pub(crate) struct Signal {
    // Limited by the number of waiting tasks, because a task that checks again is not added twice.
    wakers: RefCell<Vec<Waker>>,
}

impl Signal {
    /// Makes every waiting task check its condition again.
    pub(crate) fn notify(&self) {
        // Taken out first, because a waker may run code that waits on this same signal.
        let mut wakers = self.wakers.take();
        wakers.drain(..).for_each(Waker::wake);
        // Put back for its capacity.
        wakers.append(&mut self.wakers.borrow_mut());
        self.wakers.replace(wakers);
    }

    /// Waits until `condition` holds.
    pub(crate) fn until(&self, mut condition: impl FnMut() -> bool) -> impl Future<Output = ()> {
        poll_fn(move |context| {
            if condition() {
                return Poll::Ready(());
            }
            let mut wakers = self.wakers.borrow_mut();
            if !wakers.iter().any(|waker| waker.will_wake(context.waker())) {
                wakers.push(context.waker().clone());
            }
            Poll::Pending
        })
    }
}
