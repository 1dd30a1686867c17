//! Under a policy, the commands for the directory of `init` take the cluster as the only truth.

use std::fs;
use std::process::Command;

use leasehold_harness::bare::until;
use leasehold_harness::pipe::Pipe;
use leasehold_harness::process::{beside_others, binary};
use rustix::process::Signal;
use serde_json::json;

use super::assert_has;
use crate::init::{ended, succeeds, three_ports};
use crate::site::{NOT_APPLIED, Site};

const OVERRIDDEN: &str = "the access policy overrides the changed permissions file";

pub(super) fn with_policy(nodes: usize) -> Site {
    let site = Site::start(nodes);
    site.run("tenant apply --dir prod");
    site
}

#[test]
#[ignore = "slow"]
fn slow_a_refused_revocation_does_not_arrive_with_a_later_change() {
    let _slot = beside_others();
    let mut site = with_policy(3);
    site.kill(3);
    until("node 3 is missed", || {
        site.ask("prod/clients/ops", "policy show").1.contains("node 3 does not answer")
    });
    site.leaves_nothing("prod", "node revoke 2", NOT_APPLIED, "no quorum");
    site.leaves_nothing("prod", "tenant revoke ops", NOT_APPLIED, "would lose the credential");

    // A revocation that was saved on request stays out of other changes, too.
    site.run("node revoke 2 --no-apply --dir prod");
    let steps = site.run(&format!("node add 127.0.0.1:{} --replace 3 --dir prod", three_ports()));
    assert_has(&steps, "edition 2 ");
    let shown = site.operate("policy show");
    assert_has(&shown, "revoked certificates: 1");
    assert_has(&shown, "node 2 enforces it");
}

#[test]
#[ignore = "slow"]
fn slow_a_node_is_cut_off_only_when_that_is_meant_and_then_for_sure() {
    let _slot = beside_others();
    let mut site = with_policy(3);
    site.copy("prod", "other");
    let steps = site.run("node remove 2 --dir prod");
    assert_has(&steps, "the certificate of node 2 stays valid\nwhen the node has left, revoke");
    assert_has(&site.operate("policy show"), "revoked certificates: 0");

    // This certificate names no node.
    site.run("cert create-node --cluster leasehold --dir prod/ca");
    let pair = ["node.pem", "node-key.pem"];
    for name in pair {
        site.copy(&format!("prod/ca/{name}"), &format!("prod/{}", site.node(3)));
    }
    site.install(3, "prod", &pair, "were replaced");
    assert_has(&site.exits("node revoke 3 --dir other", NOT_APPLIED), "not in the ledger");
}

#[test]
#[ignore = "slow"]
fn slow_a_node_does_not_take_its_own_revoked_certificate_back() {
    let _slot = beside_others();
    let (mut site, pair) = (with_policy(3), ["node.pem", "node-key.pem"]);
    site.copy("prod", "old");
    site.run("node renew 1 --dir prod");
    site.install(1, "prod", &pair, "were replaced");
    site.run(&format!("cert revoke old/{}/node.pem --dir prod", site.node(1)));
    succeeds(site.on_host(1, "check-config"));

    let why = "the access policy revokes the certificate";
    site.install(1, "old", &pair, why);
    let (code, text) = ended(site.on_host(1, "check-config"));
    assert!(code == 2 && text.contains(why), "{text}");
    site.kill(1);
    site.revive(1);
    until("the node names its problem", || site.log(1).contains(why));
    until("its peers name it", || {
        let (code, status) = site.ask("prod/clients/ops", "status");
        code == 1 && status.contains("node 1 runs, but its certificate is revoked")
    });
}

