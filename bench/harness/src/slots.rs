//! Limits how many tests of one program run real clusters at the same time.

use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};

/// Number of clusters that run side by side. Their `io_uring` rings must fit into the usual limit
/// of 8 MiB of locked memory, which all processes of a user share.
const SLOTS: usize = 3;

static FREE: Mutex<usize> = Mutex::new(SLOTS);
static FREED: Condvar = Condvar::new();

/// A test's share of the machine, returned on drop.
#[derive(Debug)]
#[must_use]
pub struct Slots(usize);

/// Waits until the calling test may run beside a few others.
pub fn beside_others() -> Slots {
    take(1)
}

/// Waits until the calling test has the machine to itself: it causes a heavy load, or depends on
/// short delays. Other tests may overtake it, so that no slot stays empty meanwhile.
pub fn alone() -> Slots {
    take(SLOTS)
}

fn take(count: usize) -> Slots {
    let free = FREED.wait_while(lock(&FREE), |free| *free < count);
    *free.unwrap_or_else(PoisonError::into_inner) -= count;
    Slots(count)
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Drop for Slots {
    fn drop(&mut self) {
        *lock(&FREE) += self.0;
        FREED.notify_all();
    }
}
