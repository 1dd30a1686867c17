//! Keeps the cores from waiting for fresh memory.
//!
//! The first use of a huge page makes the kernel clear it. That takes milliseconds where the host of a
//! virtual machine must supply the page first. So a thread of its own touches each page before the
//! allocator reaches it, and freed memory stays in the process until the node is idle or short of memory.
//!
//! Turning transparent huge pages off would cut the worst latency by a third, but throughput by 4 to 17 %. The
//! allocator is mimalloc, which gave 3 to 8 % more throughput than the C library's.

#![expect(clippy::disallowed_methods, reason = "its thread is outside the simulation")]

use std::alloc::{GlobalAlloc, Layout};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread::Thread;
use std::time::{Duration, Instant};

use libmimalloc_sys::{mi_collect, mi_option_purge_delay, mi_option_set_default};
use mimalloc::MiMalloc;

/// The length of a huge page on x86-64. Elsewhere it is merely the unit in which memory is prepared.
const PAGE_LEN: usize = 2 << 20;
/// mimalloc advances by up to 4 MiB at a time.
const PAGES_AHEAD: usize = 2;
/// Pages that are this many apart, 2 GiB, share a place in `REACHED`. They are then prepared too often,
/// which does no harm.
const PLACES: usize = 1024;
/// mimalloc returns memory by itself only after this many milliseconds. With "never" it would ignore our
/// requests too.
const A_DAY_MS: libc::c_long = 24 * 3_600 * 1_000;
const CHECK_EVERY: Duration = Duration::from_secs(1);
/// Few requests meet a fresh page at this rate. Processor time is no measure, because a node may poll.
const IDLE_COMMANDS_MAX: u64 = 100;
/// A node is idle after it has applied at most that many commands between any two checks for this long.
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

/// Starts the thread, for a heap that may use `memory_max` bytes. Call it before the cores start.
/// `commands` returns how many the node has applied.
pub(crate) fn start(memory_max: u64, commands: impl Fn() -> u64 + Send + 'static) {
    // SAFETY: the option is an integer, and no other thread sets options.
    unsafe { mi_option_set_default(mi_option_purge_delay, A_DAY_MS) };
    let keeper = crate::threads::spawn("heap", move || keep(memory_max, commands));
    KEEPER.get_or_init(|| keeper.thread().clone());
}

fn keep(memory_max: u64, commands: impl Fn() -> u64) {
    let mut prepared = [0; PLACES];
    let mut activity = Activity { checked: (Instant::now(), 0), busy_at: Instant::now() };
    loop {
        std::thread::park_timeout(CHECK_EVERY);
        let (is_idle, is_short) =
            (activity.is_idle(Instant::now(), commands()), resident_bytes() > memory_max / 2);
        if is_idle || is_short {
            // SAFETY: any thread may call this at any time.
            unsafe { mi_collect(true) };
        }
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

/// Follows the number of applied commands.
struct Activity {
    checked: (Instant, u64),
    busy_at: Instant,
}

impl Activity {
    fn is_idle(&mut self, now: Instant, commands: u64) -> bool {
        if commands - self.checked.1 > IDLE_COMMANDS_MAX {
            self.busy_at = now;
        }
        if now - self.checked.0 >= CHECK_EVERY {
            self.checked = (now, commands);
        }
        now - self.busy_at >= IDLE_AFTER
    }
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
        start(u64::MAX, || 0);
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
        let (mut activity, mut used) = (Activity { checked: (began, 0), busy_at: began }, 0);
        let idle_seconds = (1..=24).filter(|second| {
            used += if *second == 13 { 300 } else { 20 };
            activity.is_idle(began + Duration::from_secs(*second), used)
        });
        assert_eq!(idle_seconds.collect::<Vec<_>>(), [10, 11, 12, 23, 24]);
    }
}
