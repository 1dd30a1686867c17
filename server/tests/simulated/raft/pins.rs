//! What keeps log segments from being deleted: a leader's disk use is bounded whatever a follower
//! or another shard does ("Disk use" in `server/src/wal/mod.rs`).

use std::rc::Rc;
use std::time::Duration;

use crate::raft_support::{Cluster, SimEnv, member, run, sleep_ms, until, wal_config};
use leasehold_core::Batch;
use leasehold_protocol::ids::{LeaseId, Secret};
use leasehold_protocol::limits::VALUE_LEN_MAX;
use leasehold_server::env::{Disk, Draft};
use leasehold_server::raft::Group;
use leasehold_server::raft::types::EntryData;
use leasehold_server::wal::WalConfig;
use leasehold_sim_env::rt::SimRt;
use leasehold_testkit::plain;
use openraft::AsyncRuntime;

const SEGMENT_LEN: u64 = 256 * 1024;
/// Number of pinned segments above which a shard is asked for a snapshot.
const PINNED_SEGMENTS: u64 = 8;
/// Maximum number of segments in use: those that may be pinned, one until the snapshot is taken,
/// one until a follower that lags behind it is given up, and those being written and deleted.
const SEGMENTS_BOUND: usize = PINNED_SEGMENTS as usize + 5;

fn small_wal() -> WalConfig {
    // A follower that gets a snapshot may hold half of the segments.
    let segments_max = 2 * PINNED_SEGMENTS as usize;
    WalConfig { pin_bytes_max: PINNED_SEGMENTS * SEGMENT_LEN, segments_max, ..wal_config() }
}

/// Returns a long entry that does not change the state: all of its commands are refused.
fn bulk() -> EntryData {
    let caller = plain::caller(LeaseId(u64::MAX), Secret([0; 16]), 1, 0);
    let refused = plain::acquire(caller, b"key".to_vec(), vec![7; VALUE_LEN_MAX], 0);
    Batch { wall_ms: 1, commands: vec![refused; 10] }.encode().into()
}

/// Proposes long entries until the leader's log has grown by `segments` segments. Returns the
/// highest number of segments in use at once.
async fn write_segments(cluster: &Cluster, leader: u64, segments: u64) -> usize {
    let running = cluster.running(leader);
    let leadership = running.group.leadership().expect("it leads");
    let before = running.wal.metrics().stored_bytes;
    let mut most = 0;
    while running.wal.metrics().stored_bytes < before + segments * SEGMENT_LEN {
        let proposed = running.group.propose(leadership, bulk());
        let proposed = SimRt::timeout(Duration::from_secs(5), proposed).await;
        match proposed.expect("a majority is fast") {
            Ok(_) => {}
            Err(error) => panic!("{error}, the WAL: {:?}", running.wal.failed()),
        }
        most = most.max(running.wal.metrics().segments);
    }
    most
}

/// The follower is alive and answers heartbeats, but its link is slower than the rate of writes.
#[test]
#[ignore = "compute"]
fn a_slow_follower_does_not_hold_the_leaders_log() {
    run(1, async {
        let cluster = Cluster { wal: small_wal(), ..Cluster::new(3) };
        cluster.form().await;
        cluster.agree().await;
        let (leader, leadership) = cluster.leader().await;
        let slow = leader % 3 + 1;
        let (from, to) = (cluster.machine(leader).domain, cluster.machine(slow).domain);
        // The link carries one window of the stream per 200 ms, while a segment is written in about
        // 10 ms.
        let delay = Duration::from_millis(200);
        cluster.net.set_delay(from, to, delay, delay);
        let most = write_segments(&cluster, leader, 80).await;
        assert!(most > PINNED_SEGMENTS as usize, "INVALID: nothing was held back ({most})");
        assert!(most <= SEGMENTS_BOUND, "{most} segments in use");
        assert_eq!(cluster.leader_now(), Some((leader, leadership)), "the follower was never lost");
        cluster.net.reset_delays();
        cluster.agree().await;
        assert!(cluster.running(slow).seen.installed.get() > 0, "it got a snapshot");
    });
}

/// While a snapshot is on its way to a follower, the leader takes several newer ones. The log after the
/// one that is sent must still be there when it has arrived; otherwise the follower would need another
/// one, for as long as others write.
#[test]
#[ignore = "compute"]
fn a_follower_catches_up_although_newer_snapshots_are_taken_meanwhile() {
    run(5, async {
        let cluster = Cluster::with_short_logs().await;
        cluster.agree().await;
        let (leader, leadership) = cluster.leader().await;
        let behind = leader % 3 + 1;
        cluster.kill(behind);
        let status = || cluster.group(leader).status();
        let last = status().last_index;
        while status().purged_index <= last {
            cluster.open_lease(0).await;
        }
        let (from, to) = (cluster.machine(leader).domain, cluster.machine(behind).domain);
        cluster.net.set_delay(from, to, Duration::from_millis(80), Duration::from_millis(80));
        cluster.start(behind).await.expect("a sound disk");
        let seen = cluster.running(behind).seen;
        while seen.installed.get() == 0 {
            cluster.open_lease(0).await;
        }
        let arrived = status();
        let covered = cluster.group(behind).status().applied_index;
        let passed = arrived.snapshot_index - covered;
        assert!(passed > 3 * 20, "INVALID: hardly anything was written meanwhile ({passed})");
        while cluster.group(behind).status().applied_index <= arrived.last_index {
            assert!(status().last_index < arrived.last_index + 10_000, "it never catches up");
            cluster.open_lease(0).await;
        }
        assert_eq!(seen.installed.get(), 1, "one snapshot is enough");
        // Then nothing more is kept for it.
        while status().purged_index <= arrived.last_index {
            assert!(status().last_index < arrived.last_index + 20_000, "the log is kept for ever");
            cluster.open_lease(0).await;
        }
        assert_eq!(cluster.leader_now(), Some((leader, leadership)));
    });
}

