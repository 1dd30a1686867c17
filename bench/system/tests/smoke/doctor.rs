//! `leaseholdd doctor` names what is wrong with a machine, its files and its peers.

use std::fs;
use std::net::TcpListener;
use std::path::Path;
use std::process::Command;

use leasehold_harness::cluster::{Cluster, Spec};
use leasehold_harness::deny::deny_io_uring;
use leasehold_harness::doctor::{self, Report};
use leasehold_harness::keys::Keys;
use leasehold_harness::names::Names;
use leasehold_harness::process;
use rcgen::{CertificateParams, ExtendedKeyUsagePurpose, Issuer, KeyPair, date_time_ymd};

use crate::init::{leaseholdd, succeeds, three_ports};

const FAILED: i32 = 16;

/// Writes a cluster of these hosts. Returns the doctor of the first.
fn unstarted(home: &Path, own: &'static str, others: &str) -> impl Fn() -> Command + use<> {
    let (port, home) = (three_ports(), home.to_owned());
    succeeds(leaseholdd(&home, format!("init --in-place {own}:{port} {others}").trim_end()));
    move || leaseholdd(&home, &format!("doctor --config leasehold/nodes/{own}-{port}/config.toml"))
}

/// Writes a node's certificate that is valid until this year.
fn certificate_until(home: &Path, year: i32) -> [String; 2] {
    let read = |name| fs::read_to_string(home.join("leasehold/ca").join(name)).expect("text");
    let ca_key = KeyPair::from_pem(&read("ca-key.pem")).expect("a key");
    let ca = Issuer::from_ca_cert_pem(&read("ca.pem"), ca_key).expect("a CA");
    let names = ["node.leasehold", "node.leasehold.leasehold"].map(str::to_owned);
    let mut params = CertificateParams::new(names).expect("names");
    params.not_after = date_time_ymd(year, 1, 1);
    params.extended_key_usages =
        vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    let key = KeyPair::generate().expect("a key");
    let file = tempfile::NamedTempFile::new_in(home).expect("a file").keep().expect("kept").1;
    let pem = params.signed_by(&key, &ca).expect("signed").pem() + &key.serialize_pem();
    fs::write(&file, pem).expect("written");
    ["cert", "key"].map(|flag| format!("--tls-{flag}={}", file.display()))
}

#[test]
fn a_new_node_passes_all_checks_and_nothing_is_left_behind() {
    let home = tempfile::tempdir().expect("a directory");
    let doctor = unstarted(home.path(), "localhost", "");
    let report = Report::of(doctor());
    let checks = [
        "config",
        "io",
        "file-system",
        "sync",
        "limits",
        "clock",
        "certificates",
        "names",
        "peers",
    ];
    assert_eq!((report.code, report.checks()), (0, checks.to_vec()), "{report:?}");
    assert!(succeeds(doctor()).contains("\nok      certificates tls-cert: "));
    let node = fs::read_dir(home.path().join("leasehold/nodes")).expect("readable").next();
    let files = fs::read_dir(node.expect("one").expect("readable").path()).expect("readable");
    assert_eq!(files.count(), 7);
}

#[test]
fn forbidden_io_uring_fails_only_where_it_is_required() {
    let home = tempfile::tempdir().expect("a directory");
    let doctor = unstarted(home.path(), "localhost", "");
    for (io, level, code) in [("auto", "warning", 0), ("uring", "failure", FAILED)] {
        let mut command = doctor();
        command.arg(format!("--io={io}"));
        deny_io_uring(&mut command, libc::EPERM);
        let report = Report::of(command);
        report.has("io", level, &["io_uring is forbidden", "seccomp"]);
        assert_eq!(report.code, code);
    }
}

