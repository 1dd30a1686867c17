//! Leaders are killed while 32 clients compete for 8 keys (TTL 5 s): no acknowledged grant is lost,
//! tokens increase, sure intervals never overlap, no session is lost, the queue is served in order,
//! and all nodes end with the same digest. `LEASEHOLD_ROUNDS` sets the number of kills.

use std::time::Duration;

use leasehold_check::Needs;
use leasehold_check::history::{FaultKind, Recorder};
use leasehold_harness::cluster::{Cluster, PATIENCE, Spec};
use leasehold_harness::contention::{Contention, Plan};
use leasehold_harness::judge::judge;
use leasehold_harness::process;
use rustix::process::Signal;

/// Number of grants that shows that the cluster serves requests again.
const PROGRESS: u64 = 100;
/// Longer than a third of every TTL in these tests, so that each lease is renewed once more.
const ONE_RENEWAL: Duration = Duration::from_secs(2);

fn rounds() -> u32 {
    match std::env::var("LEASEHOLD_ROUNDS") {
        Ok(text) => text.parse().expect("LEASEHOLD_ROUNDS is a number"),
        Err(_) => 3,
    }
}

fn progress(load: &Contention, what: &str) {
    assert!(load.progress(PROGRESS, PATIENCE), "no {PROGRESS} grants within {PATIENCE:?} {what}");
}

/// Starts the plan's clients twice: over the wire protocol directly, whose answers show revisions,
/// and over the client library.
fn start(cluster: &Cluster, recorder: &Recorder, plan: &Plan) -> Contention {
    let mut load = Contention::start(&cluster.endpoints(), recorder, plan);
    let library = Plan { first_client: plan.clients, ..plan.clone() };
    load.add_library_clients(&cluster.endpoints(), recorder, &library);
    load
}

#[test]
fn leaders_killed_under_contention() {
    let _slot = process::beside_others();
    let rounds = rounds();
    let mut cluster = Cluster::start(Spec::default()).expect("a cluster");
    let recorder = Recorder::new();
    let plan = Plan { clients: 16, abandon_in: 200, ..Plan::default() };
    let load = start(&cluster, &recorder, &plan);
    progress(&load, "at first");
    for round in 1..=rounds {
        let leader = cluster.wait_leader(0, PATIENCE).expect("a leader");
        recorder.fault(FaultKind::LeaderKilled, leader);
        cluster.kill(leader).expect("killed");
        progress(&load, &format!("after kill {round}"));
        recorder.fault(FaultKind::Restarted, leader);
        cluster.revive(leader).expect("ready again");
        recorder.fault(FaultKind::Healed, 0);
        progress(&load, &format!("after restart {round}"));
    }
    load.finish(&cluster, &recorder, ONE_RENEWAL);
    let needs = Needs {
        handovers: 200,
        tokens: 200,
        expiries: 1,
        queued_grants: 100,
        acked: 500,
        ordered: 500,
        reads: 20,
        served: 100,
        nodes: 3,
        retries: u64::from(rounds),
        faults: vec![(FaultKind::LeaderKilled, u64::from(rounds))],
        ..Needs::default()
    };
    let report = judge(&recorder, &needs).unwrap_or_else(|report| panic!("\n{report}"));
    println!("{rounds} leaders killed\n{report}");
}

#[test]
fn a_leader_stopped_for_twice_the_ttl_expires_nobody() {
    let _slot = process::beside_others();
    let ttl_ms = 2_000;
    let mut cluster = Cluster::start(Spec::default()).expect("a cluster");
    let recorder = Recorder::new();
    let plan = Plan { clients: 6, keys: 4, ttl_ms, ..Plan::default() };
    let load = start(&cluster, &recorder, &plan);
    progress(&load, "at first");
    let leader = cluster.wait_leader(0, PATIENCE).expect("a leader");
    recorder.fault(FaultKind::LeaderStopped, leader);
    cluster.signal(leader, Signal::STOP).expect("stopped");
    std::thread::sleep(Duration::from_millis(2 * u64::from(ttl_ms)));
    progress(&load, "while the old leader is stopped");
    cluster.signal(leader, Signal::CONT).expect("continued");
    recorder.fault(FaultKind::Healed, 0);
    progress(&load, "after the old leader woke");
    std::thread::sleep(Duration::from_millis(u64::from(ttl_ms)));
    load.finish(&cluster, &recorder, ONE_RENEWAL);
    let needs = Needs {
        handovers: 100,
        tokens: 100,
        queued_grants: 50,
        acked: 200,
        ordered: 200,
        served: 100,
        nodes: 3,
        faults: vec![(FaultKind::LeaderStopped, 1)],
        ..Needs::default()
    };
    let report = judge(&recorder, &needs).unwrap_or_else(|report| panic!("\n{report}"));
    println!("a leader stopped for {} ms\n{report}", 2 * ttl_ms);
}
