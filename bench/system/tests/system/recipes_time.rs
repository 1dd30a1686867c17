//! Other systems' faults in lease time, reproduced on real processes: the remaining time of a lease across
//! failovers, failovers with many leases, clients with different TTLs, and renewals close to the expiry.
//! `LEASEHOLD_LONG=1` selects the long form.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use leasehold_check::history::Recorder;
use leasehold_harness::bare::{LIMIT, Lease, scaled, until};
use leasehold_harness::clock::{Deadline, now_ns, to_ms};
use leasehold_harness::cluster::{Cluster, PATIENCE, Spec};
use leasehold_harness::process;
use leasehold_harness::store::{SlowRoad, Store};
use leasehold_harness::wire::Wire;
use leasehold_harness::worker::{Event, Order, Settings, Worker};
use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::{LeaseId, RequestId, Secret};
use leasehold_protocol::outcome::Outcome;
use leasehold_protocol::reply::{Reply, Role};
use leasehold_protocol::request::Freshness;
use rustix::process::Signal;

use leasehold_harness::bare;

const NS_PER_MS: u64 = 1_000_000;

/// What a node reports about a lease.
enum Account {
    /// The node cannot answer.
    Nothing,
    /// The lease is alive, with this remaining time in milliseconds.
    Left(u32),
    /// The lease does not exist.
    Ended,
}

fn account(cluster: &Cluster, id: u64, lease: LeaseId) -> Account {
    let limit = Duration::from_secs(1);
    let wire = Wire::connect(cluster.addresses(id).client, limit).ok();
    let Some(sessions) = wire.and_then(|mut wire| bare::try_sessions(&mut wire, limit)) else {
        return Account::Nothing;
    };
    match sessions.iter().find(|session| session.lease == lease) {
        Some(session) => Account::Left(session.remaining_ms.expect("a fresh read tells it")),
        None => Account::Ended,
    }
}

/// No change of leader gives a silent lease more time than was recorded, the third as little as
/// the first, and the lease expires after the last one.
///
/// Reported in another system: a lease gets its full time again with each failover.
#[test]
fn a_third_failover_gives_no_more_time_than_the_first() {
    let mut ttl_ms: u32 = scaled(2_000, 120_000);
    let _alone = process::alone();
    let mut cluster = Cluster::start(Spec::default()).expect("a cluster");
    while !ends_after_three_failovers(&mut cluster, ttl_ms) {
        // The machine was too slow for this TTL: try a longer one.
        ttl_ms *= 3;
        assert!(ttl_ms < 200_000, "a lease ends too early or gets more time than was recorded");
    }
}

/// Returns false if the lease ended before three failovers were made, or if one of them came before
/// the remaining time was recorded.
fn ends_after_three_failovers(cluster: &mut Cluster, ttl_ms: u32) -> bool {
    const FAILOVERS: u64 = 3;
    cluster.wait_ready(PATIENCE).expect("ready");
    let leader = cluster.wait_leader(0, PATIENCE).expect("a leader");
    let lease = bare::open_lease(&mut bare::connect(cluster.addresses(leader).client), ttl_ms);
    // The first record is made when half the TTL is left. A leader is killed some time later.
    let (recorded_ms, killed_below_ms) = (ttl_ms / 2, ttl_ms * 2 / 5);
    let (mut failovers, mut last_ms) = (0, ttl_ms);
    let mut killed_ns = now_ns();
    loop {
        let mut told = false;
        for id in cluster.ids() {
            let left_ms = match account(cluster, id, lease.id) {
                Account::Nothing => continue,
                Account::Left(left_ms) => left_ms,
                Account::Ended => {
                    let late_ms = to_ms(now_ns() - killed_ns) - f64::from(ttl_ms);
                    println!(
                        "TTL {ttl_ms} ms, {failovers} failovers: the end {late_ms:.0} ms after \
                         the last kill + TTL"
                    );
                    return failovers == FAILOVERS;
                }
            };
            told = true;
            assert!(left_ms <= ttl_ms, "node {id} says {left_ms} of {ttl_ms} ms are left");
            if failovers > 0 && left_ms > recorded_ms {
                println!("{left_ms} of {ttl_ms} ms are left after {failovers} failovers");
                return false;
            }
            last_ms = left_ms;
        }
        if told && failovers < FAILOVERS && last_ms < killed_below_ms {
            let leader = cluster.wait_leader(0, PATIENCE).expect("a leader");
            killed_ns = now_ns();
            cluster.kill(leader).expect("killed");
            cluster.spawn(leader).expect("started again");
            failovers += 1;
        }
        let limit_ns = u64::from(ttl_ms) * NS_PER_MS + 2 * PATIENCE.as_nanos() as u64;
        assert!(now_ns() < killed_ns + limit_ns, "no end; {last_ms} ms are left");
        std::thread::sleep(Duration::from_millis(20));
    }
}

