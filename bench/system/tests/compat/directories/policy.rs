//! A cluster that carries an access policy. `capture_policy.py` shows what happened to each tenant.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;

use leasehold_harness::process::beside_others;
use serde::Deserialize;
use serde_json::Value;

use super::{Site, until};
use crate::listing::{LAST_RELEASE, Listing};
use crate::run::{Running, succeed};

/// The files from before the first edition. With them, only the policy can refuse a credential.
pub(super) const FIRST_FILES: &str =
    "--permissions earlier/permissions.toml --tls-crl earlier/crl.pem";
const WITHDRAWN: [(&str, &str); 3] =
    [("revoked", "revoked"), ("removed", "revoked"), ("rotated", "access token")];

/// The contents of `state.json`.
#[derive(Deserialize)]
struct Capture {
    edition: u64,
    permissions: String,
    files: BTreeMap<PathBuf, u64>,
}

fn frozen(release: &str) -> PathBuf {
    crate::golden().join(release).join("policy")
}

fn capture(release: &str) -> Capture {
    let text =
        fs::read_to_string(frozen(release).join("state.json")).expect("the release was captured");
    serde_json::from_str(&text).expect("a capture")
}

/// Returns the release's directory of `init`, with its data directory unless `is_wiped`.
fn unpack(release: &str, is_wiped: bool) -> Site {
    let site = Site::unpack(release, "policy");
    if !is_wiped {
        crate::stored::unpack(&capture(release).files, &frozen(release), &site.path(""))
            .expect("a copy");
        fs::rename(site.path("node1"), site.path("data")).expect("it was captured");
    }
    site
}

pub(super) fn operate(site: &Site, args: &str) -> String {
    let output = site.client("clients/ops", args);
    assert_eq!(output.code, 0, "{args}: {output:?}");
    output.stdout
}

/// Starts the node, which must enforce the captured edition.
fn start(release: &str, site: &Site) -> Running {
    let (node, capture) = (site.start_with(FIRST_FILES), capture(release));
    let shown: Value = serde_json::from_str(&operate(site, "--json policy show")).expect("JSON");
    assert_eq!(shown["edition"], capture.edition, "{shown}");
    assert_eq!(operate(site, "policy show --permissions"), capture.permissions);
    site.assert_admitted("clients", &["added", "rotated"]);
    site.assert_refused(&WITHDRAWN);
    node
}

#[test]
fn the_policy_is_enforced_and_its_directory_changes_it_further() {
    let _slot = beside_others();
    for release in &crate::releases_with("policy") {
        enforce_and_change(release);
    }
}

fn enforce_and_change(release: &str) {
    let site = unpack(release, false);
    let _node = start(release, &site);
    assert_ne!(site.client("clients/unapplied", "lock unapplied/a -- true").code, 0);
    // Another change neither applies the saved one nor loses it.
    assert!(site.change("tenant add later").contains("edition 6 "));
    assert_ne!(site.client("clients/unapplied", "whoami").code, 0);
    site.change("tenant apply");
    site.assert_admitted("clients", &["unapplied", "later", "added"]);
    site.assert_refused(&WITHDRAWN);

    // The policy also remembers withdrawn credentials, which no read shows.
    let revival =
        site.client("clients/ops", "policy apply --permissions ../../earlier/permissions.toml");
    assert!(revival.code != 0 && revival.stderr.contains("rotated: access token"), "{revival:?}");
}

#[test]
fn the_backup_restores_the_policy() {
    let _slot = beside_others();
    for release in &crate::releases_with("policy") {
        let site = unpack(release, true);
        let mut restore = site.on_host("127.0.0.1", "restore --old-cluster-silent-for=1h");
        restore.arg("--from").arg(frozen(release).join("backup"));
        succeed(restore);
        let closed = Running::start(site.on_host("127.0.0.1", &format!("start {FIRST_FILES}")));
        let reopen = || site.client("clients/ops", "reopen --access-is-current");
        until("it is reopened", || reopen().code == 0);
        assert_eq!(closed.terminate().code, 0);
        start(release, &site);
    }
}

#[test]
fn the_commands_for_access_answer_as_before() {
    let _slot = beside_others();
    let site = unpack(LAST_RELEASE, false);
    let _node = site.start_with(FIRST_FILES);
    let apply = "policy apply --permissions ../../nodes/127.0.0.1/permissions.toml";
    let lines = [
        &format!("{apply} --dry-run"),
        &format!("{apply} --edition-file missing"),
        apply,
        "policy show",
        "credentials",
        "end-sessions added --reason leaked",
    ];
    let mut listing = Listing::default();
    for args in lines {
        listing.add_output(args, &site.client("clients/ops", &format!("--json {args}")));
    }
    listing.check("access");
}
