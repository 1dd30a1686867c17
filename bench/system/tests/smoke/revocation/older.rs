//! No repeated step, older file or older copy of the directory brings a credential or a right back.

use std::fs;

use leasehold_harness::bare::until;
use leasehold_harness::process::beside_others;

use super::assert_has;
use super::commands::with_policy;
use super::reopen::{back_up, lose_all_disks, start};
use crate::init::{connected, ended};
use crate::site::{NOT_APPLIED, Site};

const OPERATOR: &str = "prod/clients/ops";
const NARROW: &str = r#"lock = ["ci/*"]"#;
const WIDE: &str = r#"lock = ["ci/*", "deploy"]"#;
/// The exit codes of `leasehold` for wrong input, and for a refusal by the cluster.
const USAGE: i32 = 2;
const REFUSED: i32 = 123;

/// Writes the policy's permissions to a file, with these rights for `ci`.
fn fetch(site: &Site, name: &str, rights: &str) {
    let text = site.operate("policy show --permissions").replace(WIDE, NARROW);
    fs::write(site.path(name), text.replace(NARROW, rights)).expect("written");
}

fn apply_directly(site: &Site, name: &str, flags: &str) -> (i32, String) {
    site.ask(OPERATOR, &format!("policy apply --permissions {} {flags}", site.path(name).display()))
}

fn may_deploy(site: &Site) -> bool {
    site.operate("policy show --permissions").contains(WIDE)
}

fn put_back(site: &Site, copy: &str) {
    fs::remove_dir_all(site.path("prod")).expect("removed");
    site.copy(copy, "prod");
}

/// The operator takes some steps, and keeps copies of the directory on the way. Then every step
/// is repeated on every copy. The cluster is not reset in between, so the slips also add up.
#[test]
#[ignore = "slow"]
fn slow_no_step_on_any_copy_of_the_directory_undoes_a_withdrawal() {
    const WITHDRAWING: [&str; 3] = [
        "tenant apply --permissions narrow.toml",
        "cert revoke stolen/client.pem",
        "tenant remove gone",
    ];
    const OTHER: [&str; 3] = ["tenant apply --permissions wide.toml", "tenant apply", "reopen"];
    let _slot = beside_others();
    let home = tempfile::tempdir().unwrap();
    let mut site = Site::start_in(home, 1, " --key-type p256 --tenant gone");
    site.copy("prod/clients/gone", "gone");
    site.run("tenant renew ci --dir prod");
    site.copy("prod/clients/ci", "stolen");
    let first =
        fs::read_to_string(site.path(&format!("prod/{}/permissions.toml", site.node(1)))).unwrap();
    fs::write(site.path("wide.toml"), first.replace(NARROW, WIDE)).unwrap();
    fs::write(site.path("narrow.toml"), first).unwrap();
    site.run("tenant apply --permissions wide.toml --replace 0 --dir prod");
    let working = |site: &Site| [may_deploy(site), site.admits("stolen"), site.admits("gone")];
    assert_eq!(working(&site), [true; 3]);

    let copies = ["oldest", "later"];
    site.copy("prod", "oldest");
    site.run(&format!("{} --dir prod", WITHDRAWING[0]));
    site.copy("prod", "later");
    for step in &WITHDRAWING[1..] {
        site.run(&format!("{step} --dir prod"));
    }
    for copy in copies {
        for step in WITHDRAWING.iter().chain(&OTHER) {
            put_back(&site, copy);
            let (_, said) = ended(connected(&site.path(""), &format!("{step} --dir prod")));
            // Each question costs a process, so the other steps are judged together below.
            if said.contains("is applied") {
                assert_eq!(working(&site), [false; 3], "{step} on {copy}: {said}");
            }
        }
        assert_eq!(working(&site), [false; 3], "after all steps on {copy}");
    }

    // The oldest copy has learnt all from one command, and is now the only one that knows.
    put_back(&site, "oldest");
    site.run("tenant renew ops --dir prod");
    lose_all_disks(&mut site, 1, None);
    site.run("reopen --dir prod");
    assert_eq!(working(&site), [false; 3]);
    assert!(site.admits("leaked"), "nobody has withdrawn this token");
}

