//! Helpers of the lock recipes: they receive the answers of one connection and check each of them.

use std::collections::{BTreeMap, BTreeSet};

use leasehold_harness::clock::Deadline;
use leasehold_harness::cluster::PATIENCE;
use leasehold_harness::wire::Wire;
use leasehold_protocol::ids::RequestId;
use leasehold_protocol::outcome::{Grant, Outcome};
use leasehold_protocol::reply::{KeyInfo, Reply};
use leasehold_protocol::request::{Freshness, Request};

pub(crate) use leasehold_harness::bare::AT_ONCE;
use leasehold_harness::bare::{self, LIMIT, Lease, Patient as _};

/// `wait_ms` without a limit.
pub(crate) const FOR_EVER: u32 = u32::MAX;
/// TTL of leases that are not renewed and must not expire during the test.
pub(crate) const LONG_TTL_MS: u32 = 600_000;

/// Receives the next answer on a connection, which must be an outcome.
pub(crate) fn next(wire: &mut Wire) -> (RequestId, Outcome) {
    match wire.recv(Deadline::after(PATIENCE)).expect("connected").expect("an answer") {
        (id, Reply::Outcome(reply)) => (id, reply.outcome),
        (_, reply) => panic!("no outcome: {reply:?}"),
    }
}

/// Sends an acquire that has to wait. Returns its id and its position once it is queued.
pub(crate) fn enqueue(wire: &mut Wire, lease: &Lease, number: u64, key: &str) -> (RequestId, u32) {
    let id = wire.send_patiently(&lease.acquire(number, key, FOR_EVER));
    match next(wire) {
        (other, Outcome::Queued { position, .. }) if other == id => (id, position),
        other => panic!("not queued: {other:?}"),
    }
}

/// Sends an acquire for each lease in order and checks that each has to wait; `before` others are
/// queued already.
pub(crate) fn line_up(
    wire: &mut Wire,
    leases: &[Lease],
    acquire: impl Fn(&Lease, usize) -> Request,
    before: usize,
) -> Vec<RequestId> {
    let mut ids = Vec::new();
    for some in leases.chunks(AT_ONCE) {
        let from = ids.len();
        for lease in some {
            ids.push(wire.send_patiently(&acquire(lease, ids.len())));
        }
        for (index, id) in ids.iter().enumerate().skip(from) {
            match next(wire) {
                (other, Outcome::Queued { position, .. }) => {
                    assert_eq!((other, position as usize), (*id, before + index));
                }
                other => panic!("not queued: {other:?}"),
            }
        }
    }
    ids
}

pub(crate) fn granted(outcome: Outcome) -> Grant {
    match outcome {
        Outcome::Granted(grant) => grant,
        outcome => panic!("no grant: {outcome:?}"),
    }
}

/// Sends a request and returns its answer, which must be the next frame.
fn alone(wire: &mut Wire, request: &Request) -> Reply {
    let id = wire.send_patiently(request);
    let answer = wire.recv(Deadline::after(LIMIT)).expect("connected").expect("an answer");
    assert_eq!(answer.0, id, "a further frame: {:?}", answer.1);
    answer.1
}

/// Renews leases, all of which must be alive.
pub(crate) fn renew_all(wire: &mut Wire, leases: &[Lease]) {
    match alone(wire, &bare::renewal(leases)) {
        Reply::Renewed(reply) => {
            assert!(reply.results.iter().all(|result| result.error.is_none()), "{reply:?}");
        }
        reply => panic!("not renewed: {reply:?}"),
    }
}

/// Returns the keys with this prefix that are held or waited for, read linearizably.
pub(crate) fn keys_below(wire: &mut Wire, prefix: &str) -> Vec<KeyInfo> {
    match alone(wire, &bare::list(prefix)) {
        Reply::Keys(reply) => {
            assert!(!reply.more, "more than a page");
            reply.keys
        }
        reply => panic!("no list: {reply:?}"),
    }
}

/// Receives exactly one answer to each of these requests, in any order.
pub(crate) fn take(wire: &mut Wire, ids: &[RequestId]) -> BTreeMap<RequestId, Outcome> {
    let answers: BTreeMap<_, _> = ids.iter().map(|_| next(wire)).collect();
    let asked: BTreeSet<_> = ids.iter().copied().collect();
    assert!(answers.keys().copied().eq(asked), "of {ids:?} were answered {answers:?}");
    answers
}

/// Checks that no other frame is in flight: the answer to a read of `key` must come next.
pub(crate) fn nothing_more(wire: &mut Wire, key: &str) -> KeyInfo {
    match alone(wire, &bare::get(key, Freshness::Linearizable)) {
        Reply::Keys(mut reply) => reply.keys.pop().expect("one key was asked for"),
        reply => panic!("not a key: {reply:?}"),
    }
}

pub(crate) fn open_many(wire: &mut Wire, count: usize) -> Vec<Lease> {
    bare::open_leases(wire, count, LONG_TTL_MS)
}
