//! Real processes on slow disks and far from each other: the default settings serve, and a killed
//! leader is replaced (G8).

use std::time::Duration;

use leasehold_harness::clock::now_ns;
use leasehold_harness::cluster::{Cluster, PATIENCE, Spec};
use leasehold_harness::process;
use leasehold_harness::slow_disk::SlowDisk;
use leasehold_harness::stall;

use leasehold_harness::bare;

/// One way between two nodes.
const FAR: Duration = Duration::from_millis(60);
/// A sync then takes about a tenth of a second.
const WRITES_PER_SECOND: u32 = 12;
/// Elections after a fault. Usually it is one. Without a limit that follows the hardware there is one every
/// quarter of a second, for as long as the test waits.
const ELECTIONS_MAX: u64 = 3;

/// Locks a few times, kills the leader, and locks again.
fn serves_and_recovers(cluster: &mut Cluster) {
    let mut client = bare::actor(cluster.endpoints(), 1, 600_000);
    // Returns the times of the grants.
    let mut lock_some = |key| {
        [(); 5].map(|()| {
            let held = client.acquire(key, u32::MAX, PATIENCE).expect("granted");
            let granted_ns = now_ns();
            client.release(&held, PATIENCE).expect("released");
            granted_ns
        })
    };
    lock_some("before");
    let lines = |cluster: &Cluster, what: &str| -> u64 {
        cluster.ids().map(|id| cluster.log(id).matches(what).count() as u64).sum()
    };
    let before = cluster.newest_term();
    let [begun, ended] = [": election", "elected"].map(|what| lines(cluster, what));
    let leader = cluster.wait_leader(0, PATIENCE).expect("a leader");
    cluster.kill(leader).expect("killed");
    let killed_ns = now_ns();
    let took_ms = (lock_some("after")[0] - killed_ns) / 1_000_000;
    let elections = cluster.newest_term() - before;
    println!("the next lock after {took_ms} ms and {elections} elections");
    assert!((1..=ELECTIONS_MAX).contains(&elections), "{elections} elections");
    assert!(lines(cluster, ": election") >= begun + elections, "an election is not in the logs");
    bare::until("each result is logged", || lines(cluster, "elected") >= ended + elections);
}

#[test]
fn nodes_that_are_far_from_each_other_serve_and_replace_their_leader() {
    let _alone = process::alone();
    stall::unless_stalled(stall::DEFAULT_ELECTION, || {
        let spec = Spec { proxied_peers: true, ..Spec::with_default_timings() };
        let mut cluster = Cluster::start(spec).expect("a cluster");
        cluster.links().delay(FAR);
        serves_and_recovers(&mut cluster);
    });
}

/// A log that cannot be closed in time lacks only its seal, which a restart does without.
#[test]
fn a_node_whose_disk_is_slow_reports_it_and_stops_in_order() {
    let _alone = process::alone();
    let spec = Spec { nodes: 1, ..Spec::with_default_timings() };
    let cluster = Cluster::start(spec).expect("a cluster");
    let disk = match SlowDisk::new(cluster.path(), 1) {
        Ok(disk) => disk,
        Err(error) => {
            leasehold_harness::skip::unavailable("disk throttling", &error);
            return;
        }
    };
    // Dropped before the disk, as below.
    let mut cluster = cluster;
    let mut wire = bare::connect(cluster.addresses(1).client);
    disk.slow_down(cluster.pid(1).expect("it runs")).expect("moved");
    bare::until("slow syncs are logged", || {
        wire.call(&bare::open(600_000).1, PATIENCE).expect("an answer");
        cluster
            .log(1)
            .lines()
            .any(|line| line.contains("WARN") && line.contains("a sync of the log was slow"))
    });
    bare::until("a slow commit names the disk", || {
        wire.call(&bare::open(600_000).1, PATIENCE).expect("an answer");
        cluster.log(1).contains("waited_for=disk")
    });
    // The log still writes when it is to be closed.
    for _ in 0..3 {
        wire.send(&bare::open(600_000).1).expect("sent");
        std::thread::sleep(process::POLL);
    }
    let status = cluster.terminate(1, PATIENCE).expect("it ends");
    let log = cluster.log(1);
    assert!(status.success(), "{status}: {log}");
    assert!(log.contains("without a seal"), "the disk was too fast for this test: {log}");
}

#[test]
fn nodes_on_slow_disks_serve_and_replace_their_leader() {
    let _alone = process::alone();
    stall::unless_stalled(stall::DEFAULT_ELECTION, || {
        let spec = Spec::with_default_timings().flag("wal-segment-mib", 8);
        let cluster = Cluster::start(spec).expect("a cluster");
        let disks = cluster.ids().map(|_| SlowDisk::new(cluster.path(), WRITES_PER_SECOND));
        let disks: Vec<SlowDisk> = match disks.collect() {
            Ok(disks) => disks,
            Err(error) => {
                leasehold_harness::skip::unavailable("disk throttling", &error);
                return;
            }
        };
        // Dropped before the disks, so that no process is left in their groups.
        let mut cluster = cluster;
        for (id, disk) in cluster.ids().zip(&disks) {
            disk.slow_down(cluster.pid(id).expect("it runs")).expect("moved");
        }
        serves_and_recovers(&mut cluster);
        let syncs = |id, name, label| cluster.metric(id, name, label).unwrap_or(0.0);
        let slow = cluster.ids().map(|id| {
            syncs(id, "leasehold_wal_sync_seconds_count", "")
                - syncs(id, "leasehold_wal_sync_seconds_bucket", "le=\"0.05\"")
        });
        assert!(slow.sum::<f64>() > 10.0, "INVALID: the disks were fast");
    });
}
