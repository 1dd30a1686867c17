//! Slow disks and slow links make a group slower, and do not end its service (G8).

use std::time::Duration;

use crate::raft_support::{Cluster, opening, run, sleep_ms};
use leasehold_server::raft::types::Leadership;
use leasehold_sim_env::disk::SimDiskConfig;
use openraft::AsyncRuntime;

use leasehold_sim_env::rt::SimRt;

/// What is slow.
#[derive(Clone, Copy, Debug)]
struct Hardware {
    /// Shortest and longest sync of a disk.
    sync_ms: (u64, u64),
    /// One way between two nodes.
    link_ms: u64,
}

const SLOW: [Hardware; 4] = [
    Hardware { sync_ms: (80, 120), link_ms: 0 },
    Hardware { sync_ms: (0, 1), link_ms: 60 },
    Hardware { sync_ms: (80, 120), link_ms: 60 },
    Hardware { sync_ms: (100, 300), link_ms: 0 },
];

fn apply(cluster: &Cluster, hardware: Hardware) {
    let ms = Duration::from_millis;
    let (sync_min, sync_max) = (ms(hardware.sync_ms.0), ms(hardware.sync_ms.1));
    for machine in cluster.machines.values() {
        let config = SimDiskConfig { sync_min, sync_max, ..SimDiskConfig::default() };
        machine.disk.borrow().set_config(config);
        for other in cluster.machines.values().filter(|other| other.node != machine.node) {
            let delay = ms(hardware.link_ms);
            cluster.net.set_delay(machine.domain, other.domain, delay, delay + ms(2));
        }
    }
}

/// Opens a lease within this time, or panics.
async fn serves(cluster: &Cluster, within: Duration, what: &str) -> Leadership {
    let served = SimRt::timeout(within, cluster.open_lease(1));
    served.await.unwrap_or_else(|_| panic!("{what}: nothing served within {within:?}"));
    cluster.leader().await.1
}

#[test]
#[ignore = "compute"]
fn a_group_is_formed_and_led_steadily_on_slow_hardware() {
    for (seed, hardware) in (0..).zip(SLOW) {
        run(seed, async move {
            let cluster = Cluster::new(3);
            apply(&cluster, hardware);
            cluster.form().await;
            let first = serves(&cluster, Duration::from_secs(5), "after the start").await;
            assert!(first.term <= 4, "{hardware:?}: {first}");
            // Busy and idle by turns.
            for _ in 0..10 {
                sleep_ms(1_000).await;
                cluster.open_leases(0..5).await;
            }
            assert_eq!(cluster.leader().await.1, first, "{hardware:?}: nobody failed");
        });
    }
}

#[test]
#[ignore = "compute"]
fn a_killed_leader_is_replaced_soon_on_slow_hardware() {
    let mut elections = 0;
    for seed in 0..20 {
        for hardware in SLOW {
            elections += run(100 + seed, async move {
                let cluster = Cluster::formed(3).await;
                cluster.open_lease(0).await;
                apply(&cluster, hardware);
                sleep_ms(3_000).await;
                let before = serves(&cluster, Duration::from_secs(5), "before the fault").await;
                let (leader, _) = cluster.leader().await;
                if seed % 2 == 0 {
                    cluster.net.power_off(cluster.machine(leader).domain);
                }
                cluster.kill(leader);
                let what = format!("seed {seed}, {hardware:?}");
                let after = serves(&cluster, Duration::from_secs(5), &what).await;
                let elections = after.term - before.term;
                assert!((1..=3).contains(&elections), "{what}: {elections} elections");
                elections
            });
        }
    }
    println!("{elections} elections for {} leaders", 20 * SLOW.len());
}

/// All disks become slow at once while the group works.
#[test]
#[ignore = "compute"]
fn a_leader_outlives_that_its_hardware_becomes_slow() {
    for (seed, hardware) in (200..).zip(SLOW) {
        run(seed, async move {
            let cluster = Cluster::formed(3).await;
            cluster.open_lease(0).await;
            let before = cluster.leader().await;
            apply(&cluster, hardware);
            for _ in 0..30 {
                let proposed = cluster.group(before.0).propose(before.1, opening(1)).await;
                assert!(proposed.is_ok(), "{hardware:?}: {proposed:?}");
            }
            assert_eq!(cluster.leader().await, before, "{hardware:?}");
        });
    }
}

/// In the end a round trip takes longer than any configured time allows.
#[test]
#[ignore = "compute"]
fn the_allowed_silence_grows_with_the_round_trip() {
    run(300, async {
        let cluster = Cluster::formed(3).await;
        cluster.open_lease(0).await;
        let before = cluster.leader().await;
        for link_ms in (20..=220).step_by(20) {
            apply(&cluster, Hardware { sync_ms: (0, 1), link_ms });
            sleep_ms(3_000).await;
            let proposed = cluster.group(before.0).propose(before.1, opening(1)).await;
            assert!(proposed.is_ok(), "{link_ms} ms each way: {proposed:?}");
        }
    });
}
