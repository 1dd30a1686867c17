//! What happens if this library panics, which is always a fault of its own: the client that it
//! worked for is broken from that moment on, and the calling program goes on.
//!
//! The hook marks the client before anything else runs, so `leasehold_remaining_ns` says 0 at once.
//! Panics of the client's thread are caught by its runtime, those of the program's by `caught`.

use std::cell::Cell;
use std::panic::{self, AssertUnwindSafe};
use std::sync::Once;

use super::error::{self, Failure};

thread_local! {
    /// The client for which this thread works; 0 for none.
    static SERVED: Cell<u64> = const { Cell::new(0) };
}

/// Notes for which client this thread works from now on.
pub(crate) fn serve(client: u64) {
    let _ = SERVED.try_with(|served| served.set(client));
}

/// Installs the hook, once. It belongs to this library's copy of Rust's standard library. `fail` gets
/// the client that was served, and what the panic said.
pub(crate) fn install_hook(fail: fn(u64, &str)) {
    static INSTALLED: Once = Once::new();
    INSTALLED.call_once(|| {
        let print = panic::take_hook();
        panic::set_hook(Box::new(move |info| {
            let served = SERVED.try_with(Cell::get).unwrap_or(0);
            fail(served, &info.to_string());
            print(info);
        }));
    });
}

/// Runs a part of this library for the calling program, and keeps a panic from it.
pub(crate) fn caught<T>(run: impl FnOnce() -> T) -> Result<T, Failure> {
    panic::catch_unwind(AssertUnwindSafe(run)).map_err(|_| Failure::of(error::LIBRARY_FAULT))
}
