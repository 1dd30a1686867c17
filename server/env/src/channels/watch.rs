//! A watched value: each receiver sees the newest value, but not necessarily every value.
//!
//! A borrowed value must not be held across an await or a send; the cell inside would panic instead
//! of blocking.
//!
//! openraft starts and drops dozens of waits for each log entry, mostly on values that do not change. So a
//! receiver keeps its waker from one wait to the next, and a dropped wait may still wake its task once.

use std::cell::{Cell, Ref, RefCell};
use std::fmt;
use std::future::{Future, poll_fn};
use std::rc::Rc;
use std::task::{Context, Poll, Waker};

use openraft_rt::Watch;
use openraft_rt::watch::{RecvError, SendError};
use slab::Slab;

use super::waiters::store_waker;

/// The type by which openraft uses this channel.
#[derive(Debug)]
pub struct LocalWatch;

impl Watch for LocalWatch {
    type Sender<T> = WatchSender<T>;
    type Receiver<T> = WatchReceiver<T>;
    type Ref<'a, T: 'a> = Ref<'a, T>;

    fn channel<T>(init: T) -> (WatchSender<T>, WatchReceiver<T>) {
        watch(init)
    }
}

/// Creates a watched value that starts as `init`, which counts as seen by the first receiver.
pub fn watch<T>(init: T) -> (WatchSender<T>, WatchReceiver<T>) {
    let signal =
        Signal { version: Cell::new(0), senders: Cell::new(1), wakers: RefCell::default() };
    let shared = Rc::new(Shared { value: RefCell::new(init), receivers: Cell::new(1), signal });
    (WatchSender { shared: Rc::clone(&shared) }, WatchReceiver { shared, seen: 0, slot: None })
}

struct Shared<T> {
    value: RefCell<T>,
    receivers: Cell<usize>,
    signal: Signal,
}

/// What receivers wait for.
struct Signal {
    version: Cell<u64>,
    senders: Cell<usize>,
    /// A slot for each receiver that has ever waited.
    wakers: RefCell<Slab<Option<Waker>>>,
}

impl Signal {
    #[inline]
    fn announce(&self) {
        self.version.set(self.version.get() + 1);
        if !self.wakers.borrow().is_empty() {
            self.wake_all();
        }
    }

    fn wake_all(&self) {
        let slots = self.wakers.borrow().capacity();
        for slot in 0..slots {
            // The borrow ends first: waking may drop a task that has a receiver.
            let waker = self.wakers.borrow_mut().get_mut(slot).and_then(Option::take);
            if let Some(waker) = waker {
                waker.wake();
            }
        }
    }

    #[inline]
    fn poll_changed(
        &self,
        seen: &mut u64,
        slot: &mut Option<usize>,
        cx: &Context<'_>,
    ) -> Poll<Result<(), RecvError>> {
        if *seen != self.version.get() {
            *seen = self.version.get();
            return Poll::Ready(Ok(()));
        }
        if self.senders.get() == 0 {
            return Poll::Ready(Err(RecvError(())));
        }
        let mut wakers = self.wakers.borrow_mut();
        let slot = *slot.get_or_insert_with(|| wakers.insert(None));
        store_waker(&mut wakers[slot], cx);
        Poll::Pending
    }
}

/// The writing half.
pub struct WatchSender<T> {
    shared: Rc<Shared<T>>,
}

impl<T> openraft_rt::WatchSender<LocalWatch, T> for WatchSender<T> {
    fn send(&self, value: T) -> Result<(), SendError<T>> {
        if self.shared.receivers.get() == 0 {
            return Err(SendError(value));
        }
        let old = self.shared.value.replace(value);
        self.shared.signal.announce();
        drop(old);
        Ok(())
    }

    fn send_if_modified<F>(&self, modify: F) -> bool
    where
        F: FnOnce(&mut T) -> bool,
    {
        let modified = modify(&mut self.shared.value.borrow_mut());
        if modified {
            self.shared.signal.announce();
        }
        modified
    }

    fn borrow_watched(&self) -> Ref<'_, T> {
        self.shared.value.borrow()
    }

    fn subscribe(&self) -> WatchReceiver<T> {
        self.shared.receivers.set(self.shared.receivers.get() + 1);
        WatchReceiver {
            shared: Rc::clone(&self.shared),
            seen: self.shared.signal.version.get(),
            slot: None,
        }
    }
}