/// While leaders are stopped and resumed, the reported remaining time of a lease is within its
/// TTL, or the request fails.
///
/// Reported in another system: an absurd remaining time while leaders change.
#[test]
fn what_is_left_is_never_absurd_while_leaders_pause() {
    const TTLS_MS: [u32; 2] = [600_000, 5_000];
    /// Number of answers to wait for after each pause, from all nodes together.
    const ANSWERS: u64 = 20;
    let rounds: u64 = scaled(4, 30);
    let pause = Duration::from_millis(scaled(500, 3_000));
    let _alone = process::alone();
    let (mut cluster, _, mut wire) = crate::steady::at_leader(Spec::default());
    let leases = TTLS_MS.map(|ttl_ms| (bare::open_lease(&mut wire, ttl_ms), ttl_ms));
    let first_term = cluster.newest_term();
    let stop = AtomicBool::new(false);
    let told = AtomicU64::new(0);
    let watch = |addr| {
        let mut refused = 0_u64;
        while !stop.load(Ordering::Relaxed) {
            std::thread::sleep(Duration::from_millis(20));
            let limit = Duration::from_millis(500);
            let Ok(mut wire) = Wire::connect(addr, limit) else {
                refused += 1;
                continue;
            };
            // The lease with the short TTL is kept alive.
            let _ = wire.call(&leases[1].0.renew(), limit);
            let Some(sessions) = bare::try_sessions(&mut wire, limit) else {
                refused += 1;
                continue;
            };
            told.fetch_add(1, Ordering::Relaxed);
            for session in sessions {
                let asked = leases.iter().find(|(lease, _)| lease.id == session.lease);
                let (_, ttl_ms) = asked.expect("only these were opened");
                let left_ms = session.remaining_ms.expect("a fresh read tells what is left");
                assert!(left_ms <= *ttl_ms, "{left_ms} of {ttl_ms} ms are left");
                assert_eq!(session.ttl_ms, *ttl_ms, "the TTL that was asked for");
            }
        }
        refused
    };
    let addrs = cluster.endpoints();
    let refused: u64 = std::thread::scope(|scope| {
        let watchers: Vec<_> = addrs.iter().map(|addr| scope.spawn(|| watch(*addr))).collect();
        for _ in 0..rounds {
            let leader = cluster.wait_leader(0, PATIENCE).expect("a leader");
            cluster.signal(leader, Signal::STOP).expect("stopped");
            std::thread::sleep(pause);
            let leads = |id| bare::own_status(&cluster, id).is_some_and(|s| s.role == Role::Leader);
            until("another leader", || cluster.ids().any(|id| id != leader && leads(id)));
            cluster.signal(leader, Signal::CONT).expect("continued");
            let until_told = told.load(Ordering::Relaxed) + ANSWERS;
            until("nodes answer again", || told.load(Ordering::Relaxed) >= until_told);
        }
        stop.store(true, Ordering::Relaxed);
        watchers.into_iter().map(|watcher| watcher.join().expect("all was sound")).sum()
    });
    let terms = cluster.newest_term() - first_term;
    let told = told.into_inner();
    println!("{rounds} pauses, {terms} terms, {told} sound answers, {refused} refusals");
    assert!(terms >= rounds, "INVALID: {terms} terms");
}

