//! Clusters that grant nothing yet, from `capture_first_start.py`, and the file `first-start` of an earlier `init`.

use std::fs;

use leasehold_harness::process::beside_others;

use super::policy::operate;
use super::{Site, until};
use crate::listing::Listing;
use crate::run::Running;

const RELEASE: &str = "22606210";
const FILE: &str = "nodes/127.0.0.1/first-start";
/// The time in the frozen file, which is in the year 2200.
const UNTIL: &str = "7258118400";
const START_WITH_KEEP_DIR: &str = "start --keep-dir data --data-dir data/data";

fn unpack() -> Site {
    Site::unpack(RELEASE, "first-start")
}

/// Starts the node, which must refuse locks with this text.
fn start_waiting(site: &Site, why: &str) -> Running {
    start_waiting_with(site, "start", why)
}

fn start_waiting_with(site: &Site, args: &str, why: &str) -> Running {
    let node = Running::start(site.on_host("127.0.0.1", args));
    until("the node waits", || {
        let output = site.client("clients/app", "lock app/a --try -- true");
        assert_ne!(output.code, 0, "it has granted a lock");
        output.stderr.contains(why)
    });
    node
}

#[test]
fn a_valid_file_opens_nothing_but_an_operator_does() {
    let _slot = beside_others();
    let site = unpack();
    assert!(site.read(FILE).contains(UNTIL));
    let _node = start_waiting(&site, "end-quarantine");

    let mut listing = Listing::default();
    let waiter = Running::start(site.command("clients/app", "--json lock app/b -- true"));
    waiter.wait_for(r#""event":"quarantine""#);
    for (case, ended) in [("while the cluster waits", true), ("afterwards", false)] {
        let output = site.client("clients/ops", &site.opening());
        assert!(output.stdout.contains(&format!("\"ended\":{ended}")), "{output:?}");
        listing.add_output(&format!("end-quarantine, {case}"), &output);
        site.assert_admitted("clients", &["app"]);
    }
    listing.add_output("lock, in a quarantine", &waiter.finish());
    listing.check("first-start");
}

/// The valid file beside the data directory must not end the wait.
#[test]
fn a_stored_quarantine_goes_on_until_an_operator_ends_it() {
    let _slot = beside_others();
    for release in &crate::releases_with("waiting") {
        end_stored_quarantine(release);
    }
}

/// Returns the release's directory of `init`, with the node's files from `state` in `data`.
fn unpack_node(release: &str, state: &str) -> Site {
    let site = Site::unpack(release, "first-start");
    let frozen = crate::golden().join(release).join(state);
    let files = fs::read_to_string(frozen.join("files.json")).expect("the release was captured");
    let files = serde_json::from_str(&files).expect("the files' lengths");
    crate::stored::unpack(&files, &frozen, &site.path("")).expect("a copy");
    fs::rename(site.path("node1"), site.path("data")).expect("it was captured");
    site
}

fn end_stored_quarantine(release: &str) {
    let site = unpack_node(release, "waiting");
    let _node = start_waiting(&site, "quarantined");
    // Before 0.11.0, the wait began by itself.
    let line = if is_closed(&site) { site.opening() } else { "reopen --longest-ttl 1s".to_owned() };
    operate(&site, &line);
    until("it grants", || site.client("clients/app", "lock app/a --try -- true").code == 0);
    site.assert_admitted("clients", &["app"]);
}

fn is_closed(site: &Site) -> bool {
    let printed = site.client("clients/ops", "--json status").stdout;
    let status: serde_json::Value = serde_json::from_str(&printed).expect("JSON");
    status["is_closed"].as_bool().expect("a status")
}

#[test]
fn a_closed_cluster_stays_closed_and_so_does_its_successor() {
    let _slot = beside_others();
    for release in &crate::releases_with("closed") {
        for has_lost_its_data in [false, true] {
            let site = unpack_node(release, "closed/kept");
            if has_lost_its_data {
                fs::remove_dir_all(site.path("data/data")).expect("it was captured");
            }
            let _node = start_waiting_with(&site, START_WITH_KEEP_DIR, "quarantined");
            assert!(is_closed(&site), "{release}, has_lost_its_data: {has_lost_its_data}");
        }
    }
}

#[test]
fn a_reopened_cluster_goes_on_waiting_for_the_old_leases() {
    let _slot = beside_others();
    for release in &crate::releases_with("closed") {
        let site = unpack_node(release, "closed/reopened");
        let _node = start_waiting_with(&site, START_WITH_KEEP_DIR, "quarantined");
        assert!(!is_closed(&site), "{release}");
    }
}

/// The restore was told that the old leases have run out, so no wait follows.
#[test]
fn a_restored_cluster_stays_closed_until_it_is_reopened() {
    let _slot = beside_others();
    for release in &crate::releases_with("closed") {
        let site = unpack_node(release, "closed/restored");
        let _node = start_waiting(&site, "reopen");
        assert!(is_closed(&site), "{release}");
        operate(&site, "reopen --access-is-current");
        site.assert_admitted("clients", &["app"]);
    }
}
