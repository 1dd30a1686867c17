//! A cluster with `first-start-file`: the released file, and the disk of a node that started without it.

use std::fs;

use leasehold_harness::process::beside_others;

use super::{Site, until};
use crate::listing::Listing;
use crate::run::Running;

const RELEASE: &str = "22606210";
const FILE: &str = "nodes/127.0.0.1/first-start";
/// The time in the frozen file, which is in the year 2200.
const UNTIL: &str = "7258118400";

fn unpack() -> Site {
    Site::unpack(RELEASE, "first-start")
}

/// Starts the node, which must refuse locks with this text.
fn start_waiting(site: &Site, why: &str) -> Running {
    let node = Running::start(site.on_host("127.0.0.1", "start"));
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
        let output = site.client("clients/ops", "--json end-quarantine --yes");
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

fn end_stored_quarantine(release: &str) {
    let site = Site::unpack(release, "first-start");
    let frozen = crate::golden().join(release).join("waiting");
    let files = fs::read_to_string(frozen.join("files.json")).expect("the release was captured");
    let files = serde_json::from_str(&files).expect("the files' lengths");
    crate::stored::unpack(&files, &frozen, &site.path("")).expect("a copy");
    fs::rename(site.path("node1"), site.path("data")).expect("it was captured");

    let _node = start_waiting(&site, "quarantined");
    let output = site.client("clients/ops", "end-quarantine --yes");
    assert_eq!(output.code, 0, "{output:?}");
    site.assert_admitted("clients", &["app"]);
}
