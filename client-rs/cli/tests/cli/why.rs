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
        text(&real.run(&["why", "{t}/a"]).stdout).contains("This is a deadlock: ")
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
