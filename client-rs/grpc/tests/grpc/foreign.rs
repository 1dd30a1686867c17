//! Clients that others wrote: grpc-go under the Go library, grpcio and `grpcurl`.

mod go;

use std::fs;
use std::path::Path;
use std::process::Command;

use leasehold_harness::cluster::Spec;
use leasehold_harness::documents::{self, Document};
use leasehold_harness::gateway::Gateway;
use leasehold_harness::skip;
use rustix::process::Signal;
use tempfile::TempDir;

use crate::rig::Rig;
use crate::security::{RED, tenants};

const ADDRESS: &str = "127.0.0.1:7450";

/// Returns the block of a page in `docs/use` that begins like this.
fn block(page: &str, start: &str) -> String {
    let path = format!("docs/use/{page}.md");
    let text = fs::read_to_string(documents::root().join(&path)).expect("it is there");
    let mut blocks = Document { path, text }.blocks().into_iter();
    blocks.find(|block| block.text.starts_with(start)).expect("it is on the page").text
}

fn shell(script: &str, dir: &Path) -> Command {
    let mut shell = Command::new("bash");
    shell.args(["-ec", script]).current_dir(dir);
    shell
}

fn output(command: &mut Command) -> String {
    let output = command.output().expect("it starts");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).expect("text")
}

/// Makes a directory `src/example` with the definitions.
fn project() -> TempDir {
    let root = tempfile::tempdir().expect("a directory");
    let (dir, proto) = (root.path().join("src/example"), include_str!("../../leasehold.proto"));
    fs::create_dir_all(&dir)
        .and_then(|()| fs::write(dir.join("leasehold.proto"), proto))
        .expect("written");
    root
}

#[tokio::test]
#[ignore = "external"]
async fn grpcurl_needs_no_file() {
    if !skip::installed(&["grpcurl"]) {
        return;
    }
    let rig = Rig::of(Spec::default(), &[]);
    let run = |script: &str| {
        let script = script.replace(ADDRESS, &rig.gateway.address.to_string());
        output(&mut shell(&script, rig.cluster.path()))
    };
    let shown = run(&block("grpc", "grpcurl"));
    assert!(
        shown.contains("Restarts the TTL") && shown.contains(r#""validFor": "13.432"#),
        "{shown}"
    );
    assert_eq!(rig.caller.get("jobs/nightly").await.unwrap().holder_count, 1);
    let health = run(&format!("grpcurl -plaintext {ADDRESS} grpc.health.v1.Health/Check"));
    assert!(health.contains(r#""SERVING""#), "{health}");
}

#[test]
#[ignore = "external"]
fn python_calls_everything_with_tls_and_a_token() {
    if !skip::installed(&["protoc", "grpc_python_plugin"]) {
        return;
    }
    let root = project();
    let dir = root.path().join("src/example");
    let plugin = "--plugin=protoc-gen-grpc=$(command -v grpc_python_plugin)";
    output(&mut shell(
        &format!("protoc {plugin} --python_out=. --grpc_out=. leasehold.proto"),
        &dir,
    ));
    let (cert, key) = (dir.join("cert.pem"), dir.join("key.pem"));
    let certify = || {
        let made = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).expect("made");
        fs::write(&cert, made.cert.pem()).expect("written");
        fs::write(&key, made.signing_key.serialize_pem()).expect("written");
    };
    certify();
    let (cluster, _keys, ca) = tenants();
    let tls = [&ca, "--tls-cert", cert.to_str().unwrap(), "--tls-key", key.to_str().unwrap()];
    let mut gateway = Gateway::start(&cluster, &tls).expect("a gateway");
    // The client trusts only the new certificate.
    certify();
    let mut python = Command::new("/usr/bin/python3");
    python.args(["-c", include_str!("client.py"), &gateway.address.to_string(), RED]);
    assert_eq!(output(python.current_dir(&dir)), "done\n");
    gateway.process.signal(Signal::HUP).expect("it runs");
    gateway.wait_for("read again").expect("it is logged");
}
