//! The lanes between the two cores of a node, while one of them stands still. The shard is on core 0.

use std::{fs, io, ptr};

use leasehold_harness::process;
use leasehold_harness::wire::Wire;
use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::ShardId;
use leasehold_protocol::limits::{CLIENT_BODY_MAX, RENEW_BATCH_MAX};
use leasehold_protocol::outcome::Outcome;
use leasehold_protocol::reply::Reply;
use leasehold_protocol::request::{Freshness, Request};
use leasehold_protocol::watch::{WatchEndReason, WatchFrom, WatchRequest};

use crate::memory::rig::{Rig, TTL_MS, Witness, flood, flood_until_busy, receive, single};
use crate::memory::{crowds, fill};
use leasehold_harness::bare;

/// Requests that fit into a lane.
const LANE_LEN: usize = 16_384;

/// The thread of a core, which does not run until this is dropped. A signal would stop all threads.
struct Frozen(libc::pid_t);

#[expect(unsafe_code, reason = "rustix has no ptrace")]
impl Frozen {
    fn core(rig: &Rig, core: usize) -> Self {
        let (thread, null) = (thread_of(rig, core), ptr::null_mut::<libc::c_void>());
        // SAFETY: none of these calls is given any memory.
        let has_stopped = unsafe {
            libc::ptrace(libc::PTRACE_SEIZE, thread, null, null) == 0
                && libc::ptrace(libc::PTRACE_INTERRUPT, thread, null, null) == 0
                && libc::waitpid(thread, ptr::null_mut(), libc::__WALL) == thread
        };
        assert!(has_stopped, "core {core}: {}", io::Error::last_os_error());
        Self(thread)
    }
}

#[expect(unsafe_code, reason = "rustix has no ptrace")]
impl Drop for Frozen {
    fn drop(&mut self) {
        let null = ptr::null_mut::<libc::c_void>();
        // SAFETY: neither call is given any memory.
        unsafe {
            if libc::ptrace(libc::PTRACE_DETACH, self.0, null, null) != 0 {
                // The node was killed, and cannot end before its tracer has noticed.
                libc::waitpid(self.0, ptr::null_mut(), libc::__WALL);
            }
        }
    }
}

/// The threads that a core starts inherit its name, but are listed after it.
fn thread_of(rig: &Rig, core: usize) -> libc::pid_t {
    let thread = rig.threads(1).find(|thread| {
        let name = fs::read_to_string(thread.join("comm"));
        name.is_ok_and(|name| name.starts_with(&format!("core-{core}")))
    });
    let id = thread.and_then(|thread| thread.file_name()?.to_str()?.parse().ok());
    id.expect("a thread for each core")
}

/// Returns a connection to core 0 and one to core 1. The cores get new connections in turn.
fn connect_to_both(rig: &Rig) -> [Wire; 2] {
    let mut wires = [(); 2].map(|()| rig.connect(1));
    let frozen = Frozen::core(rig, 1);
    bare::until("core 0 answers", || {
        wires.reverse();
        wires[0].call(&Request::Ping, 10 * process::POLL).is_ok()
    });
    drop(frozen);
    wires
}

#[test]
fn a_full_lane_leaves_room_for_renewals_and_releases() {
    let _alone = process::alone();
    let Some(mut rig) = Rig::start(single().flag("cores", 2)) else { return };
    let mut witness = Witness::new(&rig);
    let [[_, mut wire], [_, mut first], [_, mut second]] = [(); 3].map(|()| connect_to_both(&rig));
    let read = bare::get("any", Freshness::Linearizable);

    let frozen = Frozen::core(&rig, 0);
    assert_eq!(flood(&mut first, &read, LANE_LEN / 2), []);
    assert_eq!(flood(&mut second, &read, LANE_LEN / 2 + 1).pop(), Some(ErrorCode::BUSY));
    witness.check_on(&mut wire, || drop(frozen));
    witness.check_restart(&mut rig);
}

#[test]
fn requests_for_a_core_that_stands_still_take_limited_memory() {
    let _alone = process::alone();
    let Some(mut rig) = Rig::start(single().flag("cores", 2)) else { return };
    let mut witness = Witness::new(&rig);
    let [[_, mut wire], [_, mut writer], [_, mut renewer]] =
        [(); 3].map(|()| connect_to_both(&rig));
    let lease = bare::open_lease(&mut wire, TTL_MS);
    let command = fill::values(lease, 0).swap_remove(0);
    let renewal = bare::renewal(&vec![lease; RENEW_BATCH_MAX]);
    let long_key = "k".repeat(CLIENT_BODY_MAX / 2);
    let from = WatchFrom::Page { cursor: Vec::new(), after: long_key.clone().into() };
    let watch = WatchRequest { shard: ShardId(0), prefix: true, key: Vec::new(), from };

    let frozen = Frozen::core(&rig, 0);
    flood_until_busy(&mut writer, &command);
    // Its commands still wait.
    drop(writer);
    assert_eq!(flood(&mut wire, &Request::Watch(watch), 1), [ErrorCode::KEY_TOO_LONG]);
    assert_eq!(flood(&mut wire, &bare::list(&long_key), 1), [ErrorCode::BUSY]);
    assert_eq!(flood(&mut renewer, &renewal, 1), [], "long renewals have a reserve");
    flood_until_busy(&mut renewer, &renewal);
    witness.check_on(&mut wire, || drop(frozen));
    assert!(matches!(bare::outcome(&mut wire, &command), Outcome::Granted(_)));
    witness.check_restart(&mut rig);
}

#[test]
fn replies_for_a_core_that_stands_still_take_limited_memory() {
    // More than the node's memory.
    const PAGES: usize = 600;
    let _alone = process::alone();
    let Some(mut rig) = Rig::start(single().flag("cores", 2)) else { return };
    let mut witness = Witness::new(&rig);
    crowds::fill_a_page(&rig);
    for (what, page) in crowds::requests_for_a_page() {
        let [[mut near, mut far], [_, mut pages]] = [(); 2].map(|()| connect_to_both(&rig));
        let lease = bare::open_lease(&mut near, TTL_MS);
        let shard = Frozen::core(&rig, 0);
        assert_eq!(flood(&mut pages, &page, PAGES), []);
        flood(&mut far, &lease.acquire(1, what, 0), 1);
        witness.check_on(&mut far, || {
            let _clients = Frozen::core(&rig, 1);
            drop(shard);
            bare::until("core 0 has all requests", || bare::key(&mut near, what).holders_total > 0);
            // They are answered in order, so this one comes last.
            near.call(&page, bare::LIMIT).expect("the node still runs");
        });
        rig.check_nodes(what);
        if let Request::List(_) = page {
            crowds::assert_served_or_busy(&mut pages, PAGES);
        } else {
            while !is_too_slow(&receive(&mut pages).1) {}
        }
        let reply = far.call(&page, bare::LIMIT).expect("an answer");
        assert!(matches!(reply, Reply::Keys(_) | Reply::WatchState(_)), "{reply:?}");
    }
    witness.check_restart(&mut rig);
}

fn is_too_slow(reply: &Reply) -> bool {
    matches!(reply, Reply::WatchEnd(end) if end.reason == WatchEndReason::TooSlow)
}
