//! An operator's slip is refused, and no command destroys what it cannot get back.

use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt as _, chown};
use std::os::unix::process::CommandExt as _;
use std::process::Command;

use leasehold_harness::bare::until;
use leasehold_harness::doctor::Report;
use leasehold_harness::process::{Process, beside_others, binary};

use super::assert_has;
use super::commands::with_policy;
use crate::init::{connected, ended, files, succeeds, three_ports};
use crate::site::{NOT_APPLIED, Site};

const PAIR: [&str; 2] = ["node.pem", "node-key.pem"];
const AHEAD: &str = "`leaseholdd tenant apply --dir prod` shows what the cluster lacks";

/// Runs `changes` in `prod`, and then restores a backup from before them.
pub(super) fn lose(site: &mut Site, changes: &[&str]) {
    site.operate(&format!("backup create {}", site.path("backup").display()));
    for line in changes {
        site.run(&format!("{line} --dir prod"));
    }
    site.kill(1);
    fs::remove_dir_all(site.path(&format!("hosts/{}/data", site.node(1)))).expect("removed");
    succeeds(site.on_host(1, "restore --old-cluster-silent-for=1h --from backup"));
    site.revive(1);
    until("it answers", || site.ask("prod/clients/ops", "policy show").0 == 0);
}

#[test]
#[ignore = "slow"]
fn slow_after_a_restore_the_directory_keeps_what_the_cluster_has_lost() {
    let _slot = beside_others();
    let mut site = with_policy(1);
    site.copy("prod", "other");
    lose(&mut site, &["tenant revoke ci", "tenant add reports"]);
    site.operate("reopen --access-is-current");
    let nodes = files(&site.path("prod/nodes"));
    // The restored cluster's edition is lower than the directory's, then equal, and then higher.
    for edition in 1..=4 {
        if edition > 1 {
            site.run(&format!("tenant add added-{edition} --token --dir other"));
        }
        for line in ["tenant renew ops", "tenant list"] {
            assert_has(&site.run(&format!("{line} --dir prod")), AHEAD);
        }
        for line in
            ["tenant add web", "tenant token ci", "cert revoke prod/clients/reports/client.pem"]
        {
            site.leaves_nothing("prod", line, NOT_APPLIED, AHEAD);
        }
        let confirm = format!("add --replace {edition}");
        assert_has(
            &site.leaves_nothing("prod", "tenant apply", NOT_APPLIED, &confirm),
            "+ reports",
        );
        assert!(files(&site.path("prod/nodes")) == nodes, "the nodes' files have changed");
    }
    // Releases before 0.6.0 recorded no cluster.
    fs::remove_file(site.path("prod/policy-cluster")).unwrap();
    site.leaves_nothing("prod", "tenant add web", NOT_APPLIED, AHEAD);
    site.run("tenant apply --replace 4 --dir prod");
    assert!(!site.admits("leaked") && site.admits("prod/clients/reports"));
    site.run("tenant add web --dir prod");
}

#[test]
#[ignore = "slow"]
fn slow_a_lost_revocation_is_noticed_and_overwritten_permissions_are_kept() {
    let _slot = beside_others();
    let mut site = with_policy(1);
    site.run("tenant add web --dir prod");
    lose(&mut site, &["cert revoke prod/clients/web/client.pem"]);
    // Releases before 0.6.0 recorded only the edition.
    fs::remove_file(site.path("prod/policy-cluster")).unwrap();
    assert_has(&site.run("tenant renew ci --dir prod"), AHEAD);
    site.run("tenant apply --dir prod");
    assert!(!site.admits("prod/clients/web"));

    site.copy("prod", "other");
    site.run("tenant add unapplied --no-apply --dir other");
    site.run("tenant add first --dir prod");
    assert_has(&site.run("tenant add second --dir other"), "its own are in other/replaced");
    let kept = files(&site.path("other/replaced")).into_keys();
    assert_has(
        &kept.map(|file| fs::read_to_string(file).unwrap()).collect::<String>(),
        "[unapplied]",
    );
}

#[test]
#[ignore = "slow"]
fn slow_a_node_that_is_down_is_revoked_whichever_copy_has_renewed_it() {
    let _slot = beside_others();
    for has_policy in [true, false] {
        let mut site = if has_policy { with_policy(3) } else { Site::start(3) };
        site.copy("prod", "other");
        site.run("node renew 3 --dir other");
        site.install(3, "other", &PAIR, "were replaced");
        site.kill(3);
        if has_policy {
            site.run("node revoke 3 --dir prod");
            let apply = "tenant apply --replace 2";
            site.leaves_nothing("other", apply, NOT_APPLIED, "+ node 3: earlier certificates");
        } else {
            site.run("node revoke 3 --no-apply --dir prod");
            site.install(1, "prod", &["permissions.toml", "crl.pem"], "status_digest");
            // This node finds the revocation at its start.
            site.kill(2);
            site.copy(
                &format!("prod/{}/permissions.toml", site.node(2)),
                &format!("hosts/{}", site.node(2)),
            );
            site.revive(2);
        }
        site.revive(3);
        until("it is shut out", || {
            let status = site.ask("prod/clients/ops", "status").1;
            status.contains("node 3 runs, but its certificate is revoked")
        });
        site.run("node renew 3 --dir prod");
        site.install(3, "prod", &PAIR, "were replaced");
        site.await_health();
    }
}