/// Opens a shard on a running node, on the same WAL, disk and connections.
async fn idle_shard(cluster: &Cluster, node: u64) -> Rc<Group<SimEnv>> {
    let (group, _) = cluster.second_shard(node).await;
    let running = cluster.running(node);
    let pinning = [running.group, group.clone()];
    running.wal.on_pin(move |pinned, _bytes| {
        let group = pinning[pinned.0 as usize].clone();
        drop(SimRt::spawn(async move { group.trigger_snapshot().await }));
    });
    group
}

/// An idle shard with a few old entries shares the log with a shard that writes.
#[test]
#[ignore = "compute"]
fn an_idle_shard_does_not_hold_the_log_of_a_busy_one() {
    run(2, async {
        let cluster = Cluster { wal: small_wal(), ..Cluster::new(1) };
        cluster.form().await;
        let idle = idle_shard(&cluster, 1).await;
        idle.initialize([(1, member(1))].into()).await.expect("node 1 is a member");
        until("the idle shard has a leader", || idle.leadership().is_some()).await;
        let most = write_segments(&cluster, 1, 80).await;
        assert!(most > PINNED_SEGMENTS as usize, "INVALID: nothing was held back ({most})");
        assert!(most <= SEGMENTS_BOUND, "{most} segments in use");
        let status = idle.status();
        assert_eq!(status.purged_index, status.last_index, "nothing of it is left in the log");
        // The idle shard can still write.
        let leadership = idle.leadership().expect("it leads");
        assert!(idle.propose(leadership, bulk()).await.is_ok());
        sleep_ms(10).await;
    });
}

/// An idle shard has two snapshots, and each of them must be enough to restart from when its whole
/// log has been purged.
#[test]
fn a_log_cut_to_its_end_is_gone_on_with_from_either_snapshot() {
    run(3, async {
        let cluster = Cluster::formed(1).await;
        cluster.open_leases(0..5).await;
        for _ in 0..3 {
            cluster.group(1).trigger_snapshot().await;
        }
        until("the log is cut", || {
            let status = cluster.group(1).status();
            status.purged_index == status.last_index
        })
        .await;
        let digest = cluster.running(1).state.borrow().digest();
        let disk = cluster.machine(1).disk.borrow().clone();
        let mut names = disk.list().await.expect("the disk works");
        names.retain(|name| name.starts_with("snapshot-"));
        assert_eq!(names.len(), 2, "{names:?}");
        for name in names {
            cluster.kill(1);
            let disk = cluster.machine(1).disk.borrow().clone();
            let sound = disk.read_at(&name, 0, 1 << 20).await.expect("the disk works");
            disk.rot(&name, 300, 4);
            cluster.start(1).await.expect("the other one will do");
            assert_eq!(cluster.running(1).state.borrow().digest(), digest);
            cluster.leader().await;
            let mut draft = disk.draft(&name).await.expect("the disk works");
            draft.write(&sound).await.expect("the disk works");
            draft.publish().await.expect("the disk works");
        }
        cluster.open_lease(6).await;
    });
}

/// A purge is delayed while the entries concerned are being sent to a follower. A newer snapshot,
/// which alone would purge less, must not cancel it.
#[test]
fn a_cut_that_waits_is_not_taken_back() {
    run(4, async {
        let cluster = Cluster::with_short_logs().await;
        cluster.agree().await;
        let (leader, leadership) = cluster.leader().await;
        let slow = leader % 3 + 1;
        let (from, to) = (cluster.machine(leader).domain, cluster.machine(slow).domain);
        cluster.net.set_delay(from, to, Duration::from_millis(80), Duration::from_millis(80));
        let status = || cluster.group(leader).status();
        while status().snapshot_index < 60 {
            cluster.open_lease(0).await;
        }
        let older = status().snapshot_index;
        cluster.open_lease(0).await;
        cluster.group(leader).trigger_snapshot().await;
        assert!(status().purged_index < older, "INVALID: the cut did not wait");
        let newest = status().snapshot_index;
        while status().snapshot_index == newest {
            cluster.open_lease(0).await;
        }
        let by_itself = status().snapshot_index - 40;
        assert!(by_itself < older, "INVALID: the new snapshot wants no smaller cut");
        assert_eq!(cluster.leader_now(), Some((leader, leadership)));
        cluster.net.reset_delays();
        cluster.agree().await;
        until("the first cut is made", || status().purged_index >= older).await;
    });
}
