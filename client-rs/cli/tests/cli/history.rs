//! What `history`, `why` and `watch --from` know about the past.

use std::collections::BTreeSet;
use std::time::Duration;

use leasehold_harness::cluster::{Cluster, Spec};
use leasehold_harness::pipe::Pipe;
use rustix::process::Signal;
use serde_json::{Value, json};

use crate::real::{Real, kill};
use crate::{PATIENCE, eventually, text};

#[track_caller]
fn said(real: &Real, arguments: &[&str]) -> String {
    let output = real.run(arguments);
    assert!(output.status.success(), "{output:?}");
    text(&output.stdout)
}

/// Returns one field of each hold.
#[track_caller]
fn column(history: &Value, field: &str) -> Vec<Value> {
    let holds = history["holds"].as_array().unwrap_or_else(|| panic!("{history}"));
    holds.iter().map(|hold| hold[field].clone()).collect()
}

fn acquire(key: &str) -> Value {
    json!({ "op": "acquire", "key": key })
}

fn acquire_all(pipe: &mut Pipe, keys: impl Iterator<Item = String>) {
    ask_for_each(pipe, "acquire", keys);
}

fn ask_for_each(pipe: &mut Pipe, op: &str, keys: impl Iterator<Item = String>) {
    for chunk in keys.collect::<Vec<_>>().chunks(250) {
        let ids: Vec<_> =
            chunk.iter().map(|key| pipe.send(json!({ "op": op, "key": key }))).collect();
        for id in ids {
            assert_eq!(pipe.reply(id)["ok"], true);
        }
    }
}

#[test]
#[ignore = "slow"]
fn slow_a_loss_outlasts_a_successor_much_traffic_and_the_leader() {
    let mut real = Real(Cluster::start(Spec { shards: 4, ..Spec::default() }).unwrap());
    let key = "{a}job";
    said(&real, &["lock", "{a}cron", "--min-hold", "3s", "--", "true"]);
    let mut paused = real.pipe(&["pipe", "--ttl", "3s", "--label", "sleeper"]);
    paused.done(acquire(key));
    paused.signal(Signal::STOP);
    said(&real, &["lock", key, "--", "true"]);
    let history = real.json(&["history", key]);
    assert_eq!(column(&history, "lost"), [true, false]);
    assert!(history["holds"][1]["ended_ms"].is_u64(), "the successor has released: {history}");
    // Long keys fill the shard's history sooner. About 2,800 of these fit.
    let mut busy = real.pipe(&["pipe", "--ttl", "10m"]);
    let keys = (0..4000).map(|index| format!("{{a}}{index:0500}"));
    acquire_all(&mut busy, keys.clone());
    // The pipe's end would abandon them, and losses have a memory of their own.
    ask_for_each(&mut busy, "release", keys);
    busy.end();
    let shard = real.json(&["get", key])["shard"].as_u64().unwrap() as u32;
    let leader = real.0.wait_leader(shard, PATIENCE).unwrap();
    real.0.kill(leader).unwrap();

    let history = real.json(&["history", key, "--since", "10m"]);
    assert_eq!(column(&history, "label"), ["sleeper"], "the successor is forgotten: {history}");
    let loss = &history["holds"][0];
    assert!(history["complete_since_ms"].as_u64() > loss["ended_ms"].as_u64(), "{history}");
    assert!(history["losses_since_ms"].as_u64() < loss["ended_ms"].as_u64(), "{history}");
    assert_eq!(&real.json(&["why", key])["last_loss"], loss);
    let why = said(&real, &["why", key]);
    assert!(why.contains("when sleeper (lease") && why.contains("its lease expired"), "{why}");
    assert!(said(&real, &["why", "{a}cron"]).contains("ended with its minimum hold"));
}

#[test]
#[ignore = "slow"]
fn slow_a_new_leader_knows_why_leases_ended_and_a_restarted_one_does_not_guess() {
    let mut real = Real(Cluster::start(Spec::default()).unwrap());
    let await_end =
        |real: &Real, key| eventually(key, || real.json(&["get", key])["holders_total"] == 0);
    said(&real, &["lock", "{a}long", "--min-hold", "5m", "--", "true"]);
    real.run(&["lock", "{a}crash", "--", "sh", "-c", "kill -KILL $$"]);
    said(&real, &["lock", "{a}cron", "--min-hold", "3s", "--", "true"]);
    await_end(&real, "{a}cron");
    let shard = real.json(&["get", "{a}cron"])["shard"].as_u64().unwrap() as u32;
    let leader = real.0.wait_leader(shard, PATIENCE).unwrap();
    real.0.kill(leader).unwrap();
    assert_eq!(column(&real.json(&["history", "{a}cron"]), "reason"), ["minimum_hold"]);
    assert_eq!(column(&real.json(&["history", "--losses"]), "crash"), ["signal 9"]);
    assert_eq!(real.json(&["why", "{a}long"])["holders"][0]["minimum_hold"], true);

    said(&real, &["lock", "{a}late", "--min-hold", "3s", "--", "true"]);
    // This commit follows the record of the remaining time.
    said(&real, &["lock", "{a}other", "--", "true"]);
    for node in real.0.ids().filter(|node| *node != leader) {
        real.0.kill(node).unwrap();
    }
    real.0.start_all().unwrap();
    await_end(&real, "{a}late");
    for key in ["{a}cron", "{a}late"] {
        let why = said(&real, &["why", key]);
        assert!(why.contains("for an unknown reason"), "{why}");
        assert!(!said(&real, &["history", key]).contains("LOST"));
    }
}

