//! The last release's definitions and programs, and every release's handles and cursors, work with
//! today's gateway. The files in `golden/RELEASE/` are frozen: see `bench/tests/compat/README.md`.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::Write as _;
use std::path::{Path, PathBuf};

use leasehold_grpc::watch_request::Target;
use leasehold_grpc::{ProclaimRequest, WatchRequest};
use leasehold_harness::cluster::{Cluster, PATIENCE, Spec};
use leasehold_harness::gateway::Gateway;

use crate::rig::Caller;

/// The release whose definitions and programs are frozen.
const LAST: &str = "d7bb92dc";
/// The releases whose handles and cursors were captured.
const RELEASES: [&str; 4] = ["80800250", "647c72dd", "d6d4e644", LAST];

fn golden(release: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/grpc/golden").join(release)
}

fn read(release: &str, name: &str) -> String {
    fs::read_to_string(golden(release).join(name)).expect("the release was captured")
}

/// Returns each statement of a `.proto` file, after the blocks that enclose it.
fn statements(proto: &str) -> BTreeSet<String> {
    let (mut blocks, mut found) = (Vec::new(), BTreeSet::new());
    let code = proto.lines().filter_map(|line| line.split("//").next());
    let code = code.flat_map(str::split_whitespace).collect::<Vec<_>>().join(" ");
    for part in code.split_inclusive(['{', '}', ';']) {
        found.insert(blocks.concat() + part.trim());
        if part.ends_with('{') {
            blocks.push(part.trim());
        } else if part.ends_with('}') {
            blocks.pop();
        }
    }
    found
}

#[test]
fn every_released_definition_remains() {
    let released = statements(&read(LAST, "leasehold.proto"));
    assert!(released.contains("message Event {enum Kind {KIND_ENDED = 2;"), "{released:?}");
    let missing = &released - &statements(include_str!("../../leasehold.proto"));
    assert!(missing.is_empty(), "{missing:#?}");
}

/// Returns the name and the value of each captured line of this kind.
fn captured<'a>(state: &'a str, kind: &str) -> Vec<(&'a str, &'a str)> {
    state.lines().filter_map(|line| line.strip_prefix(kind)?.trim().split_once(' ')).collect()
}

#[tokio::test]
async fn released_handles_and_cursors_are_accepted() {
    for release in RELEASES {
        use_handles_and_cursor(release).await;
    }
}

async fn use_handles_and_cursor(release: &str) {
    let state = read(release, "stored/state.txt");
    let spec = Spec { name: "golden".into(), nodes: 1, shards: 2, ..Spec::default() };
    let cluster = Cluster::start_with(spec.flag("wal-segment-mib", 8), |cluster| {
        for (name, len) in captured(&state, "file") {
            let path = cluster.path().join(name);
            fs::create_dir_all(path.parent().expect("a data directory"))?;
            let mut file = File::create(path)?;
            file.write_all(&fs::read(golden(release).join("stored").join(name))?)?;
            file.set_len(len.parse().expect("a length"))?;
        }
        Ok(())
    });
    let cluster = cluster.expect("the node starts");
    let gateway = Gateway::start(&cluster, &[]).expect("a gateway");
    let (caller, handles) = (Caller::at(gateway.address), captured(&state, "handle"));

    let (election, leader) = handles[3];
    let request = ProclaimRequest { handle: leader.into(), value: b"new".to_vec() };
    caller.locks().proclaim(request).await.expect("it leads");
    assert_eq!(caller.get(election).await.expect("readable").holders[0].value, b"new");
    for (key, handle) in &handles {
        assert!(caller.renew(handle).await.expect(key).as_secs() > 500, "{key}");
        caller.release(handle).await.expect(key);
        assert_eq!(caller.get(key).await.expect("readable").holder_count, 0, "{key}");
    }

    let (prefix, cursor) = captured(&state, "cursor")[0];
    let target = Some(Target::Prefix(prefix.into()));
    let request = WatchRequest { target, cursor: cursor.into(), ..WatchRequest::default() };
    let mut watch = caller.locks().watch(request).await.expect("it resumes").into_inner();
    let mut changed = BTreeSet::new();
    while changed.len() < handles.len() {
        let message = tokio::time::timeout(PATIENCE, watch.message()).await.expect("in time");
        let message = message.expect("no error").expect("no end");
        assert_eq!(message.state, None, "the watch began anew");
        changed.extend(message.events.into_iter().map(|event| event.key));
    }
    assert_eq!(changed, handles.iter().map(|(key, _)| (*key).to_owned()).collect());
}