#[test]
#[ignore = "slow"]
fn slow_the_printed_steps_replace_a_leader_without_a_policy() {
    let _slot = beside_others();
    let (mut site, port) = (Site::start(3), three_ports());
    site.operate("transfer-leader --to 2");
    let steps = site.run(&format!("node add 127.0.0.1:{port} --replace 2 --dir prod"));
    site.start_added(port);
    // No other change takes the revocation along.
    site.run("tenant revoke ci --no-apply --dir prod");
    assert_has(&site.run("cert show prod/ca/crl.pem"), "revoked: nothing");
    let admit = steps.lines().find_map(|line| line.strip_prefix("  leasehold ")).unwrap();
    site.operate(&format!("{admit} --yes --timeout 1m"));

    let revoke = steps.split("`leaseholdd ").nth(1).unwrap().split('`').next().unwrap();
    site.run(&format!("{revoke} --no-apply"));
    let serial = revoke.split(' ').nth(2).unwrap();
    assert_has(&site.run(&format!("cert show prod/{}/crl.pem", site.node(4))), serial);
}

#[test]
#[ignore = "slow"]
fn slow_a_node_follows_no_foreign_ca_and_tries_a_refused_file_again() {
    let _slot = beside_others();
    let site = Site::start(1);
    let (own, status) = (format!("hosts/{}", site.node(1)), || site.operate("status"));
    let install = |from: &str| {
        for name in ["ca.pem", "crl.pem", "node.pem", "node-key.pem"] {
            site.copy(&format!("{from}/{name}"), &own);
        }
    };
    site.run("init foreign --dir second");
    let mut add = Command::new("sh");
    add.args(["-c", r#". ./env && exec "$0" tenant add web --apply --from-env --dir "$1""#]);
    add.arg(binary("leaseholdd").unwrap())
        .arg(site.path("second"))
        .current_dir(site.path("prod/clients/ops"));
    assert_has(&ended(add).1, "LEASEHOLD_CA lacks this directory's CA");
    install("second/nodes/foreign");
    until("it is refused", || status().contains("lacks the CA of the certificate in use"));

    site.run("node renew 1 --dir prod");
    let key = |dir: &str| site.path(&format!("{dir}/{}/node-key.pem", site.node(1)));
    fs::set_permissions(key("prod"), Permissions::from_mode(0o644)).unwrap();
    install(&format!("prod/{}", site.node(1)));
    until("it is refused", || status().contains("mode 644"));
    fs::set_permissions(key("hosts"), Permissions::from_mode(0o600)).unwrap();
    until("it is loaded", || site.log(1).contains("the certificates were replaced"));
    until("the warning has ended", || !status().contains("not replaced"));
    assert_eq!(site.log(1).matches("were not replaced").count(), 2);
}

#[test]
#[ignore = "slow"]
fn slow_data_that_root_has_left_is_named_with_its_remedy() {
    const USER: u32 = 65_534;
    if !rustix::process::geteuid().is_root() {
        return leasehold_harness::skip::skipped("it needs root");
    }
    let _slot = beside_others();
    let (home, port) = (tempfile::tempdir().unwrap(), three_ports());
    let (program, data, log) =
        (home.path().join("leaseholdd"), home.path().join("data"), home.path().join("log"));
    // The other user may not reach the build directory.
    fs::set_permissions(home.path(), Permissions::from_mode(0o755)).unwrap();
    fs::copy(binary("leaseholdd").unwrap(), &program).unwrap();
    fs::create_dir(&data).unwrap();
    chown(&data, Some(USER), Some(USER)).unwrap();
    let flags = format!(
        "--node-id 1 --data-dir data --wal-segment-mib 8 --client-listen 127.0.0.1:{port} \
         --peer-listen 127.0.0.1:{} --admin-listen off",
        port + 1
    );
    let as_root = |verb: &str| connected(home.path(), &format!("{verb} {flags}"));
    let as_user = |verb: &str| {
        let mut command = Command::new(&program);
        command.arg(verb).args(flags.split(' '));
        command.uid(USER).gid(USER).current_dir(home.path());
        command
    };
    let mut start = as_root("start");
    start.stderr(fs::File::create(&log).unwrap());
    let node = Process::spawn(start).unwrap();
    until("it has a log", || data.join("core-0.begun").exists());
    until("it warns", || fs::read_to_string(&log).unwrap().contains("root runs this node"));
    drop(node);

    let remedy = format!("chown -R {USER} data");
    for doctor in [as_root("doctor"), as_user("doctor")] {
        Report::of(doctor).has("config", "failure", &["which user 0 owns", &remedy]);
    }
    assert_has(&ended(as_user("start")).1, &remedy);
    let mut repair = Command::new("chown");
    repair.args(["-R", &USER.to_string()]).arg(&data);
    succeeds(repair);
    assert_eq!(Report::of(as_user("doctor")).code, 0);
    let mut stranger = as_user("doctor");
    stranger.uid(USER - 1).gid(USER - 1);
    assert!(!ended(stranger).1.contains("chown"));

    succeeds(connected(home.path(), "cert secret"));
    let (code, text) = ended(as_root("check-config --secret-file secret"));
    assert!(code == 2 && text.contains("who owns data-dir, cannot read secret"), "{text}");
}
