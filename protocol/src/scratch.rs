//! Scratch space for encoding, kept for each thread.
//!
//! rkyv's own panics once the thread's locals have been destroyed. But that is when a program's globals
//! and `atexit` handlers release their locks.

extern crate std;

use core::cell::Cell;

use rkyv::ser::allocator::Arena;

std::thread_local! {
    static KEPT: Cell<Option<Arena>> = const { Cell::new(None) };
}

/// Lends `work` this thread's arena, or else a new one.
pub(crate) fn with_arena<T>(work: impl FnOnce(&mut Arena) -> T) -> T {
    let mut arena = KEPT.try_with(Cell::take).ok().flatten().unwrap_or_default();
    let done = work(&mut arena);
    arena.shrink();
    let _ = KEPT.try_with(|kept| kept.set(Some(arena)));
    done
}
