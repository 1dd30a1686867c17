//! What `why` and `get` say about waiters.

use std::time::Duration;

use leasehold::Session;
use leasehold_harness::process::Process;
use leasehold_protocol::shard::shard_of;
use rustix::process::Signal;
use serde_json::Value;

use crate::real::Real;
use crate::{eventually, text};

async fn session(real: &Real, label: &str) -> Session {
    let builder = real.0.client().await.session_builder();
    builder.label(label).ttl(Duration::from_mins(1)).open().expect("valid")
}

fn await_waiters(real: &Real, keys: &[&str]) {
    for key in keys {
        eventually("somebody waits", || real.json(&["get", key])["waiters_total"] != 0);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn it_names_the_lacking_key_and_a_deadlock_through_a_free_key() {
    let real = Real::start();
    let (holder, waiter) = (session(&real, "holder").await, session(&real, "waiter").await);
    let _held = holder.lock("{t}/b").await.expect("free");
    let _both = waiter.lock_all(["{t}/a", "{t}/b"]).begin();
    await_waiters(&real, &["{t}/a"]);
    let said = text(&real.run(&["why", "{t}/a"]).stdout);
    assert!(
        said.contains("lacks {t}/b, which holder holds") && !said.contains("deadlock"),
        "{said}"
    );
    let _out_of_order = holder.lock("{t}/a").begin();
    eventually("a deadlock", || {
        text(&real.run(&["why", "{t}/a"]).stdout).contains("These sessions wait for each other: ")
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cycle_across_shards_is_a_deadlock_once_no_permit_can_become_free() {
    let real = Real::start();
    let is_elsewhere = |key: &&str| shard_of(key.as_bytes(), 2) != shard_of(b"pool", 2);
    let lock = ["a", "b", "c", "d", "e"].into_iter().find(is_elsewhere).expect("two shards");
    let (one, two) = (session(&real, "one").await, session(&real, "two").await);
    let busy = session(&real, "busy").await;
    let _held = [
        one.lock(lock).await,
        two.lock("pool").permits(1, 2).await,
        busy.lock("pool").permits(1, 2).await,
    ];
    let _waits = (one.lock("pool").permits(1, 2).begin(), two.lock(lock).begin());
    await_waiters(&real, &[lock, "pool"]);
    assert_eq!(real.json(&["why", lock])["deadlock"], Value::Null);
    let _last = busy.lock(lock).begin();
    eventually("a deadlock", || real.json(&["why", lock])["deadlock"][1]["label"] == "one");
}

#[tokio::test(flavor = "multi_thread")]
async fn candidates_show_their_labels_values_and_silence() {
    let real = Real::start();
    let _leader = session(&real, "leader").await.lock("k").value("first:80").await.expect("free");
    let command = real.command(&["elect", "k", "second:80", "--label", "standby", "--ttl", "8s"]);
    let mut standby = Process::spawn(command).expect("it starts");
    await_waiters(&real, &["k"]);
    let waiter = &real.json(&["get", "k"])["waiters"][0];
    assert_eq!([&waiter["label"], &waiter["value"]], ["standby", "second:80"]);
    let shown = text(&real.run(&["get", "k"]).stdout);
    assert!(shown.contains("first:80") && shown.contains("second:80"), "{shown}");
    let is_silent = || text(&real.run(&["why", "k"]).stdout).contains("has been silent");
    assert!(!is_silent());
    standby.signal(Signal::STOP).expect("it runs");
    std::thread::sleep(Duration::from_secs(3));
    eventually("the silence shows", is_silent);
}

#[test]
fn nested_commands_of_this_host_need_no_common_label() {
    let real = Real::start();
    let go = real.0.path().join("go");
    let _scripts = [["a", "b"], ["b", "a"]].map(|[outer, inner]| {
        let mut command = real.0.command_line().expect("built");
        let program = command.get_program().to_owned();
        let script = format!("until [ -e $1 ]; do sleep 0.05; done; $0 lock {inner} -- true");
        command.args(["lock", outer, "--", "sh", "-c", &script]).arg(program).arg(&go);
        let process = Process::spawn(command).expect("it starts");
        eventually("it holds", || real.json(&["get", outer])["holders_total"] == 1);
        process
    });
    std::fs::write(go, "").expect("writable");
    eventually("a cycle", || real.json(&["why", "a"])["deadlock"][1]["key"] == "b");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_resized_semaphore_is_explained_and_still_refuses_a_lower_capacity() {
    let real = Real::start();
    let worker = session(&real, "worker").await;
    let _permit = worker.lock("pool").permits(1, 3).await.expect("free");
    assert!(!text(&real.run(&["why", "pool"]).stdout).contains("set-limit"));
    real.json(&["set-limit", "pool", "5"]);
    let said = text(&real.run(&["why", "pool"]).stdout);
    assert!(said.contains("to 5 with set-limit, also for programs that state 3."), "{said}");
    for (stated, is_refused) in [("1", true), ("3", false), ("4", true), ("5", false), ("9", false)]
    {
        let output = real.run(&["lock", "pool", "--permits", "1", "--of", stated, "--", "true"]);
        assert_eq!(text(&output.stderr).contains("limit_mismatch"), is_refused, "{stated}");
        assert_eq!(output.status.success(), !is_refused, "{output:?}");
    }
}

#[test]
fn forcing_a_minimum_hold_whose_work_has_ended_names_the_option_that_frees_it() {
    let real = Real::start();
    real.run(&["lock", "job", "--min-hold", "10m", "--ttl", "5s", "--", "false"]);
    let output = real.run(&["force-release", "job", "--reason", "rerun"]);
    assert!(text(&output.stdout).contains("add --now"), "{output:?}");
}
