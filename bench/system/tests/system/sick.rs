//! Nodes and links that are sick, and zones: what operators see, and where the leader goes.

use leasehold_harness::bare::until;
use leasehold_harness::cluster::{Cluster, PATIENCE, Place, Spec};
use leasehold_harness::command::Printed as _;
use leasehold_harness::doctor::{self, Report};
use leasehold_harness::network::{self, Host, Inside, Layout};
use leasehold_harness::sickness::Sickness;
use leasehold_harness::stall;
use leasehold_harness::states::State;
use leasehold_harness::{process, skip};
use serde_json::{Value, json};

use crate::monitoring::MINUTE;
use crate::monitoring::scrapes::{Scrapes, has_promtool};

pub(crate) fn healthy(spec: Spec) -> Cluster {
    let cluster = Cluster::start(spec).expect("a cluster");
    assert!(is_healthy_within(&cluster, "1m"));
    cluster
}

/// Returns `None`, and says why, if no disk can hang on this machine.
pub(crate) fn with_disks_that_can_hang() -> Option<Spec> {
    Sickness::HungDisk.probe().inspect_err(|error| skip::unavailable("hung disks", error)).ok()?;
    Some(Spec { loop_disks: true, ..Spec::default() }.flag("wal-segment-mib", 8))
}

/// Starts a cluster on links of 1 ms, and moves this thread to a client's host.
pub(crate) fn on_a_network(spec: Spec) -> Option<(Cluster, Inside)> {
    let place = Place::Routed { clients: 1, layout: Layout::LAN };
    let cluster = network::routed_available().then(|| Cluster::start(Spec { place, ..spec }))?;
    let cluster = cluster.expect("a cluster");
    let inside = cluster.network().enter(Host::Client(1)).expect("entered");
    assert!(is_healthy_within(&cluster, "1m"));
    Some((cluster, inside))
}

pub(crate) fn is_healthy_within(cluster: &Cluster, limit: &str) -> bool {
    cluster.cli(&["status", "--wait-healthy", "--timeout", limit]).status.success()
}

pub(crate) fn status(cluster: &Cluster) -> Value {
    serde_json::from_slice(&cluster.cli(&["status", "--json"]).stdout).expect("JSON")
}

pub(crate) fn has_problem(cluster: &Cluster, kind: &str, nodes: &[u64]) -> bool {
    let status = status(cluster);
    let mut problems = status["problems"].as_array().expect("a list").iter();
    problems.any(|problem| problem["kind"] == kind && problem["nodes"] == json!(nodes))
}

pub(crate) fn leader(cluster: &Cluster) -> u64 {
    cluster.wait_leader(0, PATIENCE).expect("a leader")
}

pub(crate) fn moves(cluster: &Cluster, id: u64, reason: &str) -> u64 {
    cluster.metric(id, "leasehold_leader_moves_total", reason).expect("a page") as u64
}

pub(crate) fn may_stop(cluster: &Cluster, id: u64) -> bool {
    cluster.admin(id, "/stopz").expect("an answer").0 == 200
}

fn doctor(cluster: &Cluster, id: u64) -> Report {
    let _inside = cluster.network().enter(Host::Node(id)).expect("entered");
    Report::of(doctor::instead_of(&cluster.command(id).expect("a command"), &[]))
}

#[test]
fn a_slow_leader_is_named_and_hands_over_unless_an_operator_insists() {
    let _slot = process::beside_others();
    stall::unless_stalled(stall::DEFAULT_ELECTION, || {
        let Some((cluster, _inside)) = on_a_network(Spec::with_default_timings()) else { return };
        let (state, slow) = (State::begin(&cluster, "has a slow node"), leader(&cluster));
        let _sick = cluster.sicken(slow, Sickness::FarFromPeers).expect("sick");
        until("it hands over", || moves(&cluster, slow, "network") == 1);
        assert_ne!(leader(&cluster), slow);
        until("the move is logged", || {
            cluster.log(slow).contains("moved the leadership to a faster")
        });
        state.expect(&cluster, slow);

        assert!(cluster.cli(&["transfer-leader", "--to", &slow.to_string()]).status.success());
        assert!(!is_healthy_within(&cluster, "10s"));
        assert_eq!((leader(&cluster), moves(&cluster, slow, "")), (slow, 1));
    });
}

#[test]
fn a_leader_that_pauses_hands_over_the_shards_of_all_its_cores() {
    // A leader moves only to a node that is steadily fast, and on a full machine none is.
    let _alone = process::alone();
    stall::unless_stalled(stall::TEST_ELECTION, || {
        // Longer timeouts, so that no pause causes an election.
        let spec = Spec { shards: 4, ..Spec::default() }.flag("cores", 2);
        let Some((cluster, _inside)) = on_a_network(spec) else { return };
        let leads = |id| (0..4).filter(|shard| cluster.leader(*shard) == Some(id)).count();
        until("the leaders are spread", || leads(1) == 2);
        let _sick = cluster.sicken(1, Sickness::Pauses).expect("sick");
        until("the others lead", || leads(2) + leads(3) == 4);
        until("both moves are counted", || moves(&cluster, 1, "") == 2);
        until("the cause is named", || has_problem(&cluster, "pauses", &[1]));
    });
}

