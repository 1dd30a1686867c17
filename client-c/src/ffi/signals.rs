//! Signals are the program's, so none may be delivered to a thread of this library.

use std::{mem, ptr};

/// Runs `start` with all signals blocked. A thread that it starts inherits that.
pub(crate) fn blocked<T>(start: impl FnOnce() -> T) -> T {
    // SAFETY: both sets are valid and on this stack; `sigfillset` initialises the first one,
    // `pthread_sigmask` the second.
    let mask = unsafe {
        let (mut all, mut before) = (mem::zeroed(), mem::zeroed());
        libc::sigfillset(&raw mut all);
        libc::pthread_sigmask(libc::SIG_SETMASK, &raw const all, &raw mut before);
        before
    };
    let started = start();
    // SAFETY: the mask is what the call above returned.
    unsafe { libc::pthread_sigmask(libc::SIG_SETMASK, &raw const mask, ptr::null_mut()) };
    started
}
