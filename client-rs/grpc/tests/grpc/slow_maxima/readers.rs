//! The consumers that read the state after a step, and the memory that they take.

use std::fs;

use leasehold_grpc::ListRequest;
use leasehold_harness::clock::Deadline;
use leasehold_harness::cluster::Cluster;
use leasehold_harness::process::{POLL, Process};
use leasehold_protocol::ids::ShardId;
use serde_json::Value;

use super::scene::open;
use super::{Counts, Row, STATE_MIB_MAX, STUCK, name};
use crate::rig::Rig;

/// What a reader may take beyond its idle size. The crowded keys together have twice as much.
const GROWTH_MIB_MAX: u64 = 32;
const NODE_MIB_MAX: u64 = 2 * STATE_MIB_MAX;

/// Returns the most memory that a process has used; `None` once it has ended.
fn peak_mib(pid: u32) -> Option<u64> {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:"))?;
    Some(peak.trim().strip_suffix(" kB")?.parse::<u64>().ok()? / 1024)
}

/// `Get` and `List`, with a client's default limits.
pub(super) async fn gateway(rig: &Rig, row: Row) {
    let (gateway, caller) = rig.another();
    let key = caller.get(&row.key(0)).await.expect("it fits");
    assert_eq!((key.holder_count, key.waiter_count), row.result);
    let peak = || peak_mib(gateway.process.pid()).expect("it runs");
    let (idle, mut listed) = (peak(), Counts::default());
    let mut request = ListRequest { prefix: name(), after: String::new(), limit: u32::MAX };
    loop {
        let page = caller.locks().list(request.clone()).await.expect("it fits").into_inner();
        for key in page.keys {
            assert!(key.key > request.after, "List is out of order");
            listed.set(&key.key, (key.holder_count, key.waiter_count));
            request.after = key.key;
        }
        if !page.more {
            break;
        }
    }
    assert!(listed == row.counts(row.result), "List shows {} keys", listed.0.len());
    assert!(peak() <= idle + GROWTH_MIB_MAX, "List took {} MiB", peak() - idle);
}

/// Runs `leasehold` within the limit of memory, and returns its output.
fn run(cluster: &Cluster, arguments: &[&str]) -> String {
    const IDLE_MIB: u64 = 32;
    let path = cluster.path().join("output");
    let mut command = cluster.command_line().expect("built");
    command.arg("--timeout=60s").args(arguments).stdout(fs::File::create(&path).expect("created"));
    let mut process = Process::spawn(command).expect("started");
    let (verb, deadline) = (arguments[0], Deadline::after(STUCK));
    // Checking a backup loads the state of one shard at a time.
    let max = IDLE_MIB + if verb == "backup" { STATE_MIB_MAX } else { GROWTH_MIB_MAX };
    while let Some(peak) = peak_mib(process.pid()) {
        assert!(peak <= max, "{verb} took {peak} MiB");
        assert!(!deadline.passed(), "{verb} is stuck");
        std::thread::sleep(POLL);
    }
    assert!(process.wait(STUCK).expect("it has ended").success(), "{verb} failed");
    fs::read_to_string(path).expect("text")
}

fn json(cluster: &Cluster, arguments: &[&str]) -> Value {
    serde_json::from_str(&run(cluster, &[arguments, &["--json"]].concat())).expect("JSON")
}

fn counts(key: &Value) -> (u32, u32) {
    ["holders_total", "waiters_total"]
        .map(|field| key[field].as_u64().expect("a number") as u32)
        .into()
}

/// `get`, `why`, `ls` and `top`.
pub(super) fn command_line(cluster: &Cluster, row: Row) {
    for verb in ["get", "why"] {
        assert_eq!(counts(&json(cluster, &[verb, &row.key(0)])), row.result, "{verb}");
        run(cluster, &[verb, &row.key(0)]);
    }
    let mut listed = Counts::default();
    for key in json(cluster, &["ls", "--limit=10000"]).as_array().expect("an array") {
        listed.set(key["key"].as_str().expect("text"), counts(key));
    }
    assert!(listed == row.counts(row.result), "ls shows {} keys", listed.0.len());
    assert_eq!(run(cluster, &["top"]).contains(&row.key(0)), row.result.1 > 0);
}

pub(super) fn backup(cluster: &Cluster) {
    let file = cluster.path().join("backup").display().to_string();
    run(cluster, &["backup", "create", &file]);
    run(cluster, &["backup", "verify", &file]);
}

/// Restarts the node from its log, and then from a snapshot.
pub(super) fn restarts(cluster: &mut Cluster, row: Row) {
    restart(cluster, row);
    let deadline = Deadline::after(STUCK);
    for shard in 0..2 {
        let label = format!("shard=\"{shard}\"");
        while cluster.metric(1, "leasehold_shard_purged_index", &label).expect("a metric") < 1.0 {
            assert!(!deadline.passed(), "the snapshot is stuck");
            open(cluster, ShardId(shard), 1);
        }
    }
    restart(cluster, row);
}

fn restart(cluster: &mut Cluster, row: Row) {
    let peak = cluster.pid(1).and_then(peak_mib).expect("it runs");
    assert!(peak <= NODE_MIB_MAX, "the node took {peak} MiB");
    cluster.kill(1).expect("killed");
    let mut command = cluster.command(1).expect("built");
    command.arg("--snapshot-entries=10");
    cluster.spawn_as(1, command).expect("started");
    cluster.wait_ready(STUCK).expect("ready");
    assert_eq!(counts(&json(cluster, &["get", &row.key(row.keys - 1)])), row.result);
    let held = run(cluster, &["ls", "--limit=10000"]).matches("#  l").count();
    assert_eq!(held, row.counts(row.result).0.len());
}
