//! A follower that was down until the log was compacted catches up by snapshot while writes
//! continue, and ends with the same digest as the others.

use leasehold_check::Needs;
use leasehold_check::history::{FaultKind, Recorder};
use leasehold_harness::bare;
use leasehold_harness::clock::Deadline;
use leasehold_harness::cluster::{Cluster, PATIENCE, Spec};
use leasehold_harness::contention::{Contention, Plan};
use leasehold_harness::judge::judge;
use leasehold_harness::process;
use leasehold_protocol::reply::ShardStatus;

/// Number of entries after which a shard takes a snapshot, and number of entries it keeps behind
/// one.
const SNAPSHOT_ENTRIES: u64 = 50;
const KEPT_ENTRIES: u64 = 100;

/// Waits until a node's own status satisfies `fits`.
fn wait_for(cluster: &Cluster, id: u64, what: &str, fits: impl Fn(&ShardStatus) -> bool) {
    let deadline = Deadline::after(PATIENCE);
    loop {
        let status = bare::own_status(cluster, id);
        if status.as_ref().is_some_and(&fits) {
            return;
        }
        assert!(!deadline.passed(), "node {id}: {what}; it says {status:?}");
        std::thread::sleep(process::POLL);
    }
}

#[test]
fn a_follower_past_compaction_returns_by_snapshot_under_load() {
    let _slot = process::beside_others();
    let spec = Spec::default()
        .flag("snapshot-entries", SNAPSHOT_ENTRIES)
        .flag("snapshot-keep-entries", KEPT_ENTRIES);
    let mut cluster = Cluster::start(spec).expect("a cluster");
    let recorder = Recorder::new();
    let plan = Plan { clients: 8, keys: 4, hold_ms_max: 5, ..Plan::default() };
    let load = Contention::start(&cluster.endpoints(), &recorder, &plan);
    assert!(load.progress(50, PATIENCE), "no progress at first");

    let leader = cluster.wait_leader(0, PATIENCE).expect("a leader");
    let follower = cluster.ids().find(|id| *id != leader).expect("there are three nodes");
    recorder.fault(FaultKind::FollowerKilled, follower);
    cluster.kill(follower).expect("killed");
    // The follower's log grew until the kill, so only the others' logs now say how far it can reach.
    let others: Vec<u64> = cluster.ids().filter(|id| *id != follower).collect();
    let last_index = |id: &u64| bare::own_status(&cluster, *id).expect("it answers").last_index;
    let before = others.iter().map(last_index).max().expect("there are two");

    // The entries that the follower needs must have been purged from both other logs, not only be
    // covered by a snapshot. The log is purged later, when no follower is being sent the entries
    // concerned.
    let gone = before + SNAPSHOT_ENTRIES;
    for id in others {
        let purged = || cluster.metric(id, "leasehold_shard_purged_index", "shard=\"0\"");
        bare::until(&format!("node {id} cuts its log"), || {
            purged().is_ok_and(|index| index > gone as f64)
        });
    }

    cluster.spawn(follower).expect("started again");
    wait_for(&cluster, follower, "did not install a snapshot", |status| {
        status.snapshot_index > before && status.applied_index > gone
    });
    let installed = cluster
        .metric(follower, "leasehold_snapshots_total", "kind=\"installed\"")
        .expect("metrics");
    assert!(installed >= 1.0, "the follower counts no installed snapshot");
    recorder.fault(FaultKind::SnapshotInstalled, follower);
    assert!(load.progress(100, PATIENCE), "writes stopped");

    load.finish(&cluster, &recorder, std::time::Duration::from_secs(2));
    let needs = Needs {
        handovers: 100,
        acked: 200,
        ordered: 200,
        nodes: 3,
        faults: vec![(FaultKind::SnapshotInstalled, 1)],
        ..Needs::default()
    };
    let report = judge(&recorder, &needs).unwrap_or_else(|report| panic!("\n{report}"));
    println!("{report}");
}
