//! The Go library: its own tests, its generated code, and its examples in the manual.

use std::fs;
use std::process::{Command, Stdio};

use leasehold_harness::cluster::PATIENCE;
use leasehold_harness::command::{Printed as _, Run as _};
use leasehold_harness::gateway::Gateway;
use leasehold_harness::languages::go;
use leasehold_harness::process::{Process, binary};
use leasehold_harness::skip;
use rustix::process::Signal;

use super::{ADDRESS, block, output, project, shell};
use crate::rig::Rig;
use crate::security::{RED, tenants};

const LIBRARY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/go");

fn make(target: &str) -> Command {
    let mut make = Command::new("make");
    make.args(["-C", LIBRARY, target]);
    make
}

#[test]
#[ignore = "external"]
fn the_tests_of_the_library_and_of_the_manual_pass() {
    if go::installed() {
        run_tests("test");
    }
}

#[test]
#[ignore = "extended"]
fn the_tests_pass_with_the_race_detector() {
    if go::installed() {
        run_tests("test-race");
    }
}

/// Runs the tests of the library and of the manual with this target of the library's Makefile.
fn run_tests(target: &str) {
    binary("leasehold-grpc").expect("built");
    let root = tempfile::tempdir().expect("a directory");
    let example = root.path().join("job_test.go");
    fs::write(&example, block("testing", "package ")).expect("written");
    let (cluster, _keys, ca) = tenants();
    let (mut trusted, mut addresses) = (String::new(), Vec::new());
    let _gateways = ["localhost", "127.0.0.1"].map(|host| {
        let made = rcgen::generate_simple_self_signed([host.to_owned()]).expect("made");
        let file = root.path().join(host).display().to_string();
        fs::write(&file, made.cert.pem() + &made.signing_key.serialize_pem()).expect("written");
        let gateway = Gateway::start(&cluster, &[&ca, "--tls-cert", &file, "--tls-key", &file]);
        let gateway = gateway.expect("a gateway");
        trusted += &made.cert.pem();
        addresses.push(format!("{host}:{}", gateway.address.port()));
        gateway
    });
    for packages in ["./...".to_owned(), example.display().to_string()] {
        let mut make = make(target);
        make.arg("TESTFLAGS=-v").arg(format!("PACKAGES={packages}"));
        make.env("LEASEHOLDD", binary("leaseholdd").expect("built"));
        make.env("SECURE_GATEWAYS", addresses.join(" ")).env("SECURE_CA", &trusted);
        let report = make.env("SECURE_TOKEN", RED).succeeds().stdout();
        assert!(report.contains("--- PASS"), "{report}");
        assert!(!report.contains("SKIP") && !report.contains("no tests to run"), "{report}");
    }
}

#[tokio::test]
#[ignore = "external"]
async fn the_example_works_and_releases_its_lock() {
    if !go::installed() {
        return;
    }
    let rig = Rig::start(&[]);
    let printed = output(&mut example(&rig, "package main").command());
    assert_eq!(printed.matches("fencing token").count(), 3, "{printed}");
    assert_eq!(rig.caller.get("jobs/nightly").await.unwrap().holder_count, 0);
}

#[tokio::test]
#[ignore = "external"]
async fn the_example_of_a_leader_proclaims_and_resigns() {
    if !go::installed() {
        return;
    }
    let rig = Rig::start(&[]);
    let program = example(&rig, "// Command scheduler");
    let mut command = program.command();
    command.stdout(Stdio::null());
    let mut leader = Process::spawn(command).expect("it starts");
    let key = "elections/scheduler";
    rig.caller.until(key, |key| key.holders.iter().any(|it| it.value == b"ready")).await;
    leader.signal(Signal::INT).expect("it runs");
    assert!(leader.wait(PATIENCE).expect("it ends").success());
    assert_eq!(rig.caller.get(key).await.unwrap().holder_count, 0);
}

/// Builds the manual's program that begins like this, for the rig's gateway.
fn example(rig: &Rig, start: &str) -> go::Program {
    let source = rig.cluster.path().join("main.go");
    let text = block("go", start).replace(ADDRESS, &rig.gateway.address.to_string());
    fs::write(&source, text).expect("written");
    go::build(&[source])
}

#[test]
#[ignore = "external"]
fn the_generated_code_is_current() {
    if !skip::installed(&["protoc", "protoc-gen-go", "protoc-gen-go-grpc"]) {
        return;
    }
    let root = project();
    let script = r#"protoc --go_out=. --go-grpc_out=. leasehold.proto
        diff -ru "$LIBRARY/leaseholdv1" leaseholdv1"#;
    let diff = shell(script, &root.path().join("src/example")).env("LIBRARY", LIBRARY).run();
    assert!(diff.status.success(), "run `make -C {LIBRARY} generate`: {diff:?}");
}
