//! Real nodes find or bootstrap their cluster after losses. Nobody updates their `peers`.

use std::fs;
use std::process::Command;
use std::thread::sleep;
use std::time::Duration;

use leasehold_harness::bare::until;
use leasehold_harness::cluster::{Cluster, PATIENCE, Place, Spec};
use leasehold_harness::command::{Printed as _, Run as _};
use leasehold_harness::network::{self, Host, Layout};
use leasehold_harness::process::{Process, beside_others};
use leasehold_server::identity::Heritage;
use rustix::process::Signal;

use crate::revocation::assert_has;

/// Time in which a false cluster would have been founded.
const WATCH: Duration = Duration::from_secs(5);

fn spec(nodes: u64, is_ephemeral: bool) -> Spec {
    Spec { nodes, ..Spec::default() }
        .flag("rejoin", true)
        .flag("keep-dir", "{data-dir}.keep")
        .flag("ephemeral", is_ephemeral)
        .flag("ttl-max-s", 5)
}

fn start(nodes: u64, is_ephemeral: bool) -> Cluster {
    Cluster::start(spec(nodes, is_ephemeral)).expect("a cluster")
}

pub(crate) fn ask(cluster: &Cluster, line: &str) -> String {
    cluster.cli(&line.split(' ').collect::<Vec<_>>()).text()
}

/// Waits for a grant.
pub(crate) fn token(cluster: &Cluster) -> u64 {
    let text = ask(cluster, "lock k --ttl 2s --wait 1m --timeout 1m -- printenv LEASEHOLD_TOKEN");
    text.lines().find_map(|line| line.parse().ok()).expect(&text)
}

/// Returns another command of `leaseholdd` with a node's settings.
pub(crate) fn on_node(cluster: &Cluster, id: u64, verb: &str) -> Command {
    let start = cluster.command(id).expect("a command");
    let mut command = Command::new(start.get_program());
    command.arg(verb).args(start.get_args().skip(1));
    command
}

pub(crate) fn cut_power(cluster: &mut Cluster, ids: &[u64], returning: &[u64]) {
    for id in ids {
        cluster.kill(*id).expect("it ends");
        fs::remove_dir_all(cluster.data_dir(*id)).expect("removed");
    }
    for id in returning {
        cluster.spawn(*id).expect("it starts");
    }
}

pub(crate) fn await_page(cluster: &Cluster, id: u64, route: &str, code: u16, text: &str) {
    let what = format!("node {id} answers {route} with {code} {text}");
    until(&what, || {
        cluster.admin(id, route).is_ok_and(|(status, page)| status == code && page.contains(text))
    });
}

fn admit(cluster: &mut Cluster, verb: &str) {
    let id = cluster.add_joining().expect("ports");
    cluster.spawn(id).expect("it starts");
    let line = format!("member {verb} {id} --peer {} --timeout 1m", cluster.addresses(id).peer);
    cluster.command_line().expect("it is built").args(line.split(' ')).succeeds();
    await_page(cluster, id, "/readyz", 200, "");
}

#[test]
#[ignore = "slow"]
fn slow_a_majority_resumes_without_the_first_node_and_takes_in_a_survivor() {
    let _slot = beside_others();
    let mut cluster = start(3, true);
    let first = token(&cluster);
    cut_power(&mut cluster, &[1, 2, 3], &[2, 3]);
    let second = token(&cluster);
    cluster.revive(1).expect("it rejoins");
    cut_power(&mut cluster, &[1, 2], &[1, 2]);
    until("the survivor joins", || ask(&cluster, "member list").contains("1003"));
    assert!(first < second && second < token(&cluster));
}

#[test]
#[ignore = "slow"]
fn slow_disks_that_may_return_need_the_command_that_every_tool_names() {
    let _slot = beside_others();
    let mut cluster = start(3, false);
    let first = token(&cluster);
    cut_power(&mut cluster, &[1, 2], &[2]);
    until("the first step", || ask(&cluster, "status").contains("restart node 3 with an empty"));
    await_page(&cluster, 3, "/stopz", 503, "");
    cut_power(&mut cluster, &[3], &[3]);
    let step = "Start node 1. If no node or volume can come back, run `leaseholdd bootstrap`";
    for id in [2, 3] {
        await_page(&cluster, id, "/readyz", 503, step);
    }
    let doctor = on_node(&cluster, 3, "doctor").output().expect("it starts").text();
    for text in [doctor, ask(&cluster, "status --timeout 2s"), cluster.log(3)] {
        assert_has(&text.split_whitespace().collect::<Vec<_>>().join(" "), step);
    }
    on_node(&cluster, 3, "found").succeeds();
    assert!(token(&cluster) > first);
}

#[test]
#[ignore = "slow"]
fn slow_a_node_that_was_alone_rejoins_the_grown_cluster() {
    let _slot = beside_others();
    let mut cluster = start(1, true);
    admit(&mut cluster, "add");
    admit(&mut cluster, "add");
    // It notices by itself that its directory is gone.
    fs::rename(cluster.data_dir(1), cluster.path().join("gone")).expect("moved");
    assert_eq!(cluster.wait_exit(1, PATIENCE).expect("it ends").code(), Some(8));
    cluster.revive(1).expect("it rejoins");
    assert_has(&ask(&cluster, "member list"), "1001");
}

