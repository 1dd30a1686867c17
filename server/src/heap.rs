//! Keeps the cores from waiting for fresh memory.
//!
//! The first use of a huge page makes the kernel clear it. That takes milliseconds where the host of a
//! virtual machine must supply the page first. So a thread of its own touches each page before the
//! allocator reaches it, and freed memory stays in the process until the node is idle or short of memory.

#![expect(clippy::disallowed_methods, reason = "its thread is outside the simulation")]

use std::alloc::{GlobalAlloc, Layout};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread::Thread;
use std::time::{Duration, Instant};

use libmimalloc_sys::{mi_collect, mi_option_set_default, mi_option_t};
use mimalloc::MiMalloc;
use rustix::time::{ClockId, clock_gettime};

/// The length of a huge page on x86-64. Elsewhere it is merely the unit in which memory is prepared.
const PAGE_LEN: usize = 2 << 20;
/// mimalloc advances by up to 4 MiB at a time.
const PAGES_AHEAD: usize = 2;
/// Pages that are this many apart, 2 GiB, share a place in `REACHED`. They are then prepared too often,
/// which does no harm.
const PLACES: usize = 1024;
/// mimalloc's `purge_delay`, for which its crate has no constant.
const PURGE_DELAY: mi_option_t = 15;
/// mimalloc returns memory by itself only after this many milliseconds. With "never" it would ignore our
/// requests too.
const A_DAY_MS: libc::c_long = 24 * 3_600 * 1_000;
const CHECK_EVERY: Duration = Duration::from_secs(1);
/// A node is idle after it has used less than a twentieth of a processor for this long.
const IDLE_AFTER: Duration = Duration::from_secs(10);

/// The numbers of the pages that allocations have reached.
static REACHED: [AtomicUsize; PLACES] = [const { AtomicUsize::new(0) }; PLACES];
static KEEPER: OnceLock<Thread> = OnceLock::new();

/// The node's allocator: mimalloc, because most allocations of a request are small and freed on the same
/// core within a millisecond.
#[derive(Clone, Copy, Debug)]
pub struct Heap;

#[inline]
fn reached(block: *mut u8, len: usize) -> *mut u8 {
    let page = (block.addr() + len) / PAGE_LEN;
    let place = &REACHED[page % PLACES];
    if place.load(Ordering::Relaxed) != page && !block.is_null() {
        place.store(page, Ordering::Relaxed);
        KEEPER.get().inspect(|keeper| keeper.unpark());
    }
    block
}

// SAFETY: every method passes its arguments and its result on unchanged, and `reached` never allocates.
unsafe impl GlobalAlloc for Heap {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller keeps `alloc`'s contract.
        reached(unsafe { MiMalloc.alloc(layout) }, layout.size())
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller keeps `alloc_zeroed`'s contract.
        reached(unsafe { MiMalloc.alloc_zeroed(layout) }, layout.size())
    }

    #[inline]
    unsafe fn realloc(&self, block: *mut u8, layout: Layout, new_size: usize) -> *mut u8 {
        // SAFETY: the caller keeps `realloc`'s contract.
        reached(unsafe { MiMalloc.realloc(block, layout, new_size) }, new_size)
    }

    #[inline]
    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        // SAFETY: the caller keeps `dealloc`'s contract.
        unsafe { MiMalloc.dealloc(block, layout) }
    }
}

/// Starts the thread, for a process that may use `memory_max` bytes. Call it before the cores start.
pub(crate) fn start(memory_max: u64) {
    // SAFETY: the option is an integer, and no other thread sets options.
    unsafe { mi_option_set_default(PURGE_DELAY, A_DAY_MS) };
    let keeper = crate::threads::spawn("heap", move || keep(memory_max));
    KEEPER.get_or_init(|| keeper.thread().clone());
}

