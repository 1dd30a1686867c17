//! Other systems' faults around leaders, reproduced on real processes: a bridge between two halves, a leader
//! cut off with its clients, leadership transfers under load or to a dying node, requests that a deposed
//! leader still has to answer, and overload. `LEASEHOLD_LONG=1` selects the long form.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use leasehold_bench::load;
use leasehold_check::Needs;
use leasehold_check::history::Recorder;
use leasehold_harness::actor::Actor;
use leasehold_harness::bare::{LIMIT, scaled, until};
use leasehold_harness::clock::{Deadline, now_ns, to_ms};
use leasehold_harness::cluster::{Cluster, PATIENCE, Spec};
use leasehold_harness::contention::{Contention, Plan, key_name};
use leasehold_harness::judge::judge;
use leasehold_harness::wire::{Wire, refusal};
use leasehold_harness::{finals, process};
use leasehold_protocol::error::{ErrorClass, ErrorCode};
use leasehold_protocol::ids::{NodeId, RequestId};
use leasehold_protocol::outcome::Outcome;
use leasehold_protocol::reply::{Reply, Role};
use leasehold_protocol::request::{Freshness, Request};

use leasehold_harness::bare;

fn actor(cluster: &Cluster, client: u32, nodes: &[u64], ttl_ms: u32) -> Actor {
    bare::actor(nodes.iter().map(|id| cluster.endpoint(*id)).collect(), client, ttl_ms)
}

/// The old leader reaches only one node, the bridge. The bridge and two more nodes are a
/// majority and must elect a leader, however often the old one contacts the bridge.
///
/// Reported in another system: a leader that reaches one node only keeps the others from electing.
#[test]
fn a_bridge_does_not_keep_a_majority_from_electing() {
    let _slot = process::beside_others();
    let spec = Spec { nodes: 5, proxied_peers: true, ..Spec::default() };
    let (cluster, old) = crate::steady::with_leader(spec);
    let others: Vec<u64> = cluster.ids().filter(|id| *id != old).collect();
    let [bridge, y, z, alone] = others[..] else { panic!("there are five nodes") };
    let cut_ns = now_ns();
    cluster.links().isolate(alone);
    for id in [y, z] {
        cluster.links().cut(old, id);
    }
    let mut actor = actor(&cluster, 1, &[y], 60_000);
    actor.acquire("bridged", u32::MAX, PATIENCE).expect("a majority serves");
    let took_ms = to_ms(now_ns() - cut_ns);
    let leader = cluster.leader(0).expect("a leader");
    assert!([bridge, y, z].contains(&leader), "node {leader} leads without a majority");
    println!("from the cut to the first grant: {took_ms:.0} ms");
    cluster.links().heal();
    until("all nodes agree", || agree(&cluster));
}

fn agree(cluster: &Cluster) -> bool {
    let own = cluster.ids().map(|id| {
        let status = bare::own_status(cluster, id)?;
        Some((status.applied_revision, status.digest, status.leader))
    });
    let states: BTreeSet<_> = own.collect();
    states.len() == 1 && !states.contains(&None)
}

/// A leader that is cut off together with its clients must not present old answers as current,
/// and must refuse in time what it cannot do.
///
/// Reported in another system: a leader without a majority answers with old data.
#[test]
fn a_leader_that_is_cut_off_says_nothing_old() {
    const TTL_MS: u32 = 2_000;
    /// Timeout of a request. The answer may take `LIMIT` longer on a busy machine.
    const TIMEOUT: Duration = Duration::from_millis(bare::TIMEOUT_MS as u64);
    let _slot = process::beside_others();
    let spec = Spec { proxied_peers: true, ..Spec::default() };
    let (cluster, old) = crate::steady::with_leader(spec);
    let others: Vec<u64> = cluster.ids().filter(|id| *id != old).collect();
    let mut wire = bare::connect(cluster.addresses(old).client);
    let lease = bare::open_lease(&mut wire, TTL_MS);
    let first = bare::grant(&mut wire, &lease, 1, "moved");

    cluster.links().isolate(old);
    let heir = std::thread::scope(|scope| {
        let heir = scope.spawn(|| {
            let mut heir = actor(&cluster, 2, &others, 60_000);
            let held = heir.acquire("moved", u32::MAX, PATIENCE).expect("granted after expiry");
            (heir, held)
        });
        ask_cut_off(&mut wire, &lease, first.token.0, TIMEOUT);
        heir.join().expect("no panic")
    });
    let (mut heir, held) = heir;
    assert!(held.token > first.token.0);
    // The key has a new holder, and the old leader must not claim otherwise.
    ask_cut_off(&mut wire, &lease, first.token.0, TIMEOUT);
    until("it does not call itself the leader any more", || {
        bare::own_status(&cluster, old).is_some_and(|status| status.leader == NodeId(0))
    });
    until("nor ready", || matches!(cluster.admin(old, "/readyz"), Ok((503, _))));

    cluster.links().heal();
    until("all nodes agree", || agree(&cluster));
    assert_eq!(bare::own_status(&cluster, old).expect("a status").role, Role::Follower);
    assert_eq!(bare::key(&mut wire, "moved").holders[0].token.0, held.token);
    heir.release(&held, PATIENCE).expect("still its own");
    bare::assert_no_panic(&cluster);
}