/// A failover with very many live leases costs one election, not several.
///
/// Reported in another system: a take-over takes longer with more leases.
#[test]
fn many_idle_leases_do_not_delay_a_take_over() {
    const TTL_MS: u32 = 600_000;
    /// Maximum number of requests in flight.
    const PIPELINE: usize = 1_000;
    let (leases, kills) = scaled((10_000, 2), (200_000, 5));
    let _alone = process::alone();
    // In a debug build on a busy machine, reading a long log takes long.
    let spec = Spec::default().flag("watchdog-ms", 120_000);
    let (mut cluster, _, mut wire) = crate::steady::at_leader(spec);
    let (mut sent, mut opened) = (0, 0);
    while opened < leases {
        while sent < leases && sent - opened < PIPELINE {
            wire.send(&bare::open(TTL_MS).1).expect("sent");
            sent += 1;
        }
        let reply = wire.recv(Deadline::after(LIMIT)).expect("connected").expect("an answer").1;
        match reply {
            Reply::Outcome(reply) if matches!(reply.outcome, Outcome::Opened { .. }) => opened += 1,
            // An election, caused by the load of other tests: try again.
            Reply::Error(_) => sent -= 1,
            reply => panic!("no lease: {reply:?}"),
        }
    }
    let mut figures = Vec::new();
    for _ in 0..kills {
        let leader = cluster.wait_leader(0, PATIENCE).expect("a leader");
        let before = cluster.newest_term();
        cluster.kill(leader).expect("killed");
        let killed_ns = now_ns();
        let other = cluster.ids().find(|id| *id != leader).expect("there are three nodes");
        bare::open_lease(&mut bare::connect(cluster.addresses(other).client), TTL_MS);
        let took_ms = to_ms(now_ns() - killed_ns);
        let terms = cluster.newest_term() - before;
        figures.push(format!("{took_ms:.0} ms and {terms} terms"));
        assert!((1..=5).contains(&terms), "{terms} elections for one take-over");
        cluster.spawn(leader).expect("started again");
        cluster.wait_ready(PATIENCE * 8).expect("ready again");
    }
    println!("{leases} leases; to the first write after a kill: {}", figures.join(", "));
    for id in cluster.ids() {
        bare::until_within(PATIENCE * 2, "every node has every lease", || {
            let live = cluster.metric(id, "leasehold_leases", "");
            live.is_ok_and(|live| live >= (leases + kills) as f64)
        });
    }
}

/// A contender with a short TTL has to wait for the end of the holder's own, longer TTL.
///
/// Reported in another system: a waiter judges the holder by its own, shorter TTL.
#[test]
fn a_contender_is_judged_by_the_holders_ttl() {
    const LONG_TTL_MS: u64 = 15_000;
    const SHORT_TTL_MS: u64 = 1_000;
    /// Many times the contender's TTL, and well within what remains of the holder's.
    const PAUSE: Duration = Duration::from_secs(4);
    let _alone = process::alone();
    let cluster = Cluster::start(Spec::default()).expect("a cluster");
    let store = Store::start(Recorder::new()).expect("a store");
    let road = SlowRoad::open().expect("a road");
    let start = |name: &str, ttl_ms| {
        Worker::asking(&Settings {
            name: name.to_owned(),
            endpoints: cluster.endpoint_list(),
            key: "ttl".to_owned(),
            ttl_ms,
            store: store.addr(),
            slow_road: road.addr().expect("an address"),
        })
    };
    let mut holder = start("holder", LONG_TTL_MS);
    let token = holder.granted();
    let contender = start("contender", SHORT_TTL_MS);
    let mut wire = bare::connect(cluster.endpoints()[0]);
    until("the contender waits", || bare::key(&mut wire, "ttl").waiters.len() == 1);
    holder.signal(Signal::STOP).expect("stopped");
    std::thread::sleep(PAUSE);
    assert_eq!(contender.try_event(), None, "the holder's TTL is not over");
    holder.signal(Signal::CONT).expect("continued");
    let held = holder.ask(&Order::Check, PATIENCE, |event| match event {
        Event::State { held, .. } => Some(*held),
        _ => None,
    });
    assert!(held.expect("an answer"), "the holder goes on as such");
    assert_eq!(contender.try_event(), None, "it still holds");
    holder.order(&Order::Release).expect("it listens");
    assert!(contender.granted() > token);
}

