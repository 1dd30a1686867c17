//! The data directories and backups of each release, opened by today's programs.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use leasehold_core::State;
use leasehold_harness::cluster::{Cluster, Spec};
use leasehold_harness::process::beside_others;
use leasehold_server::raft::seal;
use leasehold_server::restore::read_shards;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::run::{program, spec, succeed};
use leasehold_harness::pipe::Pipe;

/// How much of a lease or a lock-delay may pass while a cluster starts and is read.
const ELAPSED_MS_MAX: u64 = 30_000;

/// The cluster secret of the captures.
const SECRET: &[u8] = b"the secret of a cluster of tests";

/// The contents of `state.json`: what a release reported just before its nodes were stopped.
#[derive(Deserialize)]
struct Capture {
    #[serde(skip)]
    dir: PathBuf,
    /// The members.
    nodes: Vec<u64>,
    /// The files of their data directories, with their real lengths.
    files: BTreeMap<PathBuf, u64>,
    /// Reads that cover the whole state.
    answers: Vec<Answer>,
    /// The status of each shard.
    shards: Vec<Value>,
    /// Replies to `hand_over`.
    handovers: Vec<Value>,
    /// The reply to `backup_create`.
    backup: Value,
}

#[derive(Deserialize)]
struct Answer {
    request: Value,
    reply: Value,
}

impl Capture {
    fn load(release: &str) -> Self {
        let dir = crate::golden().join(release).join("stored");
        let text = fs::read_to_string(dir.join("state.json")).expect("the release was captured");
        let mut capture = Self { dir, ..serde_json::from_str(&text).expect("a capture") };
        if release == "f5a26d6" {
            capture.allow_for_36b3356();
        }
        capture
    }

    /// Release 36b3356 already differs from f5a26d6 in two ways. It reports other digests for the
    /// same state. And it raised the floor of shared holds and permits by one, also where it
    /// replays an older log.
    fn allow_for_36b3356(&mut self) {
        for shard in &mut self.shards {
            shard["digest"].take();
        }
        for key in self.answers[0].reply["keys"].as_array_mut().expect("the reply to `ls`") {
            if key["key"] == "log/shared" || key["key"] == "log/permits" {
                for holder in key["holders"].as_array_mut().expect("a list") {
                    holder["floor"] = (number(&holder["floor"]) + 1).into();
                }
            }
        }
    }

    fn unpack(&self, to: &Path) -> io::Result<()> {
        unpack(&self.files, &self.dir, to)
    }

    /// Returns a counter of each shard, as the backup has it.
    fn counters(&self, name: &str) -> impl Iterator<Item = u64> {
        list(&self.backup["shards"]).iter().map(move |shard| number(&shard[name]))
    }
}

/// Copies data directories, and gives each file its trailing zeros back.
pub(crate) fn unpack(lengths: &BTreeMap<PathBuf, u64>, from: &Path, to: &Path) -> io::Result<()> {
    for (name, &len) in lengths {
        let path = to.join(name);
        fs::create_dir_all(path.parent().expect("a data directory"))?;
        let mut file = File::create(path)?;
        file.write_all(&fs::read(from.join(name))?)?;
        file.set_len(len)?;
    }
    Ok(())
}

fn list(value: &Value) -> &[Value] {
    value.as_array().unwrap_or_else(|| panic!("not a list: {value}"))
}

fn number(value: &Value) -> u64 {
    value.as_u64().unwrap_or_else(|| panic!("not a number: {value}"))
}

