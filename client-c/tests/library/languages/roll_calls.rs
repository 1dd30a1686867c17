//! A switch-over chooses a standby only while its program runs, however that program waits.
//!
//! Each program in `tests/standbys` takes `ADDRESS KEY WAY`, and waits for the key with a progress timeout. After a byte
//! of input it prints `hangs`, and does so until the next byte.

use std::io::{BufRead as _, BufReader, Write as _};
use std::process::{Command, Stdio};
use std::thread;
use std::time::Duration;

use leasehold::blocking::Client;
use leasehold_harness::bare::until;
use leasehold_harness::cluster::{Cluster, PATIENCE, Spec};
use leasehold_harness::command::{Printed as _, Run as _};
use leasehold_harness::pipe::Pipe;
use leasehold_harness::process::{Process, beside_others};
use serde_json::json;

use crate::support::{Build, build, command, is_installed, package_dir};

/// Returns whether the holder was asked to release.
fn switch_over(cluster: &Cluster, key: &str) -> bool {
    let mut command = cluster.command_line().expect("it is built");
    let output = command.args(["request-release", key, "--to=standby", "--reason=test"]).run();
    assert!(
        output.status.success() || output.text().contains("successor_silent"),
        "{}",
        output.text()
    );
    output.status.success()
}

fn holder_with_standby(cluster: &Cluster, key: &str, start: impl FnOnce()) -> Pipe {
    let mut holder = Pipe::with_options(cluster, &[1, 2, 3], &["--ttl", "10m"]);
    holder.done(json!({ "op": "acquire", "key": key }));
    start();
    until("it stands by", || cluster.cli(&["get", key]).text().contains("standby"));
    holder
}

fn run(cluster: &Cluster, mut program: Command, way: &str) {
    program.arg(format!("{}?label=standby", cluster.endpoint_list())).args([way, way]);
    program.stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut process = None;
    let mut holder = holder_with_standby(cluster, way, || process = Process::spawn(program).ok());
    let mut process = process.expect("it starts");
    let mut input = process.child().stdin.take().expect("piped");
    let mut output = BufReader::new(process.child().stdout.take().expect("piped")).lines();
    until(&format!("{way}: it answers"), || switch_over(cluster, way));
    if ["acquire", "dispatch", "threads"].contains(&way) {
        thread::sleep(Duration::from_secs(1));
        let exit = process.child().try_wait().expect("it is a child");
        assert_eq!(exit, None, "{way}: its call has returned");
        return; // A thread that waits in the call cannot hang.
    }
    writeln!(input).expect("it runs");
    output.next().expect("it hangs").expect("text");
    // Its last answer counts for a moment.
    thread::sleep(Duration::from_secs(2));
    // These meet the copies that the library sends by itself after each of them.
    assert!((0..4).all(|_| !switch_over(cluster, way)), "{way}: a hung standby was chosen");
    // It still learns of its grant, so the progress timeout frees the key.
    holder.done(json!({ "op": "release", "key": way }));
    let rival = Client::with_config(cluster.client_config()).expect("connected");
    let session = rival.session(PATIENCE).expect("in range");
    drop(session.lock(way).wait(PATIENCE).acquire().expect("the key passes on"));
}

#[test]
#[ignore = "external"]
fn only_a_standby_whose_program_runs_is_chosen() {
    let source = |name: &str| package_dir().join("tests/standbys").join(name);
    let in_c = build(&source("waits.c"), Build::CShared);
    let ways = ["acquire", "dispatch", "events", "await", "progress", "position"];
    let mut programs = Vec::from(ways.map(|way| (way, command(&in_c))));
    for way in ["threads", "asyncio"].into_iter().filter(|_| is_installed("python3")) {
        let mut python = command("python3".as_ref());
        python.arg("-B").arg(source("waits.py")).env("PYTHONPATH", package_dir().join("python"));
        programs.push((way, python));
    }
    let _slot = beside_others();
    let cluster = &Cluster::start(Spec::with_default_timings()).expect("a cluster");
    thread::scope(|scope| {
        for (way, program) in programs {
            scope.spawn(move || run(cluster, program, way));
        }
    });
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn slow_a_rust_standby_is_chosen_only_while_it_is_polled() {
    let _slot = beside_others();
    let cluster = Cluster::start(Spec::with_default_timings()).expect("a cluster");
    let client = cluster.client().await;
    let session = client.session_builder().ttl(PATIENCE).label("standby").open().expect("in range");
    let mut request = None;
    let mut holder =
        holder_with_standby(&cluster, "k", || request = Some(session.lock("k").patient().begin()));
    assert!((0..3).all(|_| !switch_over(&cluster, "k")));
    let standby = tokio::spawn(request.expect("it was begun"));
    until("it answers", || switch_over(&cluster, "k"));
    holder.done(json!({ "op": "release", "key": "k" }));
    standby.await.unwrap().unwrap().release().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn slow_a_rust_standby_that_only_follows_its_position_is_chosen() {
    let _slot = beside_others();
    let cluster = Cluster::start(Spec::with_default_timings()).expect("a cluster");
    let client = cluster.client().await;
    let session = client.session_builder().ttl(PATIENCE).label("standby").open().expect("in range");
    let mut request = None;
    let _holder =
        holder_with_standby(&cluster, "k", || request = Some(session.lock("k").patient().begin()));
    let mut positions = request.as_mut().unwrap().queue_positions(Duration::from_hours(1));
    tokio::spawn(async move { while positions.next().await.is_some() {} });
    until("it answers", || switch_over(&cluster, "k"));
}