/// A stale read reports its maximum age, on a leader and on a follower: everything that was
/// acknowledged before that is in it. On a node that is cut off, the age grows.
#[test]
fn a_stale_read_tells_its_age_also_where_the_node_is_cut_off() {
    let _slot = process::beside_others();
    let spec = Spec { proxied_peers: true, ..Spec::default() };
    let (cluster, leader) = crate::steady::with_leader(spec);
    let follower = cluster.ids().find(|id| *id != leader).expect("another node");
    let mut actor = actor(&cluster, 1, &[leader], 60_000);
    for node in [leader, follower] {
        let mut wire = bare::connect(cluster.addresses(node).client);
        for round in 0..6 {
            let key = format!("aged-{node}-{round}");
            actor.acquire(&key, 0, PATIENCE).expect("granted");
            let acked_ns = now_ns();
            until("an age that says that it is in it", || {
                let asked_ms = to_ms(now_ns() - acked_ns);
                let (age_ms, held) = stale_read(&mut wire, &key);
                let in_it = age_ms.is_some_and(|age_ms| f64::from(age_ms) < asked_ms);
                assert!(held || !in_it, "acknowledged {asked_ms} ms ago, age {age_ms:?}");
                in_it
            });
        }
    }

    let mut wire = bare::connect(cluster.addresses(follower).client);
    cluster.links().isolate(follower);
    let cut_ns = now_ns();
    let next = cluster.wait_leader(0, PATIENCE).expect("a leader");
    assert_ne!(next, follower);
    actor.acquire("unheard", 0, PATIENCE).expect("a majority serves");
    let mut ages = Vec::new();
    while ages.last().is_none_or(|age| *age < 2_500) {
        let since_ms = to_ms(now_ns() - cut_ns);
        let (age_ms, held) = stale_read(&mut wire, "unheard");
        let age_ms = age_ms.expect("it was asked before");
        assert!(!held, "it cannot have heard of it");
        assert!(f64::from(age_ms) >= since_ms.floor(), "{age_ms} ms, cut off for {since_ms} ms");
        ages.push(age_ms);
        std::thread::sleep(process::POLL);
    }
    assert!(ages.is_sorted() && ages.len() > 10, "{ages:?}");
    cluster.links().heal();
    until("it has caught up", || {
        let (age_ms, held) = stale_read(&mut wire, "unheard");
        held && age_ms.is_some_and(|age_ms| age_ms < 1_000)
    });
}

/// Returns the age of a stale read, and whether the key is held in it.
fn stale_read(wire: &mut Wire, key: &str) -> (Option<u32>, bool) {
    match bare::call(wire, &bare::get(key, Freshness::Stale)) {
        Reply::Keys(reply) => {
            assert!(reply.stale, "it is marked");
            (reply.age_ms, !reply.keys[0].holders.is_empty())
        }
        other => panic!("no stale read: {other:?}"),
    }
}