#[test]
#[ignore = "slow"]
fn slow_a_pipeline_applies_its_file_for_ever_but_an_earlier_one_returns_no_right() {
    let _slot = beside_others();
    let mut site = start(1);
    site.copy(&format!("prod/{}/permissions.toml", site.node(1)), "narrow.toml");
    assert_eq!(apply_directly(&site, "narrow.toml", "").0, 0);
    fetch(&site, "wide.toml", WIDE);
    for file in ["wide.toml", "wide.toml", "narrow.toml", "narrow.toml"] {
        let (code, said) = apply_directly(&site, file, "");
        assert_eq!(code, 0, "{said}");
    }
    back_up(&site, "backup");
    lose_all_disks(&mut site, 1, Some("backup"));
    until("the policy is restored", || apply_directly(&site, "narrow.toml", "").0 == 0);
    let (code, said) = apply_directly(&site, "wide.toml", "");
    assert!(code == REFUSED && !may_deploy(&site), "{said}");
    assert_has(&said, "withdrawn rights would come back (ci: lock deploy)");
    assert_has(&said, "add --replace 3 ");
    assert_eq!(apply_directly(&site, "wide.toml", "--replace 3").0, 0);
    assert!(may_deploy(&site));
}

#[test]
#[ignore = "slow"]
fn slow_the_policy_of_a_directory_loses_nothing_behind_its_back() {
    let _slot = beside_others();
    let site = with_policy(1);
    fetch(&site, "narrow.toml", NARROW);
    fetch(&site, "wide.toml", WIDE);
    site.run("tenant apply --permissions wide.toml --dir prod");
    assert_has(&apply_directly(&site, "wide.toml", "").1, "nothing changes");

    // As in the manual's way back in.
    fetch(&site, "boss.toml", &format!("{WIDE}\n[boss]\nadmin = true"));
    assert_eq!(apply_directly(&site, "boss.toml", "").0, 0);
    let (code, said) = apply_directly(&site, "narrow.toml", "--replace 3");
    assert!(code == USAGE && may_deploy(&site), "{said}");
    assert_has(&said, "`leaseholdd tenant apply --permissions FILE`");
    assert_eq!(apply_directly(&site, "narrow.toml", "--bypass-directory").0, 0);
    site.run("tenant renew ops --dir prod");
    site.leaves_nothing(
        "prod",
        "tenant apply --permissions wide.toml",
        NOT_APPLIED,
        "would come back",
    );
    assert!(!may_deploy(&site));
}

#[test]
#[ignore = "slow"]
fn slow_a_withdrawn_right_is_remembered_after_the_loss_of_all_disks() {
    let _slot = beside_others();
    let mut site = start(1);
    site.run("tenant apply --dir prod");
    fetch(&site, "narrow.toml", NARROW);
    fetch(&site, "wide.toml", WIDE);
    site.run("tenant apply --permissions wide.toml --dir prod");
    site.copy("prod", "old");
    site.run("tenant apply --permissions narrow.toml --dir prod");
    assert_has(&site.run("tenant apply --permissions narrow.toml --dir prod"), "nothing changes");
    let node = site.node(1);
    site.copy(&format!("prod/{node}/permissions.toml"), &format!("hosts/{node}"));
    lose_all_disks(&mut site, 1, None);
    site.leaves_nothing("old", "reopen", NOT_APPLIED, "would come back (ci: lock deploy)");
    site.run("reopen --dir prod");
    let again = "tenant apply --permissions wide.toml";
    site.leaves_nothing("prod", again, NOT_APPLIED, "would come back (ci: lock deploy)");

    // A right that was granted again on purpose returns, although the node's file still lacks it.
    site.run(&format!("{again} --replace 1 --dir prod"));
    lose_all_disks(&mut site, 1, None);
    site.run("reopen --dir prod");
    assert!(may_deploy(&site));
}

#[test]
#[ignore = "slow"]
fn slow_reopen_does_not_advise_the_files_of_a_copy_that_lacks_a_revocation() {
    let _slot = beside_others();
    let mut site = start(1);
    site.copy("prod", "old");
    site.run("tenant add web --no-apply --dir prod");
    site.run("cert revoke prod/clients/web/client.pem --no-apply --dir prod");
    site.install(1, "prod", &["permissions.toml", "crl.pem"], "status_digest");
    lose_all_disks(&mut site, 1, None);
    let said = site.leaves_nothing("old", "reopen", NOT_APPLIED, "it may be an older copy");
    assert!(!said.contains("give each node"), "{said}");
}

