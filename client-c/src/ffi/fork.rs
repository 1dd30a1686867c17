//! What `fork` does to this library. A child has none of the parent's threads, so it must not use
//! the parent's objects. So the forks are counted, and the table of handles compares that
//! number.
//!
//! The parent's objects stay in the child's memory and are never dropped there: that would end
//! connections which the parent still uses.

use std::sync::atomic::{AtomicU32, Ordering};

static FORKS: AtomicU32 = AtomicU32::new(0);

/// How many forks lie between this process and the one that loaded the library.
pub(crate) fn depth() -> u32 {
    FORKS.load(Ordering::Relaxed)
}

/// Call it in each new child.
pub(super) fn count() {
    FORKS.fetch_add(1, Ordering::Relaxed);
}
