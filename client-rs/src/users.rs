//! The threads and tasks that rely on a hold. A close must not free it under any of them but its own caller.
//!
//! Whoever acquires or checks a hold is one of its users, for as long as that thread lives. The end of a
//! task cannot be seen, but a task's guard ends with it.
//!
//! Every doubt counts as a use, which at worst keeps a key taken until its guard is dropped.

use std::cell::Cell;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering, fence};

use tokio::task;

/// A user that is never the caller and never ends: a second task, or a second thread that found no free bit.
const UNKNOWN: u64 = 1 << 63;
/// No work depends on the hold, whoever looks at it.
const DISREGARDED: u64 = 1 << 62;

/// One bit for each living thread that has used a hold.
static LIVING: AtomicU64 = AtomicU64::new(UNKNOWN | DISREGARDED);

thread_local! {
    /// Has no destructor, so that a thread can use locks while it ends.
    static OWN_BIT: Cell<Option<u64>> = const { Cell::new(None) };
    static LIFE: Life = const { Life };
}

/// Gives the bit of its thread back.
struct Life;

impl Drop for Life {
    fn drop(&mut self) {
        LIVING.fetch_and(!(own_bit() & !UNKNOWN), Ordering::SeqCst);
    }
}

#[inline]
fn own_bit() -> u64 {
    OWN_BIT.get().unwrap_or_else(take_bit)
}

#[cold]
fn take_bit() -> u64 {
    let lowest_free = |living: u64| !living & living.wrapping_add(1);
    let take = |living| (living != u64::MAX).then(|| living | lowest_free(living));
    let taken = LIVING.try_update(Ordering::SeqCst, Ordering::SeqCst, take);
    let bit = taken.map_or(UNKNOWN, lowest_free);
    OWN_BIT.set(Some(bit));
    // This registers the destructor.
    let _ = LIFE.try_with(|_| ());
    bit
}

/// Tells living threads apart that have no bit. Never 0.
fn own_address() -> usize {
    OWN_BIT.with(|cell| std::ptr::from_ref(cell).addr())
}

/// Makes the calling thread no user of anything. For the library's own threads.
pub(crate) fn exempt_this_thread() {
    OWN_BIT.set(Some(0));
}

/// Who closes a session or a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Caller {
    Thread {
        bit: u64,
        address: usize,
    },
    Task(task::Id),
    /// It cannot be told from the other users.
    Unknown,
}

impl Caller {
    /// For a call that blocks its thread.
    pub(crate) fn blocking() -> Self {
        let thread = || Self::Thread { bit: own_bit() & !UNKNOWN, address: own_address() };
        task::try_id().map_or_else(thread, Self::Task)
    }

    /// For async code. Only tokio tells the tasks of one thread apart.
    pub(crate) fn in_async_code() -> Self {
        if tokio::runtime::Handle::try_current().is_ok() { Self::blocking() } else { Self::Unknown }
    }
}

/// The users of one hold.
#[derive(Debug, Default)]
pub(crate) struct Users {
    threads: AtomicU64,
    /// The address of the first thread without a bit, or 0. Its end is not seen.
    further_thread: AtomicUsize,
    first_task: OnceLock<task::Id>,
}

impl Users {
    /// Adds the caller. Call it before you read whether the hold is valid.
    #[inline]
    pub(crate) fn add_caller(&self) {
        let bit = match (own_bit(), task::try_id()) {
            (0, _) => return,
            (UNKNOWN, None) if self.add_further_thread() => return,
            (bit, None) => bit,
            (_, Some(task)) if self.first_task.get() == Some(&task) => return,
            (_, Some(task)) if self.first_task.set(task).is_ok() => return fence(Ordering::SeqCst),
            (_, Some(_)) => UNKNOWN,
        };
        self.add(bit);
    }

    /// Returns false if another thread is there.
    fn add_further_thread(&self) -> bool {
        let (own, order) = (own_address(), Ordering::SeqCst);
        if self.further_thread.load(order) == own {
            return true;
        }
        let is_first = self.further_thread.compare_exchange(0, own, order, order).is_ok();
        fence(order);
        is_first
    }

    /// Adds a user that no caller can be.
    pub(crate) fn add_unknown(&self) {
        self.add(UNKNOWN);
    }

    /// Declares that the hold protects no work.
    pub(crate) fn disregard(&self) {
        self.add(DISREGARDED);
    }

    #[inline]
    fn add(&self, bit: u64) {
        // A store at each check would take the hold from the caches of its other users.
        if self.threads.load(Ordering::Relaxed) & bit == 0 {
            self.threads.fetch_or(bit, Ordering::Relaxed);
            fence(Ordering::SeqCst);
        }
    }

    /// Call it after you have ended the hold. Then a new user either sees that end, or is seen here.
    pub(crate) fn has_other_than(&self, caller: Caller) -> bool {
        fence(Ordering::SeqCst);
        let threads = self.threads.load(Ordering::Relaxed) & LIVING.load(Ordering::SeqCst);
        let (own_bit, own_address) =
            if let Caller::Thread { bit, address } = caller { (bit, address) } else { (0, 0) };
        let has_other_thread = threads & !own_bit != 0
            || ![0, own_address].contains(&self.further_thread.load(Ordering::SeqCst));
        let has_other_task =
            self.first_task.get().is_some_and(|task| caller != Caller::Task(*task));
        threads & DISREGARDED == 0 && (has_other_thread || has_other_task)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, Barrier};
    use std::thread;

    use super::*;

    #[test]
    fn another_thread_counts_for_as_long_as_it_lives() {
        let (users, steps) = (Arc::new(Users::default()), Arc::new(Barrier::new(2)));
        users.add_caller();
        assert!(!users.has_other_than(Caller::blocking()));
        assert!(users.has_other_than(Caller::in_async_code()), "another executor hides its tasks");
        let (shared, in_step) = (Arc::clone(&users), Arc::clone(&steps));
        let worker = thread::spawn(move || {
            shared.add_caller();
            in_step.wait();
            in_step.wait();
            own_bit()
        });
        steps.wait();
        users.add_caller();
        assert!(users.has_other_than(Caller::blocking()));
        steps.wait();
        let bit = worker.join().expect("it ends");
        let other_user = users.has_other_than(Caller::blocking());
        // The thread of another test may have taken the bit since.
        assert!(!other_user || LIVING.load(Ordering::SeqCst) & bit != 0);
    }

    #[test]
    fn a_thread_that_has_found_no_bit_knows_itself() {
        let users = Users::default();
        let is_shared = || {
            OWN_BIT.set(Some(UNKNOWN));
            users.add_caller();
            users.has_other_than(Caller::blocking())
        };
        thread::scope(|scope| {
            scope.spawn(|| {
                assert!(!is_shared());
                assert!(thread::scope(|inner| inner.spawn(is_shared).join()).expect("it ends"));
                assert!(is_shared());
            });
        });
    }

    #[tokio::test]
    async fn the_tasks_of_one_thread_are_told_apart() {
        let users = Arc::new(Users::default());
        let shared = Arc::clone(&users);
        let task = tokio::spawn(async move {
            shared.add_caller();
            shared.has_other_than(Caller::in_async_code())
        });
        assert!(!task.await.expect("it ends"));
        assert!(users.has_other_than(Caller::in_async_code()));
        users.disregard();
        assert!(!users.has_other_than(Caller::in_async_code()));
    }
}
