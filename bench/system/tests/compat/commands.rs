//! Exit codes and JSON output of `leasehold`, with a cluster of one node.

use std::process::Command;

use leasehold_harness::bare::until;
use leasehold_harness::cluster::Cluster;
use leasehold_harness::process::beside_others;
use serde_json::json;

use crate::listing::Listing;
use crate::run::{Running, run, start_cluster};
use leasehold_harness::pipe::Pipe;

/// Returns `leasehold --json` with these arguments. It runs in the cluster's directory.
pub(crate) fn leasehold(cluster: &Cluster, args: &str) -> Command {
    let mut command = cluster.command_line().expect("it is built");
    command.arg("--json").args(args.split(' ')).current_dir(cluster.path());
    command
}

/// Runs each line, and lists its exit code and output.
pub(crate) fn add_commands(listing: &mut Listing, cluster: &Cluster, lines: &[&str]) {
    for args in lines {
        listing.add_output(args, &run(leasehold(cluster, args)));
    }
}

#[test]
fn queries_and_operators_commands_answer_as_before() {
    let _slot = beside_others();
    let cluster = start_cluster(1);
    let [mut holder, mut waiter] = [(); 2].map(|()| Pipe::start(&cluster, &[1]));
    holder.done(json!({ "op": "acquire", "key": "held", "value": "v" }));
    holder.done(json!({ "op": "acquire", "key": "pool", "permits": 1, "limit": 2 }));
    holder.done(json!({ "op": "acquire", "key": "stuck" }));
    waiter.send(json!({ "op": "acquire", "key": "held" }));
    until("a waiter", || holder.done(json!({ "op": "get", "key": "held" }))["waiters_total"] == 1);

    let mut listing = Listing::default();
    let lines = [
        "request-release held --reason deploy --within 1m",
        "set-limit pool 3",
        "force-release stuck --reason hangs --now --yes",
        "get held",
        "get pool",
        "get stuck",
        "get free --stale",
        "why free",
        "ls p",
        "top --once",
        "sessions",
        "observe held --once",
        "observe free --once",
        "status",
        "member list",
        "transfer-leader --to 1",
        "spread-leaders",
        "ping",
        "whoami",
        "backup create first.backup",
        "backup verify first.backup",
        // Failures.
        "backup create first.backup",
        "backup verify secret",
        "transfer-leader --shard 7",
        "transfer-leader --to 7",
        "force-release held --reason hangs --token 1",
        "get held --no-such-flag",
    ];
    add_commands(&mut listing, &cluster, &lines);
    listing.check("queries");
}

#[test]
fn commands_that_hold_locks_end_as_before() {
    let _slot = beside_others();
    let mut cluster = start_cluster(1);
    let mut listing = Listing::default();
    let mut pipe = Pipe::start(&cluster, &[1]);
    pipe.done(json!({ "op": "acquire", "key": "held" }));
    let lines = [
        "lock free -- true",
        "lock free -- false",
        "lock free -- ./secret",
        "lock free -- ./no-such-program",
        "lock held --try -- true",
        "lock held --try --conflict-exit-code 0 -- false",
        "elect free me -- true",
        "elect held me --try",
    ];
    add_commands(&mut listing, &cluster, &lines);
    add_variables(&mut listing, &cluster);

    // Starts a command, waits until it prints `report`, and sends the request that makes it end.
    let mut add = |args: &str, report: &str, then: serde_json::Value| {
        let running = Running::start(leasehold(&cluster, args));
        running.wait_for(report);
        pipe.done(then);
        listing.add_output(args, &running.finish());
    };
    let request = |key| json!({ "op": "request_release", "key": key, "why": "x", "within_ms": 9 });
    let force = |key| json!({ "op": "force_release", "key": key, "why": "x", "now": true });
    std::fs::write(cluster.path().join("job"), "echo running; exec sleep 60").expect("a script");
    add("lock held -- true", "position", json!({ "op": "release", "key": "held" }));
    add("lock asked --release-on-request -- sh job", "running", request("asked"));
    add("elect asked me --release-on-request", "elected", request("asked"));
    add("lock forced --ttl 5s -- sh job", "running", force("forced"));
    add("elect forced me --ttl 5s", "elected", force("forced"));
    let acquire = json!({ "op": "acquire", "key": "watched" });
    add("watch watched --from state --limit 1", "progress", acquire);

    let leader = Running::start(leasehold(&cluster, "elect free me"));
    leader.wait_for("elected");
    listing.add_output("elect free me, then SIGTERM", &leader.terminate());

    cluster.kill(1).expect("the node ends");
    let output = run(leasehold(&cluster, "get free --timeout 200ms"));
    listing.add_output("get free, without a cluster", &output);
    listing.check("locks");
}

/// Lists the variables that `lock` sets for its command.
fn add_variables(listing: &mut Listing, cluster: &Cluster) {
    let args = "lock pool --permits 1 --of 2 -- env";
    let endpoints = cluster.endpoint_list();
    let mut command = leasehold(cluster, &format!("--endpoints {endpoints} {args}"));
    command.env_clear().env("PATH", std::env::var_os("PATH").expect("a search path"));
    for (name, _) in run(command).stdout.lines().filter_map(|line| line.split_once('=')) {
        if name.starts_with("LEASEHOLD_") {
            listing.add(args, format!("sets {name}"));
        }
    }
}

#[test]
fn a_measurement_is_reported_as_before() {
    let _slot = beside_others();
    let cluster = start_cluster(1);
    let mut listing = Listing::default();
    add_commands(&mut listing, &cluster, &["bench --rate 20 --duration 1s"]);
    listing.check("bench");
}