impl<T> Clone for WatchSender<T> {
    fn clone(&self) -> Self {
        self.shared.signal.senders.set(self.shared.signal.senders.get() + 1);
        Self { shared: Rc::clone(&self.shared) }
    }
}

impl<T> Drop for WatchSender<T> {
    fn drop(&mut self) {
        let left = self.shared.signal.senders.get() - 1;
        self.shared.signal.senders.set(left);
        if left == 0 {
            self.shared.signal.wake_all();
        }
    }
}

impl<T> fmt::Debug for WatchSender<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WatchSender").finish_non_exhaustive()
    }
}

/// The reading half.
pub struct WatchReceiver<T> {
    shared: Rc<Shared<T>>,
    seen: u64,
    /// Its key in `Signal::wakers`.
    slot: Option<usize>,
}

impl<T> openraft_rt::WatchReceiver<LocalWatch, T> for WatchReceiver<T> {
    fn changed(&mut self) -> impl Future<Output = Result<(), RecvError>> {
        poll_fn(move |cx| self.shared.signal.poll_changed(&mut self.seen, &mut self.slot, cx))
    }

    fn borrow_watched(&self) -> Ref<'_, T> {
        self.shared.value.borrow()
    }

    fn borrow_and_update(&mut self) -> Ref<'_, T> {
        self.seen = self.shared.signal.version.get();
        self.shared.value.borrow()
    }
}

impl<T> Clone for WatchReceiver<T> {
    fn clone(&self) -> Self {
        self.shared.receivers.set(self.shared.receivers.get() + 1);
        Self { shared: Rc::clone(&self.shared), seen: self.seen, slot: None }
    }
}

impl<T> Drop for WatchReceiver<T> {
    fn drop(&mut self) {
        self.shared.receivers.set(self.shared.receivers.get() - 1);
        if let Some(slot) = self.slot {
            // Dropped after the borrow has ended.
            let _waker = self.shared.signal.wakers.borrow_mut().remove(slot);
        }
    }
}

impl<T> fmt::Debug for WatchReceiver<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WatchReceiver").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::task::Wake;

    use futures_util::FutureExt;
    use openraft_rt::{WatchReceiver as _, WatchSender as _};

    use super::*;

    #[test]
    fn the_end_is_seen_after_the_last_value() {
        let (sender, mut receiver) = watch(0);
        sender.send(1).expect("receiver lives");
        drop(sender);
        assert_eq!(receiver.changed().now_or_never(), Some(Ok(())));
        assert_eq!(*receiver.borrow_watched(), 1);
        assert_eq!(receiver.changed().now_or_never(), Some(Err(RecvError(()))));
    }

    #[derive(Default)]
    struct Task {
        wakeups: AtomicUsize,
    }

    impl Wake for Task {
        fn wake(self: Arc<Self>) {
            self.wakeups.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Begins a wait as a new task, and drops the wait.
    fn wait(receiver: &mut WatchReceiver<u8>) -> Arc<Task> {
        let task = Arc::new(Task::default());
        let waker = Waker::from(Arc::clone(&task));
        assert!(pin!(receiver.changed()).poll(&mut Context::from_waker(&waker)).is_pending());
        task
    }

    #[test]
    fn changes_wake_the_last_task_of_each_receiver_once() {
        let (sender, mut receiver) = watch(0);
        let (mut gone, mut other) = (receiver.clone(), receiver.clone());
        let tasks = [wait(&mut gone), wait(&mut receiver), wait(&mut receiver), wait(&mut other)];
        drop(gone);
        sender.send(1).expect("receivers live");
        sender.send(2).expect("receivers live");
        let wakeups = tasks.each_ref().map(|task| task.wakeups.load(Ordering::Relaxed));
        assert_eq!(wakeups, [0, 0, 1, 1]);
        assert_eq!(tasks.each_ref().map(Arc::strong_count), [1; 4]);
    }

    #[test]
    fn the_end_wakes_a_receiver() {
        let (sender, mut receiver) = watch(0);
        let task = wait(&mut receiver);
        drop(sender);
        assert_eq!(task.wakeups.load(Ordering::Relaxed), 1);
    }
}