#[derive(Clone, Copy, Debug)]
enum Asked {
    Renewal {
        send_ns: u64,
    },
    /// Whether the lease is still alive, after an acknowledged renewal that was sent at this time.
    Alive {
        renewed_ns: u64,
    },
    /// Whether the key is free, after an answer that the lease is dead.
    Gone,
}

/// A lease that is renewed close to its expiry.
struct Edge {
    lease: Lease,
    key: String,
    opened_ns: u64,
}

/// An acknowledged renewal extends the lease by the whole TTL, and *dead* means that the lock
/// is free.
///
/// Reported in another system: a renewal at the last moment is confirmed, and the lease ends anyway.
#[test]
fn a_renewal_at_the_edge_is_honoured_or_refused() {
    const TTL_MS: u64 = 1_000;
    const EACH_WAY: u64 = 20;
    let (leases, rounds_max) = (scaled(60, 150), scaled(8, 20));
    let needed = scaled(100, 3_000);
    let _alone = process::alone();
    let (cluster, leader) = crate::steady::with_leader(Spec::default());
    let follower = cluster.ids().find(|id| *id != leader).expect("there are three nodes");
    let mut wire = bare::connect(cluster.addresses(follower).client);
    let mut tally = Tally::default();
    let mut round = 0;
    while tally.renewed < EACH_WAY || tally.dead < EACH_WAY || tally.renewed + tally.dead < needed {
        assert!(round < rounds_max, "INVALID: too few answers of each kind: {tally:?}");
        edge_round(&mut wire, round, leases, TTL_MS, &mut tally);
        round += 1;
    }
    println!("{round} rounds of {leases} leases: {tally:?}");
}

#[derive(Debug, Default)]
struct Tally {
    renewed: u64,
    dead: u64,
    /// Number of checks that found a renewed lease alive within its TTL.
    alive: u64,
    gone: u64,
    asked_again: u64,
}

/// Opens leases, each with its own key.
fn edges(wire: &mut Wire, round: u64, leases: u64, ttl_ms: u64) -> Vec<Edge> {
    let requests = (0..leases)
        .map(|_| bare::open(ttl_ms as u32))
        .map(|(secret, request)| (wire.send(&request).expect("connected"), secret));
    let mut secrets: BTreeMap<RequestId, Secret> = requests.collect();
    let mut edges = Vec::new();
    while !secrets.is_empty() {
        let (id, reply) = wire.recv(Deadline::after(LIMIT)).expect("connected").expect("an answer");
        let lease = bare::opened(&reply, secrets.remove(&id).expect("it was asked"));
        let key = format!("edge/{round}/{}", edges.len());
        edges.push(Edge { lease, key, opened_ns: now_ns() });
    }
    for edge in &edges {
        wire.send(&edge.lease.acquire(1, &edge.key, 0)).expect("connected");
    }
    for _ in &edges {
        let (_, reply) = wire.recv(Deadline::after(LIMIT)).expect("connected").expect("an answer");
        let Reply::Outcome(reply) = reply else { panic!("no grant: {reply:?}") };
        assert!(matches!(reply.outcome, Outcome::Granted(_)), "{reply:?}");
    }
    edges
}

