//! A cluster that starts on empty disks grants nothing until an operator opens it.

#![expect(clippy::disallowed_methods, reason = "real nodes run in real time")]

use std::fs;
use std::thread::sleep;
use std::time::{Duration, Instant};

use leasehold_harness::bare::until;
use leasehold_harness::cluster::{Cluster, Spec};
use leasehold_harness::command::{Printed as _, Run as _};
use leasehold_harness::process::beside_others;
use leasehold_server::identity::Heritage;

use crate::init::ended;
use crate::revocation::assert_has;
use crate::site::{NOT_APPLIED, Site};
use crate::start::{ask, cut_power, on_node, restart_with, token};

const ALL: [u64; 3] = [1, 2, 3];
const TRY: &str = "lock k --ttl 2s --try -- true";
const TTL_MAX: Duration = Duration::from_secs(5);

/// Nodes that are configured by hand.
pub(crate) fn spec(nodes: u64) -> Spec {
    Spec { nodes, is_disposable: false, ..Spec::default() }.flag("ttl-max-s", TTL_MAX.as_secs())
}

pub(crate) fn install(spec: Spec) -> Cluster {
    let cluster = Cluster::start(spec).expect("a cluster");
    assert_has(&ask(&cluster, &opening(&cluster)), "from now on");
    cluster
}

/// Returns the command line that the cluster names for opening it as a new installation.
pub(crate) fn opening(cluster: &Cluster) -> String {
    let refusal = ask(cluster, "end-quarantine --timeout 1m");
    let (_, rest) =
        refusal.split_once("run this by hand: leasehold end-quarantine ").expect(&refusal);
    let id: String = rest.chars().take_while(char::is_ascii_hexdigit).collect();
    format!("end-quarantine {id}")
}

pub(crate) fn await_closed(cluster: &Cluster) {
    until("it is closed", || ask(cluster, "status --timeout 2s").starts_with("CLOSED"));
}

/// Outlasts the quarantine that a timer would end.
fn assert_stays_closed(cluster: &Cluster) {
    await_closed(cluster);
    sleep(TTL_MAX + Duration::from_secs(2));
    assert_has(&ask(cluster, TRY), "until an operator opens it");
}