#[test]
#[ignore = "slow"]
fn slow_losses_and_their_reasons_outlive_a_rolling_restart() {
    // Without snapshots, a restarted node replays the ends of the holds, but not their reasons.
    for snapshot_entries in [10, 10_000] {
        let spec = Spec { shards: 2, ..Spec::default() }.flag("snapshot-entries", snapshot_entries);
        let mut real = Real(Cluster::start(spec.flag("cores", 2)).unwrap());
        said(&real, &["lock", "cron", "--min-hold", "1s", "--", "true"]);
        let script = "echo $$ > pids.tmp; mv pids.tmp pids; exec $LEASEHOLD pipe --ttl 10m";
        let mut pipe = real.pipe(&["guard", "--", "sh", "-c", script]);
        acquire_all(&mut pipe, (0..300).map(|index| format!("{{a}}{index}")));
        kill(real.pids("pids")[0], Signal::KILL);
        eventually("all have ended", || real.json(&["ls"]) == json!([]));
        for _ in 0..10 {
            said(&real, &["lock", "{a}0", "--", "true"]);
        }
        for node in real.0.ids() {
            real.0.terminate(node, PATIENCE).unwrap();
            real.0.revive(node).unwrap();
            said(&real, &["status", "--wait-healthy", "--timeout", "1m"]);
        }
        eventually("all losses are known", || {
            let losses = real.json(&["history", "--losses", "--limit", "999"]);
            column(&losses, "crash") == ["signal 9"; 300] && losses["losses_since_ms"] == 0
        });
        assert!(said(&real, &["why", "cron"]).contains("ended with its minimum hold"));
        assert!(said(&real, &["history", "{a}0"]).contains("ENDED"));
        assert!(text(&real.run(&["history", "{a}"]).stderr).contains("--prefix"));
    }
}

#[test]
#[ignore = "slow"]
fn slow_pages_miss_no_hold_of_one_revision_and_a_restart_shortens_the_reach() {
    let mut real = Real::start();
    let script = "echo $$ > pids.tmp; mv pids.tmp pids; exec $LEASEHOLD pipe --ttl 10m";
    let mut pipe = real.pipe(&["guard", "--", "sh", "-c", script]);
    acquire_all(&mut pipe, (0..600).map(|index| format!("k/{index}")));
    kill(real.pids("pids")[0], Signal::KILL);
    eventually("all are lost", || real.json(&["ls"]) == json!([]));
    let all = real.json(&["history", "k/", "--prefix", "--limit", "600"]);
    assert_eq!(column(&all, "key").iter().map(Value::as_str).collect::<BTreeSet<_>>().len(), 600);
    assert_eq!(column(&all, "crash"), ["signal 9"; 600]);
    assert_eq!((&all["more"], &all["losses_since_ms"]), (&json!(false), &json!(0)));
    assert_eq!(real.json(&["history", "--limit", "599"])["more"], true);

    real.0.terminate(1, PATIENCE).unwrap();
    real.0.start_all().unwrap();
    let after = real.json(&["history", "--limit", "600"]);
    let admits_gap = after["losses_since_ms"].as_u64() >= all["now_ms"].as_u64();
    assert!(admits_gap || column(&after, "key").len() == 600, "{after}");
}

#[test]
#[ignore = "slow"]
fn slow_a_minimum_hold_is_no_loss_and_times_select_holds_and_changes() {
    let real = Real::start();
    said(&real, &["lock", "long", "--min-hold", "5m", "--", "true"]);
    let mut waiter = real.pipe(&["pipe", "--ttl", "10m"]);
    waiter.send(acquire("long"));
    eventually("it waits", || real.json(&["get", "long"])["waiters_total"] == 1);
    said(&real, &["lock", "k", "--min-hold", "4s", "--", "true"]);
    eventually("it has ended", || real.json(&["get", "k"])["holders_total"] == 0);
    let history = real.json(&["history", "k"]);
    assert_eq!(column(&history, "reason"), ["minimum_hold"]);
    assert!(column(&real.json(&["history", "--losses"]), "key").is_empty());
    assert!(said(&real, &["why", "k"]).contains("ended with its minimum hold"));
    let why = real.json(&["why", "long"]);
    let times = [&why["holders"][0], &why["waiters"][0], &history["holds"][0]];
    assert!(times.map(|it| it["since_ms"].as_u64().unwrap()).is_sorted(), "{why}");
    let why = why["text"].as_str().unwrap();
    assert!(why.contains("its minimum hold lasts another") && why.contains(") for "), "{why}");

    let first = |from| said(&real, &["watch", "k", "--limit", "1", "--from", from]);
    assert!(first("10m").contains("granted"));
    let ended_ms = history["holds"][0]["ended_ms"].as_i64().unwrap();
    let between = chrono::DateTime::from_timestamp_millis(ended_ms - 2_500).unwrap().to_rfc3339();
    assert!(first(&between).contains("ended"));
    std::thread::sleep(Duration::from_millis(10));
    assert_eq!(column(&real.json(&["history", "--since", "1ms"]), "key"), ["long"]);
}

