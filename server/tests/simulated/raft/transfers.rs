//! A transfer that cannot succeed leaves the leader in place.

use std::time::Duration;

use futures_util::FutureExt as _;
use leasehold_protocol::ids::NodeId;
use leasehold_server::raft::{Leadership, TransferError, TransferReason};
use leasehold_sim_env::disk::SimDiskConfig;
use leasehold_sim_env::rt::SimRt;
use openraft::AsyncRuntime;
use openraft::async_runtime::Select2;

use crate::raft_support::{Cluster, run, sleep_ms};

const REASONS: [TransferReason; 2] = [TransferReason::Operator, TransferReason::Slowness];

/// Three nodes that agree.
struct Three {
    cluster: Cluster,
    leadership: Leadership,
    leader: u64,
    target: u64,
    third: u64,
}

impl Three {
    async fn start() -> Self {
        let (cluster, leader, leadership) = Cluster::of_three().await;
        cluster.open_lease(0).await;
        cluster.agree().await;
        sleep_ms(100).await;
        Self { cluster, leadership, leader, target: leader % 3 + 1, third: (leader + 1) % 3 + 1 }
    }

    fn set_sync(&self, node: u64, sync: Duration) {
        let config = SimDiskConfig { sync_min: sync, sync_max: sync, ..SimDiskConfig::default() };
        self.cluster.machine(node).disk.borrow().set_config(config);
    }

    fn hang(&self, node: u64) {
        self.set_sync(node, Duration::from_hours(1));
    }

    async fn transfer(
        &self,
        reason: TransferReason,
        to: Option<u64>,
    ) -> Result<NodeId, TransferError> {
        let (group, domain) =
            (self.cluster.group(self.leader), self.cluster.machine(self.leader).domain);
        let transfer = async move { group.transfer_for(Some(reason), to.map(NodeId)).await };
        self.cluster.world.spawn_in(domain, transfer).await.expect("nobody kills it")
    }

    /// The transfer must fail, and the leader must renew leases all the while and afterwards.
    async fn assert_stays(&self, reason: TransferReason) {
        let renews = async {
            for _ in 0..120 {
                let group = self.cluster.group(self.leader);
                let round =
                    SimRt::timeout(Duration::from_millis(20), group.confirm(self.leadership));
                assert_eq!(round.await.ok(), Some(Ok(())), "{reason:?}");
                sleep_ms(100).await;
            }
        };
        let (moved, ()) = futures_util::join!(self.transfer(reason, Some(self.target)), renews);
        assert!(moved.is_err(), "{reason:?}: {moved:?}");
    }
}

#[test]
fn a_transfer_ends_when_the_successor_takes_commands() {
    run(1, async {
        let three = Three::start().await;
        (1..=3).for_each(|node| three.set_sync(node, Duration::from_millis(5)));
        let moved = three.transfer(TransferReason::Operator, Some(three.target)).await;
        assert_eq!(moved, Ok(NodeId(three.target)));
        assert!(three.cluster.group(three.target).leadership().is_some());
    });
}

#[test]
fn a_leader_whose_disk_hangs_stays_while_another_node_is_down() {
    for reason in REASONS {
        run(1, async {
            let three = Three::start().await;
            three.cluster.kill(three.third);
            three.hang(three.leader);
            three.assert_stays(reason).await;
        });
    }
}

#[test]
fn a_leader_whose_disk_hangs_stays_and_commits_if_its_successor_cannot_reach_the_third_node() {
    for reason in REASONS {
        run(2, async {
            let three = Three::start().await;
            let [from, to] = [three.target, three.third].map(|it| three.cluster.machine(it).domain);
            three.cluster.net.cut(from, to);
            three.hang(three.leader);
            three.assert_stays(reason).await;
            three.cluster.open_lease(1).await;
        });
    }
}

#[test]
fn a_node_whose_disk_hangs_is_passed_over() {
    for reason in REASONS {
        run(3, async {
            let three = Three::start().await;
            three.hang(three.target);
            three.assert_stays(reason).await;
            three.cluster.open_lease(1).await;
            assert_eq!(
                three.transfer(TransferReason::Operator, None).await,
                Ok(NodeId(three.third))
            );
        });
    }
}

/// Only an entry shows the successor that the transfer is off. Without one, it may still take over.
#[test]
fn a_successor_that_wakes_up_after_the_transfer_was_called_off_does_no_harm() {
    for is_idle in [false, true] {
        run(4, async {
            let three = Three::start().await;
            let group = three.cluster.group(three.leader);
            let freeze_after_canvass = async {
                while group.until_entries_are_taken().now_or_never().is_some() {
                    SimRt::sleep(Duration::from_micros(10)).await;
                }
                let frozen = three.cluster.machine(three.target).domain;
                three.cluster.world.stun(frozen, Duration::from_secs(4));
            };
            let transfer = three.transfer(TransferReason::Operator, Some(three.target));
            assert!(futures_util::join!(transfer, freeze_after_canvass).0.is_err());
            if !is_idle {
                three.cluster.open_lease(1).await;
            }
            sleep_ms(10_000).await;
            let (_, leadership) = three.cluster.leader().await;
            assert!(
                leadership.term <= three.leadership.term + u64::from(is_idle),
                "{leadership:?}"
            );
            three.cluster.open_lease(2).await;
        });
    }
}

#[test]
fn a_refusal_names_the_node_and_the_reason() {
    run(7, async {
        let three = Three::start().await;
        three.cluster.kill(three.third);
        three.hang(three.leader);
        let refusal = three.transfer(TransferReason::Operator, None).await.unwrap_err().to_string();
        assert!(
            refusal.contains(&format!("the disk of node {} has not", three.leader)),
            "{refusal}"
        );
        assert!(refusal.contains(&format!("node {} does not answer", three.third)), "{refusal}");
    });
}

#[test]
fn a_caller_that_stops_waiting_holds_nothing_back() {
    run(5, async {
        let three = Three::start().await;
        three.set_sync(three.target, Duration::from_millis(100));
        let group = three.cluster.group(three.leader);
        let transfer = group.transfer(Some(NodeId(three.target)));
        let held = async {
            while group.until_entries_are_taken().now_or_never().is_some() {
                sleep_ms(1).await;
            }
        };
        assert!(matches!(SimRt::select2(transfer, held).await, Select2::Second(())));
        let taken = SimRt::timeout(Duration::from_millis(1), group.until_entries_are_taken());
        assert!(taken.await.is_ok());
    });
}

#[test]
fn slow_disks_only_make_a_transfer_longer() {
    run(6, async {
        let three = Three::start().await;
        (1..=3).for_each(|node| three.set_sync(node, Duration::from_millis(700)));
        let moved = three.transfer(TransferReason::Operator, Some(three.target)).await;
        assert_eq!(moved, Ok(NodeId(three.target)));
    });
}
