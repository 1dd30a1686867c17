//! What the cluster does or allows by itself must not make things worse, also beside a node that is
//! already down.

use std::thread::sleep;
use std::time::Duration;

use leasehold_harness::bare::until;
use leasehold_harness::clock::Deadline;
use leasehold_harness::cluster::{Cluster, PATIENCE, Spec};
use leasehold_harness::command::Printed as _;
use leasehold_harness::pipe::Pipe;
use leasehold_harness::process;
use leasehold_harness::sickness::Sickness;
use leasehold_harness::stall;
use leasehold_protocol::reply::{NodeStatus, Role};
use rustix::process::Signal;
use serde_json::{Value, json};

use crate::members::rig;
use crate::sick::{
    healthy, is_healthy_within, leader, may_stop, moves, on_a_network, with_disks_that_can_hang,
};

#[test]
fn a_leader_whose_disk_hangs_keeps_renewing_while_another_node_is_down() {
    let _slot = process::beside_others();
    stall::unless_stalled(stall::TEST_ELECTION, || {
        let Some(spec) = with_disks_that_can_hang() else { return };
        let Some((mut cluster, _inside)) = on_a_network(spec) else { return };
        let hung = leader(&cluster);
        let mut holder = Pipe::with_options(&cluster, &[hung], &["--ttl", "10s"]);
        holder.done(json!({ "op": "acquire", "key": "k" }));
        cluster.terminate(hung % 3 + 1, PATIENCE).expect("it ends");
        let term = cluster.term(hung, 0).expect("a term");
        let sick = cluster.sicken(hung, Sickness::HungDisk).expect("sick");
        // Long enough to notice the disk, to hand over, and for the TTL to pass.
        sleep(Duration::from_secs(15));
        assert!(!cluster.cli(&["transfer-leader", "--timeout", "7s"]).status.success());
        assert_ne!(holder.done(json!({ "op": "remaining", "key": "k" }))["state"], "lost");
        assert_eq!(cluster.term(hung, 0).expect("a term"), term);
        assert!(!may_stop(&cluster, hung), "the renewals need it");
        drop(sick);
    });
}

#[test]
fn the_leadership_does_not_follow_a_preferred_node_that_keeps_freezing() {
    let _slot = process::beside_others();
    stall::unless_stalled(stall::DEFAULT_ELECTION, || {
        let mut cluster = Cluster::prepare(Spec::with_default_timings()).expect("a directory");
        for id in 1..=3 {
            let mut command = cluster.command(id).expect("a command");
            command.arg(format!("--leader-priority={}", u8::from(id == 1)));
            cluster.spawn_as(id, command).expect("started");
        }
        until("the preferred node leads", || cluster.leader(0) == Some(1));
        // A node counts the loss only of a leader that it has seen in one of its rounds.
        cluster.wait_ready(PATIENCE).expect("all have started");
        sleep(Duration::from_secs(2));
        let returns =
            |cluster: &Cluster| moves(cluster, 2, "priority") + moves(cluster, 3, "priority");
        let before = returns(&cluster);
        for _ in 0..3 {
            cluster.signal(1, Signal::STOP).expect("frozen");
            sleep(Duration::from_secs(1));
            cluster.signal(1, Signal::CONT).expect("thawed");
            sleep(Duration::from_secs(11));
        }
        assert!(returns(&cluster) - before <= 1, "{} returns", returns(&cluster) - before);
    });
}

#[test]
fn no_node_may_stop_once_another_has_exited() {
    let _slot = process::beside_others();
    let mut cluster = healthy(Spec::default());
    let (leader, follower) = (leader(&cluster), leader(&cluster) % 3 + 1);
    until("it may stop", || may_stop(&cluster, leader));
    cluster.terminate(follower, PATIENCE).expect("it ends");
    // An answer of the core comes after it has seen the connection close.
    cluster.status_of(leader).expect("an answer");
    assert!(!may_stop(&cluster, leader));
    assert_eq!(cluster.metric(leader, "leasehold_nodes_may_fail", "").expect("a page") as u64, 0);
}

