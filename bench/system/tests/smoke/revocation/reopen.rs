//! `leaseholdd reopen` brings back every revocation before the cluster grants anything.

use std::fs;

use leasehold_harness::bare::until;
use leasehold_harness::process::beside_others;

use super::assert_has;
use crate::init::succeeds;
use crate::site::{NOT_APPLIED, Site};

const OPERATOR: &str = "prod/clients/ops";

/// Starts a cluster whose quarantine is short.
pub(super) fn start(nodes: usize) -> Site {
    let home = tempfile::tempdir().expect("a directory");
    Site::start_with(home, nodes, "", "ttl-max-s = 5\nwal-segment-mib = 8\n")
}

/// Empties all nodes, and starts them with the files that they have, from `backup` if that is given.
pub(super) fn lose_all_disks(site: &mut Site, nodes: usize, backup: Option<&str>) {
    for id in 1..=nodes {
        site.kill(id);
        fs::remove_dir_all(site.path(&format!("hosts/{}/data", site.node(id)))).expect("removed");
    }
    if let Some(backup) = backup {
        succeeds(site.on_host(1, &format!("restore --old-cluster-silent-for=1h --from {backup}")));
    }
    (1..=nodes).for_each(|id| site.revive(id));
    until("all nodes answer", || {
        let (code, text) = site.ask(OPERATOR, "member list");
        code == 0 && !text.is_empty() && site.ask(OPERATOR, "policy show").0 == 0
    });
}

pub(super) fn back_up(site: &Site, name: &str) {
    site.operate(&format!("backup create {}", site.path(name).display()));
}

fn reopen(site: &Site, dir: &str) {
    site.run(&format!("reopen --dir {dir}"));
    until("it grants", || site.ask(OPERATOR, "lock job --ttl 5s --try -- true").0 == 0);
}

#[test]
#[ignore = "slow"]
fn slow_one_command_brings_the_policy_back_after_each_kind_of_loss() {
    let _slot = beside_others();
    let mut site = start(1);
    back_up(&site, "without-policy");
    site.run("tenant add web --apply --dir prod");
    back_up(&site, "with-policy");
    site.run("cert revoke prod/clients/web/client.pem --dir prod");
    site.run("tenant revoke ci --dir prod");
    site.run("tenant add shop --dir prod");
    // The second restore of a backup knows nothing of the first.
    for backup in [Some("with-policy"), Some("with-policy"), Some("without-policy"), None] {
        lose_all_disks(&mut site, 1, backup);
        reopen(&site, "prod");
        assert!(!site.admits("leaked") && !site.admits("prod/clients/web"), "{backup:?}");
        assert!(site.admits("prod/clients/shop"), "{backup:?}");
    }
    assert_has(&site.run("reopen --dir prod"), "nothing changes");
}

#[test]
#[ignore = "slow"]
fn slow_a_newer_policy_keeps_its_permissions_and_both_sides_gain_revocations() {
    let _slot = beside_others();
    let mut site = start(1);
    site.run("tenant add web --apply --dir prod");
    site.copy("prod", "other");
    site.run("tenant revoke ci --no-apply --dir other");
    site.run("cert revoke prod/clients/web/client.pem --dir prod");
    site.run("tenant add shop --dir prod");
    back_up(&site, "backup");
    // The second time, only the directory can know of the certificate.
    for backup in [Some("backup"), None] {
        lose_all_disks(&mut site, 1, backup);
        reopen(&site, "other");
        assert!(!site.admits("leaked") && !site.admits("prod/clients/web"), "{backup:?}");
        assert!(site.admits("prod/clients/shop"), "{backup:?}");
    }

    // Neither of these is based on the other.
    site.run("tenant add late --dir other");
    site.leaves_nothing("prod", "reopen", NOT_APPLIED, "- late: the identity is removed");
}

#[test]
#[ignore = "slow"]
fn slow_without_a_policy_every_node_needs_the_newest_files_first() {
    let _slot = beside_others();
    let mut site = start(3);
    site.run("tenant renew ci --dir prod");
    site.run("cert revoke prod/clients/ci/client.pem --no-apply --dir prod");
    lose_all_disks(&mut site, 3, None);
    for id in 1..=3 {
        let file = format!("prod/{}/crl.pem", site.node(id));
        until(&file, || site.exits("reopen --dir prod", NOT_APPLIED).contains(&file));
        site.install(id, "prod", &["crl.pem"], "status_digest");
    }
    reopen(&site, "prod");
    assert!(!site.admits("prod/clients/ci"));
    assert_has(&site.operate("policy show"), "has no policy");
}

#[test]
#[ignore = "slow"]
fn slow_a_directory_without_an_edition_is_not_taken_for_older_than_the_backup() {
    let _slot = beside_others();
    let mut site = start(1);
    let file = site.path(&format!("prod/{}/permissions.toml", site.node(1)));
    site.operate(&format!("policy apply --permissions '{}'", file.display()));
    back_up(&site, "backup");
    let text = fs::read_to_string(&file).expect("text");
    fs::write(&file, text.replace("token-sha256", "# token-sha256")).expect("written");
    lose_all_disks(&mut site, 1, Some("backup"));
    site.leaves_nothing("prod", "reopen", NOT_APPLIED, "is withdrawn");
}
