//! The calls of a hot loop allocate nothing and make no system call. The engine's own tests show that
//! they need no lock.

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;
use std::pin::pin;
use std::task::{Context, Waker};
use std::time::Duration;

use leasehold::watch::{WatchFrom, WatchTarget};
use leasehold::{Client, HoldState};
use leasehold_fake::TestServer;
use leasehold_harness::deny::count_system_calls;

use crate::executors::spin_on;

thread_local! {
    static ALLOCATIONS: Cell<u64> = const { Cell::new(0) };
}

struct Counting;

// SAFETY: it passes each call on to the system's allocator.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        ALLOCATIONS.set(ALLOCATIONS.get() + 1);
        // SAFETY: the caller's contract is the same.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, memory: *mut u8, layout: Layout) {
        // SAFETY: the caller's contract is the same.
        unsafe { System.dealloc(memory, layout) }
    }
}

#[global_allocator]
static ALLOCATOR: Counting = Counting;

#[test]
fn the_calls_of_a_hot_loop_allocate_nothing_and_make_no_system_call() {
    let (server, long) = (TestServer::start(), Duration::from_mins(10));
    let client = spin_on(Client::connect(&server.endpoint())).expect("connected");
    let request = client.session(long).expect("in range").lock("k").progress_timeout(long);
    let guard = spin_on(request).expect("free");
    let mut watch = client.watch(WatchTarget::key("other"), WatchFrom::State).expect("accepted");
    spin_on(watch.next()).expect("an item").expect("the state");
    let mut has_news =
        move || pin!(watch.next()).poll(&mut Context::from_waker(Waker::noop())).is_ready();
    assert!(!guard.is_wanted() && !has_news() && ALLOCATIONS.get() > 0);
    // With no news, nothing signals the watch.
    server.mute(true);

    let (turns, system_calls) = count_system_calls(move || {
        let before = ALLOCATIONS.get();
        let turn = |_: &u32| {
            guard.progress();
            let is_held = guard.state() == HoldState::Held && !guard.remaining().is_zero();
            is_held && !guard.is_wanted() && !has_news() && ALLOCATIONS.get() == before
        };
        (0..10_000).take_while(turn).count()
    });
    assert_eq!((turns, system_calls), (10_000, 0));
}