#[test]
fn one_key_keeps_a_lossy_leader_and_its_losses_are_seen_through_tls() {
    let _slot = process::beside_others();
    let spec = Spec::default().flag("auto-transfer", false).secure().expect("keys");
    let Some((cluster, _inside)) = on_a_network(spec) else { return };
    let lossy = leader(&cluster);
    let sick = cluster.sicken(lossy, Sickness::Loss10).expect("sick");
    until("the cause is named", || has_problem(&cluster, "lossy_network", &[lossy]));
    drop(sick);
    let _sick = cluster.sicken(leader(&cluster), Sickness::FarFromPeers).expect("sick");
    assert!(cluster.cli(&["lock", "k", "--", "sleep", "10"]).status.success());
    assert!(cluster.ids().all(|id| moves(&cluster, id, "") == 0));
}

#[test]
fn a_broken_link_between_followers_forbids_a_restart_of_the_leader() {
    let _slot = process::beside_others();
    let Some((cluster, _inside)) = on_a_network(Spec::default()) else { return };
    let first = leader(&cluster);
    let [second, third] = [first % 3 + 1, (first + 1) % 3 + 1];
    until("every node may stop", || cluster.ids().all(|id| may_stop(&cluster, id)));
    doctor(&cluster, second).has("health", "ok", &["1 more node may fail"]);
    let state = State::begin(&cluster, "has a broken link between followers");
    cluster.network().cut_way(Host::Node(second), Host::Node(third)).expect("cut");
    state.expect(&cluster, second);
    assert!(!is_healthy_within(&cluster, "3s"));
    assert_eq!(status(&cluster)["may_fail"], 0);
    assert!(cluster.cli(&["status", "--links"]).text().contains("no answer for"));
    assert!(!may_stop(&cluster, first));
    until("a follower may stop", || may_stop(&cluster, second));
    doctor(&cluster, first).has("health", "warning", &["is broken", "firewalls"]);
    if has_promtool() {
        let mut scrapes = Scrapes::default();
        scrapes.take(&cluster, MINUTE);
        scrapes.check(&[("LeaseholdSick", true), ("LeaseholdNoMajority", false)]);
    }
    cluster.network().heal().expect("healed");
    assert!(is_healthy_within(&cluster, "1m"));
}

#[test]
fn an_idle_leader_whose_disk_hangs_hands_over_and_does_not_count_for_the_quorum() {
    let _slot = process::beside_others();
    let Some(spec) = with_disks_that_can_hang() else { return };
    let Some((mut cluster, _inside)) = on_a_network(spec) else { return };
    let (state, hung) = (State::begin(&cluster, "has a node whose disk hangs"), leader(&cluster));
    let sick = cluster.sicken(hung, Sickness::HungDisk).expect("sick");
    until("another node leads", || cluster.leader(0).is_some_and(|leader| leader != hung));
    state.expect(&cluster, hung);
    until("the move is counted", || moves(&cluster, hung, "disk") == 1);
    until("no other node may stop", || {
        cluster.ids().all(|id| may_stop(&cluster, id) == (id == hung))
    });
    assert_eq!(status(&cluster)["may_fail"], 0);

    let leader = leader(&cluster);
    let follower = cluster.ids().find(|id| ![hung, leader].contains(id)).expect("a third node");
    cluster.kill(follower).expect("killed");
    until("nothing is granted", || status(&cluster)["health"] == "no_majority");
    drop(sick);
    assert!(cluster.cli(&["lock", "k", "--wait", "1m", "--", "true"]).status.success());
}

#[test]
fn leadership_returns_to_the_preferred_node_and_a_vital_zone_is_named() {
    // A leader moves only to a node that is steadily fast, and on a full machine none is.
    let _alone = process::alone();
    let mut cluster = Cluster::prepare(Spec::default()).expect("a directory");
    let start = |cluster: &mut Cluster, id, zone, priority| {
        let mut command = cluster.command(id).expect("a command");
        command.args([format!("--zone={zone}"), format!("--leader-priority={priority}")]);
        cluster.spawn_as(id, command).expect("started");
    };
    for (id, zone, priority) in [(1, "a", 0), (2, "a", 0), (3, "b", 5)] {
        start(&mut cluster, id, zone, priority);
    }
    until("the preferred node leads", || cluster.leader(0) == Some(3));
    let seen = cluster.cli(&["status", "--wait-healthy", "--timeout", "1m"]);
    assert!(seen.status.success(), "{}", seen.text());
    assert!(
        seen.text().contains("warning: losing zone a would lose the quorum"),
        "{}",
        seen.text()
    );
    let report = Report::of(doctor::instead_of(&cluster.command(1).expect("a command"), &[]));
    report.has("health", "warning", &["zone a"]);

    cluster.terminate(3, PATIENCE).expect("it ends");
    start(&mut cluster, 3, "c", 5);
    until("it leads again", || cluster.leader(0) == Some(3));
    // Only now: it may have won the first election.
    until("the move is counted", || {
        moves(&cluster, 1, "priority") + moves(&cluster, 2, "priority") > 0
    });
    until("its new zone is shown", || status(&cluster)["nodes"][2]["zone"] == "c");
    assert_eq!(status(&cluster)["nodes"][2]["leader_priority"], 5);
}
