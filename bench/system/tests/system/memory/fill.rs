//! Clients fill the replicated state until it is refused to them.

use std::collections::BTreeSet;

use leasehold_harness::clock::now_ns;
use leasehold_harness::process;
use leasehold_harness::wire::{Wire, refusal};
use leasehold_protocol::command::{Command, OwnLease, Want};
use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::{Mode, Secret};
use leasehold_protocol::limits::{KEY_LEN_MAX, QUEUE_LEN_MAX, VALUE_LEN_MAX, WANTS_MAX};
use leasehold_protocol::request::Request;

use crate::memory::rig::{MEMORY, Rig, TTL_MS, Witness, receive};
use leasehold_harness::bare::{self, Lease, Patient as _};

/// Number of requests of a connection that wait for their first answer.
pub(crate) const WINDOW: usize = 1_000;
/// Enough sessions to fill the state with any content.
const SESSIONS: usize = 50;

/// Sends requests until one is refused. Returns the number of those that were not, and the refusal.
pub(crate) fn send(
    wire: &mut Wire,
    requests: impl IntoIterator<Item = Request>,
) -> (usize, Option<ErrorCode>) {
    let mut requests = requests.into_iter();
    let mut waiting = BTreeSet::new();
    let (mut accepted, mut refused) = (0, None);
    loop {
        while refused.is_none()
            && waiting.len() < WINDOW
            && let Some(request) = requests.next()
        {
            waiting.insert(wire.send_patiently(&request));
        }
        if waiting.is_empty() {
            return (accepted, refused);
        }
        let (id, reply) = receive(wire);
        waiting.remove(&id);
        match refusal(&reply) {
            None => accepted += 1,
            Some(code) => refused = Some(code),
        }
    }
}

/// Fills the queue of a held key with waiters, each of a session of its own.
pub(crate) fn queue(connect: impl Fn() -> Wire, key: &str, ttl_ms: u32) {
    for _ in 0..QUEUE_LEN_MAX / WINDOW {
        let (mut wire, (secret, open)) = (connect(), bare::open(ttl_ms));
        for _ in 0..WINDOW {
            wire.send_patiently(&open);
        }
        let leases = (0..WINDOW).map(|_| bare::opened(&receive(&mut wire).1, secret));
        let waits: Vec<Request> = leases.map(|lease| lease.acquire(1, key, ttl_ms)).collect();
        assert_eq!(send(&mut wire, waits), (WINDOW, None));
    }
}

/// The acquires of one session, its `round`th.
pub(crate) type Content = fn(lease: Lease, round: u64) -> Vec<Request>;

/// The longest keys and values, in as few bytes on the wire as possible.
pub(crate) fn values(lease: Lease, round: u64) -> Vec<Request> {
    let acquire = |number: u64| {
        let want = |part| {
            let mut key = format!("{round}/{number}/{part}/").into_bytes();
            key.resize(KEY_LEN_MAX, b'k');
            Want { key, mode: Mode::EXCLUSIVE, limit: 0, reentrant: false }
        };
        bare::command(Command::AcquireAll {
            caller: lease.caller(1 + 3 * number),
            wants: (0..WANTS_MAX).map(want).collect(),
            own: None,
            value: vec![7; VALUE_LEN_MAX],
            wait_ms: 0,
            delay_ms: 0,
        })
    };
    (0..60).map(acquire).collect()
}

/// Locks with leases of their own.
fn own_leases(lease: Lease, round: u64) -> Vec<Request> {
    let acquire = |number: u64| {
        bare::command(Command::Acquire {
            caller: lease.caller(1 + 3 * number),
            key: format!("{round}/{number}").into_bytes(),
            mode: Mode::EXCLUSIVE,
            own: Some(OwnLease { ttl_ms: TTL_MS, secret: Secret([1; 16]) }),
            value: Vec::new(),
            wait_ms: 0,
        })
    };
    (0..4_000).map(acquire).collect()
}

