//! Keeps panics of the calling program out of the client.

use std::panic::{AssertUnwindSafe, catch_unwind};

/// Runs code that may call the program's own: wakers, and subscribers of the log. If that panics,
/// the client continues.
pub(crate) fn shielded(code: impl FnOnce()) {
    let _ = catch_unwind(AssertUnwindSafe(code));
}
