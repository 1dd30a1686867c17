//! Counts heap allocations, thread by thread, for the metrics.
//!
//! A core reports those of its own thread, so counting needs no atomic operation and costs about a
//! nanosecond.

use std::alloc::{GlobalAlloc, Layout};
use std::cell::Cell;

thread_local! {
    static COUNT: Cell<u64> = const { Cell::new(0) };
}

/// An allocator that counts what it passes on to another one. New blocks count, and so do those
/// that change their size.
#[derive(Clone, Copy, Debug)]
pub struct Counting<A>(pub A);

/// Returns the number of allocations that this thread has made; 0 for ever if `Counting` is not the
/// process's allocator.
pub fn of_thread() -> u64 {
    COUNT.get()
}

#[inline]
fn count() {
    COUNT.set(COUNT.get() + 1);
}

// SAFETY: every method passes its arguments on unchanged. `count` never allocates: its thread-local
// value is a constant without a destructor.
unsafe impl<A: GlobalAlloc> GlobalAlloc for Counting<A> {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        count();
        // SAFETY: the caller keeps `alloc`'s contract.
        unsafe { self.0.alloc(layout) }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        count();
        // SAFETY: the caller keeps `alloc_zeroed`'s contract.
        unsafe { self.0.alloc_zeroed(layout) }
    }

    unsafe fn realloc(&self, block: *mut u8, layout: Layout, new_size: usize) -> *mut u8 {
        count();
        // SAFETY: the caller keeps `realloc`'s contract.
        unsafe { self.0.realloc(block, layout, new_size) }
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        // SAFETY: the caller keeps `dealloc`'s contract.
        unsafe { self.0.dealloc(block, layout) }
    }
}
