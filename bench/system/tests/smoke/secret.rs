//! The cluster secret is replaced one node at a time.

use std::fs;
use std::path::Path;

use leasehold_harness::bare::until;
use leasehold_harness::cluster::{Cluster, PATIENCE, Spec};
use leasehold_harness::doctor::{self, Report};
use leasehold_harness::process;

use crate::init::{ended, files, leaseholdd, succeeds};

#[test]
#[ignore = "slow"]
fn slow_both_secrets_are_accepted_until_the_old_one_is_withdrawn() {
    let _slot = process::beside_others();
    let mut cluster = Cluster::start(Spec::default().flag("wal-segment-mib", 8)).unwrap();
    let (new, old) = (cluster.secret_file(), cluster.path().join("old"));
    fs::copy(&new, &old).unwrap();
    fs::write(&new, "another secret, made later").unwrap();
    let overlap = [format!("--previous-secret-file={}", old.display())];
    let restart = |cluster: &mut Cluster, id: u64, flags: &[String]| {
        cluster.terminate(id, PATIENCE).unwrap();
        let mut command = cluster.command(id).unwrap();
        command.args(flags);
        cluster.spawn_as(id, command).unwrap();
        cluster.wait_ready(PATIENCE).unwrap();
        until("every node reaches every other one", || {
            let status = |id| cluster.status_of(id).map(|status| status.nodes);
            cluster.ids().all(|id| status(id).is_ok_and(|all| all.iter().all(|it| it.reachable)))
        });
    };
    let operate = |cluster: &Cluster, secret: &Path| {
        let mut command = cluster.command_line().unwrap();
        command.args(["member", "remove", "9", "--yes", "--secret-file"]).arg(secret);
        ended(command).1
    };
    let is_accepted = |text: String| assert!(text.contains("not_a_member"), "{text}");

    restart(&mut cluster, 1, &overlap);
    let report = Report::of(doctor::instead_of(&cluster.command(1).unwrap(), &overlap));
    report.has("peers", "warning", &["node 2 at", "only the previous secret"]);
    report.has("config", "warning", &["the old secret is still accepted"]);
    restart(&mut cluster, 2, &overlap);
    restart(&mut cluster, 3, &overlap);
    is_accepted(operate(&cluster, &old));
    is_accepted(operate(&cluster, &new));

    for id in cluster.ids() {
        restart(&mut cluster, id, &[]);
    }
    is_accepted(operate(&cluster, &new));
    assert!(operate(&cluster, &old).contains("auth_failed"));
    let as_old = [format!("--secret-file={}", old.display())];
    let report = Report::of(doctor::instead_of(&cluster.command(1).unwrap(), &as_old));
    report.has("peers", "failure", &["node 2 at", "another secret"]);
}

#[test]
fn the_steps_of_a_replacement_keep_their_order() {
    let home = tempfile::tempdir().unwrap();
    let home = home.path();
    let run = |line: &str| succeeds(leaseholdd(home, line));
    let read = |name: &str| fs::read_to_string(home.join("nodes").join(name)).unwrap();
    let refused = |line: &str, why: &str| {
        let before = files(home);
        let (code, text) = ended(leaseholdd(home, line));
        assert!(code == 2 && text.contains(why) && files(home) == before, "{line}: {text}");
    };
    run("init a b c --dir .");
    let old = read("a/secret");
    refused("secret replace --finish", "not being replaced");
    run("secret replace");
    refused("secret replace", "being replaced already");
    run("node add d");
    assert_ne!(read("a/secret"), old);
    assert_eq!((read("d/secret"), read("d/previous-secret")), (read("c/secret"), old.clone()));
    assert!(read("d/config.toml").contains("\"/etc/leasehold/previous-secret\""));
    run("secret replace --finish");
    assert!(!read("d/config.toml").contains("previous-secret"));
    assert!(!files(home).values().any(|bytes| bytes == old.as_bytes()), "the old secret is gone");
    fs::write(home.join("nodes/b/secret"), old).unwrap();
    refused("secret replace", "differs");
}
