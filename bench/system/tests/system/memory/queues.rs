//! The queues in which requests wait for other nodes. Each test freezes those nodes, fills one queue, and
//! sends a renewal and a release after it.

use leasehold_harness::cluster::Spec;
use leasehold_harness::process;
use leasehold_harness::wire::{Wire, refusal};
use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::limits::{IN_FLIGHT_MAX, KEY_LEN_MAX};
use leasehold_protocol::request::{Freshness, Request, StatusRequest};

use crate::memory::rig::{Rig, TTL_MS, Witness, flood, flood_until_busy, flush, receive};
use crate::memory::{crowds, fill};
use leasehold_harness::bare;

/// Reads that may wait at a leader.
const READS_MAX: usize = 49_152;
/// Ordinary requests that a core may have forwarded to one node.
const FORWARDED_MAX: usize = 3_072;

/// Nodes that do not give up on each other while some are frozen.
fn patient() -> Spec {
    Spec::default().flag("election-min-ms", 2_400).flag("election-max-ms", 2_500)
}

/// Returns how many pings the node answers between the next reply and the one after it.
fn pings_between_replies(wire: &mut Wire) -> usize {
    assert_eq!(refusal(&receive(wire).1), None);
    std::iter::repeat_with(|| flush(wire)).take_while(Vec::is_empty).count()
}

#[test]
fn reads_wait_in_limited_numbers_and_are_answered_in_short_turns() {
    const EACH: usize = IN_FLIGHT_MAX / 2;
    let _alone = process::alone();
    let Some(mut rig) = Rig::start(patient()) else { return };
    let (mut witness, leader) = (Witness::new(&rig), rig.leader());
    let [mut wire, mut observer] = [(); 2].map(|()| rig.connect(leader));
    let mut crowd = [(); READS_MAX / EACH].map(|()| rig.connect(leader));
    let read = bare::get("any", Freshness::Linearizable);

    let followers = rig.followers();
    rig.freeze(&followers);
    // Most of the crowd's reads lie between the observer's two.
    let last = crowd.len() - 1;
    for (index, reader) in crowd.iter_mut().enumerate() {
        let observed = usize::from(index == 1 || index == last);
        assert_eq!(flood(&mut observer, &read, observed), []);
        assert_eq!(flood(reader, &read, EACH - observed), []);
    }
    assert_eq!(flood(&mut wire, &read, 1), [ErrorCode::BUSY]);
    witness.check_on(&mut wire, || {
        rig.thaw(&followers);
        let turns = pings_between_replies(&mut observer);
        println!("{turns} pings were answered between the reads");
        assert!(turns > 1, "the reads kept the core from its other work");
    });
    witness.check_restart(&mut rig);
}

#[test]
fn commands_that_wait_for_the_log_leave_room_for_releases() {
    let _alone = process::alone();
    let Some(mut rig) = Rig::start(patient()) else { return };
    let (mut witness, leader) = (Witness::new(&rig), rig.leader());
    let [mut wire, mut writer] = [(); 2].map(|()| rig.connect(leader));
    let lease = bare::open_lease(&mut writer, TTL_MS);
    let long = fill::values(lease, 0).swap_remove(0);

    let followers = rig.followers();
    rig.freeze(&followers);
    flood_until_busy(&mut writer, &long);
    // Shorter commands take the remaining bytes, until not even a release would fit.
    flood_until_busy(&mut writer, &lease.acquire(4, &"k".repeat(KEY_LEN_MAX), 0));
    flood_until_busy(&mut writer, &lease.acquire(7, "k", 0));
    witness.check_on(&mut wire, || rig.thaw(&followers));
    witness.check_restart(&mut rig);
}

/// The connection from the leader has no room for all the replies either.
#[test]
fn forwarded_reads_and_their_replies_leave_room_for_renewals_and_releases() {
    const PAGES: usize = 100;
    let _alone = process::alone();
    // With five nodes, a leader can lack a majority while it still talks to a follower.
    let Some(mut rig) = Rig::start(Spec { nodes: 5, ..patient() }) else { return };
    let (mut witness, mut others) = (Witness::new(&rig), rig.followers());
    let follower = others.pop().expect("four followers");
    crowds::fill_a_page(&rig);
    let [mut wire, mut reader, mut pages, mut operator] = [(); 4].map(|()| rig.connect(follower));
    let mut readers = [(); 8].map(|()| rig.connect(follower));
    // The follower connects to the leader.
    bare::key(&mut wire, "any");

    rig.freeze(&others);
    assert_eq!(flood(&mut pages, &bare::list("page/"), PAGES), []);
    let read = bare::get("any", Freshness::Linearizable);
    let admitted = |wire: &mut Wire, count: usize| count - flood(wire, &read, count).len();
    let first = admitted(&mut reader, FORWARDED_MAX);
    assert_eq!(first, ((FORWARDED_MAX - PAGES) * 2).div_ceil(3), "two thirds of the free places");
    let rest: usize = readers.iter_mut().map(|wire| admitted(wire, FORWARDED_MAX / 3)).sum();
    assert_eq!(PAGES + first + rest, FORWARDED_MAX, "other connections get the rest");
    let status = Request::Status(StatusRequest { timeout_ms: 0 });
    assert_eq!(flood(&mut operator, &status, FORWARDED_MAX / 3).pop(), Some(ErrorCode::BUSY));
    witness.check_on(&mut wire, || rig.thaw(&others));
    for _ in 0..first {
        assert_eq!(refusal(&receive(&mut reader).1), None);
    }
    crowds::assert_served_or_busy(&mut pages, PAGES);
    witness.check_restart(&mut rig);
}
