//! A member starts with any number of peers, and `doctor` fails for a node that the cluster refuses.

use std::fs;
use std::process::Command;
use std::time::Duration;

use leasehold_harness::bare::{calm, until};
use leasehold_harness::cluster::{Cluster, PATIENCE, Spec};
use leasehold_harness::command::Printed as _;
use leasehold_harness::doctor::{self, Report};
use leasehold_harness::process;

use crate::init::succeeds;

const FAILED: i32 = 16;

fn examine(cluster: &Cluster, id: u64, flags: &[String]) -> Report {
    Report::of(doctor::instead_of(&cluster.command(id).expect("a command"), flags))
}

fn operator(cluster: &Cluster, line: &str) -> Command {
    let mut command = cluster.command_line().expect("it is built");
    command.args(line.split(' ')).arg("--timeout=1m");
    command
}

#[test]
#[ignore = "slow"]
fn slow_a_removed_node_fails_and_the_others_restart_without_it() {
    let _slot = process::beside_others();
    let mut cluster = Cluster::start(Spec::default().flag("wal-segment-mib", 8)).unwrap();
    // Node 3 never learns of its removal.
    cluster.terminate(3, PATIENCE).unwrap();
    succeeds(operator(&cluster, "member remove 3 --yes"));
    until("the peers refuse it", || examine(&cluster, 3, &[]).code == FAILED);
    examine(&cluster, 3, &[]).has("membership", "failure", &["was removed", "member add"]);

    cluster.retain(&[1, 2]);
    cluster.terminate(1, PATIENCE).unwrap();
    cluster.revive(1).expect("a member starts with two peers");
    examine(&cluster, 1, &[]).has("membership", "ok", &["node 1 is a member"]);
    let empty = format!("--data-dir={}", cluster.path().join("empty").display());
    examine(&cluster, 1, &[empty]).has("config", "failure", &["1, 3 or 5", "join = true"]);
}

#[test]
#[ignore = "slow"]
fn slow_a_wiped_node_fails_and_its_successor_may_start_late() {
    let _slot = process::beside_others();
    let mut cluster = Cluster::start(Spec::default().flag("wal-segment-mib", 8)).unwrap();
    let fails = |cluster: &Cluster, check: &str, what: &str| {
        let report = examine(cluster, 3, &[]);
        report.has(check, "failure", &[what, "member replace 3"]);
        assert_eq!(report.code, FAILED);
    };
    cluster.kill(3).unwrap();
    fs::remove_dir_all(cluster.data_dir(3).join("core-0")).unwrap();
    fails(&cluster, "config", "has no log");
    fs::remove_dir_all(cluster.data_dir(3)).unwrap();
    fails(&cluster, "membership", "was wiped");
    let before_wipe = cluster.log(3).len();
    cluster.spawn(3).unwrap();
    until("it is refused", || cluster.log(3).contains("foreign_disk"));
    let status = || cluster.cli(&["status"]).text();
    until("status knows it", || status().contains("wiped, to be replaced: node 3"));
    // One line for each peer and connection, and one more if the first attempt did not find the cause.
    let log = cluster.log(3);
    let since_wipe = &log[before_wipe..];
    assert!(since_wipe.matches("not reached").count() <= 4, "{since_wipe}");
    until("the remedy", || cluster.log(3)[before_wipe..].contains("node add --replace 3"));
    fails(&cluster, "membership", "was wiped");
    cluster.kill(3).unwrap();

    let new = cluster.add_joining().unwrap();
    examine(&cluster, new, &[]).has("membership", "warning", &["member add 4"]);
    examine(&cluster, new, &["--join=false".into()]).has("membership", "failure", &["join = true"]);
    let line = format!("member replace 3 {new} --yes --peer {}", cluster.addresses(new).peer);
    let replace = operator(&cluster, &line);
    let replace = std::thread::spawn(move || succeeds(replace));
    std::thread::sleep(Duration::from_millis(500));
    cluster.spawn(new).unwrap();
    replace.join().unwrap();
    examine(&cluster, new, &[]).has("membership", "ok", &[]);
}

#[test]
#[ignore = "slow"]
fn slow_a_rolled_back_node_fails() {
    let _slot = process::beside_others();
    let mut cluster = Cluster::start(calm().flag("wal-segment-mib", 8)).unwrap();
    let leader = cluster.wait_leader(0, PATIENCE).unwrap();
    let (old, other) = (leader % 3 + 1, (leader + 1) % 3 + 1);
    let (dir, image) = (cluster.data_dir(old), cluster.path().join("image"));
    cluster.terminate(old, PATIENCE).unwrap();
    assert!(Command::new("cp").arg("-a").args([&dir, &image]).status().unwrap().success());
    cluster.revive(old).unwrap();
    // Without the other follower, a commit needs this node's acknowledgement.
    cluster.terminate(other, PATIENCE).unwrap();
    succeeds(operator(&cluster, "lock key -- true"));
    cluster.revive(other).unwrap();
    cluster.terminate(old, PATIENCE).unwrap();
    fs::remove_dir_all(&dir).unwrap();
    fs::rename(&image, &dir).unwrap();
    cluster.spawn(old).unwrap();
    until("it withdraws", || cluster.log(old).contains("this node has lost entries"));
    examine(&cluster, old, &[]).has("membership", "failure", &["rolled back", "member replace"]);
}
