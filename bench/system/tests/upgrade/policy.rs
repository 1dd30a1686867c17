//! The access policy in a mixed cluster. The first edition changes the stored formats, so it waits
//! until all nodes can read them.

use std::fs;
use std::net::TcpStream;
use std::process::Command;

use leasehold_harness::bare::{calm, until};
use leasehold_harness::cluster::{Cluster, PATIENCE, Spec, token_hash};
use leasehold_harness::command::{Printed as _, Run as _};

use crate::version::Version;

const TOKEN: &str = "the access token of an administrator";

fn restart(cluster: &mut Cluster, node: u64, version: Version) {
    cluster.use_programs(&version.programs());
    let keeps_old_rules = version == Version::New && !Version::Old.has_level_2();
    cluster.set_flag("rollback-to", keeps_old_rules.then_some("0.6.0"));
    cluster.revive(node).expect("it starts");
    cluster.wait_ready(PATIENCE).expect("it is ready");
    cluster.set_flag("rollback-to", None);
    cluster.use_programs(&Version::New.programs());
}

fn command(cluster: &Cluster, line: &str) -> Command {
    let mut command = cluster.command_line().expect("it is built");
    command.args(line.split(' ')).env("LEASEHOLD_ACCESS_TOKEN_FILE", "token");
    command.current_dir(cluster.path());
    command
}

fn run(cluster: &Cluster, line: &str, code: i32) -> String {
    command(cluster, line).exits(code).text()
}

fn apply(cluster: &Cluster, code: i32) -> String {
    run(cluster, "policy apply --permissions permissions.toml", code)
}

/// Starts a node of this version, and returns what `member add` prints.
fn add(cluster: &mut Cluster, version: Version, code: i32) -> String {
    cluster.use_programs(&version.programs());
    let node = cluster.add_joining().expect("it has addresses");
    cluster.spawn(node).expect("it starts");
    cluster.use_programs(&Version::New.programs());
    let peer = cluster.addresses(node).peer;
    until("the node listens", || TcpStream::connect(peer).is_ok());
    run(cluster, &format!("member add {node} --peer {peer}"), code)
}

#[test]
fn a_policy_is_applied_only_if_all_members_can_read_it() {
    let permissions = format!("[ops]\nadmin = true\ntoken-sha256 = '{}'", token_hash(TOKEN));
    let spec = Spec { permissions: Some(permissions), ..calm() };
    let mut cluster = Cluster::prepare(spec).expect("a cluster");
    fs::write(cluster.path().join("token"), TOKEN).expect("written");
    cluster.use_programs(&Version::Old.programs());
    cluster.start_all().expect("it starts");
    for node in [1, 2] {
        cluster.kill(node).expect("it ends");
        restart(&mut cluster, node, Version::New);
    }
    if Version::Old.has_policies() {
        both_versions_carry_it(&mut cluster);
    } else {
        it_waits_for_the_old_node(&mut cluster);
    }
}

/// Nodes 1 and 2 are new, and node 3 is old.
fn both_versions_carry_it(cluster: &mut Cluster) {
    let permissions = cluster.path().join("permissions.toml");
    for (leader, edition) in [(1, 1), (3, 2)] {
        run(cluster, &format!("transfer-leader --to {leader}"), 0);
        let text = fs::read_to_string(&permissions).expect("readable");
        fs::write(&permissions, format!("{text}\n[tenant-{edition}]\nlock = ['*']\n"))
            .expect("written");
        let report = apply(cluster, 0);
        assert!(report.contains(&format!("edition {edition} ")), "{report}");
        until_enforced(cluster, 3);
    }

    // The old release reads what the new one has stored.
    cluster.kill(2).expect("it ends");
    restart(cluster, 2, Version::Old);
    assert!(until_enforced(cluster, 3).contains("edition 2"));

    // A new leader must find out that an old node can read the policy, even if it is too old to
    // have capabilities.
    run(cluster, "transfer-leader --to 1", 0);
    for version in Version::BOTH {
        add(cluster, version, 0);
    }
    until_enforced(cluster, 5);
}

fn until_enforced(cluster: &Cluster, nodes: usize) -> String {
    let mut shown = String::new();
    until("all nodes enforce the policy", || {
        shown = command(cluster, "policy show").run().text();
        shown.matches("enforces it").count() == nodes
    });
    shown
}

fn it_waits_for_the_old_node(cluster: &mut Cluster) {
    assert!(apply(cluster, 123).contains("runs a release before 0.4.0"));
    cluster.kill(3).expect("it ends");
    assert!(apply(cluster, 123).contains("node 3 does not answer"));

    // The refusals have left nothing that the old release cannot read.
    cluster.kill(1).expect("it ends");
    restart(cluster, 1, Version::Old);
    restart(cluster, 3, Version::New);
    cluster.kill(1).expect("it ends");
    restart(cluster, 1, Version::New);
    assert_eq!(apply(cluster, 0).matches("enforces it").count(), 3);

    assert!(add(cluster, Version::Old, 123).contains("before 0.4.0"));
    add(cluster, Version::New, 0);
}
