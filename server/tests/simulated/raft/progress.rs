//! Leaders that cannot commit, and followers that have lost entries.

use std::time::Duration;

use leasehold_protocol::ids::NodeId;
use leasehold_sim_env::disk::SimDiskConfig;
use leasehold_sim_env::rt::SimRt;
use openraft::AsyncRuntime;

use crate::raft_support::{Cluster, opening, run, sleep_ms, until};

#[test]
#[ignore = "compute"]
fn a_leader_whose_entries_stop_reaching_a_majority_gives_way() {
    run(1, async {
        let cluster = Cluster::formed(5).await;
        let (first, _) = cluster.leader().await;
        let [next, dying, far, farther] = [0, 1, 2, 3].map(|step| (first + step) % 5 + 1);
        // The next leader will have connections for heartbeats to all, and for entries to two.
        for node in [far, farther] {
            assert!(cluster.group(next).answers(NodeId(node), Duration::from_secs(1)).await);
            cluster.net.refuse(cluster.machine(node).domain, true);
        }
        cluster.group(first).transfer(Some(NodeId(next))).await.unwrap();
        let (_, leadership) = cluster.leader_but(first).await;
        cluster.open_lease(1).await;
        for node in [far, farther] {
            until("it is stuck", || cluster.group(node).is_stuck()).await;
        }
        assert!(!cluster.group(next).is_stuck() && !cluster.group(first).is_stuck());

        cluster.kill(dying);
        let group = cluster.group(next);
        drop(SimRt::spawn(async move { group.propose(leadership, opening(2)).await }));
        until("the leader is stuck", || cluster.group(next).is_stuck()).await;
        assert_eq!(cluster.group(next).working_leader(), None);
        assert_eq!(cluster.leader_but(next).await.0, first);
        cluster.open_lease(3).await;
        cluster.agree().await;
        sleep_ms(100).await;
        assert!([first, next, far, farther].iter().all(|node| !cluster.group(*node).is_stuck()));
    });
}

#[test]
fn a_leader_with_a_slow_disk_and_a_dead_follower_stays() {
    run(2, async {
        let (cluster, leader, leadership) = Cluster::of_three().await;
        cluster.kill(leader % 3 + 1);
        let sync = Duration::from_secs(8);
        let slow = SimDiskConfig { sync_min: sync, sync_max: sync, ..SimDiskConfig::default() };
        cluster.machine(leader).disk.borrow().set_config(slow);
        let group = cluster.group(leader);
        let proposed = SimRt::spawn(async move { group.propose(leadership, opening(1)).await });
        for _ in 0..70 {
            sleep_ms(100).await;
            assert_eq!(cluster.group(leader).working_leader(), Some(NodeId(leader)));
        }
        proposed.await.unwrap().unwrap();
    });
}

/// With many entries, the leader's log no longer has what the follower lacks.
#[test]
#[ignore = "compute"]
fn a_follower_on_an_old_image_neither_catches_up_nor_votes() {
    for (seed, meanwhile) in (0..10).zip([0, 150].into_iter().cycle()) {
        run(seed, async move {
            let cluster = Cluster::with_short_logs().await;
            let (leader, _) = cluster.leader().await;
            let (old, third) = (leader % 3 + 1, (leader + 1) % 3 + 1);
            let image = cluster.machine(old).disk.borrow().image_of_kill();
            cluster.open_leases(0..5).await;
            cluster.agree().await;
            sleep_ms(10).await;
            let acknowledged = cluster.group(old).status().last_index;
            cluster.kill(old);
            cluster.machine(old).disk.replace(image);
            cluster.open_leases(5..5 + meanwhile).await;
            cluster.start(old).await.unwrap();
            until("it is told", || cluster.running(old).peers.is_rolled_back()).await;
            cluster.open_lease(200).await;
            assert!(!cluster.group(leader).answers(NodeId(old), Duration::from_secs(1)).await);

            cluster.kill(leader);
            sleep_ms(3_000).await;
            assert_eq!(cluster.leader_now(), None, "node {third} has no majority");
            cluster.start(leader).await.unwrap();
            cluster.open_lease(201).await;
            sleep_ms(1_000).await;
            assert!(cluster.group(old).status().last_index < acknowledged);
        });
    }
}
