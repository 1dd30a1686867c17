//! `status` and `doctor` name a node that differs from the others, and what a reload could not apply.

use std::fs;
use std::process::Command;

use leasehold_harness::bare::until;
use leasehold_harness::cluster::{Cluster, PATIENCE};
use leasehold_harness::command::{Printed as _, Run as _};
use leasehold_harness::doctor::{self, Report};
use leasehold_harness::process;
use serde_json::Value;

use super::{Ca, LEAKED, NODE, Site, assert_has, reload};

const PERMISSIONS: &str = "[tests]\nlock = ['*']";

/// Waits until `status` prints this text and exits with this code.
pub(super) fn status_says(cluster: &Cluster, code: i32, text: &str) {
    until(text, || {
        let status = cluster.cli(&["status"]);
        status.status.code() == Some(code) && status.text().contains(text)
    });
}

fn passes_the_gate(cluster: &Cluster) -> String {
    let status = cluster.cli(&["status", "--wait-healthy", "--timeout", "1m"]);
    assert!(status.status.success(), "{status:?}");
    status.text()
}

/// Waits, because the doctor may listen to a node that learns of a change a moment after the others.
fn doctor_warns(cluster: &Cluster, id: u64, check: &str, what: &str) {
    let doctor = || doctor::instead_of(&cluster.command(id).expect("a command"), &[]);
    until(what, || Report::of(doctor()).finds(check, "warning", &[what]));
}

fn check_config(cluster: &Cluster, id: u64) -> Command {
    let start = cluster.command(id).expect("a command");
    let mut check = Command::new(start.get_program());
    check.arg("check-config").args(start.get_args().skip(1));
    check
}

#[test]
#[ignore = "slow"]
fn slow_a_node_that_misses_a_revocation_is_named() {
    let (_slot, site) = (process::beside_others(), Site::new());
    let mut cluster = site.start(3, Some(PERMISSIONS.to_owned()));
    site.set_apart(&mut cluster, 3, &["ca.pem"]);
    site.publish(site.ca.list(2, &[LEAKED]));
    for id in [1, 2] {
        reload(&mut cluster, id, "were replaced");
    }
    let no_list = "tls-crl: older on node 3 (none), newer on nodes 1, 2 (1 revoked certificate)";
    status_says(&cluster, 1, no_list);
    status_says(&cluster, 1, "differs: node 3");
    cluster.ids().for_each(|id| doctor_warns(&cluster, id, "health", no_list));
    assert_has(&passes_the_gate(&cluster), no_list);

    cluster.write_permissions(&format!("{PERMISSIONS}\nadmin = true")).unwrap();
    let both = site.ca.pem.clone() + &Ca::new().pem;
    site.write("own-ca.pem", &both);
    reload(&mut cluster, 3, "status_digest");
    status_says(&cluster, 1, "problem: the nodes differ in permissions: newer on node 3, older");
    status_says(&cluster, 1, "warning: the nodes differ in tls-ca: newer on node 3 (2 CAs)");
    let status: Value = serde_json::from_slice(&cluster.cli(&["status", "--json"]).stdout).unwrap();
    assert_has(
        &cluster.log(3),
        &format!("\"status_digest\":{}", status["nodes"][2]["permissions"]),
    );
    site.write("ca.pem", &both);
    for id in [1, 2] {
        reload(&mut cluster, id, "status_digest");
    }
    status_says(&cluster, 0, "leads\n1 more node may fail\ncluster bench (");

    check_config(&cluster, 1).succeeds();
    site.publish(site.ca.list(1, &[]));
    assert_has(&check_config(&cluster, 1).exits(2).text(), "older than the one that node 1 runs");
    doctor_warns(&cluster, 1, "config", "older than the one that node 1 runs");
    reload(&mut cluster, 1, "were not replaced");
    status_says(&cluster, 0, "node 1 was incomplete: the certificates were not replaced: tls-crl");
}

