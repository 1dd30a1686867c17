//! An installation is opened once, however often its script runs, and with whichever copy of the directory.

#![expect(clippy::disallowed_methods, reason = "real nodes run in real time")]

use std::fs;
use std::time::{Duration, Instant};

use leasehold_harness::bare::until;
use leasehold_harness::cluster::{Cluster, Spec};
use leasehold_harness::process::beside_others;

use crate::opening::{opening, spec};
use crate::revocation::assert_has;
use crate::site::{NOT_APPLIED, Site};
use crate::start::{ask, cut_power, token};

const OPERATOR: &str = "prod/clients/ops";

fn closed_site() -> Site {
    Site::closed(tempfile::tempdir().expect("a directory"), 1, "", "")
}

fn data(site: &Site) -> String {
    format!("hosts/{}/data", site.node(1))
}

/// Restarts the node on an empty disk, or on a copy of its data.
fn lose_data(site: &mut Site, copy: Option<&str>) {
    site.kill(1);
    fs::remove_dir_all(site.path(&data(site))).expect("removed");
    copy.inspect(|copy| site.copy(copy, &data(site)));
    site.revive(1);
}

#[track_caller]
fn assert_opens_nothing(site: &Site, dir: &str, why: &str) -> String {
    let said = site.exits(&format!("open --dir {dir}"), NOT_APPLIED);
    assert_has(&said, why);
    assert_has(&said, "reopen");
    assert_ne!(site.ask(OPERATOR, "lock k --try -- true").0, 0);
    said
}

#[test]
fn the_installer_opens_the_first_cluster_and_no_later_one() {
    let _slot = beside_others();
    let mut site = closed_site();
    site.copy("prod", "older");
    until("it is closed", || site.ask(OPERATOR, "status").1.starts_with("CLOSED"));
    site.kill(1);
    site.copy(&data(&site), "unopened");
    site.revive(1);
    assert_has(&site.run("open --dir prod"), "from now on");
    for dir in ["prod", "older"] {
        assert_has(&site.run(&format!("open --dir {dir}")), "already");
    }

    // The first cluster's own data, from before its opening, must not pass either.
    for copy in [Some("unopened"), None] {
        lose_data(&mut site, copy);
        assert_opens_nothing(&site, "prod", "has had a cluster before");
        assert_opens_nothing(&site, "older", "a copy of the directory");
    }
    site.copy("older/.", "prod");
    assert_opens_nothing(&site, "prod", "a copy of the directory");
    // The file system may give the copy the numbers of the deleted inodes.
    fs::remove_dir_all(site.path("prod")).expect("removed");
    site.copy("older", "prod");
    assert_opens_nothing(&site, "prod", "a copy of the directory");

    assert_has(&site.run("reopen --dir prod"), "grants locks in ");
    assert_opens_nothing(&site, "prod", "cannot be ended");
}

#[test]
fn a_copy_of_the_directory_opens_the_cluster_that_the_operator_names() {
    let _slot = beside_others();
    let mut site = closed_site();
    site.copy("prod", "copy");
    let said = assert_opens_nothing(&site, "copy", "a copy of the directory");
    let (_, named) = said.split_once("by hand: `leaseholdd ").expect(&said);
    let line = named.trim_end().trim_end_matches('`');
    assert_has(&site.run(line), "from now on");
    // The original was renamed, so the copy could not tell it.
    assert_has(&site.run("open --dir prod"), "already");

    lose_data(&mut site, None);
    assert_has(&site.exits(line, NOT_APPLIED), "cannot be ended");
    assert_opens_nothing(&site, "prod", "has had a cluster before");
}

#[test]
fn the_directory_opens_no_successor_of_a_cluster_that_was_opened_by_hand() {
    let _slot = beside_others();
    let mut site = closed_site();
    let (_, refusal) = site.ask(OPERATOR, "end-quarantine");
    let (_, named) = refusal.split_once("by hand: leasehold ").expect(&refusal);
    assert_has(&site.operate(named.trim_end()), "from now on");
    lose_data(&mut site, None);
    assert_opens_nothing(&site, "prod", "has had a cluster before");
}

#[test]
fn any_command_shows_the_directory_which_cluster_is_its_first() {
    let _slot = beside_others();
    let mut site = closed_site();
    site.copy("prod", "copy");
    let said = site.exits("open --dir copy", NOT_APPLIED);
    let (_, named) = said.split_once("by hand: `leaseholdd ").expect(&said);
    site.run(named.trim_end().trim_end_matches('`'));
    site.run("tenant add web --dir prod");
    lose_data(&mut site, None);
    assert_opens_nothing(&site, "prod", "has had a cluster before");
}

#[test]
#[ignore = "slow"]
fn slow_nothing_skips_the_wait_of_reopen_but_a_statement_about_the_old_leases_shortens_it() {
    let _slot = beside_others();
    let mut cluster =
        Cluster::start(Spec { nodes: 1, shards: 2, is_disposable: false, ..Spec::default() })
            .expect("a cluster");
    let first = opening(&cluster);
    assert_has(&ask(&cluster, &first), "from now on");
    cut_power(&mut cluster, &[1], &[1]);
    let second = opening(&cluster);
    assert_has(&ask(&cluster, &first), "cannot be ended");
    assert_has(&ask(&cluster, "reopen"), "grants locks in 10m");
    assert_has(&ask(&cluster, &second), "cannot be ended");
    // The same silence counts only once.
    for _ in 0..2 {
        assert_has(&ask(&cluster, "reopen --old-cluster-silent-for 270s"), "grants locks in 5m");
    }
    let shortened = Instant::now();
    ask(&cluster, "reopen --longest-ttl 6s");
    token(&cluster);
    assert!(shortened.elapsed() > Duration::from_secs(6));
}

/// Its successor is closed if no node had stored the opening yet, and must then not take the same command.
#[test]
#[ignore = "slow"]
fn slow_a_loss_just_after_the_opening_opens_nothing_at_once() {
    let _slot = beside_others();
    let mut cluster =
        Cluster::start(spec(3).flag("rejoin", true).flag("keep-dir", "{data-dir}.keep"))
            .expect("a cluster");
    let line = opening(&cluster);
    assert_has(&ask(&cluster, &line), "from now on");
    let first = token(&cluster);
    let lost = Instant::now();
    cut_power(&mut cluster, &[1, 2, 3], &[1, 2, 3]);
    assert!(!ask(&cluster, &format!("{line} --timeout 1m")).contains("from now on"));
    ask(&cluster, "reopen");
    assert!(token(&cluster) > first && lost.elapsed() > Duration::from_secs(5));
}
