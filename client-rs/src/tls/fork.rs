//! Makes `fork` wait while another thread is inside the TLS provider.
//!
//! AWS-LC holds a mutex of the thread while it draws random numbers, and takes the mutexes of all threads when
//! the process exits. A child that had inherited a locked one would never end.

use std::cell::Cell;
use std::mem::ManuallyDrop;
use std::sync::{Once, PoisonError, RwLock, RwLockWriteGuard};

/// Threads inside the provider read it, and a thread that forks writes it.
static GATE: RwLock<()> = RwLock::new(());

type Closed = ManuallyDrop<RwLockWriteGuard<'static, ()>>;

thread_local! {
    /// Has no destructor, so a thread can fork while it ends.
    static CLOSED: Cell<Option<Closed>> = const { Cell::new(None) };
}

/// Runs `work`, which must neither wait for anything nor call this function.
pub(super) fn without_fork<T>(work: impl FnOnce() -> T) -> T {
    static REGISTERED: Once = Once::new();
    REGISTERED.call_once(register);
    let _inside = GATE.read().unwrap_or_else(PoisonError::into_inner);
    work()
}

#[allow(unsafe_code, reason = "the standard library has no handlers for `fork`")]
fn register() {
    // SAFETY: the handlers take no arguments and do not unwind. If there is no memory for them, `fork` does
    // not wait, as without this call.
    unsafe { libc::pthread_atfork(Some(close), Some(open), Some(open)) };
}

extern "C" fn close() {
    CLOSED.set(Some(ManuallyDrop::new(GATE.write().unwrap_or_else(PoisonError::into_inner))));
}

extern "C" fn open() {
    drop(CLOSED.take().map(ManuallyDrop::into_inner));
}
