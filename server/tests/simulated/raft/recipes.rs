//! Other systems' faults that need an exact schedule, reproduced on simulated nodes.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use leasehold_protocol::ids::LeaseId;

use crate::raft_support::{Cluster, opening, run, until};
use leasehold_server::raft::types::Leadership;
use leasehold_sim_env::disk::Tear;
use leasehold_sim_env::rt::{DomainId, SimRt};
use leasehold_testkit::plain;
use openraft::AsyncRuntime;

/// Waits until one of these nodes has a leadership above `above`.
async fn leader_of(cluster: &Cluster, nodes: &[u64], above: Leadership) -> (u64, Leadership) {
    let found = || {
        let leads = |node: &u64| Some((*node, cluster.group(*node).leadership()?));
        nodes.iter().filter_map(leads).find(|(_, leadership)| *leadership > above)
    };
    until("one of them leads", || found().is_some()).await;
    found().expect("just seen")
}

/// Opens leases through a leader and returns those that were acknowledged.
async fn write(
    cluster: &Cluster,
    leader: (u64, Leadership),
    secrets: std::ops::Range<u8>,
) -> Vec<LeaseId> {
    let mut acknowledged = Vec::new();
    for secret in secrets {
        let outcomes = cluster.group(leader.0).propose(leader.1, opening(secret)).await;
        let lease = plain::opened(&outcomes.expect("a majority is there")[0]);
        acknowledged.push(lease);
    }
    acknowledged
}

/// Two of five nodes are cut off. One of the three that acknowledge loses power and everything
/// that it had not synced. Then the other two are cut off and the first two return, so everything
/// depends on what that one node has on its disk: nothing acknowledged is lost, and no term has two
/// leaders.
///
/// Reported in another system: votes or entries are lost with the power.
#[test]
#[ignore = "compute"]
fn a_vote_and_a_tail_outlive_the_power_on_the_one_node_that_has_them() {
    for seed in 0..8 {
        run(300 + seed, async {
            let cluster = Cluster::formed(5).await;
            cluster.open_lease(0).await;
            let first = cluster.leader().await;
            let others: Vec<u64> = (1..=5).filter(|node| *node != first.0).collect();
            let (away, near) = others.split_at(2);
            // The node that loses power: the leader itself, or one of its followers.
            let weak = if seed % 2 == 0 { first.0 } else { near[0] };
            let strong: Vec<u64> =
                near.iter().copied().chain([first.0]).filter(|node| *node != weak).collect();
            let domains = |nodes: &[u64]| -> Vec<DomainId> {
                nodes.iter().map(|node| cluster.machine(*node).domain).collect()
            };
            let three: Vec<u64> = strong.iter().copied().chain([weak]).collect();

            cluster.net.partition(&domains(away), &domains(&three));
            let mut acknowledged = write(&cluster, first, 0..20).await;
            let machine = cluster.machine(weak);
            machine.running.take();
            cluster.world.kill(machine.domain);
            if seed < 4 {
                machine.disk.borrow().lose_power(&[], 0);
            } else {
                machine.disk.borrow().lose_power_at_random(Tear::Sector);
            }
            cluster.world.revive(machine.domain);
            cluster.net.partition(&domains(&strong), &domains(&[away, &[weak]].concat()));
            cluster.start(weak).await.expect("a lost tail is no damage");
            // Healing would deliver the entries that were on their way to the two.
            for to in domains(away) {
                cluster.net.lose_streams(cluster.machine(first.0).domain, to);
            }
            cluster.net.heal_all();
            cluster.net.partition(&domains(&strong), &domains(&[away, &[weak]].concat()));

            let back = [away, &[weak]].concat();
            let second = leader_of(&cluster, &back, first.1).await;
            assert_eq!(second.0, weak, "seed {seed}: only this one has what was acknowledged");
            acknowledged.extend(write(&cluster, second, 20..40).await);
            cluster.net.heal_all();
            cluster.agree().await;
            let distinct: BTreeSet<_> = acknowledged.iter().collect();
            assert_eq!(distinct.len(), 40, "seed {seed}: one lease was given twice");
            for node in 1..=5 {
                let state = cluster.running(node).state;
                let state = state.borrow();
                let lost: Vec<_> =
                    acknowledged.iter().filter(|id| state.lease(**id).is_none()).collect();
                assert!(lost.is_empty(), "seed {seed}: node {node} lost {lost:?}");
                assert_eq!(state.leases_len(), 40, "seed {seed}: node {node}");
            }
        });
    }
}

/// A leader that is cut off has entries that no other node has, while the others purge their
/// logs beyond that point. After it returns, it receives a snapshot over entries that conflict with
/// it, and loses power before, during or after the installation.
///
/// Reported in another system: a snapshot meets a log that contradicts it.
#[test]
#[ignore = "compute"]
fn a_snapshot_over_a_conflicting_log_survives_the_power_at_any_moment() {
    const ROUNDS: u64 = 16;
    let (mut before, mut after) = (0, 0);
    for round in 0..ROUNDS {
        let installed = run(400 + round, async {
            let cluster = Cluster::with_short_logs().await;
            cluster.open_lease(0).await;
            let old = cluster.leader().await;
            write(&cluster, old, 1..10).await;
            let others: Vec<u64> = (1..=3).filter(|node| *node != old.0).collect();
            let domain = |node: u64| cluster.machine(node).domain;
            cluster.net.partition(&[domain(old.0)], &[domain(others[0]), domain(others[1])]);
            let alone = cluster.group(old.0);
            // The conflicting log is shorter than the snapshot will be, or longer.
            for secret in 10..if round % 4 < 2 { 40 } else { 250 } {
                let group = Rc::clone(&alone);
                drop(SimRt::spawn(async move { group.propose(old.1, opening(secret)).await }));
            }
            let new = leader_of(&cluster, &others, old.1).await;
            let last = alone.status().last_index;
            write(&cluster, new, 40..200).await;
            assert!(last >= 40, "INVALID: the tail never reached the log, which ends at {last}");
            until("the others cut their logs", || cluster.group(new.0).status().purged_index > 20)
                .await;

            cluster.net.heal_all();
            let machine = cluster.machine(old.0);
            if round % 2 == 0 {
                SimRt::sleep(Duration::from_micros(200 * round)).await;
            } else {
                // The snapshot is installed, but the log that it replaces is still on the disk.
                let installed = || cluster.running(old.0).seen.installed.get() > 0;
                while !installed() {
                    SimRt::sleep(Duration::from_micros(10)).await;
                }
                SimRt::sleep(Duration::from_micros(40 * (round / 2))).await;
            }
            let had = machine.running.take().expect("it runs").seen.installed.get();
            cluster.world.kill(machine.domain);
            machine.disk.borrow().lose_power_at_random(Tear::Sector);
            cluster.world.revive(machine.domain);
            cluster.start(old.0).await.expect("what was lost is no damage");
            cluster.agree().await;
            assert_eq!(cluster.running(old.0).state.borrow().leases_len(), 169, "round {round}");
            had > 0
        });
        if installed {
            after += 1;
        } else {
            before += 1;
        }
    }
    assert!(
        before > 2 && after > 2,
        "INVALID: the power went {before} times before, {after} after"
    );
}
