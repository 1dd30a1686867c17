//! The cluster agrees to a stop, a transfer or the loss of a node only if the rest could commit.
//! Here the rest answers on its open connections, and still could not.

use std::fs;
use std::process::Command;
use std::thread::sleep;
use std::time::Duration;

use leasehold_harness::bare::{own_status, until};
use leasehold_harness::cluster::{Cluster, PATIENCE, Spec};
use leasehold_harness::command::Printed as _;
use leasehold_harness::keys::{CLIENT, Keys};
use leasehold_harness::network::{self, Host, Hosts, Impairment, Inside};
use leasehold_harness::pipe::Pipe;
use leasehold_harness::sickness::Sickness;
use leasehold_harness::{process, stall};
use serde_json::json;

use crate::members::rig;
use crate::sick::{
    has_problem, healthy, is_healthy_within, leader, may_stop, on_a_network, status,
    with_disks_that_can_hang,
};

/// Length of a value whose entry needs several packets.
const LARGE: usize = 4_000;

/// Returns the leader, and then the followers in the order of their ids.
fn roles(cluster: &Cluster) -> [u64; 3] {
    let (leader, mut nodes) = (leader(cluster), [1, 2, 3]);
    nodes.sort_by_key(|id| *id != leader);
    nodes
}

fn is_ready(cluster: &Cluster, id: u64) -> bool {
    matches!(cluster.admin(id, "/readyz"), Ok((200, _)))
}

/// Waits until a node answers a route with 503 and this reason.
fn await_objection(cluster: &Cluster, id: u64, route: &str, why: &str) {
    until(why, || matches!(cluster.admin(id, route), Ok((503, text)) if text.contains(why)));
}

/// The command must never succeed. It is repeated until it gives all `reasons`, because on a busy
/// machine it may just run out of time.
fn assert_refused(cluster: &Cluster, args: &[&str], reasons: &[&str]) {
    until(&reasons.join(", "), || {
        let output = cluster.cli(args);
        let text = output.text();
        println!("{args:?}: {text}");
        assert!(!output.status.success(), "it is not refused");
        reasons.iter().all(|reason| text.contains(reason))
    });
}

/// Takes and releases a lock with a large value, through this node.
#[track_caller]
fn assert_grants(cluster: &Cluster, id: u64) {
    let (endpoint, value) = (cluster.endpoint(id).to_string(), "v".repeat(LARGE));
    let lock = ["--endpoints", &endpoint, "lock", "new", "--value", &value, "--wait", "30s"];
    let output = cluster.cli(&[&lock[..], &["--", "true"]].concat());
    assert!(output.status.success(), "{}", output.text());
}

/// Returns a cluster and its `roles`. The last follower gets heartbeats and can vote, but an entry
/// does not reach it.
fn with_a_stuck_follower(spec: Spec) -> Option<(Cluster, Inside, [u64; 3])> {
    if !network::available() {
        return None;
    }
    let (cluster, inside) = on_a_network(spec)?;
    let [first, second, stuck] = roles(&cluster);
    cluster.network().drop_large_packets(Host::Node(stuck), 1_400).expect("a filter");
    assert_grants(&cluster, first);
    until("the follower is not ready", || !is_ready(&cluster, stuck));
    Some((cluster, inside, [first, second, stuck]))
}

#[test]
fn a_leader_whose_disk_hangs_keeps_renewing_beside_a_stuck_follower() {
    let _slot = process::beside_others();
    stall::unless_stalled(stall::TEST_ELECTION, || {
        let cluster = with_disks_that_can_hang().and_then(with_a_stuck_follower);
        let Some((cluster, _inside, [hung, ..])) = cluster else { return };
        let mut holder = Pipe::with_options(&cluster, &[hung], &["--ttl", "5s"]);
        holder.done(json!({ "op": "acquire", "key": "k" }));
        let term = cluster.term(hung, 0).expect("a term");
        let _sick = cluster.sicken(hung, Sickness::HungDisk).expect("sick");
        await_objection(&cluster, hung, "/readyz", "its disk hangs");
        // Long enough to hand over, and for the TTL to pass.
        sleep(Duration::from_secs(7));
        assert_ne!(holder.done(json!({ "op": "remaining", "key": "k" }))["state"], "lost");
        assert_eq!(cluster.term(hung, 0).expect("a term"), term);
    });
}

#[test]
fn the_leadership_is_not_transferred_to_a_node_that_could_be_elected_but_not_commit() {
    let _slot = process::beside_others();
    stall::unless_stalled(stall::TEST_ELECTION, || {
        let cluster = with_a_stuck_follower(Spec::default());
        let Some((cluster, _inside, [first, second, _])) = cluster else { return };
        let term = cluster.term(first, 0).expect("a term");
        let (from, to) = (Host::Node(second), Host::Node(first));
        cluster.network().drop_new_connections(from, to).expect("a filter");
        let (endpoint, to) = (cluster.endpoint(first).to_string(), second.to_string());
        let transfer = ["--endpoints", &endpoint, "transfer-leader", "--to", &to, "--timeout=2s"];
        let unreached = format!("node {first} does not answer");
        assert_refused(&cluster, &transfer, &["no majority could commit", &unreached]);
        assert_grants(&cluster, first);
        assert_eq!(cluster.term(first, 0).expect("a term"), term);
    });
}

