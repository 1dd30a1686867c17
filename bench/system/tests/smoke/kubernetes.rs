//! What Kubernetes needs of the programs, without Kubernetes.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;

use leasehold_harness::bare::until;
use leasehold_harness::process::beside_others;

use crate::init::{connected, ended};
use crate::revocation::assert_has;
use crate::site::Site;

#[track_caller]
fn exits(home: &Path, line: &str, expected: i32) -> String {
    let (code, text) = ended(connected(home, line));
    assert_eq!(code, expected, "{line}: {text}");
    text
}

fn read(home: &Path, name: &str) -> String {
    fs::read_to_string(home.join("leasehold/kubernetes").join(name)).unwrap_or_default()
}

#[test]
fn every_change_reaches_the_secrets_and_the_values() {
    let home = tempfile::tempdir().expect("a directory");
    let home = home.path();
    let run = |line: &str| exits(home, &format!("{line} --dir leasehold"), 0);
    assert_has(&exits(home, "init --kubernetes Locks", 2), "lower-case");
    assert_has(&run("init --kubernetes locks --tenant My_App --token"), "helm -n locks install");
    assert_has(&read(home, "values.yaml"), "members: 3\n");
    assert_has(&exits(home, "init --kubernetes locks --dir second", 0), "create --save-config -f");
    let [own, second] = ["leasehold", "second"].map(|dir| {
        let secret = fs::read_to_string(home.join(dir).join("kubernetes/secrets/leasehold.yaml"));
        secret
            .expect("text")
            .lines()
            .find(|it| it.starts_with("type: "))
            .expect("a type")
            .to_owned()
    });
    assert_ne!(own, second);
    assert_has(&read(home, "secrets/leasehold-gateway.yaml"), "gateway-key.pem");
    let tenant = || read(home, "secrets/leasehold-client-my-app-0e86b84b.yaml");
    assert_has(&tenant(), "LEASEHOLD_ACCESS_TOKEN_FILE: /etc/leasehold/token");
    let mut nodes = read(home, "secrets/leasehold.yaml");
    assert!(!nodes.contains("first-start") && !nodes.contains("ca-key"), "{nodes}");

    for (line, advice) in [
        ("node add", "member add 4 --peer leasehold-3.locks.svc:7401"),
        ("node add --replace 2", "delete pvc/data-leasehold-1 pod/leasehold-1"),
        ("node renew 1", "kubectl -n locks apply -f leasehold/kubernetes/secrets"),
        ("secret replace", "rollout.sh -n locks"),
        ("tenant add web --no-apply", "rollout.sh -n locks"),
    ] {
        let said = run(line);
        assert!(said.contains(advice) && !said.contains("systemctl"), "{line}: {said}");
        let before = std::mem::replace(&mut nodes, read(home, "secrets/leasehold.yaml"));
        assert_ne!(before, nodes, "{line}");
        assert_has(&nodes, &own);
    }
    assert_has(&read(home, "values.yaml"), "members: 4\n");
    assert_has(&tenant(), "leasehold-3.locks.svc:7400");
    assert_has(&exits(home, "node remove 1 --dir leasehold", 2), "node of leasehold-3");
    assert_has(&exits(home, "node add other --dir leasehold", 2), "must be leasehold-4.locks.svc");
    assert_has(&run("node remove 4"), "delete pvc/data-leasehold-3");
    assert_has(&read(home, "values.yaml"), "members: 3\n");
    run("tenant remove My_App --no-apply");
    assert_eq!(tenant(), "");
}

#[test]
fn a_keep_dir_with_which_no_pod_would_start_is_refused() {
    let home = tempfile::tempdir().expect("a directory");
    let home = home.path();
    exits(home, "init --kubernetes locks", 0);
    let config = home.join("leasehold/nodes/all/config.toml");
    let text = fs::read_to_string(&config).expect("text");
    fs::write(config, text + "keep-dir = \"/var/lib/leasehold/keep\"\n").expect("written");
    assert_has(&exits(home, "kubernetes --dir leasehold", 2), "set token-floor instead");
}

#[test]
fn a_directory_for_other_hosts_gets_no_secrets() {
    let home = tempfile::tempdir().expect("a directory");
    let home = home.path();
    exits(home, "init --shared a b c --dir other", 0);
    assert_has(&exits(home, "kubernetes --dir other", 2), "not like leasehold-0.NAMESPACE.svc");
}

#[test]
#[ignore = "slow"]
fn slow_a_node_follows_a_swapped_secret_and_reports_a_half_written_one() {
    let _slot = beside_others();
    let site = Site::start(1);
    let [own, prod] = ["hosts", "prod"].map(|dir| site.path(&format!("{dir}/{}", site.node(1))));
    let link = |target: &str, name: &str| {
        symlink(target, own.join("..new")).expect("a link");
        fs::rename(own.join("..new"), own.join(name)).expect("renamed");
    };
    // The kubelet writes a new directory, and then swaps the one link through which all files lead.
    let swap = |version: &str, keep: fn(&[u8]) -> &[u8]| {
        fs::create_dir(own.join(version)).expect("a directory");
        for name in ["node.pem", "node-key.pem"] {
            let copy = own.join(version).join(name);
            fs::copy(prod.join(name), &copy).expect("copied");
            fs::write(&copy, keep(&fs::read(&copy).expect("readable"))).expect("written");
        }
        link(version, "..data");
    };
    swap("..1", |all| all);
    link("..data/node.pem", "node.pem");
    link("..data/node-key.pem", "node-key.pem");

    site.run("node renew 1 --dir prod");
    swap("..2", |all| &all[..all.len() / 2]);
    let status = || site.operate("status");
    until("it is reported", || status().contains("the certificates were not replaced"));
    swap("..3", |all| all);
    until("it is loaded", || site.log(1).contains("the certificates were replaced"));
    until("the warning has ended", || !status().contains("not replaced"));
    assert_eq!(site.log(1).matches("were not replaced").count(), 1);
}
