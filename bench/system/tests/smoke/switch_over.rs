//! Planned switch-overs and short TTLs, through the command line on clusters from `init`.

use std::time::Duration;

use leasehold_harness::bare::{scaled, until};
use leasehold_harness::clock::now_ns;
use leasehold_harness::cluster::{Cluster, PATIENCE, Spec};
use leasehold_harness::pipe::Pipe;
use leasehold_harness::process::beside_others;
use rustix::process::Signal;
use serde_json::{Value, json};

use crate::revocation::assert_has;
use crate::site::Site;

const TENANT: &str = "leaked";

fn key(site: &Site) -> Value {
    serde_json::from_str(&site.operate("get ci/job --json")).expect("JSON")
}

fn waiters(site: &Site) -> Vec<usize> {
    let number = |it: &Value| it["label"].as_str()?.strip_prefix("ci/copy-")?.parse().ok();
    key(site)["waiters"].as_array().expect("a list").iter().filter_map(number).collect()
}

#[test]
#[ignore = "slow"]
fn slow_switch_overs_reach_their_target_or_fail_harmlessly_beside_a_frozen_standby() {
    const FROZEN: usize = 1;
    let _slot = beside_others();
    let site = Site::start(3);
    let acquire = json!({ "id": 900, "op": "acquire", "key": "ci/job", "release_requests": true });
    let start =
        |it| Pipe::spawn(site.command(TENANT, &format!("pipe --ttl 10m --label copy-{it}")));
    let (mut copies, mut primary, mut queue) = ([0, 1, 2, 3].map(start), 0, Vec::new());
    copies[primary].done(acquire.clone());
    for standby in [1, 2, 3] {
        copies[standby].send(acquire.clone());
        queue.push(standby);
        until("it waits", || waiters(&site) == queue);
    }
    copies[FROZEN].signal(Signal::STOP);
    let mut times = Vec::new();
    for turn in 0..scaled(6, 100) {
        let (place, before) =
            ([2, 0, 1, 2, 2][turn % 5], key(&site)["holders"][0]["token"].clone());
        let line =
            format!("request-release ci/job --reason turn-{turn} --to copy-{}", queue[place]);
        let (code, text) = site.ask(TENANT, &line);
        if queue[place] == FROZEN {
            assert_has(&text, "successor_silent");
        } else {
            assert_eq!(code, 0, "{text}");
            // No refused request has reached the primary before this one.
            assert_eq!(copies[primary].news("release_requested")["why"], format!("turn-{turn}"));
            let (former, released_ns) =
                (std::mem::replace(&mut primary, queue.remove(place)), now_ns());
            let release = copies[former].send(json!({ "op": "release", "key": "ci/job" }));
            assert_eq!(copies[primary].reply(900)["ok"], true);
            times.push(Duration::from_nanos(now_ns() - released_ns));
            copies[former].reply(release);
            copies[former].send(acquire.clone());
            queue.push(former);
        }
        until("the others keep their order", || waiters(&site) == queue);
        assert_eq!(key(&site)["holders"][0]["token"] == before, code != 0);
    }
    times.sort();
    println!(
        "{} grants, {:?} after the release at the median",
        times.len(),
        times[times.len() / 2]
    );
    assert_has(&site.ask(TENANT, "lock ci/short --ttl 250ms -- true").1, "--fast-failover");
}

#[test]
fn init_makes_a_cluster_for_short_ttls() {
    let _slot = beside_others();
    let site = Site::start_in(tempfile::tempdir().expect("a directory"), 1, " --fast-failover");
    // A busy machine may cost such a lock. A supervisor that looks too rarely would always cost it.
    until("a command outlasts several TTLs", || {
        site.ask(TENANT, "lock ci/job --ttl 250ms -- sleep 1").0 == 0
    });
}

#[test]
#[ignore = "slow"]
fn slow_status_warns_of_sessions_whose_ttl_a_node_no_longer_supports() {
    let _slot = beside_others();
    let mut cluster = Cluster::start(Spec::default()).expect("it starts");
    let mut command = cluster.command_line().expect("built");
    command.args(["pipe", "--ttl", "4900ms"]);
    let mut holder = Pipe::spawn(command);
    holder.done(json!({ "op": "acquire", "key": "job" }));

    let follower = cluster.wait_leader(0, PATIENCE).expect("a leader") % 3 + 1;
    cluster.terminate(follower, PATIENCE).expect("it stops");
    cluster.set_flag("election-max-ms", Some("2500"));
    cluster.spawn(follower).expect("it starts");
    let warning = format!("node {follower} no longer supports the short TTL");
    let warns = || String::from_utf8_lossy(&cluster.cli(&["status"]).stdout).contains(&warning);
    until("status warns", warns);
    drop(holder);
    until("the warning ends with the session", || !warns());
}