/// Sends one request of each kind, all at once, to a leader without a majority. It must refuse all
/// of them but the stale read.
fn ask_cut_off(wire: &mut Wire, lease: &bare::Lease, token: u64, timeout: Duration) {
    let stale = wire.send(&bare::get("moved", Freshness::Stale)).expect("sent");
    let (_, open) = bare::open(2_000);
    let asked = [
        ("read", bare::get("moved", Freshness::Linearizable)),
        ("listing of leases", bare::sessions()),
        ("renewal", lease.renew()),
        ("read of holds", lease.holds()),
        ("open", open),
        ("acquire", lease.acquire(4, "pending", 0)),
    ];
    let mut asked: Vec<_> =
        asked.iter().map(|(what, request)| (wire.send(request).expect("sent"), *what)).collect();
    let sent_ns = now_ns();
    let mut marked = false;
    while !(asked.is_empty() && marked) {
        let (id, reply) = wire
            .recv(Deadline::after(timeout + LIMIT))
            .expect("connected")
            .unwrap_or_else(|| panic!("no answer by its deadline: {asked:?}"));
        if id == stale {
            let Reply::Keys(reply) = reply else { panic!("no stale read: {reply:?}") };
            assert!(reply.stale, "an old answer is marked");
            assert!(reply.keys[0].holders.iter().all(|holder| holder.token.0 == token));
            marked = true;
            continue;
        }
        let index = asked.iter().position(|(sent, _)| *sent == id).expect("it was asked");
        let (_, what) = asked.swap_remove(index);
        let code = refusal(&reply).unwrap_or_else(|| panic!("{what}: {reply:?}"));
        assert_ne!(code.class(), ErrorClass::NotApplied, "{what}: {code} is no news of a minority");
    }
    println!("a cut-off leader refused all within {:.0} ms", to_ms(now_ns() - sent_ns));
}

/// Reads stay linearizable while leadership is transferred repeatedly.
///
/// Reported in another system: stale reads while the leadership moves.
#[test]
fn reads_while_leadership_moves_are_linearizable() {
    let moves = scaled(8, 100);
    let _slot = process::beside_others();
    let cluster = Cluster::start(Spec::default()).expect("a cluster");
    let recorder = Recorder::new();
    let plan = Plan { clients: 6, keys: 2, hold_ms_max: 5, ..Plan::default() };
    let load = Contention::start(&cluster.endpoints(), &recorder, &plan);
    let stop = Arc::new(AtomicBool::new(false));
    let reads = AtomicU64::new(0);
    let moved = std::thread::scope(|scope| {
        for reader in 0..3 {
            let (endpoints, recorder) = (cluster.endpoints(), recorder.clone());
            let mut actor = Actor::new(100 + reader, endpoints, recorder, Arc::clone(&stop));
            let (stop, reads) = (&stop, &reads);
            scope.spawn(move || {
                while !stop.load(Ordering::Relaxed) {
                    let _ = actor.get(&key_name(reader % 2), LIMIT);
                    reads.fetch_add(1, Ordering::Relaxed);
                }
            });
        }
        let mut moved = 0;
        for _ in 0..moves {
            let before = reads.load(Ordering::Relaxed);
            let leader = cluster.wait_leader(0, PATIENCE).expect("a leader");
            let to = leader % 3 + 1;
            let mut wire = bare::connect(cluster.addresses(leader).client);
            let reply = wire.call(&bare::transfer(to), LIMIT).expect("an answer");
            moved += u64::from(reply == Reply::Transferred);
            assert!(load.progress(20, PATIENCE), "no grants after a move");
            until("reads go on", || reads.load(Ordering::Relaxed) >= before + 20);
        }
        load.freeze();
        finals::record(&cluster, &recorder);
        stop.store(true, Ordering::Relaxed);
        moved
    });
    assert_eq!((load.lost(), load.stuck()), (0, 0), "lost sessions, calls without an answer");
    load.end();
    assert!(moved * 2 >= moves, "INVALID: {moved} of {moves} moves were made");
    let needs = Needs { tokens: 100, acked: 200, ordered: 400, nodes: 3, ..Needs::default() };
    let report = judge(&recorder, &needs).unwrap_or_else(|report| panic!("\n{report}"));
    println!("{moved} moves, {} reads\n{report}", reads.into_inner());
}