#[test]
#[ignore = "extended"]
fn replaced_machines_found_nothing_and_their_successors_do() {
    let _slot = beside_others();
    let mut cluster = start(3, true);
    admit(&mut cluster, "replace 3");
    let first = token(&cluster);
    cut_power(&mut cluster, &[1, 2, 3, 4], &[1, 2, 4]);
    assert!(token(&cluster) > first);
    cluster.wait_ready(PATIENCE).expect("all are ready");
    admit(&mut cluster, "replace 1");
    admit(&mut cluster, "replace 2");
    for id in [4, 5, 6] {
        cluster.signal(id, Signal::STOP).expect("it runs");
    }
    cut_power(&mut cluster, &[1, 2], &[1, 2, 3]);
    sleep(2 * WATCH);
    assert!((1..=3).all(|id| !cluster.data_dir(id).join("birth").exists()));
}

#[test]
#[ignore = "extended"]
fn five_resume_beside_a_dead_machine_and_a_broken_keep_dir() {
    let _slot = beside_others();
    let mut cluster = start(5, true);
    let (first, draft) =
        (token(&cluster), cluster.data_dir(1).with_extension("keep").join("heritage.new"));
    until("it is in the way", || fs::create_dir(&draft).is_ok());
    cut_power(&mut cluster, &[1, 2, 3, 4, 5], &[1, 2, 3, 4]);
    assert!(token(&cluster) > first);
    await_page(&cluster, 1, "/readyz", 503, "cannot write to its keep-dir");
    fs::remove_dir(draft).expect("removed");
    await_page(&cluster, 1, "/readyz", 200, "");
}

#[test]
#[ignore = "extended"]
fn a_restore_outranks_later_births_and_outlives_its_data_directory() {
    let _slot = beside_others();
    let (mut cluster, all) = (start(3, true), [1, 2, 3]);
    let (mut last, backup) = (token(&cluster), cluster.path().join("backup"));
    ask(&cluster, &format!("backup create {}", backup.display()));
    for _ in 0..3 {
        cut_power(&mut cluster, &all, &all);
        assert!(std::mem::replace(&mut last, token(&cluster)) < last);
    }
    cut_power(&mut cluster, &all, &[]);
    for id in all {
        fs::remove_dir_all(cluster.data_dir(id).with_extension("keep")).expect("removed");
    }
    on_node(&cluster, 1, "restore").arg("--from").arg(backup).succeeds();
    fs::remove_dir_all(cluster.data_dir(1)).expect("removed");
    cluster.start_all().expect("they start");
    assert!(token(&cluster) > last);
    let heritage = Heritage::load(&cluster.data_dir(1).with_extension("keep")).expect("readable");
    assert!(heritage.expect("it is stored").restored_floor > last);
}

#[test]
#[ignore = "extended"]
fn a_rejoin_that_gets_no_large_packets_gives_way_and_is_tried_again() {
    if !network::available() || !network::routed_available() {
        return;
    }
    let _slot = beside_others();
    let place = Place::Routed { clients: 1, layout: Layout::LAN };
    let mut cluster = Cluster::start(Spec { place, ..spec(5, true) }).expect("a cluster");
    let _inside = cluster.network().enter(Host::Client(1)).expect("entered");
    ask(&cluster, &format!("lock k --ttl 2s --value {} -- true", "v".repeat(4_000)));
    cluster.network().drop_large_packets(Host::Node(5), 1_400).expect("a filter");
    cut_power(&mut cluster, &[5], &[5]);
    until("it is admitted", || cluster.data_dir(5).join("birth").exists());
    cut_power(&mut cluster, &[4], &[4]);
    await_page(&cluster, 4, "/readyz", 503, "another change");
    await_page(&cluster, 4, "/readyz", 200, "");
    until("it tries again", || ask(&cluster, "member list").contains("2005"));
}

#[test]
#[ignore = "extended"]
fn no_go_ahead_slips_between_two_slow_syncs() {
    let _slot = beside_others();
    let cluster = Cluster::start(Spec::default().flag("io", "epoll")).expect("a cluster");
    await_page(&cluster, 1, "/stopz", 200, "");
    let mut slow = Command::new("strace");
    slow.args(["-qqfo/dev/null", "-efdatasync", "-einject=fdatasync:delay_enter=3s", "-p"]);
    slow.arg(cluster.pid(3).expect("it runs").to_string());
    let mut slow = Process::spawn(slow).expect("strace");
    await_page(&cluster, 1, "/stopz", 503, "the disk of node 3");
    for _ in 0..15 {
        assert_eq!(cluster.admin(1, "/stopz").expect("an answer").0, 503);
        assert!(!cluster.cli(&["status", "--wait-healthy", "--timeout=1s"]).status.success());
    }
    slow.signal(Signal::TERM).expect("it runs");
    await_page(&cluster, 1, "/stopz", 200, "");
}

