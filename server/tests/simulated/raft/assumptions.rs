//! What Leasehold relies on in openraft, and what it adds. `elections` covers the timer and the lease.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::future::poll_fn;
use std::rc::Rc;
use std::time::Duration;

use leasehold_protocol::ids::NodeId;
use leasehold_server::raft::MemberError;
use leasehold_sim_env::disk::SimDiskConfig;
use leasehold_sim_env::rt::SimRt;
use openraft::AsyncRuntime;

use crate::raft_support::{Cluster, member, opening, run, sleep_ms, until};

/// Makes each sync of a node's disk take this long.
fn slow_down(cluster: &Cluster, node: u64, sync: Duration) {
    let config = SimDiskConfig { sync_min: sync, sync_max: sync, ..SimDiskConfig::default() };
    cluster.machine(node).disk.borrow().set_config(config);
}

fn nodes<const N: usize>(ids: [u64; N]) -> BTreeSet<NodeId> {
    ids.map(NodeId).into()
}

/// Returns a cluster with the voters 1 to 3 and the learners 4 and 5, which node 1 leads.
async fn with_learners() -> Cluster {
    let cluster = Cluster::new(5);
    for node in 1..=5 {
        cluster.start(node).await.expect("an empty disk opens");
    }
    let group = cluster.group(1);
    let founders = (1..=3).map(|node| (node, member(node))).collect();
    group.initialize(founders).await.expect("node 1 is a member");
    let (_, leadership) = cluster.leader().await;
    for node in [4, 5] {
        let seen = group.membership();
        let added = group.add_learner(leadership, &seen, NodeId(node), member(node)).await;
        added.expect("node 1 leads");
    }
    cluster.agree().await;
    cluster
}

#[test]
fn a_long_conflicting_log_is_replaced_without_hints() {
    run(1, async {
        let (cluster, old, leadership) = Cluster::of_three().await;
        cluster.open_leases(0..50).await;
        let [second, third] = [old % 3 + 1, (old + 1) % 3 + 1];
        let [cut_off, others @ ..] = [old, second, third].map(|node| cluster.machine(node).domain);
        cluster.net.partition(&[cut_off], &others);
        for secret in 0..100 {
            let group = cluster.group(old);
            drop(SimRt::spawn(async move { group.propose(leadership, opening(secret)).await }));
        }
        let (leader, _) = cluster.leader_but(old).await;
        cluster.open_leases(100..200).await;
        assert!(cluster.group(old).status().last_index > 150, "INVALID: nothing conflicts");
        // The next leader does not know where the logs part.
        cluster.group(leader).transfer(Some(NodeId(second + third - leader))).await.unwrap();
        cluster.open_lease(200).await;
        cluster.net.heal_all();
        cluster.agree().await;
        assert_eq!(cluster.group(old).log_prints(), cluster.group(leader).log_prints());
    });
}

/// The follower keeps its connections alive, but cannot store a vote, so it answers no request.
#[test]
fn past_leaderships_leave_no_tasks_that_wait_for_a_follower() {
    run(2, async {
        let (cluster, first, _) = Cluster::of_three().await;
        let (second, hung) = (first % 3 + 1, (first + 1) % 3 + 1);
        cluster.agree().await;
        slow_down(&cluster, hung, Duration::from_hours(1));
        let mut tasks = Vec::new();
        for _ in 0..3 {
            for (from, to) in [(first, second), (second, first)] {
                cluster.group(from).transfer(Some(NodeId(to))).await.unwrap();
                cluster.open_lease(0).await;
                sleep_ms(100).await;
            }
            sleep_ms(6_000).await;
            tasks.push(cluster.world.tasks(cluster.machine(second).domain));
        }
        assert!(tasks[2] <= tasks[0], "{tasks:?}");
    });
}

#[test]
fn a_leader_whose_followers_disks_hang_confirms_renewals_and_reports_that_it_is_stuck() {
    run(3, async {
        let (cluster, leader, leadership) = Cluster::of_three().await;
        cluster.agree().await;
        sleep_ms(100).await;
        for follower in (1..=3).filter(|node| *node != leader) {
            slow_down(&cluster, follower, Duration::from_secs(8));
        }
        let (group, proposer) = (cluster.group(leader), cluster.group(leader));
        let proposed = SimRt::spawn(async move { proposer.propose(leadership, opening(1)).await });
        for (pause_ms, is_stuck) in [(4_000, false), (2_000, true)] {
            sleep_ms(pause_ms).await;
            let confirmed = SimRt::timeout(Duration::from_millis(10), group.confirm(leadership));
            assert_eq!(confirmed.await.ok(), Some(Ok(())));
            assert_eq!(group.is_stuck(), is_stuck);
        }
        proposed.await.unwrap().unwrap();
        sleep_ms(100).await;
        assert_eq!(group.working_leader(), Some(NodeId(leader)));
    });
}

/// Every forwarded request waits for a change of leader.
#[test]
fn a_followers_frames_wake_nobody_who_waits_for_another_leader() {
    run(4, async {
        let (cluster, leader, _) = Cluster::of_three().await;
        cluster.agree().await;
        let mut changed = Box::pin(cluster.group(leader % 3 + 1).leadership_changed());
        let polls = Rc::new(Cell::new(0));
        let counted = polls.clone();
        let waiter = SimRt::spawn(poll_fn(move |cx| {
            counted.set(counted.get() + 1);
            changed.as_mut().poll(cx)
        }));
        cluster.open_leases(0..20).await;
        assert_eq!(polls.get(), 1);
        cluster.kill(leader);
        assert!(SimRt::timeout(Duration::from_secs(1), waiter).await.is_ok());
    });
}

#[test]
fn only_a_replacement_of_a_voter_takes_two_entries() {
    run(5, async {
        let cluster = with_learners().await;
        let (group, (_, leadership)) = (cluster.group(1), cluster.leader().await);
        let changes = [(nodes([1, 2, 3, 4]), 1), (nodes([1, 2, 4]), 1), (nodes([1, 2, 5]), 2)];
        for (voters, entries) in changes {
            let before = group.log_prints().len();
            group.set_voters(leadership, &group.membership(), &voters).await.unwrap();
            assert!(group.membership().vote_alone(&voters));
            assert_eq!(group.log_prints().len() - before, entries, "{voters:?}");
        }
    });
}

#[test]
fn a_joint_membership_is_completed_or_undone_and_never_gets_a_third_set() {
    for goal in [nodes([1, 2, 3]), nodes([1, 2, 4])] {
        run(6, async move {
            let cluster = with_learners().await;
            let (group, (_, leadership)) = (cluster.group(1), cluster.leader().await);
            let (seen, voters) = (group.membership(), nodes([1, 2, 4]));
            // Dropping the call leaves out the second step.
            let change = group.set_voters(leadership, &seen, &voters);
            assert!(SimRt::timeout(Duration::from_micros(1), change).await.is_err());
            let is_joint = || group.membership().voters.len() == 2 && group.membership().committed;
            until("the first step is committed", is_joint).await;

            let (seen, third) = (group.membership(), nodes([3, 4, 5]));
            let change = group.set_voters(leadership, &seen, &third);
            let refused = SimRt::timeout(Duration::from_secs(1), change).await;
            assert!(matches!(refused, Ok(Err(MemberError::Again(_)))), "{refused:?}");
            group.set_voters(leadership, &seen, &goal).await.unwrap();
            assert!(group.membership().vote_alone(&goal));
        });
    }
}
