//! Nodes that hear each other and still get nowhere: entries do not arrive, or a disk was rolled back.
//! Each state is compared with its row in `docs/operate/troubleshoot.md#cluster-states`.

use std::process::Command;
use std::time::Duration;

use leasehold_harness::bare::{calm, until};
use leasehold_harness::cluster::{Cluster, PATIENCE, Spec};
use leasehold_harness::command::Run as _;
use leasehold_harness::process;
use leasehold_harness::proxy::Rules;
use leasehold_harness::states::State;

use crate::monitoring::MINUTE;
use crate::monitoring::scrapes::{Scrapes, has_promtool};

fn leasehold(cluster: &Cluster, line: &str) -> bool {
    let mut command = cluster.command_line().expect("the command");
    command.args(line.split(' ')).run().status.success()
}

/// Returns a cluster, its leader and the two followers. These have connections for heartbeats to all
/// nodes, and none for entries.
fn connected() -> (Cluster, [u64; 3]) {
    // An election would open more connections.
    let spec = Spec { proxied_peers: true, ..calm() };
    let cluster = Cluster::start(spec).expect("a cluster");
    let leader = cluster.wait_leader(0, PATIENCE).expect("a leader");
    let nodes = [leader, leader % 3 + 1, (leader + 1) % 3 + 1];
    // A status opens the connections for requests; the second one to each peer is for heartbeats.
    let is_connected = |id: &u64| {
        let page = cluster.status_of(*id).and_then(|_| cluster.admin(*id, "/metrics"));
        let (_, page) = page.expect("it runs");
        let links = page.lines().filter(|line| line.starts_with("leasehold_peer_links{"));
        links.filter(|line| line.ends_with(" 2")).count() == 2
    };
    until("the followers are connected", || nodes[1..].iter().all(is_connected));
    (cluster, nodes)
}

#[test]
fn a_leader_that_cannot_commit_gives_way() {
    let _slot = process::beside_others();
    let (mut cluster, [first, second, third]) = connected();
    // A transfer to such a node is refused, so it has to win an election.
    for (from, to) in [(second, first), (second, third), (third, first), (third, second)] {
        cluster.links().refuse(from, to);
    }
    cluster.kill(first).expect("killed");
    let stuck = cluster.wait_leader(0, PATIENCE).expect("a leader");
    for (_, proxy) in cluster.links().peers().filter(|((from, _), _)| *from != stuck) {
        proxy.set(Rules::default());
    }
    cluster.spawn(first).expect("started");
    until("it gives way", || cluster.log(stuck).contains("gives way"));
    assert!(leasehold(&cluster, "lock k --wait 1m -- true"));
}

#[test]
fn a_leader_that_cannot_commit_is_not_ready_even_if_nobody_can_take_over() {
    let _slot = process::beside_others();
    let (mut cluster, [first, second, third]) = connected();
    let state = State::begin(&cluster, "has a leader that cannot commit");
    cluster.links().refuse(second, third);
    cluster.links().refuse(third, second);
    cluster.kill(first).expect("killed");
    let stuck = || [second, third].into_iter().find(|id| cluster.log(*id).contains("gives way"));
    until("one is elected", || stuck().is_some());
    state.expect(&cluster, stuck().expect("see above"));
    let leader = |id| cluster.metric(id, "leasehold_shard_leader", "").expect("a page");
    until("no node names a leader", || leader(second) + leader(third) == 0.0);
    cluster.links().heal();
    assert!(leasehold(&cluster, "lock k --wait 1m -- true"));
}