#[test]
#[ignore = "slow"]
fn slow_a_crash_within_a_minimum_hold_is_a_loss_and_keeps_the_key_taken() {
    let mut real = Real(Cluster::start(Spec::default()).unwrap());
    for (key, time, script) in [
        ("{a}long", "5m", "kill -KILL $$"),
        ("{a}crashed", "3s", "kill -KILL $$"),
        ("{a}failed", "3s", "exit 1"),
    ] {
        real.run(&["lock", key, "--min-hold", time, "--", "sh", "-c", script]);
    }
    let shard = real.json(&["get", "{a}long"])["shard"].as_u64().unwrap() as u32;
    let leader = real.0.wait_leader(shard, PATIENCE).unwrap();
    real.0.kill(leader).unwrap();
    for key in ["{a}crashed", "{a}failed"] {
        eventually(key, || real.json(&["get", key])["holders_total"] == 0);
    }
    let losses = real.json(&["history", "--losses"]);
    let mut causes: Vec<_> =
        column(&losses, "key").into_iter().zip(column(&losses, "crash")).collect();
    causes.sort_by_key(|(key, _)| key.to_string());
    let [(crashed, signal), (failed, _)] = &causes[..] else { panic!("{losses}") };
    assert_eq!([crashed, signal, failed], ["{a}crashed", "signal 9", "{a}failed"]);
    assert!(said(&real, &["why", "{a}crashed"]).contains("signal 9"));
    assert_eq!(real.json(&["why", "{a}long"])["holders"][0]["minimum_hold"], true);
}

#[test]
#[ignore = "slow"]
fn slow_a_tenant_sees_only_the_past_of_its_keys() {
    let mut spec = Spec { nodes: 1, ..Spec::default() }.secure().unwrap();
    let all = spec.permissions.clone().unwrap();
    spec.permissions = Some(format!("{all}\nforce = [\"*\"]"));
    let mut real = Real(Cluster::start(spec).unwrap());
    let keys = ["a/1", "b", "bb"];
    let mut pipe = real.pipe(&["pipe", "--ttl", "10m"]);
    acquire_all(&mut pipe, keys.into_iter().map(String::from));
    for key in keys {
        said(&real, &["force-release", key, "--reason", "stuck", "--now", "--yes"]);
    }
    real.0.write_permissions(&all.replace(r#"["*"]"#, r#"["a/*", "a/1", "b"]"#)).unwrap();
    real.0.signal(1, Signal::HUP).unwrap();
    eventually("it is a tenant", || real.run(&["get", "bb"]).status.code() == Some(123));
    let history = real.json(&["history", "--losses"]);
    assert_eq!(column(&history, "key"), ["a/1", "b"]);
    assert_eq!(column(&history, "why"), ["stuck"; 2]);
    assert_eq!(real.run(&["history", "--losses", "bb"]).status.code(), Some(123));
    assert_eq!(real.run(&["history", "--losses", "b", "--prefix"]).status.code(), Some(123));
}

#[test]
fn until_finds_a_hold_behind_many_later_ones() {
    let real = Real::start();
    said(&real, &["lock", "job", "--label", "early", "--", "sleep", "0.01"]);
    let granted_ms = real.json(&["history", "job"])["holds"][0]["since_ms"].as_i64().unwrap();
    let mut later = real.pipe(&["pipe", "--ttl", "10m"]);
    for op in ["acquire", "release"].into_iter().cycle().take(601) {
        later.done(json!({ "op": op, "key": "job" }));
    }
    let labels = |until_ms| {
        let until = chrono::DateTime::from_timestamp_millis(until_ms).unwrap().to_rfc3339();
        column(&real.json(&["history", "job", "--limit", "2", "--until", &until]), "label")
    };
    assert_eq!(labels(granted_ms), ["early"]);
    assert!(labels(granted_ms - 1).is_empty());
    assert_eq!(labels(granted_ms + 3_600_000).len(), 3, "two past holds, and the present one");
    assert!(column(&real.json(&["history", "job", "--until", "1h"]), "label").is_empty());
}