/// After a leadership transfer whose target dies meanwhile, a leader serves requests, and the
/// leader that tried the transfer can lead again.
///
/// Reported in another system: an interrupted hand-over leaves a node unusable.
#[test]
fn a_move_into_a_dying_node_poisons_nobody() {
    let rounds = scaled(5, 50);
    let _slot = process::beside_others();
    let mut cluster = Cluster::start(Spec::default()).expect("a cluster");
    let mut client = actor(&cluster, 1, &[1, 2, 3], 60_000);
    let first = cluster.wait_leader(0, PATIENCE).expect("a leader");
    let (mut moved, mut refused) = (0, 0);
    for round in 0..rounds {
        let leader = cluster.wait_leader(0, PATIENCE).expect("a leader");
        let target = leader % 3 + 1;
        let mut wire = bare::connect(cluster.addresses(leader).client);
        wire.send(&bare::transfer(target)).expect("sent");
        // The delay grows with each round, so that the target dies before, during and after the
        // transfer.
        std::thread::sleep(Duration::from_millis(round % 10 * 2));
        cluster.kill(target).expect("killed");
        match wire.recv(Deadline::after(LIMIT)).expect("connected").expect("an answer").1 {
            Reply::Transferred => moved += 1,
            _ => refused += 1,
        }
        let held = client.acquire("kept", u32::MAX, PATIENCE).expect("two nodes serve");
        client.release(&held, PATIENCE).expect("they do");
        cluster.revive(target).expect("ready again");
    }
    println!("{rounds} targets killed: {moved} moves were answered as made, {refused} were not");
    // The node that led first leads again, and completes writes.
    until("the first node leads again", || {
        let leader = cluster.wait_leader(0, PATIENCE).expect("a leader");
        let mut wire = bare::connect(cluster.addresses(leader).client);
        leader == first
            || wire
                .call(&bare::transfer(first), LIMIT)
                .is_ok_and(|reply| reply == Reply::Transferred)
                && cluster.leader(0) == Some(first)
    });
    let mut own = actor(&cluster, 2, &[first], 60_000);
    let held = own.acquire("first", u32::MAX, PATIENCE).expect("a leader that is told so serves");
    own.release(&held, PATIENCE).expect("it does");
    until("all nodes agree", || agree(&cluster));
    bare::assert_no_panic(&cluster);
}

/// A leader with thousands of open requests is cut off, falls behind the part of the log that
/// the others keep, and catches up by snapshot. Every request is answered, and the node continues
/// to serve.
///
/// Reported in another system: open requests of a replaced leader are never answered.
#[test]
fn a_deposed_leader_answers_what_it_owes_and_follows_by_snapshot() {
    const KEPT: u64 = 100;
    let (rounds, requests) = (scaled(1, 5), scaled(500, 2_000_u64));
    let _slot = process::beside_others();
    let spec = Spec { proxied_peers: true, ..Spec::default() }
        .flag("snapshot-entries", KEPT / 2)
        .flag("snapshot-keep-entries", KEPT);
    let cluster = Cluster::start(spec).expect("a cluster");
    let pids: Vec<_> = cluster.ids().map(|id| cluster.pid(id)).collect();
    for round in 0..rounds {
        let old = cluster.wait_leader(0, PATIENCE).expect("a leader");
        let installed = || {
            let label = "kind=\"installed\"";
            cluster.metric(old, "leasehold_snapshots_total", label).expect("metrics")
        };
        let before = installed();
        let others: Vec<u64> = cluster.ids().filter(|id| *id != old).collect();
        let mut wire = bare::connect(cluster.addresses(old).client);
        let lease = bare::open_lease(&mut wire, 600_000);
        let mut open = BTreeSet::new();
        for number in 0..requests {
            if number == requests / 2 {
                cluster.links().isolate(old);
            }
            let request = lease.acquire(1 + 3 * number, &format!("owed/{round}/{number}"), 0);
            open.insert(wire.send(&request).expect("sent"));
        }
        let gone = bare::own_status(&cluster, old).expect("it answers").last_index;
        let mut client = actor(&cluster, 10 + round, &others, 60_000);
        let mut answers = VecDeque::new();
        bare::until_within(PATIENCE * 8, "the others cut what the old leader lacks", || {
            // Read what arrives and send a ping, because idle connections are closed.
            wire.send(&Request::Ping).expect("sent");
            while let Some(answer) = wire.recv(Deadline::after(process::POLL)).expect("connected") {
                answers.push_back(answer);
            }
            let held = client.acquire("busy", u32::MAX, PATIENCE).expect("granted");
            client.release(&held, PATIENCE).expect("released");
            others.iter().any(|id| {
                let purged = cluster.metric(*id, "leasehold_shard_purged_index", "shard=\"0\"");
                purged.is_ok_and(|purged| purged > (gone + KEPT) as f64)
            })
        });
        let (granted, unanswered) = count_answers(&mut wire, open, answers);
        cluster.links().heal();
        bare::until_within(PATIENCE * 4, "a snapshot of the new leader", || installed() > before);
        until("all nodes agree", || agree(&cluster));
        println!("round {round}: {granted} granted, {unanswered} refused or unknown");
        assert!(unanswered > 0, "INVALID: the cut came after the last answer");
        bare::open_lease(&mut bare::connect(cluster.addresses(old).client), 60_000);
    }
    let after: Vec<_> = cluster.ids().map(|id| cluster.pid(id)).collect();
    assert_eq!(pids, after);
    bare::assert_no_panic(&cluster);
}