#[test]
fn the_leader_may_not_stop_while_the_followers_cannot_make_new_connections() {
    let _slot = process::beside_others();
    let mut cluster = healthy(Spec { proxied_peers: true, ..Spec::default() });
    let [first, second, third] = roles(&cluster);
    until("it may stop", || may_stop(&cluster, first));
    cluster.links().refuse(second, third);
    cluster.links().refuse(third, second);
    let why = format!("nodes {second} and {third} cannot connect to each other");
    await_objection(&cluster, first, "/stopz", &why);
    until("the link is named", || has_problem(&cluster, "broken_link", &[second, third]));
    assert!(!is_healthy_within(&cluster, "2s") && !may_stop(&cluster, first));
    assert_eq!(status(&cluster)["may_fail"], 0);

    cluster.links().heal();
    until("it may stop again", || may_stop(&cluster, first));
    cluster.terminate(first, PATIENCE).expect("it ends");
    assert_grants(&cluster, second);
}

#[test]
fn a_follower_that_lacks_few_but_large_entries_is_no_reason_for_a_go_ahead() {
    /// Their values need 20 s on the narrow link.
    const LOCKS: usize = 640;
    let _slot = process::beside_others();
    let Some((mut cluster, _inside)) = on_a_network(Spec::default()) else { return };
    let [first, _, behind] = roles(&cluster);
    cluster.terminate(behind, PATIENCE).expect("it ends");
    let mut holder = Pipe::with_options(&cluster, &[first], &["--ttl", "5m"]);
    for key in 0..LOCKS {
        holder.done(json!({ "op": "acquire", "key": key.to_string(), "value": "v".repeat(LARGE) }));
    }
    let committed = own_status(&cluster, leader(&cluster)).expect("a status").applied_revision;
    let narrow = Impairment { bits_per_s: Some(1_000_000), ..Impairment::default() };
    let narrow = cluster.network().impair(Hosts::Nodes, Hosts::One(Host::Node(behind)), narrow);
    let narrow = narrow.expect("impaired");
    cluster.spawn(behind).expect("started");
    let metric = |name: &str| cluster.metric(behind, name, "").unwrap_or(0.0) as u64;
    let has_caught_up = || metric("leasehold_shard_applied_revision") >= committed.0;
    until("it follows", || metric("leasehold_shard_leader") > 0);
    assert!(!has_caught_up(), "INVALID: the link is not narrow");
    for _ in 0..4 {
        let go_aheads = [
            is_ready(&cluster, behind),
            may_stop(&cluster, first),
            is_healthy_within(&cluster, "1s"),
        ];
        assert!(!go_aheads.contains(&true) || has_caught_up(), "{go_aheads:?}");
    }

    drop(narrow);
    until("the leader may stop", || may_stop(&cluster, first));
    assert!(has_caught_up());
    cluster.terminate(first, PATIENCE).expect("it ends");
    assert_grants(&cluster, behind);
}

/// Starts a cluster with TLS, in which only node 2 has the certificate that `crl.pem` revokes.
fn with_a_list_against_node_2(spec: Spec) -> (Cluster, Keys) {
    const PAIR: [&str; 2] = ["node.pem", "node-key.pem"];
    let keys = Keys::temporary(&spec.name).expect("keys");
    for name in PAIR {
        fs::rename(keys.path(name), keys.path(&format!("own-{name}"))).expect("renamed");
    }
    keys.make(&["create-node", "--cluster", &spec.name]).expect("made");
    keys.make(&["revoke", "own-node.pem", "--no-apply"]).expect("listed");
    let permissions = Some(format!("[{CLIENT}]\nlock = ['*']\nadmin = true"));
    let spec = Spec { keys: Some(keys.clone()), permissions, ..spec };
    let mut cluster = Cluster::prepare(spec).expect("directories");
    let shared = cluster.command(2).expect("a command");
    let mut own = Command::new(shared.get_program());
    for arg in shared.get_args() {
        let to_own = |arg: String, name: &&str| arg.replace(*name, &format!("own-{name}"));
        own.arg(PAIR.iter().fold(arg.to_string_lossy().into_owned(), to_own));
    }
    cluster.spawn(1).expect("started");
    cluster.spawn_as(2, own).expect("started");
    cluster.revive(3).expect("ready");
    assert!(is_healthy_within(&cluster, "1m"));
    (cluster, keys)
}

#[test]
fn no_node_is_revoked_or_removed_beside_a_hung_disk() {
    let _slot = process::beside_others();
    let Some(spec) = with_disks_that_can_hang() else { return };
    let (cluster, keys) = with_a_list_against_node_2(spec);
    let _sick = cluster.sicken(3, Sickness::HungDisk).expect("sick");
    await_objection(&cluster, 3, "/readyz", "its disk hangs");
    let disk = "the disk of node 3 has not completed a sync";
    await_objection(&cluster, 2, "/stopz", disk);

    let permissions =
        format!("--permissions={}", cluster.path().join("permissions.toml").display());
    let list = format!("--crl={}", keys.path("crl.pem").display());
    let revoke = ["policy", "apply", &permissions, &list];
    assert_refused(&cluster, &revoke, &["node 2, which leaves no quorum", disk]);
    let remove = ["member", "remove", "2", "--no-wait"];
    assert_refused(&cluster, &remove, &["no majority could commit", disk]);
    assert_grants(&cluster, 1);
}

#[test]
fn another_node_may_fail_as_soon_as_a_replacement_is_ready() {
    let _slot = process::beside_others();
    let mut cluster = healthy(Spec { shards: 8, ..Spec::default() });
    cluster.kill(3).expect("killed");
    let new = rig::spare(&mut cluster);
    let (id, peer) = (new.to_string(), cluster.addresses(new).peer.to_string());
    rig::done(&cluster, &[1, 2], &["member", "replace", "3", &id, "--peer", &peer, "--no-wait"]);
    until("the new node is ready", || is_ready(&cluster, new));
    cluster.kill(1).expect("killed");
    assert_grants(&cluster, new);
    until("all shards have leaders", || (0..8).all(|shard| cluster.leader(shard).is_some()));
}