/// Asserts that `now` says everything that `then` says. It may have further fields.
fn assert_same(path: &str, then: &Value, now: &Value) {
    match (then, now) {
        (Value::Object(fields), _) => {
            for (name, then) in fields {
                let (path, now) = (format!("{path}.{name}"), &now[name]);
                match name.as_str() {
                    // Nodes report where they listen now.
                    "peer_addr" | "client_addr" => {}
                    // Each switch to later rules takes one.
                    "revision" if (1..=2).contains(&number(now).wrapping_sub(number(then))) => {}
                    "remaining_ms" => {
                        let is_kept = number(now) + ELAPSED_MS_MAX >= number(then);
                        assert!(is_kept, "{path} was {then}, and is {now}");
                    }
                    _ => assert_same(&path, then, now),
                }
            }
        }
        (Value::Array(old), Value::Array(new)) if old.len() == new.len() => {
            for (index, (then, now)) in old.iter().zip(new).enumerate() {
                assert_same(&format!("{path}[{index}]"), then, now);
            }
        }
        _ => assert!(then == now, "{path} was {then}, and is {now}"),
    }
}

fn start_nodes(capture: &Capture) -> Cluster {
    let last_node = *capture.nodes.last().expect("members");
    let spec =
        Spec { name: "golden".into(), shards: capture.shards.len() as u32, ..spec(last_node) };
    let cluster = Cluster::start_with(spec, |cluster| {
        cluster.retain(&capture.nodes);
        capture.unpack(cluster.path())
    });
    cluster.expect("the nodes start")
}

fn data_directories_open_whole(release: &str) {
    let _slot = beside_others();
    let capture = Capture::load(release);
    assert_digests(&capture);
    let cluster = start_nodes(&capture);
    let mut pipe = Pipe::start(&cluster, &capture.nodes);

    for Answer { request, reply } in &capture.answers {
        assert_same(&request.to_string(), reply, &pipe.done(request.clone()));
    }

    // The secrets of leases, which no read shows, are still valid.
    for handover in &capture.handovers {
        let hold = pipe.done(json!({ "op": "take_over", "handover": handover["handover"] }));
        assert_eq!(hold["token"], handover["token"], "{hold}");
    }
    for key in ["snapshot/queue", "log/queue"] {
        serve_queue(&capture, &mut pipe, key);
    }
}

#[test]
fn stored_capacities_and_queues_follow_the_rules_of_level_2() {
    let _slot = beside_others();
    let capture = Capture::load("a0df6476");
    let cluster = start_nodes(&capture);
    let mut pipe = Pipe::start(&cluster, &capture.nodes);
    for prefix in ["snapshot", "log"] {
        // The idle semaphore was resized from 2 to 3, and then to 5.
        let key = format!("{prefix}/resized");
        pipe.done(json!({ "op": "acquire", "key": key, "permits": 1, "limit": 2 }));
        let semaphore = pipe.done(json!({ "op": "get", "key": key }));
        assert_eq!(semaphore["limit"], 5, "{semaphore}");

        for (name, successor) in [
            ("switched", Some("gus")),
            // Its waiter still lacks the first key.
            ("{ordered}/2", None),
            ("{ordered}/1", Some("fay")),
        ] {
            let key = format!("{prefix}/{name}");
            pipe.done(json!({ "op": "force_release", "key": key, "why": "next", "now": true }));
            let state = pipe.done(json!({ "op": "get", "key": key }));
            let label = successor.map(|successor| format!("{prefix}/{successor}"));
            assert_eq!(state["holders"][0]["label"].as_str(), label.as_deref(), "{state}");
        }
    }
}

/// Asserts that every node's files give the state that the release had, including what no read shows. A running node
/// would switch to later rules, which changes the digest.
fn assert_digests(capture: &Capture) {
    let dir = tempfile::tempdir().expect("a directory");
    capture.unpack(dir.path()).expect("writable");
    let digests = |node: &u64| -> Vec<String> {
        let read = read_shards(&dir.path().join(format!("node{node}")), State::digest);
        let (_, digests) = read.expect("it is whole");
        digests.iter().map(|digest| format!("{:016x}", seal(SECRET, *digest))).collect()
    };
    let first = digests(&capture.nodes[0]);
    for node in &capture.nodes[1..] {
        assert_eq!(digests(node), first, "node {node}");
    }
    assert_eq!(first.len(), capture.shards.len());
    for (shard, digest) in capture.shards.iter().zip(&first) {
        assert!(shard["digest"].is_null() || shard["digest"] == *digest, "{digest} in {shard}");
    }
}