/// The node's open connections date from its valid certificate, so only new ones fail.
#[test]
#[ignore = "slow"]
fn slow_no_other_node_may_stop_once_one_has_loaded_a_revoked_certificate() {
    let (_slot, site) = (process::beside_others(), Site::new());
    site.install("node", &site.ca.issue(NODE + 1));
    let mut cluster = site.start(3, None);
    site.set_apart(&mut cluster, 3, &["node.pem", "node-key.pem"]);
    // Node 3 does not learn of the list.
    site.publish(site.ca.list(1, &[NODE]));
    for id in [1, 2] {
        reload(&mut cluster, id, "were replaced");
    }
    passes_the_gate(&cluster);
    let answers = |code, text: &str| {
        let is_right = |page: (u16, String)| page.0 == code && page.1.contains(text);
        [1, 2].into_iter().all(|id| cluster.admin(id, "/stopz").is_ok_and(is_right))
    };
    until("they may stop", || answers(200, "may stop"));

    site.install("own-node", &site.ca.issue(NODE));
    until("they are needed", || answers(503, "node 3 runs, but its certificate is revoked"));
    let status = cluster.cli(&["status", "--wait-healthy", "--timeout", "2s"]);
    assert!(!status.status.success(), "{}", status.text());

    site.install("own-node", &site.ca.issue(NODE + 2));
    passes_the_gate(&cluster);
    until("they may stop again", || answers(200, "may stop"));
}

#[test]
#[ignore = "slow"]
fn slow_a_policy_settles_the_differences_that_it_covers() {
    let (_slot, site) = (process::beside_others(), Site::new());
    let admin = format!("{PERMISSIONS}\nadmin = true");
    let mut cluster = site.start(3, Some(admin.clone()));
    cluster.write_permissions(&format!("{admin}\n[other]")).unwrap();
    site.publish(site.ca.list(1, &[LEAKED]));
    reload(&mut cluster, 1, "status_digest");
    status_says(&cluster, 1, "differs: node 1");
    let mut apply = site.client(&cluster, "tests");
    apply.args(["policy", "apply", "--crl"]).arg(site.keys.path("crl"));
    apply.arg("--permissions").arg(cluster.path().join("permissions.toml")).succeeds();
    status_says(&cluster, 0, "leads\n1 more node may fail");

    cluster.write_permissions(&admin).unwrap();
    site.publish_as("second-crl", site.ca.list(2, &[LEAKED, LEAKED + 1]));
    reload(&mut cluster, 2, "is ignored");
    status_says(&cluster, 1, "newer on node 2 (1 revoked certificate beyond the policy)");
    status_says(&cluster, 1, "node 2 may have an outdated policy: the access policy overrides");
}

#[test]
#[ignore = "slow"]
fn slow_a_rolling_change_goes_on_and_a_reload_names_what_needs_a_restart() {
    let (_slot, site) = (process::beside_others(), Site::new());
    let mut cluster = site.start(3, None);
    let (secret, previous) = (cluster.secret_file(), site.keys.path("previous"));
    fs::copy(&secret, &previous).unwrap();
    fs::write(&secret, "another secret, made later").unwrap();
    let overlap = format!("previous-secret-file = '{}'", previous.display());
    site.write("config.toml", format!("ttl-max-s = 60\n{overlap}"));
    reload(&mut cluster, 2, "change of previous-secret-file, secret-file, ttl-max-s");
    cluster.terminate(1, PATIENCE).unwrap();
    cluster.revive(1).unwrap();
    passes_the_gate(&cluster);
    for difference in [
        "in secret-file: newer on node 1, older on nodes 2, 3",
        "in previous-secret-file: newer on node 1, older on nodes 2, 3 (none)",
        "in ttl-max-s: newer on node 1 (60), older on nodes 2, 3 (600)",
    ] {
        status_says(&cluster, 0, difference);
    }

    site.write("config.toml", "ttl-max-s = 60");
    let pending = "change of previous-secret-file, so the previous secret is still accepted";
    reload(&mut cluster, 1, pending);
    status_says(&cluster, 0, pending);
    doctor_warns(&cluster, 1, "health", pending);
    cluster.terminate(1, PATIENCE).unwrap();
    cluster.spawn(1).unwrap();
    status_says(&cluster, 1, "node 1 runs, but it has another cluster secret");
}