/// Receives exactly one answer to each of these requests. Returns how many are grants and how many
/// are not.
fn count_answers(
    wire: &mut Wire,
    mut open: BTreeSet<RequestId>,
    mut answers: VecDeque<(RequestId, Reply)>,
) -> (u64, u64) {
    let (mut granted, mut unanswered) = (0, 0);
    while !open.is_empty() {
        let answer = match answers.pop_front() {
            Some(answer) => Some(answer),
            None => wire.recv(Deadline::after(LIMIT)).expect("connected"),
        };
        let (id, reply) =
            answer.unwrap_or_else(|| panic!("{} requests have no answer", open.len()));
        if reply == Reply::Pong {
            continue;
        }
        assert!(open.remove(&id), "an answer for each request, and one only");
        match &reply {
            Reply::Outcome(outcome) if matches!(outcome.outcome, Outcome::Granted(_)) => {
                granted += 1;
            }
            reply if refusal(reply).is_some() => unanswered += 1,
            reply => panic!("not an answer to an acquire: {reply:?}"),
        }
    }
    (granted, unanswered)
}

/// With far more requests than the cluster can handle, no session is lost and the leader stays
/// in office.
///
/// Reported in another system: load delays heartbeats and renewals.
#[test]
fn overload_costs_no_session_and_no_leadership() {
    let connections = scaled(48, 200);
    let (excess, run_ms) = scaled((3.0, 6_500), (3.0, 30_000));
    let _alone = process::alone();
    // Heartbeats that had to queue behind requests would miss even these generous timeouts within
    // seconds.
    let spec = Spec::default()
        .flag("heartbeat-ms", 200)
        .flag("election-min-ms", 1_000)
        .flag("election-max-ms", 1_500)
        .flag("watchdog-ms", 20_000);
    let (cluster, leader) = crate::steady::with_leader(spec);
    let closed = load::Plan {
        mode: load::Mode::Closed { in_flight: 32 },
        connections: 48,
        keys: 64,
        ttl_ms: scaled(6_000, 10_000),
        value_len: 16,
        warm_up_ms: 300,
        run_ms: 1_000,
    };
    let addr = cluster.addresses(leader).client;
    let before = cluster.newest_term();
    let capacity = load::run(addr, closed).expect("a measurement").ops_per_s;
    let mut asked = excess * capacity;
    let outcome = loop {
        let mode = load::Mode::Open { ops_per_s: asked };
        let plan = load::Plan { mode, connections, keys: 6_000, run_ms, ..closed };
        // The load fails if any renewal is refused.
        let outcome = load::run(addr, plan).expect("every session is renewed");
        println!(
            "{asked:.0} operations a second asked for, {:.0} done; {} unfinished, refused: {:?}",
            outcome.ops_per_s, outcome.unfinished, outcome.errors
        );
        // Refusals, or more than a second's worth of unfinished operations, show that the cluster
        // could not keep up.
        let refused = outcome.errors.contains_key(ErrorCode::BUSY.name());
        if refused || outcome.unfinished as f64 > outcome.ops_per_s {
            break outcome;
        }
        // Larger batches reach a higher rate than the closed loop measured, and the machine may be
        // less busy now.
        asked *= 2.0;
        assert!(asked < 100.0 * capacity, "INVALID: no overload is reached");
    };
    for code in [ErrorCode::LEASE_DEAD, ErrorCode::LEASE_LOST, ErrorCode::NOT_LEADER] {
        assert_eq!(outcome.errors.get(code.name()), None, "{:?}", outcome.errors);
    }
    assert_eq!(cluster.newest_term(), before, "an election under load");
    assert_eq!(cluster.leader(0), Some(leader));
}