fn edge_round(wire: &mut Wire, round: u64, leases: u64, ttl_ms: u64, tally: &mut Tally) {
    // Requests by due time and lease: a renewal (`None`), or a check of a lease whose renewal was
    // sent at the given time.
    let mut agenda: BTreeMap<(u64, usize), Option<u64>> = BTreeMap::new();
    let edges = edges(wire, round, leases, ttl_ms);
    for (index, edge) in edges.iter().enumerate() {
        // From 40 ms before to 80 ms after the expiry, whose exact time only the leader knows.
        let offset_ns = index as u64 * 120 * NS_PER_MS / leases;
        let at_ns = edge.opened_ns + (ttl_ms - 40) * NS_PER_MS + offset_ns;
        agenda.insert((at_ns, index), None);
    }
    let mut open: BTreeMap<RequestId, (usize, Asked)> = BTreeMap::new();
    let overdue = Deadline::after(PATIENCE);
    while !(agenda.is_empty() && open.is_empty()) {
        assert!(!overdue.passed(), "no answers: {open:?}");
        let now = now_ns();
        while let Some(((at_ns, index), look)) = agenda.first_key_value().map(|(k, v)| (*k, *v)) {
            if at_ns > now {
                break;
            }
            agenda.pop_first();
            let (request, asked) = match look {
                None => (edges[index].lease.renew(), Asked::Renewal { send_ns: now_ns() }),
                Some(renewed_ns) => (edges[index].lease.holds(), Asked::Alive { renewed_ns }),
            };
            open.insert(wire.send(&request).expect("connected"), (index, asked));
        }
        let next_ns = agenda.first_key_value().map_or(u64::MAX, |(key, _)| key.0);
        let pause = Duration::from_nanos(next_ns.saturating_sub(now_ns()).min(50 * NS_PER_MS));
        let Some((id, reply)) = wire.recv(Deadline::after(pause)).expect("connected") else {
            continue;
        };
        let (index, asked) = open.remove(&id).expect("it was asked");
        let edge = &edges[index];
        match (asked, verdict(&reply)) {
            (_, Verdict::Again) => {
                tally.asked_again += 1;
                let look = match asked {
                    Asked::Alive { renewed_ns } => Some(renewed_ns),
                    _ => None,
                };
                agenda.insert((now_ns() + 5 * NS_PER_MS, index), look);
            }
            (Asked::Renewal { send_ns }, Verdict::Lives) => {
                tally.renewed += 1;
                agenda.insert((now_ns(), index), Some(send_ns));
                agenda.insert((send_ns + ttl_ms * NS_PER_MS * 8 / 10, index), Some(send_ns));
            }
            (Asked::Renewal { .. }, Verdict::Dead) => {
                tally.dead += 1;
                let request = bare::get(&edge.key, Freshness::Linearizable);
                open.insert(wire.send(&request).expect("connected"), (index, Asked::Gone));
            }
            (Asked::Alive { renewed_ns }, verdict) => {
                // An answer that arrives after the TTL proves nothing.
                if now_ns() < renewed_ns + ttl_ms * NS_PER_MS {
                    assert!(matches!(verdict, Verdict::Lives), "{}: {reply:?}", edge.key);
                    tally.alive += 1;
                }
            }
            (Asked::Gone, _) => {
                let Reply::Keys(reply) = reply else { panic!("no key: {reply:?}") };
                assert!(reply.keys[0].holders.is_empty(), "{} is dead and holds", edge.key);
                tally.gone += 1;
            }
        }
    }
}

#[derive(Debug)]
enum Verdict {
    Lives,
    Dead,
    Again,
}

fn verdict(reply: &Reply) -> Verdict {
    match reply {
        Reply::Renewed(reply) => match reply.results[0].error {
            None => {
                assert_eq!(reply.results[0].ttl_ms, 1_000, "the TTL that was granted");
                Verdict::Lives
            }
            Some(ErrorCode::LEASE_DEAD) => Verdict::Dead,
            Some(ErrorCode::LEASE_EXPIRING) => Verdict::Again,
            Some(code) => panic!("a renewal was refused with {code}"),
        },
        Reply::Holds(reply) => {
            assert_eq!(reply.holds.len(), 1, "a live lease has its hold");
            Verdict::Lives
        }
        Reply::Keys(_) => Verdict::Lives,
        Reply::Error(error) if error.code == ErrorCode::LEASE_DEAD => Verdict::Dead,
        Reply::Error(_) => Verdict::Again,
        reply => panic!("not an answer to any question: {reply:?}"),
    }
}