#[test]
#[ignore = "slow"]
fn slow_a_directory_that_does_not_know_of_the_policy_asks_the_cluster() {
    let _slot = beside_others();
    let mut site = Site::start(1);
    site.copy("prod", "offline");
    let file = site.path(&format!("prod/{}/permissions.toml", site.node(1)));
    site.operate(&format!("policy apply --permissions {}", file.display()));
    assert_has(&site.run("tenant revoke ci --dir prod"), "edition 2 ");
    assert!(!site.admits("leaked"));
    // A refusal by the policy also shows that there is one. This copy has no CA.
    site.copy("offline", "bare");
    fs::remove_dir_all(site.path("bare/ca")).unwrap();
    let mut change = Command::new("sh");
    change.args(["-c", r#". ./env && exec "$0" tenant token ci --from-env --dir ../bare"#]);
    change.arg(binary("leaseholdd").unwrap()).current_dir(site.path("leaked"));
    let (code, text) = ended(change);
    assert!(code == NOT_APPLIED && text.contains("is not in edition 2"), "{text}");

    site.kill(1);
    for line in ["tenant add web", "tenant token ci", "tenant remove ci", "node revoke 1"] {
        site.leaves_nothing("prod", line, NOT_APPLIED, "nothing was changed");
    }
    assert_has(&site.run("tenant add web --dir offline"), "only the files were changed");

    // The node reports that file for as long as it has it.
    site.revive(1);
    site.await_health();
    site.install(1, "offline", &["permissions.toml"], "is ignored");
    site.kill(1);
    assert_has(&succeeds(site.on_host(1, "check-config")), OVERRIDDEN);
    site.revive(1);
    let status = |site: &Site| site.ask("prod/clients/ops", "status").1;
    until(OVERRIDDEN, || status(&site).contains(OVERRIDDEN));
    site.install(1, "prod", &["permissions.toml"], "were replaced");
    until("the warning has ended", || !status(&site).contains(OVERRIDDEN));
}

#[test]
#[ignore = "slow"]
fn slow_the_first_edition_names_what_an_old_directory_would_undo_whatever_its_date() {
    let _slot = beside_others();
    let mut site = Site::start(1);
    site.copy("prod", "stale");
    site.run("tenant remove ci --no-apply --dir prod");
    site.run("tenant add reports --dir prod");
    site.install(1, "prod", &["permissions.toml", "crl.pem"], "status_digest");
    let stale = site.path(&format!("stale/{}/permissions.toml", site.node(1)));
    fs::write(&stale, fs::read_to_string(&stale).unwrap() + "# edited just now\n").unwrap();
    for line in ["tenant add web --apply", "tenant apply", "tenant apply --replace 0"] {
        let refusal = site.leaves_nothing("stale", line, NOT_APPLIED, "would work again");
        assert_has(&refusal, "+ ci: access token");
    }
    let refusal =
        site.leaves_nothing("stale", "tenant apply --allow-revival", NOT_APPLIED, "--replace 0");
    assert_has(&refusal, "- reports: the identity is removed");
    let of_file = format!("tenant apply --permissions {}", stale.display());
    site.leaves_nothing("prod", &of_file, NOT_APPLIED, "- reports: the identity is removed");
    let confirmed = "tenant add web --apply --replace 0";
    site.leaves_nothing("stale", confirmed, NOT_APPLIED, "revoked credentials would work again");
    assert!(site.admits("prod/clients/reports") && !site.admits("leaked"));
}

#[test]
#[ignore = "slow"]
fn slow_a_change_that_was_made_in_the_files_can_become_the_first_edition() {
    let _slot = beside_others();
    let site = Site::start(1);
    site.run("tenant remove ci --no-apply --dir prod");
    assert!(site.admits("leaked"));
    site.leaves_nothing("prod", "tenant apply", NOT_APPLIED, "- ci: the identity is removed");
    site.run("tenant apply --replace 0 --dir prod");
    assert!(!site.admits("leaked"));
}

#[test]
#[ignore = "slow"]
fn slow_two_operators_undo_nothing_of_each_other() {
    let _slot = beside_others();
    let site = with_policy(1);
    site.copy("prod", "other");
    site.copy("prod", "stale");
    let (server, other) = (binary("leaseholdd").unwrap(), site.path("other"));
    let (server, other) = (server.display(), other.display());
    site.before_next_apply(&format!("'{server}' tenant add first --dir '{other}' >/dev/null"));
    assert_has(&site.run("tenant add second --dir prod"), "edition 3 ");
    assert!(site.admits("other/clients/first") && site.admits("prod/clients/second"));

    // The other ledger lacks this tenant's certificate.
    site.run("tenant revoke second --dir other");
    assert!(!site.admits("prod/clients/second"));
    site.run("tenant token ci --dir other");
    site.leaves_nothing("prod", "tenant token ci --finish", 2, "the newest access token of ci");
    site.run("tenant token ci --finish --dir other");
    site.run("cert revoke prod/clients/second/client.pem --dir prod");
    assert_has(&site.run("tenant apply --dir prod"), "nothing changes");

    // Each refusal names all that its flag would do.
    site.leaves_nothing("stale", "tenant apply", NOT_APPLIED, "- first: the identity is removed");
    let refusal = site.leaves_nothing("stale", "tenant apply --replace 7", NOT_APPLIED, "+ ci: ");
    assert_has(&refusal, "--allow-revival, which also revives certificate ");
    assert_has(&site.run("tenant list --dir stale"), "first ");
}

#[test]
#[ignore = "slow"]
fn slow_an_unknown_outcome_loses_no_credential() {
    let _slot = beside_others();
    let site = with_policy(1);
    for (name, script) in [("arrived", r#""$0" "$@"; exit 124"#), ("lost", "exit 124")] {
        site.before_next_apply(script);
        let text = site.exits(&format!("tenant add {name} --token --dir prod"), NOT_APPLIED);
        assert_has(&text, "the outcome is unknown, so the change is saved");
        site.run("tenant apply --dir prod");
        assert!(site.admits(&format!("prod/clients/{name}")));
    }
    site.before_next_apply("exit 124");
    site.leaves_nothing("prod", "tenant token ops", NOT_APPLIED, "the outcome is unknown");
}

#[test]
#[ignore = "slow"]
fn slow_a_revoked_waiter_gets_no_lock_although_its_node_has_restarted() {
    let _slot = beside_others();
    let mut site = with_policy(1);
    let mut holder = Pipe::spawn(site.command("prod/clients/ops", "pipe --ttl 10m"));
    holder.done(json!({ "op": "acquire", "key": "ci/job" }));
    let mut thief = Pipe::spawn(site.command("leaked", "pipe --ttl 10m"));
    thief.send(json!({ "op": "acquire", "key": "ci/job", "wait_ms": 600_000 }));
    until("it waits", || site.operate("get ci/job --json").contains(r#""waiters_total":1"#));
    thief.signal(Signal::STOP);
    site.kill(1);
    site.revive(1);
    site.await_health();
    site.run("tenant revoke ci --dir prod");
    let key = site.operate("get ci/job --json");
    assert_has(&key, r#""waiters_total":0"#);
    assert_has(&key, r#""holders_total":1"#);
}

#[test]
#[ignore = "slow"]
fn slow_a_restore_without_the_policy_says_so_and_the_directory_brings_it_back() {
    let _slot = beside_others();
    let mut site = Site::start(1);
    let backup = site.path("backup");
    site.operate(&format!("backup create {}", backup.display()));
    site.run("tenant revoke ci --apply --dir prod");
    site.kill(1);
    fs::remove_dir_all(site.path(&format!("hosts/{}/data", site.node(1)))).unwrap();
    let restore = site.on_host(1, "restore --old-cluster-silent-for=1h --from backup");
    assert_has(&succeeds(restore), "no access policy is restored, so the nodes' own files apply");
    site.revive(1);
    until("it answers", || site.ask("prod/clients/ops", "policy show").0 == 0);
    site.leaves_nothing("prod", "tenant apply", NOT_APPLIED, "add --replace 0");
    site.run("tenant apply --replace 0 --dir prod");
    assert!(!site.admits("leaked"));
}
