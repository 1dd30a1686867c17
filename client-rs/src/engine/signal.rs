//! `Signal`: tells one task that there may be news. Unlike tokio's `Notify`, it is polled without a mutex.

use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};

use futures_util::task::AtomicWaker;

/// A flag that wakes a task when it is set.
#[derive(Debug, Default)]
pub(crate) struct Signal {
    is_set: AtomicBool,
    waker: AtomicWaker,
}

impl Signal {
    pub(super) fn set(&self) {
        self.is_set.store(true, Ordering::Release);
        self.waker.wake();
    }

    /// Clears the flag if it is set.
    pub(crate) fn poll_take(&self, context: &Context<'_>) -> Poll<()> {
        // First, so that a signal right after the check still wakes the task.
        self.waker.register(context.waker());
        if self.is_set.swap(false, Ordering::Acquire) { Poll::Ready(()) } else { Poll::Pending }
    }
}