fn keep(memory_max: u64) {
    let mut prepared = [0; PLACES];
    let (mut activity, mut has_kept) = (Activity::new(), false);
    loop {
        std::thread::park_timeout(CHECK_EVERY);
        let (is_idle, is_short) =
            (activity.is_idle(Instant::now(), processor_time()), resident_bytes() > memory_max / 2);
        if is_idle || is_short {
            // SAFETY: any thread may call this at any time.
            unsafe { mi_collect(true) };
        }
        if is_idle && has_kept {
            // What was returned is fresh again.
            for place in &REACHED {
                place.store(0, Ordering::Relaxed);
            }
            prepared.fill(0);
        }
        has_kept = !is_idle;
        for (place, prepared) in REACHED.iter().zip(&mut prepared).filter(|_| !is_short) {
            let page = place.load(Ordering::Relaxed);
            if std::mem::replace(prepared, page) != page {
                prepare(page);
            }
        }
    }
}

/// Makes a page and the next ones resident, because the allocator fills its areas upwards. This needs
/// Linux 5.14, and fails without harm on older ones and at the end of an area.
fn prepare(page: usize) {
    let start = std::ptr::without_provenance_mut(page * PAGE_LEN);
    // SAFETY: the call changes no byte and no mapping, whatever lies at these addresses.
    unsafe { libc::madvise(start, (1 + PAGES_AHEAD) * PAGE_LEN, libc::MADV_POPULATE_WRITE) };
}

/// Returns the memory of this process without mapped files.
fn resident_bytes() -> u64 {
    let text = std::fs::read_to_string("/proc/self/statm").unwrap_or_default();
    let field = |index| text.split(' ').nth(index).and_then(|pages| pages.parse::<u64>().ok());
    let pages = field(1).zip(field(2)).map_or(0, |(all, shared)| all.saturating_sub(shared));
    pages * crate::rt::page::page_len() as u64
}

/// Follows the processor time of this process.
struct Activity {
    checked: (Instant, Duration),
    busy_at: Instant,
}

impl Activity {
    fn new() -> Self {
        Self { checked: (Instant::now(), processor_time()), busy_at: Instant::now() }
    }

    fn is_idle(&mut self, now: Instant, used: Duration) -> bool {
        let passed = now - self.checked.0;
        if 20 * used.saturating_sub(self.checked.1) > passed.max(CHECK_EVERY) {
            self.busy_at = now;
        }
        if passed >= CHECK_EVERY {
            self.checked = (now, used);
        }
        now - self.busy_at >= IDLE_AFTER
    }
}

fn processor_time() -> Duration {
    clock_gettime(ClockId::ProcessCPUTime).try_into().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_resident(page: usize) -> bool {
        let mut flags = [0; PAGE_LEN / 4096];
        let start = std::ptr::without_provenance_mut(page * PAGE_LEN);
        // SAFETY: there is a flag for each page of the range.
        let failed = unsafe { libc::mincore(start, PAGE_LEN, flags.as_mut_ptr()) } != 0;
        !failed && flags[0] & 1 == 1
    }

    /// No other test uses this allocator.
    #[test]
    fn memory_is_resident_before_the_allocator_reaches_it() {
        // SAFETY: the option is an integer.
        let default_ms = unsafe { libmimalloc_sys::mi_option_get(PURGE_DELAY) };
        assert_eq!(default_ms, 1_000, "mimalloc's options have changed their order");
        start(u64::MAX);
        for _ in 0..4 {
            // SAFETY: the layout is not empty. The blocks are never used or freed.
            let page = || unsafe { Heap.alloc(Layout::new::<[u8; 1024]>()) }.addr() / PAGE_LEN;
            let (reached, deadline) = (page(), Instant::now() + Duration::from_mins(1));
            while !is_resident(reached + PAGES_AHEAD) {
                assert!(Instant::now() < deadline, "nothing is prepared beyond page {reached}");
                std::thread::sleep(Duration::from_millis(1));
            }
            while page() == reached {}
        }
    }

    #[test]
    fn a_node_is_idle_only_after_ten_quiet_seconds() {
        let began = Instant::now();
        let (mut activity, mut used) =
            (Activity { checked: (began, Duration::ZERO), busy_at: began }, Duration::ZERO);
        let idle_seconds = (1..=24).filter(|second| {
            used += Duration::from_millis(if *second == 13 { 300 } else { 20 });
            activity.is_idle(began + Duration::from_secs(*second), used)
        });
        assert_eq!(idle_seconds.collect::<Vec<_>>(), [10, 11, 12, 23, 24]);
    }
}
