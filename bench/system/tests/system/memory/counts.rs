//! The limits that count things: of a session, of a command, of a key's queue, and of watches.

use leasehold_harness::process;
use leasehold_harness::wire::{Wire, refusal};
use leasehold_protocol::command::{Caller, Command};
use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::{Number, ShardId};
use leasehold_protocol::limits::{
    ACKS_MAX, CONNECTION_WATCHES_MAX, LEASE_CLAIMS_MAX, LOCK_DELAY_MS_MAX, OPEN_WAITS_MAX,
    PERMITS_MAX, QUEUE_LEN_MAX, WATCHES_MAX, WINDOW,
};
use leasehold_protocol::request::Request;
use leasehold_protocol::watch::{WatchFrom, WatchRequest};

use crate::memory::fill::{self, send};
use crate::memory::rig::{Rig, TTL_MS, Witness, flood, single};
use leasehold_harness::bare::{self, Lease, Patient as _};

fn answer(wire: &mut Wire, request: &Request) -> Option<ErrorCode> {
    refusal(&wire.call(request, bare::LIMIT).expect("an answer"))
}

/// The `index`th acquire of a session whose floor follows its numbers.
fn acquire(lease: Lease, index: usize, key: usize, wait_ms: u32) -> Request {
    let floor = 3 * index as u64;
    Lease { floor, ..lease }.acquire(floor + 1, &key.to_string(), wait_ms)
}

/// Checks that the request for `max` is served, and the one for `max + 1` refused with `code`.
fn check_range(wire: &mut Wire, max: u32, code: ErrorCode, request: fn(Lease, u32) -> Request) {
    let lease = bare::open_lease(wire, TTL_MS);
    assert_eq!(answer(wire, &request(lease, max + 1)), Some(code));
    assert_eq!(answer(wire, &request(lease, max)), None, "{code}");
}

#[test]
fn a_command_has_limited_numbers_permits_delays_and_acknowledgements() {
    let _alone = process::alone();
    let Some(mut rig) = Rig::start(single()) else { return };
    let (mut witness, wire) = (Witness::new(&rig), &mut rig.connect(1));
    check_range(wire, WINDOW as u32 / 3, ErrorCode::NUMBER_BEYOND_WINDOW, |lease, count| {
        lease.acquire(3 * u64::from(count) - 2, "numbers", 0)
    });
    check_range(wire, PERMITS_MAX, ErrorCode::PERMITS_OUT_OF_RANGE, |lease, limit| {
        lease.acquire_all(1, &[bare::permits("permits", 1, limit)], (0, 0))
    });
    check_range(wire, LOCK_DELAY_MS_MAX, ErrorCode::DELAY_OUT_OF_RANGE, |lease, delay_ms| {
        lease.acquire_all(1, &[bare::exclusive("delay")], (0, delay_ms))
    });
    check_range(wire, ACKS_MAX as u32, ErrorCode::TOO_MANY_ITEMS, |lease, count| {
        let caller = Caller { acks: (1..=count.into()).map(Number).collect(), ..lease.caller(302) };
        bare::command(Command::Cancel { caller, release_if_granted: true })
    });
    witness.check(&rig);
    witness.check_restart(&mut rig);
}

#[test]
fn a_session_has_limited_holds_waits_and_unread_results() {
    let _alone = process::alone();
    let Some(mut rig) = Rig::start(single()) else { return };
    let (mut witness, mut wire) = (Witness::new(&rig), rig.connect(1));
    let [holder, waiter, mut careless] = [(); 3].map(|()| bare::open_lease(&mut wire, TTL_MS));
    let holds = (0..).map(|index| acquire(holder, index, index, 0));
    assert_eq!(send(&mut wire, holds), (LEASE_CLAIMS_MAX, Some(ErrorCode::LEASE_FULL)));

    let waits = (0..OPEN_WAITS_MAX).map(|index| acquire(waiter, index, index, TTL_MS));
    assert_eq!(send(&mut rig.connect(1), waits), (OPEN_WAITS_MAX, None));
    // This frees a key of the session, but the result of the wait stays unread.
    assert_eq!(answer(&mut wire, &waiter.cancel(2)), None);
    let another = acquire(waiter, OPEN_WAITS_MAX, 0, TTL_MS);
    assert_eq!(answer(&mut wire, &another), Some(ErrorCode::WINDOW_FULL));

    // All these releases lie below the floor, and their results are never acknowledged.
    let mut releases = Vec::new();
    for index in 0..=OPEN_WAITS_MAX as u64 {
        let token = bare::grant(&mut wire, &careless, 3 * index + 1, "k").token;
        careless.floor = 3 * index + 3;
        releases.push(careless.release(careless.floor, "k", token));
        wire.send_patiently(&releases[index as usize]);
    }
    assert_eq!(answer(&mut wire, &releases[0]), Some(ErrorCode::NUMBER_BELOW_FLOOR));
    assert_eq!(answer(&mut wire, &releases[1]), None, "only the lowest is forgotten");
    witness.check(&rig);
    witness.check_restart(&mut rig);
}

/// By default, the state is full before the queue.
#[test]
fn a_key_has_a_limited_queue() {
    let _alone = process::alone();
    let Some(mut rig) = Rig::start(single().flag("state-max-mib", 160)) else { return };
    let (mut witness, mut wire) = (Witness::new(&rig), rig.connect(1));
    let [holder, late] = [(); 2].map(|()| bare::open_lease(&mut wire, TTL_MS));
    let token = bare::grant(&mut wire, &holder, 1, "k").token;
    fill::queue(|| rig.connect(1), "k", TTL_MS);
    let both = late.acquire_all(1, &["j", "k"].map(bare::exclusive), (TTL_MS, 0));
    for acquire in [&late.acquire(1, "k", TTL_MS), &both] {
        assert_eq!(answer(&mut wire, acquire), Some(ErrorCode::QUEUE_FULL));
    }
    witness.check(&rig);
    assert_eq!(answer(&mut wire, &holder.release(3, "k", token)), None);
    assert_eq!(answer(&mut wire, &both), None);
    witness.check_restart(&mut rig);
    assert_eq!(bare::key(&mut rig.connect(1), "k").waiters_total as usize, QUEUE_LEN_MAX);
}

#[test]
fn a_connection_and_a_shard_have_limited_watches() {
    let _alone = process::alone();
    let Some(mut rig) = Rig::start(single()) else { return };
    let mut witness = Witness::new(&rig);
    let (shard, key, from) = (ShardId(0), b"witness/".to_vec(), WatchFrom::Now);
    let watch = Request::Watch(WatchRequest { shard, prefix: true, key, from });
    let mut watchers = [(); WATCHES_MAX / CONNECTION_WATCHES_MAX].map(|()| rig.connect(1));
    for wire in &mut watchers {
        assert_eq!(flood(wire, &watch, CONNECTION_WATCHES_MAX + 1), [ErrorCode::WATCHES_FULL]);
    }
    assert_eq!(answer(&mut rig.connect(1), &watch), Some(ErrorCode::WATCHES_FULL));
    witness.check(&rig);
    witness.check_restart(&mut rig);
}