mod foreign {
    use std::process::Command;

    use leasehold_harness::command::{Printed as _, Run as _};
    use leasehold_harness::languages::go;
    use leasehold_harness::skip;

    use super::{Cluster, Gateway, LAST, Path, Spec, fs, golden, read};
    use crate::security::{RED, tenants};

    /// Runs a script beside copies of the released files, and returns its output.
    fn run(script: &str, dir: &Path, gateway: &Gateway) -> String {
        for name in ["leasehold.proto", "main.go", "client.py"] {
            fs::copy(golden(LAST).join(name), dir.join(name)).expect("copied");
        }
        let mut shell = Command::new("bash");
        shell.args(["-ec", script]).current_dir(dir).env("GATEWAY", gateway.address.to_string());
        shell.env("LIBRARY", concat!(env!("CARGO_MANIFEST_DIR"), "/go")).env("TOKEN", RED);
        let output = shell.output().expect("it starts");
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).expect("text")
    }

    #[test]
    #[ignore = "external"]
    fn the_released_go_example_runs() {
        if !go::installed() || !skip::installed(&["protoc", "protoc-gen-go", "protoc-gen-go-grpc"])
        {
            return;
        }
        let root = tempfile::tempdir().expect("a directory");
        let dir = root.path().join("src/example");
        fs::create_dir_all(&dir).expect("writable");
        let cluster = Cluster::start(Spec { nodes: 1, ..Spec::default() }).expect("a cluster");
        let gateway = Gateway::start(&cluster, &[]).expect("a gateway");
        let script = "protoc --go_out=. --go-grpc_out=. leasehold.proto
            cp \"$LIBRARY\"/go.{mod,sum} . && go mod edit -module=example
            CGO_ENABLED=0 go build
            timeout 5m ./example $GATEWAY";
        assert_eq!(run(script, &dir, &gateway).matches("write with token").count(), 8);
    }

    #[test]
    #[ignore = "external"]
    fn a_released_program_finds_every_name_of_the_go_library() {
        if !go::installed() {
            return;
        }
        let cluster = Cluster::start(Spec { nodes: 1, ..Spec::default() }).expect("a cluster");
        let gateway = Gateway::start(&cluster, &[]).expect("a gateway");
        let sources = ["api.go", "readme.go"].map(|name| {
            let (copy, address) = (cluster.path().join(name), gateway.address.to_string());
            let text = read(LAST, name).replace("127.0.0.1:7450", &address);
            fs::write(&copy, text).expect("written");
            copy
        });
        let printed = go::build(&sources).command().succeeds().stdout();
        assert_eq!(printed.matches("fencing token").count(), 3, "{printed}");
    }

    #[test]
    #[ignore = "external"]
    fn the_released_python_client_runs() {
        if !skip::installed(&["protoc", "grpc_python_plugin"]) {
            return;
        }
        let dir = tempfile::tempdir().expect("a directory");
        let (cert, key) = (dir.path().join("cert.pem"), dir.path().join("key.pem"));
        let made = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).expect("made");
        fs::write(&cert, made.cert.pem()).expect("written");
        fs::write(&key, made.signing_key.serialize_pem()).expect("written");
        let (cluster, _keys, ca) = tenants();
        let tls = [&ca, "--tls-cert", cert.to_str().unwrap(), "--tls-key", key.to_str().unwrap()];
        let gateway = Gateway::start(&cluster, &tls).expect("a gateway");
        let script = r#"plugin=protoc-gen-grpc=$(command -v grpc_python_plugin)
            protoc --plugin=$plugin --python_out=. --grpc_out=. leasehold.proto
            /usr/bin/python3 client.py $GATEWAY "$TOKEN""#;
        assert_eq!(run(script, dir.path(), &gateway), "done\n");
    }
}