#[test]
#[ignore = "slow"]
fn slow_status_has_the_reason_of_every_node() {
    let _slot = beside_others();
    let mut cluster = start(3, false);
    cut_power(&mut cluster, &[1, 2, 3], &[1, 2]);
    for id in [1, 2] {
        await_page(&cluster, id, "/readyz", 503, "`leaseholdd bootstrap`");
    }
    let status = ask(&cluster, "status --timeout 3s");
    for id in [1, 2] {
        let of_node = |line: &&str| line.starts_with(&cluster.endpoint(id).to_string());
        assert_has(status.lines().find(of_node).expect(&status), "`leaseholdd bootstrap`");
    }
}

pub(crate) fn restart_with(cluster: &mut Cluster, id: u64, flags: &[&str]) {
    if cluster.is_running(id).unwrap_or(false) {
        cluster.terminate(id, PATIENCE).expect("it stops");
    }
    let mut command = cluster.command(id).expect("a command");
    command.args(flags);
    cluster.spawn_as(id, command).expect("it starts");
}

#[test]
#[ignore = "slow"]
fn slow_a_keep_dir_that_is_set_later_is_filled_at_the_next_start() {
    let _slot = beside_others();
    let spec = Spec { nodes: 1, ..Spec::default() }.flag("ttl-max-s", 5);
    let mut cluster = Cluster::prepare(spec).expect("a cluster");
    restart_with(&mut cluster, 1, &["--token-floor", "4000000000000000"]);
    let first = token(&cluster);
    let keep_dir = format!("--keep-dir={}/keep", cluster.path().display());
    restart_with(&mut cluster, 1, &[&keep_dir]);
    token(&cluster);
    cut_power(&mut cluster, &[1], &[]);
    restart_with(&mut cluster, 1, &[&keep_dir]);
    assert!(token(&cluster) > first);
}

#[test]
#[ignore = "slow"]
fn slow_without_keep_dir_the_last_copy_is_to_be_recovered() {
    let _slot = beside_others();
    let mut cluster = Cluster::start(Spec::default()).expect("a cluster");
    cut_power(&mut cluster, &[2, 3], &[2]);
    await_page(
        &cluster,
        1,
        "/readyz",
        503,
        "keep the data of node 1, and restore from it with `leaseholdd salvage`",
    );
    // That command would need a majority.
    await_page(&cluster, 2, "/readyz", 503, "keep the data of node 1");
    let log = cluster.log(2);
    let (_, since_advice) = log.split_once("keep the data of node 1").expect(&log);
    assert!(!since_advice.contains("--replace"), "{since_advice}");
    let refusal = on_node(&cluster, 2, "bootstrap").output().expect("it starts");
    assert!(!refusal.status.success());
    assert_has(&refusal.text(), "without keep-dir");
}

#[test]
#[ignore = "slow"]
fn slow_a_superseded_node_keeps_its_data_and_serves_nobody_even_after_a_restart() {
    let _slot = beside_others();
    let mut cluster = start(3, false);
    token(&cluster);
    cut_power(&mut cluster, &[1, 2], &[1, 2]);
    // The consent is withdrawn if the survivor still reports a quorum, as it does for a moment.
    for id in [3, 1] {
        await_page(&cluster, id, "/readyz", 503, "`leaseholdd bootstrap`");
    }
    on_node(&cluster, 1, "bootstrap").succeeds();
    let reason = "node 3 has the data of a cluster that was replaced";
    await_page(&cluster, 3, "/readyz", 503, reason);
    for _ in 0..10 {
        token(&cluster);
    }
    cluster.kill_all().expect("they run");
    cluster.spawn(3).expect("it starts");
    await_page(&cluster, 3, "/readyz", 503, reason);
    assert!(cluster.data_dir(3).join("core-0").exists());
}

#[test]
#[ignore = "slow"]
fn slow_an_old_node_warns_of_a_single_node_that_was_recovered_from_its_cluster() {
    let _slot = beside_others();
    let mut cluster = Cluster::start(Spec::default()).expect("a cluster");
    token(&cluster);
    cluster.kill_all().expect("they run");
    let old = cluster.path().join("old");
    fs::rename(cluster.data_dir(1), &old).expect("moved");
    let alone = |verb| {
        let usual = on_node(&cluster, 1, verb);
        let mut command = Command::new(usual.get_program());
        command.args(usual.get_args().filter(|arg| !arg.to_string_lossy().starts_with("--peers=")));
        command.arg(format!("--peers=1={}", cluster.addresses(1).peer));
        command
    };
    let forced = ["--force-from-one-node", "--old-cluster-silent-for=1h", "--from-data"];
    alone("recover").args(forced).arg(old).succeeds();
    let start = alone("start");
    cluster.spawn_as(1, start).expect("it starts");
    await_page(&cluster, 1, "/readyz", 200, "");

    cluster.spawn(2).expect("it starts");
    let warning = "node 1 belongs to a later cluster";
    await_page(&cluster, 2, "/readyz", 503, warning);
    assert_has(&cluster.log(2), warning);
    let status = format!("status --endpoints {}", cluster.endpoint(2));
    until("status warns", || ask(&cluster, &status).contains(warning));
}
