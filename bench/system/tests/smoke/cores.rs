//! Two cores and four shards per node: requests and Raft messages that arrive on one core for a
//! shard of the other, a change of leader, and an orderly stop of all cores together.

use std::time::Duration;

use leasehold::{Client, Guard, HoldState, Session};
use leasehold_harness::bare::{calm, until};
use leasehold_harness::clock::Deadline;
use leasehold_harness::cluster::{Cluster, PATIENCE, Spec};
use leasehold_harness::process;
use leasehold_harness::runtime;

const SHARDS: u32 = 4;
const KEYS: u32 = 32;
const TTL: Duration = Duration::from_mins(1);
/// Documented time limit of an orderly stop.
const LIMIT: Duration = Duration::from_secs(5);

async fn lock_all(session: &Session) -> Vec<Guard> {
    let mut guards = Vec::new();
    for key in 0..KEYS {
        let lock = session.lock(format!("key/{key}")).wait(PATIENCE);
        guards.push(lock.await.expect("granted"));
    }
    guards
}

async fn release_all(guards: Vec<Guard>) {
    for guard in guards {
        assert_eq!(guard.state(), HoldState::Held);
        guard.release().await.expect("still held");
    }
}

/// Checks that every answered acquire was measured, on whichever core it arrived, and that every
/// node has peers.
fn check_metrics(cluster: &Cluster) {
    let sum = |name: &str, label: &str| -> f64 {
        cluster.ids().map(|id| cluster.metric(id, name, label).expect("a page")).sum()
    };
    let asked = sum("leasehold_requests_total", "kind=\"acquire\"");
    let took = sum("leasehold_request_seconds_count", "kind=\"acquire\"");
    assert!(asked >= f64::from(KEYS) && asked.to_bits() == took.to_bits(), "{took} of {asked}");
    assert!(sum("leasehold_request_seconds_sum", "kind=\"acquire\"") > 0.0);
    assert!(sum("leasehold_commands_applied_total", "") >= f64::from(KEYS));
    for name in ["leasehold_reactor_stall_seconds_count", "leasehold_reactor_stall_max_seconds"] {
        until(name, || sum(name, "") > 0.0);
    }
    let deadline = Deadline::after(PATIENCE);
    for (name, label) in [("leasehold_connections", "peer"), ("leasehold_peer_links", "")] {
        for id in cluster.ids() {
            while cluster.metric(id, name, label).expect("a page") < 2.0 {
                assert!(!deadline.passed(), "node {id} shows too few {name}");
            }
        }
    }
}

#[test]
fn shards_of_all_cores_serve_survive_a_leader_and_stop_in_order() {
    let _slot = process::beside_others();
    runtime::on_this_thread().block_on(two_cores());
}

async fn two_cores() {
    let spec = Spec { shards: SHARDS, ..calm() }.flag("cores", 2);
    let mut cluster = Cluster::start(spec).expect("a cluster");
    // In a new cluster each node leads one shard before any node leads two.
    for shard in 0..SHARDS {
        let first = 1 + u64::from(shard) % 3;
        let deadline = Deadline::after(PATIENCE);
        while cluster.leader(shard) != Some(first) {
            assert!(!deadline.passed(), "shard {shard} is led by {:?}", cluster.leader(shard));
            tokio::task::yield_now().await;
        }
    }
    let client = Client::connect(&cluster.endpoint_list()).await.expect("a client");
    assert_eq!(client.shards(), SHARDS);
    let session = client.session(TTL).expect("a session");
    let guards = lock_all(&session).await;
    let mut used: Vec<_> =
        guards.iter().map(|guard| client.shard_of(guard.key().as_bytes())).collect();
    used.sort_unstable();
    used.dedup();
    assert_eq!(used.len(), SHARDS as usize, "every shard, so both cores, has keys");

    check_metrics(&cluster);

    // This client knows only a node that does not lead shard 0.
    let leader = cluster.wait_leader(0, PATIENCE).expect("a leader");
    let follower = cluster.ids().find(|id| *id != leader).expect("three nodes");
    let other = Client::connect(&cluster.addresses(follower).client.to_string()).await;
    let read = other.expect("a client").get("key/0").await.expect("read");
    let token = read.info.holders.first().expect("held").token;
    assert_eq!(token, guards[0].token());

    cluster.kill(leader).expect("killed");
    let tokens: Vec<_> = guards.iter().map(Guard::token).collect();
    release_all(guards).await;
    let guards = lock_all(&session).await;
    for (guard, former) in guards.iter().zip(tokens) {
        assert!(guard.token() > former, "{}", guard.key());
    }
    release_all(guards).await;

    let rest: Vec<_> = cluster.ids().filter(|id| *id != leader).collect();
    for id in rest {
        let status = cluster.terminate(id, LIMIT).expect("it ends");
        assert!(status.success(), "node {id} ended with {status}: {}", cluster.log(id));
    }
}
