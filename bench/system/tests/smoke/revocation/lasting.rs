//! A revocation holds when its command succeeds, and no older policy undoes it.

use std::fs;

use leasehold_harness::bare::until;
use leasehold_harness::process::beside_others;

use super::assert_has;
use super::commands::with_policy;
use super::slips::lose;
use crate::site::{NOT_APPLIED, Site};

const FILES: [&str; 2] = ["permissions.toml", "crl.pem"];

#[test]
#[ignore = "slow"]
fn slow_each_command_that_revokes_applies_itself_to_a_cluster_from_init() {
    let _slot = beside_others();
    for (line, credentials) in [
        ("cert revoke leaked-certificate/client.pem", "leaked-certificate"),
        ("tenant revoke ci", "leaked"),
        ("tenant remove ci", "leaked"),
    ] {
        let site = Site::start(1);
        site.run("tenant renew ci --dir prod");
        site.copy("prod/clients/ci", "leaked-certificate");
        assert!(site.admits(credentials), "{line}");
        site.run(&format!("{line} --dir prod"));
        assert!(!site.admits(credentials), "{line}");
    }
}

#[test]
#[ignore = "slow"]
fn slow_a_revocation_that_reaches_no_node_fails_and_makes_no_policy() {
    const REVOKING: [&str; 5] = [
        "cert revoke prod/clients/ops/client.pem",
        "tenant revoke ci",
        "tenant remove ci",
        "tenant token ci --finish",
        "node revoke 1",
    ];
    let _slot = beside_others();
    let mut site = Site::start(1);
    site.copy("prod", "unchanged");
    assert_has(&site.run("tenant token ci --dir prod"), "--finish --no-apply");
    site.install(1, "prod", &FILES, "status_digest");
    for line in REVOKING {
        site.leaves_nothing("prod", line, NOT_APPLIED, "has been managed with files");
    }
    site.run("tenant token ci --finish --no-apply --dir prod");
    assert_has(&site.operate("policy show"), "has no policy");

    site.kill(1);
    site.leaves_nothing("unchanged", "tenant revoke ci", NOT_APPLIED, "--no-apply changes only");
}

#[test]
#[ignore = "slow"]
fn slow_an_older_policy_undoes_nothing_that_the_files_of_a_node_revoke() {
    let _slot = beside_others();
    let mut site = with_policy(1);
    for tenant in ["web", "shop", "gone --token", "rotated --token"] {
        site.run(&format!("tenant add {tenant} --dir prod"));
    }
    site.copy("prod", "old");
    // No list has this certificate.
    site.run("tenant renew shop --dir old");
    let changes = [
        "cert revoke old/clients/web/client.pem",
        "tenant revoke ci",
        "tenant revoke shop",
        "tenant remove gone",
        "tenant token rotated",
        "tenant token rotated --finish",
    ];
    lose(&mut site, &changes);
    let revoked = ["web", "ci", "shop", "gone", "rotated"].map(|it| format!("old/clients/{it}"));
    let admitted = |site: &Site| revoked.iter().filter(|it| site.admits(it)).count();

    site.install(1, "prod", &FILES, "is ignored except for its revocations");
    assert_eq!(admitted(&site), 0, "after a reload");
    site.kill(1);
    site.revive(1);
    let status = || site.ask("prod/clients/ops", "status").1;
    until("the file is named", || status().contains("overrides the changed permissions file"));
    assert!(!status().contains("last reload"));
    assert_eq!(admitted(&site), 0, "after a restart");
    assert_has(&site.ask("leaked", "whoami").1, "withdrawn by this node's permissions file");

    // The changes to confirm are those that a dry run lists.
    let refusal = site.leaves_nothing("prod", "tenant apply", NOT_APPLIED, "- certificate ");
    let listed = site.run("tenant apply --dry-run --dir prod");
    for change in listed.lines().filter(|line| line.starts_with(['+', '-', '~'])) {
        assert_has(&refusal, change);
    }

    site.run("tenant add later --dir old");
    assert_eq!(admitted(&site), 0, "after a change from an old copy");
}

#[test]
#[ignore = "slow"]
fn slow_a_directory_keeps_its_revocation_when_it_takes_newer_permissions() {
    let _slot = beside_others();
    let site = with_policy(1);
    site.copy("prod", "other");
    site.run("tenant revoke ci --no-apply --dir prod");
    site.run("tenant add web --dir other");
    site.run("tenant add shop --dir prod");
    let own = site.path(&format!("prod/{}/permissions.toml", site.node(1)));
    assert_has(&fs::read_to_string(own).unwrap(), "[web]");
    site.run("tenant apply --dir prod");
    assert!(!site.admits("leaked") && site.admits("other/clients/web"));
}