#[test]
fn a_follower_that_makes_no_progress_is_not_healthy() {
    let _slot = process::beside_others();
    let (cluster, [_, second, third]) = connected();
    let state = State::begin(&cluster, "has a follower that makes no progress");
    cluster.links().refuse(second, third);
    leasehold(&cluster, &format!("transfer-leader --to {second}"));
    state.expect(&cluster, third);
    if has_promtool() {
        let mut scrapes = Scrapes::default();
        scrapes.take(&cluster, MINUTE);
        scrapes.check(&[("LeaseholdStuck", true), ("LeaseholdNoMajority", false)]);
    }
    cluster.links().heal();
    assert!(leasehold(&cluster, "status --wait-healthy --timeout 1m"));
}

/// One node still receives what the dead process wrote, while the other knows the new process.
#[test]
fn a_restarted_node_is_not_taken_for_a_copy_of_itself() {
    /// The nodes compare their peers every 2 s, and wait 1 s for a sign of life.
    const THREE_COMPARISONS: Duration = Duration::from_secs(8);
    let _slot = process::beside_others();
    let (mut cluster, [first, second, _]) = connected();
    cluster.links().trickle(first, second, Duration::from_millis(100));
    let value = "v".repeat(1000);
    assert!(leasehold(&cluster, &format!("lock k --value {value} --wait 1m -- true")));
    cluster.kill(first).expect("killed");
    cluster.spawn(first).expect("started");
    std::thread::sleep(THREE_COMPARISONS);
    cluster.links().heal();
    assert!(leasehold(&cluster, "status --wait-healthy --timeout 1m"));
    for id in cluster.ids() {
        let log = cluster.log(id);
        assert!(!log.contains("is a copy"), "node {id}: {log}");
    }
}

#[test]
fn a_node_on_an_old_image_is_refused_until_it_is_replaced() {
    let _slot = process::beside_others();
    let spec = Spec { shards: 2, ..calm() }.flag("cores", 2);
    let mut cluster = Cluster::start(spec).expect("a cluster");
    let leads = |id| (0..2).any(|shard| cluster.wait_leader(shard, PATIENCE).expect("one") == id);
    let old = cluster.ids().find(|id| !leads(*id)).expect("two shards, three nodes");
    let (dir, image) = (cluster.data_dir(old), cluster.path().join("image"));
    cluster.terminate(old, PATIENCE).expect("it ends");
    assert!(Command::new("cp").arg("-a").args([&dir, &image]).status().expect("cp").success());
    cluster.spawn(old).expect("started");
    cluster.wait_ready(PATIENCE).expect("ready");
    // Without another follower, every commit needs this node's acknowledgement.
    let other = cluster.ids().find(|id| *id != old && cluster.leader(0) != Some(*id));
    let other = other.expect("a second follower");
    cluster.terminate(other, PATIENCE).expect("it ends");
    for key in ["a", "b", "c", "d", "e"] {
        assert!(leasehold(&cluster, &format!("lock {key} --wait 1m -- true")));
    }
    cluster.spawn(other).expect("started");
    cluster.wait_ready(PATIENCE).expect("ready");
    cluster.terminate(old, PATIENCE).expect("it ends");
    std::fs::remove_dir_all(&dir).expect("deleted");
    std::fs::rename(&image, &dir).expect("moved");

    let state = State::begin(&cluster, "has a node on an old disk image");
    cluster.spawn(old).expect("started");
    state.expect(&cluster, old);
    let named = format!("node {old} has lost entries");
    assert!(cluster.ids().any(|id| cluster.log(id).contains(&named)));

    // No leader remembers it now, but its directory does.
    cluster.kill_all().expect("killed");
    let state = State::begin(&cluster, "has a node on an old disk image");
    cluster.ids().for_each(|id| cluster.spawn(id).expect("started"));
    state.expect(&cluster, old);

    let new = cluster.add_joining().expect("a directory");
    cluster.spawn(new).expect("started");
    let replace = format!("member replace {old} {new} --peer {}", cluster.addresses(new).peer);
    until("it is replaced", || leasehold(&cluster, &replace));
    assert!(leasehold(&cluster, "status --wait-healthy --timeout 1m"));
    until("it learns that", || cluster.log(old).contains("was removed"));
}