#[test]
fn an_expired_certificate_is_named_and_the_other_checks_still_run() {
    let home = tempfile::tempdir().expect("a directory");
    let doctor = unstarted(home.path(), "localhost", "");
    let with = |year| {
        let mut command = doctor();
        command.args(certificate_until(home.path(), year));
        Report::of(command)
    };
    with(2999).has("certificates", "ok", &["tls-ca", "expires on"]);
    let report = with(2020);
    report.has("certificates", "failure", &["tls-cert", "has expired", "create-node"]);
    report.has("clock", "ok", &[]);
    assert_eq!(report.code, FAILED);
}

#[test]
fn a_limit_of_open_files_and_a_foreign_address_are_named() {
    let home = tempfile::tempdir().expect("a directory");
    let doctor = unstarted(home.path(), "localhost", "")();
    let mut limited = Command::new("sh");
    limited.args(["-c", "ulimit -n 500 && exec \"$0\" \"$@\""]).current_dir(home.path());
    // An address that is reserved for documentation. It is only bound.
    limited.arg(doctor.get_program()).args(doctor.get_args()).arg("--peer-listen=192.0.2.1:7401");
    let report = Report::of(limited);
    report.has("limits", "warning", &["of 10000 clients", "LimitNOFILE"]);
    report.has("names", "failure", &["peer-listen: 192.0.2.1:7401"]);
}

#[test]
fn peers_that_are_unresolvable_silent_or_not_started_are_told_apart() {
    let (home, names) = (tempfile::tempdir().expect("a directory"), Names::new().expect("gcc"));
    let port = three_ports();
    let _silent = TcpListener::bind(("127.0.0.1", port + 1)).expect("it is free");
    names.fail("lost.test");
    names.set("silent.test", &["127.0.0.1"]);
    names.set("own.test", &["127.0.0.1"]);
    let mut doctor = unstarted(home.path(), "own.test", &format!("lost.test silent.test:{port}"))();
    names.apply(&mut doctor);
    let report = Report::of(doctor);
    report.has("peers", "warning", &["node 1 at", "nothing listens", "start that node"]);
    report.has("names", "failure", &["node 2: lost.test", "cannot be resolved", "/etc/hosts"]);
    report.has("peers", "failure", &["node 3 at", "no answer", &format!("port {}", port + 1)]);
    assert_eq!(report.code, FAILED);
}

#[test]
#[ignore = "slow"]
fn running_peers_are_checked_without_being_disturbed() {
    let _slot = process::beside_others();
    let spec = leasehold_harness::bare::calm().secure().expect("keys");
    let cluster = Cluster::start(spec).expect("a cluster");
    let term = cluster.newest_term();
    let with = |flags: &[String]| {
        Report::of(doctor::instead_of(&cluster.command(1).expect("a command"), flags))
    };
    let report = with(&[]);
    for id in cluster.ids() {
        report.has("peers", "ok", &[&format!("node {id} at"), "the same secret"]);
    }
    assert_eq!(report.code, 0, "{report:?}");

    let other = Keys::temporary(&Spec::default().name).expect("keys");
    other.make(&["secret"]).expect("made");
    let report = with(&[format!("--secret-file={}", other.path("secret").display())]);
    report.has("peers", "failure", &["node 2 at", "another secret", "secret-file"]);
    assert_eq!(report.code, FAILED);
    with(&other.flags()).has("peers", "failure", &["node 2 at", "not signed by a CA", "one CA"]);
    with(&["--tls=off".to_owned()]).has("peers", "failure", &["node 2 at", "tls_required"]);
    let [one, two, three] = [1, 2, 3].map(|id| cluster.addresses(id).peer);
    let swapped = with(&[format!("--peers=1={one},2={three},3={two}")]);
    swapped.has("peers", "failure", &["node 2 was expected", "node 3 is here", "its own files"]);
    with(&["--node-id=2".to_owned()]).has("config", "failure", &["node-id 1", "node-id 2"]);

    assert_eq!(cluster.newest_term(), term);
    assert!(cluster.ids().all(|id| matches!(cluster.admin(id, "/readyz"), Ok((200, _)))));
}
