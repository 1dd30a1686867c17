//! A change counter that tasks of one core can wait for.
//!
//! Wakes waiters in the order of registration. No change is lost, because a waiter names the
//! version that it knows. A dropped wait leaves no waker behind.

use std::cell::Cell;

use crate::env::channels::Notify;

/// Raised whenever something changed; see `since`.
#[derive(Default)]
pub(crate) struct Signal {
    version: Cell<u64>,
    raised: Notify,
}

impl Signal {
    /// Returns the present version.
    pub(crate) fn version(&self) -> u64 {
        self.version.get()
    }

    /// Marks a change and wakes all waiters.
    pub(crate) fn raise(&self) {
        self.version.set(self.version.get() + 1);
        self.raised.notify_all();
    }

    /// Waits until the version differs from `version`.
    pub(crate) async fn since(&self, version: u64) {
        while self.version.get() == version {
            self.raised.notified().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::sync::Arc;
    use std::task::{Context, Wake, Waker};

    use futures_util::FutureExt;

    use super::*;

    struct Task;

    impl Wake for Task {
        fn wake(self: Arc<Self>) {}
    }

    #[test]
    fn a_wait_that_is_dropped_leaves_nothing_behind() {
        let (signal, task) = (Signal::default(), Arc::new(Task));
        {
            let waker = Waker::from(Arc::clone(&task));
            let wait = pin!(signal.since(0));
            assert!(wait.poll(&mut Context::from_waker(&waker)).is_pending());
        }
        assert_eq!(Arc::strong_count(&task), 1);
    }

    #[test]
    fn a_change_reaches_all_who_wait_and_all_who_missed_it() {
        let signal = Signal::default();
        let (mut first, mut second) = (pin!(signal.since(0)), pin!(signal.since(0)));
        assert!((&mut first).now_or_never().is_none() && (&mut second).now_or_never().is_none());
        signal.raise();
        assert!(first.now_or_never().is_some() && second.now_or_never().is_some());
        assert!(signal.since(0).now_or_never().is_some());
        assert!(signal.since(1).now_or_never().is_none());
    }
}
