//! Clients that others wrote: grpc-go with the example of `docs/use/grpc.md`, grpcio and `grpcurl`.

use std::fs;
use std::io::{BufRead as _, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use leasehold_harness::cluster::{PATIENCE, Spec};
use leasehold_harness::documents::{self, Document};
use leasehold_harness::gateway::Gateway;
use leasehold_harness::process::Process;
use leasehold_harness::skip;
use rustix::process::Signal;
use tempfile::TempDir;

use crate::rig::{Rig, lock};
use crate::security::{RED, tenants};

const ADDRESS: &str = "127.0.0.1:7450";

/// Returns the block of the page that begins like this.
fn block(start: &str) -> String {
    let path = "docs/use/grpc.md".to_owned();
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

/// Builds the example as `src/example/example`, if the tools are installed.
fn go_example() -> Option<TempDir> {
    if !skip::installed(&["go", "protoc", "protoc-gen-go", "protoc-gen-go-grpc"]) {
        return None;
    }
    let root = project();
    let dir = root.path().join("src/example");
    fs::write(dir.join("main.go"), block("package main")).expect("written");
    let build = format!("{}test -z \"$(gofmt -l main.go)\"; go vet .; go build", block("protoc"));
    // Debian's libraries are not modules.
    let path = format!("{}:/usr/share/gocode", root.path().display());
    let cache = Path::new(env!("CARGO_TARGET_TMPDIR")).join("go");
    let mut build = shell(&build, &dir);
    output(build.env("GO111MODULE", "off").env("GOPATH", path).env("GOCACHE", cache));
    Some(root)
}

#[tokio::test]
async fn slow_the_go_example_keeps_reconnecting_at_short_intervals() {
    let Some(root) = go_example() else { return };
    let broken = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let mut example = Command::new(root.path().join("src/example/example"));
    example.arg(broken.local_addr().expect("bound").to_string()).stderr(Stdio::null());
    let _example = Process::spawn(example).expect("it starts");
    // With gRPC's default pauses, these attempts take five minutes.
    for _ in 0..12 {
        tokio::time::timeout(PATIENCE, broken.accept())
            .await
            .expect("an attempt")
            .expect("accepted");
    }
}

/// While this thread waits for the example, another one answers the gateway's pings.
#[tokio::test(flavor = "multi_thread")]
async fn the_go_example_waits_renews_leads_and_stops_in_time() {
    let Some(root) = go_example() else { return };
    let dir = root.path().join("src/example");
    let mut rig = Rig::of(Spec::default(), &[]);
    let start = |address: String| {
        let mut example = Command::new(dir.join("example"));
        example.arg(address).stdout(Stdio::piped());
        let mut process = Process::spawn(example).expect("it starts");
        let lines = BufReader::new(process.child().stdout.take().expect("piped")).lines();
        (process, lines.map(|line| line.expect("text")))
    };
    let holder = rig.caller.acquire(lock("jobs/nightly")).await.expect("free");
    let (mut example, lines) = start(rig.gateway.address.to_string());
    rig.caller.until("jobs/nightly", |key| key.waiter_count == 1).await;
    // Longer than its TTL, so it must renew before it works.
    tokio::time::sleep(Duration::from_secs(4)).await;
    rig.caller.release(&holder.handle).await.expect("held");
    let writes = |token| vec![format!("write with token {token}"); 4];
    let expected = [writes(holder.token + 1), writes(holder.token + 2)].concat();
    assert_eq!(lines.collect::<Vec<_>>(), expected);
    assert!(example.wait(PATIENCE).expect("it ends").success());
    assert_eq!(rig.caller.get("elections/scheduler").await.unwrap().holder_count, 0);

    let (mut example, mut lines) = start(rig.gateway.address.to_string());
    lines.next().expect("it works");
    rig.gateway.process.signal(Signal::STOP).expect("it runs");
    assert_eq!(
        example.wait(PATIENCE).expect("it ends").code(),
        Some(1),
        "its TTL ends before its work"
    );
}

#[tokio::test]
async fn grpcurl_needs_no_file() {
    if !skip::installed(&["grpcurl"]) {
        return;
    }
    let rig = Rig::of(Spec::default(), &[]);
    let run = |script: &str| {
        let script = script.replace(ADDRESS, &rig.gateway.address.to_string());
        output(&mut shell(&script, rig.cluster.path()))
    };
    let shown = run(&block("grpcurl"));
    assert!(
        shown.contains("Restarts the TTL") && shown.contains(r#""validFor": "13.432"#),
        "{shown}"
    );
    assert_eq!(rig.caller.get("jobs/nightly").await.unwrap().holder_count, 1);
    let health = run(&format!("grpcurl -plaintext {ADDRESS} grpc.health.v1.Health/Check"));
    assert!(health.contains(r#""SERVING""#), "{health}");
}

#[test]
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
    gateway.process.signal(Signal::HUP).expect("it runs");
    gateway.wait_for("read again").expect("it is logged");
    let mut python = Command::new("/usr/bin/python3");
    python.args(["-c", include_str!("client.py"), &gateway.address.to_string(), RED]);
    assert_eq!(output(python.current_dir(&dir)), "done\n");
}
