//! A node whose data contradicts its `peers` grants nothing, and names the remedy.

use std::fs;

use leasehold_harness::bare::until;
use leasehold_harness::cluster::{Cluster, PATIENCE, Spec};
use leasehold_harness::command::{Printed as _, Run as _};
use leasehold_harness::process::beside_others;

use crate::init::ended;
use crate::revocation::assert_has;
use crate::site::Site;
use crate::start::{ask, await_page, cut_power, on_node, restart_with, token};

const ALL: [u64; 3] = [1, 2, 3];
const REASON: &str = "but peers lists node 1, 2, 3, which could be several clusters";

/// Returns a command of a node whose `peers` has only itself.
fn alone(cluster: &Cluster, id: u64, verb: &str) -> std::process::Command {
    let usual = on_node(cluster, id, verb);
    let mut command = std::process::Command::new(usual.get_program());
    command.args(usual.get_args().filter(|arg| !arg.to_string_lossy().starts_with("--peers=")));
    command.arg(format!("--peers={id}={}", cluster.addresses(id).peer));
    command
}

fn try_alone(cluster: &mut Cluster, id: u64) {
    cluster.spawn_as(id, alone(cluster, id, "start")).expect("it starts");
    await_page(cluster, id, "/readyz", 200, "");
    cluster.terminate(id, PATIENCE).expect("it stops");
}

/// Each node refuses by itself, before it can hear of the others.
fn assert_all_refuse(cluster: &mut Cluster) {
    for id in ALL {
        assert_has(&on_node(cluster, id, "check-config").succeeds().text(), REASON);
        cluster.spawn(id).expect("it starts");
        await_page(cluster, id, "/readyz", 503, REASON);
        let is_error = |line: &str| line.contains("ERROR") && line.contains(REASON);
        until("it logs an error", || cluster.log(id).lines().any(is_error));
    }
    for line in ["status --timeout 1s", "lock k --try --timeout 1s -- true"] {
        let output = cluster.cli(&line.split(' ').collect::<Vec<_>>());
        assert!(!output.status.success() && output.text().contains(REASON), "{output:?}");
    }
}

#[test]
#[ignore = "slow"]
fn slow_nodes_that_were_tried_alone_grant_nothing_until_they_are_one_cluster() {
    let _slot = beside_others();
    let mut cluster = Cluster::prepare(Spec::default()).expect("a cluster");
    for id in ALL {
        try_alone(&mut cluster, id);
    }
    assert_all_refuse(&mut cluster);
    let doctor = on_node(&cluster, 2, "doctor").output().expect("it runs");
    assert!(!doctor.status.success(), "{doctor:?}");
    assert_has(&doctor.text(), "several clusters");

    // The remedy that keeps the data of node 1.
    cut_power(&mut cluster, &[2, 3], &[]);
    for id in [2, 3] {
        restart_with(&mut cluster, id, &["--join=true"]);
    }
    await_page(&cluster, 1, "/readyz", 200, "");
    for id in [2, 3] {
        ask(
            &cluster,
            &format!("member add {id} --peer {} --timeout 1m", cluster.addresses(id).peer),
        );
    }
    assert_has(&ask(&cluster, "status --wait-healthy --timeout 1m"), "3 of 3 nodes healthy");
}

#[test]
#[ignore = "slow"]
fn slow_so_do_nodes_that_were_restored_separately() {
    let _slot = beside_others();
    let mut cluster = Cluster::start(Spec::default()).expect("a cluster");
    token(&cluster);
    let backup = cluster.path().join("backup");
    ask(&cluster, &format!("backup create {}", backup.display()));
    cut_power(&mut cluster, &ALL, &[]);
    for id in ALL {
        alone(&cluster, id, "restore").arg("--from").arg(&backup).succeeds();
        try_alone(&mut cluster, id);
    }
    assert_all_refuse(&mut cluster);
}

#[test]
#[ignore = "slow"]
fn slow_so_do_nodes_of_which_only_keep_dir_remembers_that() {
    let _slot = beside_others();
    let spec = Spec::default().flag("keep-dir", "{data-dir}.keep");
    let mut cluster = Cluster::prepare(spec).expect("a cluster");
    for id in ALL {
        try_alone(&mut cluster, id);
        fs::remove_dir_all(cluster.data_dir(id)).expect("removed");
    }
    assert_all_refuse(&mut cluster);
}

#[test]
#[ignore = "slow"]
fn slow_the_warning_of_other_peers_ends_when_the_file_is_right() {
    let _slot = beside_others();
    let mut site = Site::start(3);
    let config = site.path(&format!("hosts/{}/config.toml", site.node(1)));
    let text = fs::read_to_string(&config).expect("text");
    assert_has(&text, "3=");
    site.stop(1);
    fs::write(&config, text.replace("3=", "4=")).expect("written");
    site.revive(1);
    let warns = || site.ask("prod/clients/ops", "status").1.contains("has other peers");
    until("status warns", warns);
    // `doctor` may report the view of a peer, which hears the warning one probe later.
    let remedy = "correct the setting that the warning names";
    until("doctor gives the remedy", || ended(site.on_host(2, "doctor")).1.contains(remedy));
    fs::write(&config, text).expect("written");
    until("the warning ends without a reload", || !warns());
}
