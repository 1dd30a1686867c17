//! Without `rollback-to`, the shards switch to the new rules once the last node is upgraded, and not before.

use std::fs;
use std::process::Command;

use leasehold_check::history::FaultKind;
use leasehold_harness::bare::{calm, until};
use leasehold_harness::cluster::{PATIENCE, Spec};
use leasehold_harness::command::{Printed as _, Run as _};

use crate::holds::LongHolds;
use crate::load::Load;
use crate::rig::Rig;
use crate::version::Version;

const LONG_HOLD: &str = "lock daily --min-hold 23h -- echo it-ran";

fn ask(rig: &mut Rig, version: Version, line: &str) -> String {
    rig.command_line(version).args(line.split(' ')).run().text()
}

fn token(rig: &mut Rig, version: Version) -> u64 {
    let said =
        ask(rig, version, "lock token --ttl 5s --wait 1m --timeout 1m -- printenv LEASEHOLD_TOKEN");
    said.lines().find_map(|line| line.parse().ok()).expect(&said)
}

#[test]
fn the_last_upgrade_switches_the_rules_under_load() {
    let mut rig = Rig::start(Version::Old, calm());
    rig.keeps_way_back = false;
    let mut holds = LongHolds::take(&mut rig);
    let load = Load::start(&mut rig);
    let first = token(&mut rig, Version::Old);
    // Until then, any node can go back.
    for (node, version) in
        [(2, Version::New), (1, Version::New), (1, Version::Old), (1, Version::New)]
    {
        rig.replace(node, version);
    }
    rig.make_leader(2);
    until("the hold is refused", || {
        ask(&mut rig, Version::New, LONG_HOLD).contains("node 3 runs a release before")
    });
    assert!(ask(&mut rig, Version::New, "status").contains("can roll back to"));

    rig.replace(3, Version::New);
    until("the hold is granted", || ask(&mut rig, Version::New, LONG_HOLD).contains("it-ran"));
    until("status knows", || !ask(&mut rig, Version::New, "status").contains("can roll back to"));
    assert!(token(&mut rig, Version::Old) > first + 1_000_000, "the counter follows the clock");
    assert!(ask(&mut rig, Version::Old, "get daily").contains("exclusive"));
    rig.send_snapshot(2, 3);
    load.assert_progress();
    holds.assert_unchanged();

    let node = rig.start_joining(Version::Old);
    let add = format!("member add {node} --peer {}", rig.cluster.addresses(node).peer);
    let said = ask(&mut rig, Version::New, &add);
    assert!(said.contains("cannot join until it is upgraded"), "{said}");
    rig.cluster.kill(node).expect("it ends");
    rig.cluster.forget(node);

    holds.pass_on();
    load.await_enough();
    println!(
        "{}",
        load.judge(&rig, vec![(FaultKind::Terminated, 6), (FaultKind::SnapshotInstalled, 1)])
    );
    rig.assert_no_panic();
}

#[test]
fn the_last_release_refuses_switched_data_but_restores_any_backup_above_its_tokens() {
    let mut rig = Rig::start(Version::Old, Spec { nodes: 1, ..calm() });
    rig.keeps_way_back = false;
    let restart = |rig: &mut Rig, version| {
        rig.cluster.kill(1).expect("it ends");
        rig.select(version);
        rig.cluster.spawn(1).expect("it starts");
    };
    let backups =
        ["before", "after"].map(|name| rig.cluster.path().join(name).display().to_string());
    ask(&mut rig, Version::Old, &format!("backup create {}", backups[0]));
    restart(&mut rig, Version::New);
    until("the hold is granted", || ask(&mut rig, Version::New, LONG_HOLD).contains("it-ran"));
    restart(&mut rig, Version::Old);
    assert!(!rig.cluster.wait_exit(1, PATIENCE).expect("it ends").success());
    assert!(rig.cluster.log(1).contains("version 6"), "{}", rig.cluster.log(1));
    rig.select(Version::New);
    rig.cluster.spawn(1).expect("it starts");
    rig.cluster.wait_ready(PATIENCE).expect("it is ready");
    assert!(ask(&mut rig, Version::New, "get daily").contains("exclusive"));

    ask(&mut rig, Version::New, "lock pool --permits 1 --of 3 --min-hold 1h -- true");
    rig.command_line(Version::New).args(["set-limit", "pool", "1"]).succeeds();
    ask(&mut rig, Version::New, &format!("backup create {}", backups[1]));
    let mut tokens = vec![token(&mut rig, Version::New)];
    for backup in backups {
        rig.cluster.kill(1).expect("it ends");
        fs::remove_dir_all(rig.cluster.data_dir(1)).expect("removed");
        rig.select(Version::Old);
        let start = rig.cluster.command(1).expect("a command");
        let mut restore = Command::new(start.get_program());
        restore.args(["restore", "--old-cluster-silent-for=1h", "--from", &backup]);
        restore.args(start.get_args().skip(1)).succeeds();
        rig.cluster.spawn(1).expect("it starts");
        tokens.push(token(&mut rig, Version::Old));
    }
    assert!(tokens.is_sorted_by(|earlier, later| earlier < later), "{tokens:?}");
}

/// The lowest node founds the next cluster, and leads it first.
#[test]
fn a_mixed_cluster_is_reopened_after_the_loss_of_all_disks() {
    let mut rig =
        Rig::start(Version::Old, Spec { is_disposable: false, ..calm() }.flag("ttl-max-s", 5));
    rig.keeps_way_back = false;
    rig.command_line(Version::Old).args(["end-quarantine", "--yes"]).succeeds();
    let mut tokens = vec![token(&mut rig, Version::Old)];
    for (upgraded, operator) in [(&[3][..], Version::New), (&[1, 3], Version::Old)] {
        rig.cluster.kill_all().expect("they run");
        for node in 1..=3 {
            fs::remove_dir_all(rig.cluster.data_dir(node)).expect("removed");
            rig.select(if upgraded.contains(&node) { Version::New } else { Version::Old });
            rig.cluster.spawn(node).expect("it starts");
        }
        until("it is closed", || ask(&mut rig, operator, "status").starts_with("CLOSED"));
        assert!(!ask(&mut rig, Version::New, "end-quarantine").contains("from now on"));
        let said = ask(&mut rig, operator, "reopen");
        assert!(said.contains("the cluster is open"), "{said}");
        tokens.push(token(&mut rig, operator));
    }
    assert!(tokens.is_sorted_by(|earlier, later| earlier < later), "{tokens:?}");
    rig.assert_no_panic();
}
