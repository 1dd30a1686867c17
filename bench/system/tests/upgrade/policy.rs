//! The access policy in a mixed cluster.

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
    cluster.revive(node).expect("it starts");
    cluster.wait_ready(PATIENCE).expect("it is ready");
    cluster.use_programs(&Version::New.programs());
}

fn command(cluster: &Cluster, line: &str) -> Command {
    let mut command = cluster.command_line().expect("it is built");
    command.args(line.split(' ')).env("LEASEHOLD_ACCESS_TOKEN_FILE", "token");
    command.current_dir(cluster.path());
    command
}

fn run(cluster: &Cluster, line: &str) -> String {
    command(cluster, line).succeeds().text()
}

/// Starts a node of this version, and admits it.
fn add(cluster: &mut Cluster, version: Version) {
    cluster.use_programs(&version.programs());
    let node = cluster.add_joining().expect("it has addresses");
    cluster.spawn(node).expect("it starts");
    cluster.use_programs(&Version::New.programs());
    let peer = cluster.addresses(node).peer;
    until("the node listens", || TcpStream::connect(peer).is_ok());
    run(cluster, &format!("member add {node} --peer {peer}"));
}

#[test]
fn both_versions_carry_a_policy() {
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

    let permissions = cluster.path().join("permissions.toml");
    for (leader, edition) in [(1, 1), (3, 2)] {
        run(&cluster, &format!("transfer-leader --to {leader}"));
        let text = fs::read_to_string(&permissions).expect("readable");
        fs::write(&permissions, format!("{text}\n[tenant-{edition}]\nlock = ['*']\n"))
            .expect("written");
        let report = run(&cluster, "policy apply --permissions permissions.toml");
        assert!(report.contains(&format!("edition {edition} ")), "{report}");
        until_enforced(&cluster, 3);
    }

    // The old release reads what the new one has stored.
    cluster.kill(2).expect("it ends");
    restart(&mut cluster, 2, Version::Old);
    assert!(until_enforced(&cluster, 3).contains("edition 2"));

    // A new leader admits nodes of both versions.
    run(&cluster, "transfer-leader --to 1");
    for version in Version::BOTH {
        add(&mut cluster, version);
    }
    until_enforced(&cluster, 5);
}

fn until_enforced(cluster: &Cluster, nodes: usize) -> String {
    let mut shown = String::new();
    until("all nodes enforce the policy", || {
        shown = command(cluster, "policy show").run().text();
        shown.matches("enforces it").count() == nodes
    });
    shown
}
