//! Leasehold decides when elections take place. openraft's own timer and leader lease must neither
//! start nor delay one.

use std::time::Duration;

use leasehold_sim_env::rt::SimRt;
use openraft::AsyncRuntime as _;

use crate::raft_support::{Cluster, run, sleep_ms};

/// openraft's timer would raise the term within 20 s, without asking the other nodes.
#[test]
fn a_follower_that_is_cut_off_for_a_minute_starts_no_election() {
    run(1, async {
        let cluster = Cluster::formed(3).await;
        cluster.open_lease(0).await;
        let (leader, leadership) = cluster.leader().await;
        let follower = leader % 3 + 1;
        let [cut_off, others @ ..] =
            [follower, follower % 3 + 1, leader].map(|node| cluster.machine(node).domain);
        cluster.net.partition(&[cut_off], &others);
        sleep_ms(60_000).await;
        assert_eq!(cluster.group(follower).status().term, leadership.term);
    });
}

/// The election needs the restarted follower's vote, which openraft's lease would refuse for 10 s.
#[test]
fn a_leader_is_replaced_within_half_a_second_just_after_a_follower_has_restarted() {
    for (seed, pause_ms) in (0..).zip([0, 10, 50, 200, 2_000].repeat(4)) {
        run(seed, async move {
            let cluster = Cluster::formed(3).await;
            cluster.open_lease(0).await;
            let (leader, _) = cluster.leader().await;
            let follower = (leader + seed % 2) % 3 + 1;
            cluster.kill(follower);
            cluster.start(follower).await.expect("it starts");
            sleep_ms(pause_ms).await;
            cluster.kill(leader);
            let served = SimRt::timeout(Duration::from_millis(500), cluster.open_lease(1)).await;
            assert!(served.is_ok(), "seed {seed}, {pause_ms} ms after the restart");
        });
    }
}

/// Followers sleep through every second tick while they hear their leader.
#[test]
fn silence_counts_from_the_tick_after_the_last_frame() {
    for seed in 0..12 {
        run(seed, async move {
            let (cluster, leader, _) = Cluster::of_three().await;
            sleep_ms(200 + 5 * seed).await;
            cluster.open_lease(0).await;
            cluster.net.power_off(cluster.machine(leader).domain);
            let follower = cluster.group(leader % 3 + 1);
            let allowed = follower.timings().election_max;
            sleep_ms(148).await;
            assert!(follower.silent_for() < allowed, "seed {seed}");
            let noticed = async {
                while follower.silent_for() < allowed {
                    sleep_ms(1).await;
                }
            };
            assert!(
                SimRt::timeout(Duration::from_millis(34), noticed).await.is_ok(),
                "seed {seed}"
            );
            // The turns begin a heartbeat later. A random pause would take 100 ms or more.
            sleep_ms(60).await;
            let successor = follower.known_leader().filter(|it| it.0 != leader);
            assert!(successor.is_some(), "seed {seed}");
        });
    }
}
