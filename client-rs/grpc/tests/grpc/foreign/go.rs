//! The Go library: its own tests, its generated code, and its examples in the manual.

use std::fs;
use std::path::Path;
use std::process::Command;

use leasehold_harness::command::Run as _;
use leasehold_harness::gateway::Gateway;
use leasehold_harness::languages::go;
use leasehold_harness::process::binary;
use leasehold_harness::skip;

use super::{ADDRESS, block, output, project, shell};
use crate::rig::Rig;
use crate::security::{RED, tenants};

const LIBRARY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/go");

/// Returns a command that runs Go tests under the race detector, with `gopath` as their workspace.
fn make_test(gopath: &Path) -> Command {
    binary("leasehold-grpc").expect("built");
    let mut make = Command::new("make");
    make.args(["-C", LIBRARY, "test"]).env("OUT", gopath);
    make.env("LEASEHOLDD", binary("leaseholdd").expect("built"));
    make
}

/// One run covers both, so that grpc-go is compiled for the race detector only once.
#[test]
fn the_tests_of_the_library_and_of_the_manual_pass() {
    if !go::installed() {
        return;
    }
    let root = project();
    fs::write(root.path().join("src/example/job_test.go"), block("testing", "package "))
        .expect("written");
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
    let mut make = make_test(root.path());
    make.env("SECURE_GATEWAYS", addresses.join(" ")).env("SECURE_CA", trusted);
    let report = make.env("SECURE_TOKEN", RED).arg("TESTFLAGS=-v example").succeeds().stdout;
    let report = String::from_utf8_lossy(&report);
    assert!(!report.contains("SKIP") && !report.contains("no tests to run"), "{report}");
}

#[tokio::test]
async fn the_example_works_and_releases_its_lock() {
    if !go::installed() {
        return;
    }
    let rig = Rig::start(&[]);
    let source = rig.cluster.path().join("main.go");
    let text = block("go", "package main").replace(ADDRESS, &rig.gateway.address.to_string());
    fs::write(&source, text).expect("written");
    let printed = output(&mut go::build(&[source]).command());
    assert_eq!(printed.matches("fencing token").count(), 3, "{printed}");
    assert_eq!(rig.caller.get("jobs/nightly").await.unwrap().holder_count, 0);
}

#[test]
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
