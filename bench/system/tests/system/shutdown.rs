//! SIGTERM: each node leaves in order, exit 0 within 5 s, its leadership moved first so that
//! clients go on; the last ones too, although they are no majority any more.

use std::time::Duration;

use leasehold_harness::bare;
use leasehold_harness::cluster::{Cluster, PATIENCE, Spec};
use leasehold_harness::process;
use rustix::process::Signal;

/// The documented bound.
const LIMIT: Duration = Duration::from_secs(5);

#[test]
fn every_node_leaves_in_order() {
    let _slot = process::beside_others();
    let mut cluster = Cluster::start(Spec::default()).expect("a cluster");
    let mut actor = bare::actor(cluster.endpoints(), 1, 60_000);
    let held = actor.acquire("k", u32::MAX, PATIENCE).expect("granted");

    let first = cluster.wait_leader(0, PATIENCE).expect("a leader");
    let status = cluster.terminate(first, LIMIT).expect("it ends");
    assert!(status.success(), "node {first} ended with {status}: {}", cluster.log(first));
    actor.release(&held, PATIENCE).expect("the lock outlived the move");

    let second = cluster.wait_leader(0, PATIENCE).expect("another leader");
    let third = cluster.ids().find(|id| *id != first && *id != second).expect("three nodes");
    for id in [second, third] {
        let status = cluster.terminate(id, LIMIT).expect("it ends without a majority");
        assert!(status.success(), "node {id} ended with {status}: {}", cluster.log(id));
    }
    for id in cluster.ids() {
        let log = cluster.log(id);
        assert!(!log.contains("ERROR"), "nothing failed at node {id}: {log}");
    }
}

/// The next leader may have been restarted and have no connection of its own to the one that stops.
#[test]
fn a_leader_stays_until_it_is_replaced() {
    let _slot = process::beside_others();
    for cores in [1, 2] {
        let spec = Spec { shards: cores, ..Spec::default() }.flag("cores", cores);
        let (mut cluster, first) = bare::with_leader(spec);
        cluster.kill(first).expect("killed");
        let second = cluster.wait_leader(0, PATIENCE).expect("another leader");
        cluster.spawn(first).expect("started again");
        let third = cluster.ids().find(|id| *id != first && *id != second).expect("three nodes");
        cluster.wait_ready(PATIENCE).expect("ready again");
        cluster.kill(third).expect("killed");
        cluster.revive(third).expect("ready again");
        let leader = cluster.wait_leader(0, PATIENCE).expect("a leader");
        let status = cluster.terminate(leader, LIMIT).expect("it ends");
        let log = cluster.log(leader);
        assert!(status.success(), "node {leader} ended with {status}: {log}");
        assert!(!log.contains("not handed over"), "with {cores} cores: {log}");
        cluster.wait_leader(0, PATIENCE).expect("another leader");
    }
}

#[test]
fn a_leader_and_another_node_leave_at_the_same_time() {
    let _slot = process::beside_others();
    let mut cluster = Cluster::start(Spec { nodes: 5, ..Spec::default() }).expect("a cluster");
    let mut actor = bare::actor(cluster.endpoints(), 1, 60_000);
    let leader = cluster.wait_leader(0, PATIENCE).expect("a leader");
    let other = cluster.ids().find(|id| *id != leader).expect("five nodes");
    for id in [leader, other] {
        cluster.signal(id, Signal::TERM).expect("it runs");
    }
    let held = actor.acquire("k", u32::MAX, PATIENCE).expect("granted meanwhile");
    for id in [leader, other] {
        let status = cluster.wait_exit(id, LIMIT).expect("it ends");
        assert!(status.success(), "node {id} ended with {status}: {}", cluster.log(id));
    }
    actor.release(&held, PATIENCE).expect("three of five are a majority");
}