/// Adds a node, and kills it once it votes in a shard. Returns `None` if that was too late to
/// interrupt the change.
fn with_a_dead_newcomer() -> Option<Cluster> {
    let mut cluster = healthy(Spec { shards: 48, ..Spec::default() });
    let new = cluster.add_joining().expect("a new node");
    cluster.spawn(new).expect("started");
    until("it listens", || cluster.admin(new, "/livez").is_ok());
    let (id, peer) = (new.to_string(), cluster.addresses(new).peer.to_string());
    let added = cluster.cli(&["member", "add", &id, "--peer", &peer, "--no-wait"]);
    assert!(added.status.success(), "{}", added.text());
    // Shard 0 changes last, a few milliseconds later, so this loop does not sleep.
    let deadline = Deadline::after(PATIENCE);
    let votes = |node: &NodeStatus| {
        node.node.0 == new && node.shards.iter().any(|shard| shard.role == Role::Follower)
    };
    while !cluster.status_of(new).is_ok_and(|status| status.nodes.iter().any(votes)) {
        assert!(!deadline.passed(), "it never votes");
    }
    cluster.kill(new).expect("killed");
    // The new node's last report is forgotten by then.
    sleep(Duration::from_secs(4));
    let (newcomer, mut is_interrupted) = (format!("node {new} "), false);
    until("the change is over, or only some shards count the new node", || {
        let members = rig::done(&cluster, &[1, 2, 3], &["member", "list"]);
        let change = &members["operation"];
        let shards = || change["shards"].as_array().into_iter().flatten();
        let mut waits = shards().filter_map(|shard| shard["waits"].as_str());
        is_interrupted = change["phase"] == "vote"
            && shards().any(|shard| shard["done"] == true)
            && waits.any(|text| text.starts_with(&newcomer));
        is_interrupted || change.is_null()
    });
    is_interrupted.then_some(cluster)
}

#[test]
fn no_node_may_stop_while_some_shards_count_a_dead_newcomer() {
    let _slot = process::beside_others();
    let cluster = (0..5).find_map(|_| with_a_dead_newcomer());
    let cluster = cluster.expect("INVALID: no change was interrupted");
    assert!((1..=3).all(|id| !may_stop(&cluster, id)));
    assert_eq!(cluster.metric(1, "leasehold_nodes_may_fail", "").expect("a page") as u64, 0);
}

#[test]
fn a_minimum_hold_keeps_its_end_through_transfers_an_election_and_a_rolling_restart() {
    const HOLD: Duration = Duration::from_mins(5);
    /// Far more than a change of leader adds, and less than the time before the first change.
    const TOLERANCE: Duration = Duration::from_secs(4);
    let _slot = process::beside_others();
    let mut cluster = healthy(Spec::default());
    let earliest = Deadline::after(HOLD);
    assert!(cluster.cli(&["lock", "k", "--min-hold", "5m", "--", "true"]).status.success());
    let latest = Deadline::after(HOLD + TOLERANCE);
    let assert_on_time = |cluster: &Cluster, what: &str| {
        let latest = latest.left();
        let got = cluster.cli(&["get", "k", "--json"]);
        let state: Value = serde_json::from_slice(&got.stdout).expect("JSON");
        let left_ms = state["holders"][0]["remaining_ms"].as_u64();
        let left = Duration::from_millis(left_ms.unwrap_or_else(|| panic!("{}", got.text())));
        let earliest = earliest.left();
        assert!((earliest..latest).contains(&left), "{what}: {left:?}, not {earliest:?}");
    };
    sleep(TOLERANCE * 3 / 2);
    for _ in 0..3 {
        assert!(cluster.cli(&["transfer-leader"]).status.success());
        assert_on_time(&cluster, "a transfer");
    }
    let killed = leader(&cluster);
    cluster.kill(killed).expect("killed");
    assert_on_time(&cluster, "an election");
    cluster.spawn(killed).expect("started");
    for id in 1..=3 {
        assert!(is_healthy_within(&cluster, "1m"));
        cluster.terminate(id, PATIENCE).expect("it ends");
        cluster.spawn(id).expect("started");
    }
    assert_on_time(&cluster, "a rolling restart");
}
