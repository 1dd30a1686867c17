//! In each state of a cluster, the command line, `/readyz`, the metrics, clients and the log report
//! what the table in `docs/operate/troubleshoot.md#cluster-states` says. Its last row, a full disk, is tested in
//! `recipes_machine`.

use std::process::Command;

use leasehold_harness::cluster::{Cluster, PATIENCE, Spec};
use leasehold_harness::command::Run as _;
use leasehold_harness::process;

use leasehold_harness::bare;
use leasehold_harness::states::State;

#[test]
fn every_state_looks_as_documented() {
    let _slot = process::beside_others();
    let spec = Spec { proxied_peers: true, ..Spec::default() };
    let mut cluster = Cluster::prepare(spec).expect("directories");

    let state = State::begin(&cluster, "was never complete");
    cluster.spawn(1).expect("started");
    state.expect(&cluster, 1);

    let state = State::begin(&cluster, "is healthy");
    cluster.spawn(2).expect("started");
    cluster.revive(3).expect("ready");
    let leader = cluster.wait_leader(0, PATIENCE).expect("a leader");
    state.expect(&cluster, leader);

    let state = State::begin(&cluster, "has a leader that lost its peers");
    cluster.links().isolate(leader);
    state.expect(&cluster, leader);
    cluster.links().heal();
    cluster.wait_ready(PATIENCE).expect("ready again");
    bare::until("it is logged", || cluster.log(leader).contains("no longer leads"));

    let leader = cluster.wait_leader(0, PATIENCE).expect("a leader");
    let (first, second) = (leader % 3 + 1, (leader + 1) % 3 + 1);
    let state = State::begin(&cluster, "has lost a node");
    cluster.kill(first).expect("killed");
    state.expect(&cluster, first);

    let state = State::begin(&cluster, "has lost its majority");
    cluster.kill(second).expect("killed");
    state.expect(&cluster, leader);
}

#[test]
fn a_full_cluster_says_so_until_there_is_room() {
    let _alone = process::alone();
    let (cluster, leader) = bare::with_leader(Spec::default().flag("state-max-mib", 1));
    let state = State::begin(&cluster, "has no room for more");
    let mut wire = bare::connect(cluster.addresses(leader).client);
    let lease = bare::open_lease(&mut wire, 600_000);
    bare::fill_state(&mut wire, &lease);
    for id in cluster.ids() {
        state.expect(&cluster, id);
    }
    bare::outcome(&mut wire, &lease.close());
    let is_full = || cluster.metric(leader, "leasehold_shard_full", "").expect("a page") > 0.0;
    bare::until("there is room again", || !is_full());
}

#[test]
fn a_restored_cluster_says_for_how_long_it_waits() {
    let _slot = process::beside_others();
    let mut old = Cluster::start(Spec { nodes: 1, ..Spec::default() }).expect("a cluster");
    let backup = old.path().join("backup");
    let mut create = old.command_line().expect("the command");
    create.args(["backup", "create"]).arg(&backup).succeeds();
    old.kill_all().expect("killed");

    let spec = Spec { name: "restored".into(), ..Spec::default() };
    let mut new = Cluster::prepare(spec).expect("directories");
    let start = new.command(1).expect("a command");
    let mut restore = Command::new(start.get_program());
    restore.args(["restore", "--from"]).arg(&backup).args(start.get_args().skip(1));
    restore.succeeds();

    let state = State::begin(&new, "was just restored");
    for id in new.ids() {
        new.spawn(id).expect("started");
    }
    new.wait_ready(PATIENCE).expect("ready");
    for id in new.ids() {
        state.expect(&new, id);
    }
}