#[test]
fn every_tool_names_the_command_that_opens_a_new_installation() {
    let _slot = beside_others();
    let cluster = Cluster::start(Spec { shards: 2, ..spec(1) }).expect("a cluster");
    let step = "run `leaseholdd open --dir DIR`";
    for line in [TRY, "status", "why k"] {
        until(line, || ask(&cluster, line).contains(step));
    }
    assert_has(&cluster.log(1), step);
    let status = cluster.cli(&["status", "--json"]);
    assert_eq!(status.status.code(), Some(122));
    assert_has(&status.text(), r#""is_closed":true"#);
    assert_has(&ask(&cluster, &opening(&cluster)), "from now on");
    assert!(!ask(&cluster, "status").contains(step));
    token(&cluster);
    for line in ["end-quarantine", "reopen"] {
        assert_has(&ask(&cluster, line), "grants locks already");
    }
}

#[test]
#[ignore = "slow"]
fn slow_no_file_and_no_timer_opens_it_and_the_wait_begins_with_the_reopening() {
    let _slot = beside_others();
    let file = tempfile::NamedTempFile::new().expect("a file");
    fs::write(&file, "7258118400\n").expect("written");
    let spec = Spec { shards: 2, ..spec(3) }.flag("first-start-file", file.path().display());
    let mut cluster = install(spec);
    let first = token(&cluster);
    cut_power(&mut cluster, &ALL, &ALL);
    await_closed(&cluster);
    // Neither does a restart with the new data.
    cluster.kill_all().expect("they run");
    cluster.start_all().expect("they start");
    assert_stays_closed(&cluster);

    let reopened = Instant::now();
    assert_has(&ask(&cluster, "reopen"), "grants locks in ");
    // The next leader knows that it is open.
    ask(&cluster, "transfer-leader");
    assert!(token(&cluster) > first && reopened.elapsed() > TTL_MAX);
}

#[test]
#[ignore = "slow"]
fn slow_nodes_that_have_started_without_their_volumes_get_them_back_one_by_one() {
    let _slot = beside_others();
    let mut cluster = install(spec(3));
    let first = token(&cluster);
    cluster.kill_all().expect("they run");
    let volume = |cluster: &Cluster, id| cluster.data_dir(id).with_extension("volume");
    for id in ALL {
        fs::rename(cluster.data_dir(id), volume(&cluster, id)).expect("moved");
    }
    cluster.start_all().expect("they start");
    await_closed(&cluster);
    for id in ALL {
        cut_power(&mut cluster, &[id], &[]);
        fs::rename(volume(&cluster, id), cluster.data_dir(id)).expect("moved");
        cluster.spawn(id).expect("it starts");
        // The node that is in the minority says why.
        let alone = if id == 1 { 1 } else { 3 };
        if id < 3 {
            until("it is named", || cluster.log(alone).contains("there are several clusters"));
            let doctor = on_node(&cluster, alone, "doctor").output().expect("it runs").text();
            assert!(doctor.contains("several clusters") && !doctor.contains("wiped"), "{doctor}");
            let status = format!("status --endpoints {}", cluster.endpoint(2));
            until("status names it", || ask(&cluster, &status).contains("several clusters"));
        }
    }
    assert!(token(&cluster) > first);
    assert!(ALL.iter().all(|id| !cluster.data_dir(*id).join("superseded").exists()));
}

#[test]
#[ignore = "slow"]
fn slow_keep_dir_opens_only_what_was_open_and_a_majority_remembers() {
    let _slot = beside_others();
    let spec = spec(3).flag("rejoin", true).flag("keep-dir", "{data-dir}.keep");
    let mut cluster = Cluster::start(spec).expect("a cluster");
    cut_power(&mut cluster, &ALL, &ALL);
    assert_stays_closed(&cluster);

    // Node 3 misses the opening.
    let line = opening(&cluster);
    cluster.kill(3).expect("it runs");
    until("it opens", || ask(&cluster, &line).contains("from now on"));
    let first = token(&cluster);
    until("node 1 has stored it", || {
        let heritage = Heritage::load(&cluster.data_dir(1).with_extension("keep"));
        heritage.expect("readable").is_some_and(|heritage| heritage.quarantine_ms == 0)
    });
    fs::remove_dir_all(cluster.data_dir(3)).expect("removed");
    cut_power(&mut cluster, &[1, 2], &ALL);
    let second = token(&cluster);

    cut_power(&mut cluster, &ALL, &[]);
    for id in [1, 2] {
        fs::remove_dir_all(cluster.data_dir(id).with_extension("keep")).expect("removed");
    }
    cluster.start_all().expect("they start");
    await_closed(&cluster);
    assert_has(&ask(&cluster, "end-quarantine"), "cannot be ended");
    ask(&cluster, "reopen");
    assert!(first < second && second < token(&cluster));
}

pub(crate) fn restore(cluster: &mut Cluster, backup: &str) -> String {
    cut_power(cluster, &[1], &[]);
    let flags = ["--old-cluster-silent-for=1h", "--from"];
    on_node(cluster, 1, "restore").args(flags).arg(cluster.path().join(backup)).succeeds().text()
}

pub(crate) fn back_up(cluster: &Cluster, name: &str) {
    ask(cluster, &format!("backup create {}", cluster.path().join(name).display()));
}

#[test]
#[ignore = "slow"]
fn slow_tokens_rise_through_restores_and_losses_without_any_setting() {
    let _slot = beside_others();
    let mut cluster = install(spec(1));
    let mut tokens = vec![token(&cluster)];
    back_up(&cluster, "first");
    for (backup, next) in [("first", "second"), ("second", "third"), ("first", "fourth")] {
        let said = restore(&mut cluster, backup);
        assert!(!said.contains("token-floor"), "{said}");
        cluster.spawn(1).expect("it starts");
        tokens.push(token(&cluster));
        back_up(&cluster, next);
    }
    cut_power(&mut cluster, &[1], &[1]);
    ask(&cluster, "reopen --timeout 1m");
    tokens.push(token(&cluster));
    assert!(tokens.is_sorted_by(|earlier, later| earlier < later), "{tokens:?}");
}

#[test]
#[ignore = "slow"]
fn slow_a_restore_of_tokens_ahead_of_the_clock_waits_for_their_floor() {
    let _slot = beside_others();
    let mut cluster = install(spec(1).flag("token-floor", 1_u64 << 60));
    let mut tokens = vec![1 << 60, token(&cluster)];
    back_up(&cluster, "backup");
    let doctor =
        |cluster: &Cluster| on_node(cluster, 1, "doctor").output().expect("it runs").text();
    assert!(!doctor(&cluster).contains("ahead of the clock"));
    cluster.set_flag("token-floor", None);
    assert_has(&doctor(&cluster), "ahead of the clock");
    restart_with(&mut cluster, 1, &[]);
    until("status warns", || ask(&cluster, "status").contains("set token-floor = "));

    let said = restore(&mut cluster, "backup");
    let floor = said.lines().find_map(|line| line.strip_prefix("  token-floor = ")).expect(&said);
    cluster.spawn(1).expect("it starts");
    let step = format!("Add `token-floor = {floor}` to every node");
    until("it waits", || ask(&cluster, "status --timeout 1s").contains(&step));
    cluster.set_flag("token-floor", Some(floor));
    restart_with(&mut cluster, 1, &[]);
    tokens.push(token(&cluster));
    cut_power(&mut cluster, &[1], &[1]);
    ask(&cluster, &opening(&cluster));
    tokens.push(token(&cluster));
    assert!(tokens.is_sorted_by(|earlier, later| earlier < later), "{tokens:?}");
}

#[test]
#[ignore = "slow"]
fn slow_only_an_administrator_who_vouches_for_the_access_opens_a_cluster_with_permissions() {
    let _slot = beside_others();
    let home = tempfile::tempdir().expect("a directory");
    let mut site = Site::start_with(home, 1, "", "ttl-max-s = 5\n");
    let operator = |site: &Site, line| site.ask("prod/clients/ops", line).1;
    site.operate(&format!("backup create {}", site.path("backup").display()));
    for is_restored in [false, true] {
        site.kill(1);
        fs::remove_dir_all(site.path(&format!("hosts/{}/data", site.node(1)))).expect("removed");
        if is_restored {
            assert_has(&ended(site.on_host(1, "restore --from backup")).1, "leaseholdd reopen");
        }
        site.revive(1);
        until("it is closed", || operator(&site, "status").starts_with("CLOSED"));
        for line in ["end-quarantine", "reopen --access-is-current"] {
            assert_has(&site.ask("leaked", line).1, "needs admin");
        }
        site.leaves_nothing("prod", "tenant revoke ci", NOT_APPLIED, "the cluster is closed");
        assert_has(&operator(&site, "reopen"), "add --access-is-current");
        if is_restored {
            assert_has(&operator(&site, "end-quarantine"), "cannot be ended");
        }
        // A job that applies the policy must not open nodes that may only lack their volumes.
        site.run("tenant apply --dir prod");
        assert_eq!(operator(&site, "status").starts_with("CLOSED"), !is_restored);
    }
}