#[test]
#[ignore = "slow"]
fn slow_older_data_gets_the_newer_policy_of_keep_dir() {
    let _slot = beside_others();
    let home = tempfile::tempdir().unwrap();
    let mut site = Site::start_with(home, 1, "", "keep-dir = \"keep\"\nwal-segment-mib = 8\n");
    let data = format!("hosts/{}/data", site.node(1));
    site.run("tenant add web --apply --dir prod");
    site.kill(1);
    site.copy(&data, "image");
    site.revive(1);
    until("it answers", || site.ask(OPERATOR, "policy show").0 == 0);
    site.run("tenant revoke ci --dir prod");
    site.kill(1);
    fs::remove_dir_all(site.path(&data)).unwrap();
    site.copy("image", &data);
    site.revive(1);
    until("the log has it", || site.ask(OPERATOR, "policy show").1.starts_with("edition 2"));
    site.run("tenant revoke web --dir prod");
    assert!(!site.admits("leaked") && !site.admits("prod/clients/web"));
}

#[test]
#[ignore = "slow"]
fn slow_a_copy_from_before_an_earlier_loss_is_not_newer_for_its_higher_edition() {
    let _slot = beside_others();
    let mut site = start(1);
    site.run("tenant apply --dir prod");
    fetch(&site, "narrow.toml", NARROW);
    fetch(&site, "wide.toml", WIDE);
    site.run("tenant apply --permissions wide.toml --dir prod");
    site.copy("prod", "old");
    lose_all_disks(&mut site, 1, None);
    site.run("reopen --dir prod");
    assert_has(&site.run("tenant apply --permissions narrow.toml --dir prod"), "edition 2 ");
    back_up(&site, "backup");
    lose_all_disks(&mut site, 1, Some("backup"));
    site.leaves_nothing("old", "reopen", NOT_APPLIED, "neither the directory nor");
    assert!(!may_deploy(&site));
}

#[test]
#[ignore = "slow"]
fn slow_an_older_copy_gives_a_revoked_certificate_no_successor() {
    let _slot = beside_others();
    let mut site = Site::start(1);
    site.run("tenant renew ci --dir prod");
    site.run("ca add --dir prod");
    site.install(1, "prod", &["ca.pem", "crl.pem"], "were replaced");
    site.copy("prod", "old");
    site.run("cert revoke prod/clients/ci/client.pem --dir prod");
    assert_has(&site.run("ca switch --dir old"), "ci/client.pem is revoked, so it is not replaced");
    assert!(!site.admits("old/clients/ci") && site.admits("old/clients/ops"));
}

#[test]
#[ignore = "slow"]
fn slow_a_running_node_takes_no_older_permissions_that_would_revive_a_credential() {
    let _slot = beside_others();
    let mut site = Site::start(1);
    site.run("tenant renew ci --dir prod");
    site.copy("prod", "old");
    site.run("tenant token ci --dir prod");
    site.run("tenant token ci --finish --no-apply --dir prod");
    site.copy("prod", "later");
    for (older, credentials, why) in [
        ("old", "leaked", "a withdrawn access token of ci would work again"),
        ("later", "old/clients/ci", "the revoked certificates of ci would work again"),
    ] {
        site.install(1, "prod", &["permissions.toml"], "status_digest");
        site.install(1, older, &["permissions.toml"], why);
        assert!(!site.admits(credentials), "{older}");
        site.run("tenant revoke ci --no-apply --dir prod");
    }
}

#[test]
#[ignore = "slow"]
fn slow_reopen_names_the_files_that_nodes_need_to_know_a_newer_token_of_the_operator() {
    let _slot = beside_others();
    let mut site = with_policy(1);
    site.run("tenant token ops --dir prod");
    site.kill(1);
    fs::remove_dir_all(site.path(&format!("hosts/{}/data", site.node(1)))).unwrap();
    site.revive(1);
    until("it answers", || site.ask("hosts/clients/ops", "policy show").0 == 0);
    site.leaves_nothing("prod", "reopen", NOT_APPLIED, "give each node its files from prod/nodes");
    site.install(1, "prod", &["permissions.toml"], "status_digest");
    site.run("reopen --dir prod");
}