/// Ends one hold after the other. Each waiter must get the key in turn, with a higher token.
fn serve_queue(capture: &Capture, pipe: &mut Pipe, key: &str) {
    let get = json!({ "op": "get", "key": key });
    let state = pipe.done(get.clone());
    let shard = number(&state["shard"]) as usize;
    let mut last_token = capture.counters("last_token").nth(shard).expect("the shard exists");
    assert_eq!(list(&state["waiters"]).len(), 3, "{state}");
    for waiter in list(&state["waiters"]) {
        pipe.done(json!({ "op": "force_release", "key": key, "why": "next", "now": true }));
        let holder = &pipe.done(get.clone())["holders"][0];
        assert_eq!((&holder["lease"], &holder["mode"]), (&waiter["lease"], &waiter["mode"]));
        let label = waiter["label"].as_str().expect("a label");
        assert_eq!(holder["value"], format!("{}'s value", &label[label.len() - 3..]));
        assert!(number(&holder["token"]) > last_token, "{holder} follows token {last_token}");
        last_token = number(&holder["token"]);
    }
}

fn backup_is_restored(release: &str) {
    let capture = Capture::load(release);
    let backup = capture.dir.join("backup");
    let mut verify = program("leasehold --json backup verify");
    verify.arg(&backup);
    assert_same("backup", &capture.backup, &serde_json::from_str(&succeed(verify)).expect("JSON"));
    assert_counters_continue(&capture, "restore --from", &backup);
}

fn one_disk_is_recovered(release: &str) {
    let capture = Capture::load(release);
    let dir = tempfile::tempdir().expect("a temporary directory");
    capture.unpack(dir.path()).expect("a copy");
    let survivor = dir.path().join(format!("node{}", capture.nodes[0]));
    assert_counters_continue(&capture, "recover --force-from-one-node --from-data", &survivor);
}

/// Makes a new cluster from `source`. Its tokens and revisions must be above the captured ones.
fn assert_counters_continue(capture: &Capture, verb: &str, source: &Path) {
    let _slot = beside_others();
    let cluster = Cluster::start_with(spec(1), |cluster| {
        let mut command = program(&format!("leaseholdd {verb}"));
        command.arg(source).arg("--old-cluster-silent-for=1h");
        command.args(cluster.command(1)?.get_args().skip(1));
        let report = succeed(command);
        let [leases, holds, waiters] =
            ["leases", "holds", "waiters"].map(|name| capture.counters(name).sum::<u64>());
        let ended = format!("leases ended: {leases}, holds: {holds}, waiters: {waiters}\n");
        assert!(report.contains(&ended), "no {ended:?} in: {report}");
        Ok(())
    });
    let cluster = cluster.expect("the new cluster starts");
    let mut pipe = Pipe::start(&cluster, &[1]);
    let hold = pipe.done(json!({ "op": "acquire", "key": "log/queue" }));
    assert!(capture.counters("last_token").all(|last| number(&hold["token"]) > last), "{hold}");
    let key = pipe.done(json!({ "op": "get", "key": "log/queue" }));
    assert!(capture.counters("revision").all(|last| number(&key["revision"]) > last), "{key}");
}

macro_rules! releases {
    ($($module:ident = $release:literal),* $(,)?) => {$(
        mod $module {
            #[test]
            fn data_directories_open_whole() {
                super::data_directories_open_whole($release);
            }

            #[test]
            fn backup_is_restored() {
                super::backup_is_restored($release);
            }

            #[test]
            fn one_disk_is_recovered() {
                super::one_disk_is_recovered($release);
            }
        }
    )*};
}

releases! {
    release_f5a26d6 = "f5a26d6",
    release_36b3356 = "36b3356",
    release_80800250 = "80800250",
    release_647c72dd = "647c72dd",
    release_40add644 = "40add644",
    release_a0df6476 = "a0df6476",
    release_d6d4e644 = "d6d4e644",
    release_d7bb92dc = "d7bb92dc",
}
