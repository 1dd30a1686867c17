//! Nodes write large snapshots one after another, and wait only while that does no harm.

use std::time::Duration;

use crate::raft_support::{Cluster, run, sleep_ms};
use leasehold_core::Batch;
use leasehold_protocol::command::Command;
use leasehold_protocol::ids::{LeaseId, Secret};
use leasehold_protocol::limits::VALUE_LEN_MAX;
use leasehold_server::raft::GroupSpec;
use leasehold_server::wal::WalConfig;
use leasehold_sim_env::disk::{Io, SimDiskConfig};
use leasehold_sim_env::rt::SimInstant;
use leasehold_testkit::plain;
use openraft::Instant;

const MIB: usize = 1024 * 1024;
/// An interval between snapshots that no test reaches, in bytes.
const RARELY: usize = 1024 * MIB;
const SECOND: Duration = Duration::from_secs(1);

/// Returns three nodes whose state is large, and which have no snapshot yet.
async fn large_cluster(snapshot_bytes: usize) -> Cluster {
    let wal = WalConfig { segment_len: MIB as u64, ..WalConfig::default() };
    let spec = Box::new(move |spec: &mut GroupSpec| spec.snapshot_bytes = snapshot_bytes as u64);
    let cluster = Cluster { spec, wal, ..Cluster::new(3) };
    cluster.form().await;
    cluster.open_lease(0).await;
    let (leader, leadership) = cluster.leader().await;
    let open = Command::Open { ttl_ms: 5_000, secret: Secret([1; 16]), label: vec![b'l'; 128] };
    let batch = Batch { wall_ms: 1, commands: vec![open; 400] };
    while cluster.running(leader).state.borrow().size() < 8 * MIB {
        cluster.group(leader).propose(leadership, batch.encode().into()).await.expect("it leads");
    }
    cluster.agree().await;
    assert_eq!(cluster.group(leader).status().snapshot_index, 0);
    cluster
}

/// Lets every operation of a node's disk but a sync take up to this long.
fn slow_down(cluster: &Cluster, node: u64, io_max: Duration) {
    let sync_max = Duration::from_micros(300);
    let config = SimDiskConfig { io_max, sync_max, ..SimDiskConfig::default() };
    cluster.machine(node).disk.borrow().set_config(config);
}

fn start_snapshot(cluster: &Cluster, node: u64) {
    let (group, domain) = (cluster.group(node), cluster.machine(node).domain);
    drop(cluster.world.spawn_in(domain, async move { group.trigger_snapshot().await }));
}

fn has_snapshot(cluster: &Cluster, node: u64) -> bool {
    cluster.group(node).status().snapshot_index > 0
}

/// Returns how long a node takes to get its snapshot.
async fn time_snapshot(cluster: &Cluster, node: u64) -> Duration {
    let began = SimInstant::now();
    start_snapshot(cluster, node);
    while !has_snapshot(cluster, node) {
        assert!(began.elapsed() < 100 * SECOND, "no snapshot");
        sleep_ms(10).await;
    }
    began.elapsed()
}

/// Lets node 1 start a snapshot that takes about a minute, with a piece every second.
async fn start_slow_snapshot(cluster: &Cluster) {
    slow_down(cluster, 1, Duration::from_millis(20));
    start_snapshot(cluster, 1);
    sleep_ms(200).await;
    slow_down(cluster, 1, Duration::from_millis(1_900));
}

#[test]
fn nodes_write_large_snapshots_one_after_another() {
    run(1, async {
        let cluster = large_cluster(RARELY).await;
        let created = |node| cluster.machine(node).disk.borrow().count(Io::Create);
        let before = [1, 2, 3].map(created);
        for node in [3, 2, 1] {
            slow_down(&cluster, node, Duration::from_millis(20));
            start_snapshot(&cluster, node);
        }
        let mut order = Vec::new();
        while ![1, 2, 3].into_iter().all(|node| has_snapshot(&cluster, node)) {
            let is_writing = |node: &u64| {
                created(*node) > before[*node as usize - 1] && !has_snapshot(&cluster, *node)
            };
            let writers: Vec<u64> = (1..=3).filter(is_writing).collect();
            assert!(writers.len() <= 1, "{writers:?} write at once");
            order.extend(writers);
            sleep_ms(5).await;
        }
        order.dedup();
        assert_eq!(order, [1, 2, 3]);
    });
}

#[test]
fn a_writer_that_dies_or_whose_disk_hangs_is_not_waited_for() {
    for dies in [true, false] {
        run(2, async move {
            let cluster = large_cluster(RARELY).await;
            start_slow_snapshot(&cluster).await;
            if dies {
                cluster.kill(1);
            } else {
                slow_down(&cluster, 1, 100_000 * SECOND);
            }
            let took = time_snapshot(&cluster, 2).await;
            assert!(took < 5 * SECOND, "{took:?}");
        });
    }
}

#[test]
fn a_slow_writer_is_waited_for_half_a_minute() {
    run(3, async {
        let cluster = large_cluster(RARELY).await;
        start_slow_snapshot(&cluster).await;
        let took = time_snapshot(&cluster, 2).await;
        assert!((30..33).contains(&took.as_secs()), "{took:?}");
        assert!(!has_snapshot(&cluster, 1), "INVALID: it was not slow");
    });
}

/// Returns by how many MiB the log grows until a node that waits for a slow writer has its snapshot.
async fn growth_while_waiting(snapshot_bytes: usize) -> usize {
    let cluster = large_cluster(snapshot_bytes).await;
    start_slow_snapshot(&cluster).await;
    start_snapshot(&cluster, 2);
    sleep_ms(2_000).await;
    let caller = plain::caller(LeaseId(u64::MAX), Secret([0; 16]), 1, 0);
    let refused = plain::acquire(caller, b"key".to_vec(), vec![7; VALUE_LEN_MAX], 0);
    let (entry, mut grown) = (Batch { wall_ms: 1, commands: vec![refused; 10] }.encode(), 0);
    while !has_snapshot(&cluster, 2) {
        let (leader, leadership) = cluster.leader().await;
        cluster.group(leader).propose(leadership, entry.clone().into()).await.expect("it leads");
        grown += entry.len();
        sleep_ms(10).await;
    }
    grown / MIB
}

#[test]
fn nobody_waits_once_the_next_snapshot_is_due() {
    let grown = run(4, growth_while_waiting(10 * MIB));
    assert!((10..14).contains(&grown), "{grown} MiB");
}

#[test]
fn nobody_waits_once_half_of_the_log_is_full() {
    let grown = run(5, growth_while_waiting(RARELY));
    assert!((20..32).contains(&grown), "{grown} MiB");
}
