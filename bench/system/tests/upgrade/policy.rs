//! The first policy changes the stored formats, so it waits for the last upgraded node.

use std::fs;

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

fn run(cluster: &Cluster, line: &str, code: i32) -> String {
    let mut command = cluster.command_line().expect("it is built");
    command.args(line.split(' ')).env("LEASEHOLD_ACCESS_TOKEN_FILE", "token");
    command.current_dir(cluster.path()).exits(code).text()
}

fn apply(cluster: &Cluster, code: i32) -> String {
    run(cluster, "policy apply --permissions permissions.toml", code)
}

#[test]
fn a_policy_is_refused_while_an_old_node_is_a_member() {
    let permissions = format!("[ops]\nadmin = true\ntoken-sha256 = '{}'", token_hash(TOKEN));
    let spec = Spec { permissions: Some(permissions), ..Spec::default() };
    let mut cluster = Cluster::prepare(spec).expect("a cluster");
    fs::write(cluster.path().join("token"), TOKEN).expect("written");
    cluster.use_programs(&Version::Old.programs());
    cluster.start_all().expect("it starts");
    for node in [1, 2] {
        cluster.kill(node).expect("it ends");
        restart(&mut cluster, node, Version::New);
    }
    assert!(apply(&cluster, 123).contains("runs a release before 0.4.0"));
    cluster.kill(3).expect("it ends");
    assert!(apply(&cluster, 123).contains("node 3 does not answer"));

    // The refusals have left nothing that the old release cannot read.
    cluster.kill(1).expect("it ends");
    restart(&mut cluster, 1, Version::Old);
    restart(&mut cluster, 3, Version::New);
    cluster.kill(1).expect("it ends");
    restart(&mut cluster, 1, Version::New);
    assert_eq!(apply(&cluster, 0).matches("enforces it").count(), 3);

    for (version, code) in [(Version::Old, 123), (Version::New, 0)] {
        cluster.use_programs(&version.programs());
        let node = cluster.add_joining().expect("it has addresses");
        cluster.spawn(node).expect("it starts");
        cluster.use_programs(&Version::New.programs());
        let text = run(
            &cluster,
            &format!("member add {node} --peer {}", cluster.addresses(node).peer),
            code,
        );
        assert_eq!(text.contains("before 0.4.0"), version == Version::Old, "{text}");
    }
}
