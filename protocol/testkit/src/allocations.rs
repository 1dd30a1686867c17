//! Counts heap allocations, for tests and measurements.
//!
//! All counts stay 0 unless [`Counting`] is the program's global allocator.

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;
use std::sync::atomic::{AtomicU64, Ordering};

/// Allocations after which a thread adds its count to the total.
const STEP: u64 = 64;

static TOTAL: AtomicU64 = AtomicU64::new(0);

thread_local! {
    static BLOCKS: Cell<u64> = const { Cell::new(0) };
    static FOOTPRINT: Cell<usize> = const { Cell::new(0) };
    static LIVE: Cell<isize> = const { Cell::new(0) };
    static PEAK: Cell<isize> = const { Cell::new(0) };
    static LARGEST: Cell<usize> = const { Cell::new(0) };
}

/// The system's allocator, counted. A resized block counts as a new block that replaces the old.
#[derive(Clone, Copy, Debug)]
pub struct Counting;

/// Returns the number of allocations of this process, short by fewer than 64 per thread.
pub fn total() -> u64 {
    TOTAL.load(Ordering::Relaxed)
}

/// Returns the number of allocations of this thread.
pub fn of_thread() -> u64 {
    BLOCKS.get()
}

/// Returns the bytes that this thread has allocated less those it has freed, with the allocator's
/// overhead. The count wraps around.
pub fn footprint() -> usize {
    FOOTPRINT.get()
}

/// Memory that an action allocated.
#[derive(Clone, Copy, Debug)]
pub struct Taken {
    /// Largest number of bytes allocated at a time, beyond those allocated before.
    pub peak: usize,
    /// The largest single allocation.
    pub largest: usize,
}

/// Runs `action` on this thread and returns its result and the memory that it took.
pub fn taken_by<T>(action: impl FnOnce() -> T) -> (T, Taken) {
    drop(std::hint::black_box(Box::new(0_u8)));
    assert!(LARGEST.get() > 0, "`Counting` is not the global allocator");
    let before = LIVE.get();
    PEAK.set(before);
    LARGEST.set(0);
    let result = action();
    let peak = usize::try_from(PEAK.get() - before).expect("a peak is not below its start");
    (result, Taken { peak, largest: LARGEST.get() })
}

/// What the usual allocators take for a block: a header, and multiples of 16 bytes.
const fn with_overhead(size: usize) -> usize {
    (size + 8).next_multiple_of(16)
}

fn allocated(size: usize) {
    BLOCKS.set(BLOCKS.get() + 1);
    if BLOCKS.get().is_multiple_of(STEP) {
        TOTAL.fetch_add(STEP, Ordering::Relaxed);
    }
    FOOTPRINT.set(FOOTPRINT.get().wrapping_add(with_overhead(size)));
    LIVE.set(LIVE.get() + size as isize);
    PEAK.set(PEAK.get().max(LIVE.get()));
    LARGEST.set(LARGEST.get().max(size));
}

fn freed(size: usize) {
    FOOTPRINT.set(FOOTPRINT.get().wrapping_sub(with_overhead(size)));
    LIVE.set(LIVE.get() - size as isize);
}

// SAFETY: every method passes its arguments on to `System` unchanged. Counting never allocates: the
// thread-local values are constants without destructors.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        allocated(layout.size());
        // SAFETY: the caller keeps `alloc`'s contract.
        unsafe { System.alloc(layout) }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        allocated(layout.size());
        // SAFETY: the caller keeps `alloc_zeroed`'s contract.
        unsafe { System.alloc_zeroed(layout) }
    }

    unsafe fn realloc(&self, block: *mut u8, layout: Layout, new_size: usize) -> *mut u8 {
        allocated(new_size);
        freed(layout.size());
        // SAFETY: the caller keeps `realloc`'s contract.
        unsafe { System.realloc(block, layout, new_size) }
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        freed(layout.size());
        // SAFETY: the caller keeps `dealloc`'s contract.
        unsafe { System.dealloc(block, layout) }
    }
}