/// Places in the queues of keys that the first session holds.
fn queues(lease: Lease, round: u64) -> Vec<Request> {
    let wait_ms = if round == 0 { 0 } else { TTL_MS };
    (0..4_000).map(|number| lease.acquire(1 + 3 * number, &number.to_string(), wait_ms)).collect()
}

/// Cancels of acquires that never were: each leaves two remembered answers.
fn answers(lease: Lease, _round: u64) -> Vec<Request> {
    (0..4_000).map(|number| lease.cancel(2 + 3 * number)).collect()
}

/// Opens sessions and sends their content until something is refused. Returns the number of requests
/// before that.
pub(crate) fn fill(rig: &Rig, content: Content) -> usize {
    let mut filled = 0;
    // Opened first: new sessions are refused earlier than cancels.
    let mut wire = rig.connect(rig.leader());
    let sessions = [(); SESSIONS].map(|()| bare::open_lease(&mut wire, TTL_MS));
    let refused = sessions.into_iter().zip(0..).find_map(|(lease, round)| {
        let (accepted, refused) = send(&mut rig.connect(rig.leader()), content(lease, round));
        filled += accepted;
        refused
    });
    assert_eq!(refused, Some(ErrorCode::BUSY));
    filled
}

#[test]
fn a_full_state_fits_into_the_memory_of_every_node() {
    let _alone = process::alone();
    let share = MEMORY / 8;
    let contents: [(&str, Content, u64); 4] = [
        ("values", values, share),
        ("own leases", own_leases, share),
        ("queues", queues, share),
        ("answers", answers, share + share / 4),
    ];
    for (what, content, limit) in contents {
        let Some(mut rig) = Rig::start(bare::calm()) else { return };
        let mut witness = Witness::new(&rig);
        let from_ns = now_ns();
        let filled = fill(&rig, content);
        println!("{what}: {filled} in {} ms", (now_ns() - from_ns) / 1_000_000);
        bare::until("the state has its share of the memory", || {
            let size = rig.cluster.metric(rig.leader(), "leasehold_state_bytes", "");
            size.is_ok_and(|size| size >= limit as f64)
        });
        rig.check_nodes(what);
        witness.check(&rig);
        rig.restart();
        rig.check_nodes("after a restart");
        witness.check(&rig);
    }
}

/// While it checks the snapshot, the follower has two full states in its memory.
#[test]
fn a_full_follower_installs_the_snapshot_of_a_full_state() {
    let _alone = process::alone();
    let Some(mut rig) = Rig::start(bare::calm().flag("snapshot-entries", 50)) else { return };
    let (mut witness, leader) = (Witness::new(&rig), rig.leader());
    let mut wire = rig.connect(leader);
    let lease = bare::open_lease(&mut wire, TTL_MS);
    let release = lease.release(3, "any", bare::grant(&mut wire, &lease, 1, "any").token);
    fill(&rig, values);
    let follower = leader % 3 + 1;
    rig.cluster.kill(follower).expect("killed");
    let last = bare::own_status(&rig.cluster, leader).expect("a status").last_index;
    let mut wire = rig.connect(leader);
    bare::until("the leader's log lacks what the follower needs", || {
        // Each retry is a log entry, and needs no room in the state.
        for _ in 0..10 {
            bare::outcome(&mut wire, &release);
        }
        let purged = rig.cluster.metric(leader, "leasehold_shard_purged_index", "");
        purged.is_ok_and(|purged| purged > last as f64)
    });
    rig.start_node(follower);
    bare::until("it has installed a snapshot", || {
        let installed = rig.cluster.metric(follower, "leasehold_snapshots_total", "installed");
        installed.is_ok_and(|installed| installed > 0.0)
    });
    rig.check_nodes("a snapshot");
    witness.check(&rig);
    witness.check_restart(&mut rig);
}
