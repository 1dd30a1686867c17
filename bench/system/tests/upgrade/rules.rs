//! The rules of 0.7.0 start only when every member knows them, and all nodes agree throughout. If the
//! last release knows them, they hold during an upgrade and a rollback.

use std::time::Duration;

use leasehold::{ErrorKind, Session};
use leasehold_harness::bare::{calm, scaled, until};
use leasehold_harness::cluster::{PATIENCE, Spec};
use leasehold_harness::command::{Printed as _, Run as _};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::json;

use crate::rig::Rig;
use crate::version::Version;

/// Under the old rules, only a time limit ends a deadlock.
const SHORT_WAIT: Duration = Duration::from_millis(200);

/// Tries five transfers between six accounts. Returns how many have timed out.
async fn settle(session: &Session, seed: u64, wait: Duration) -> u32 {
    let (mut rng, mut timeouts) = (StdRng::seed_from_u64(seed), 0);
    for _ in 0..5 {
        let from = rng.random_range(0..6);
        let keys = [from, (from + rng.random_range(1..6)) % 6].map(|it| format!("account/{it}"));
        let locked = if seed.is_multiple_of(2) {
            session.lock_all(keys).wait(wait).await.map(drop)
        } else {
            session.lock_each(keys).wait(wait).await.map(drop)
        };
        timeouts += u32::from(locked.is_err());
    }
    timeouts
}

fn assert_same_state(rig: &Rig) {
    until("all nodes are at one revision", || {
        let all = [1, 2, 3].map(|node| rig.status(node));
        let are_level = all.iter().all(|it| it.applied_revision == all[0].applied_revision);
        assert!(!are_level || all.iter().all(|it| it.digest == all[0].digest), "{all:?}");
        are_level
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn the_rules_are_those_that_every_member_knows() {
    if Version::Old.has_level_2() {
        level_2_outlasts_an_upgrade_and_a_rollback().await;
    } else {
        a_deadlock_ends_with_the_last_old_node_which_then_stays_out().await;
    }
}

async fn level_2_outlasts_an_upgrade_and_a_rollback() {
    let mut rig = Rig::start(Version::Old, calm());
    let client = rig.cluster.client().await;
    let [one, other] = [(); 2].map(|()| client.session(10 * PATIENCE).expect("a valid TTL"));
    let first = one.lock("a").await.expect("free");
    let both = other.lock_all(["a", "b"]).begin();
    while client.get("b").await.expect("readable").info.waiters_total == 0 {}
    let mut capacity = 2;
    enlarge_pool(&mut rig, &mut capacity);

    for version in [Version::New, Version::Old] {
        for node in 1..=3 {
            rig.replace(node, version);
            rig.make_leader(node);
            drop(one.lock("b").wait(PATIENCE).await.expect("the waiter has not reserved it"));
            enlarge_pool(&mut rig, &mut capacity);
            for round in 0..scaled(5, 100) {
                let timeouts = tokio::join!(
                    settle(&one, 2 * round, PATIENCE),
                    settle(&other, 2 * round + 1, PATIENCE)
                );
                assert_eq!(timeouts, (0, 0));
                assert_same_state(&rig);
            }
        }
    }
    drop(first);
    drop(both.await.expect("its turn"));
    rig.assert_no_panic();
}

/// Adds a permit to an idle semaphore. It must have kept its capacity, although its worker still
/// states the first one.
fn enlarge_pool(rig: &mut Rig, capacity: &mut u32) {
    let mut worker = rig.pipe(Version::Old);
    worker.done(json!({ "op": "acquire", "key": "pool", "permits": 1, "limit": 2 }));
    assert_eq!(worker.done(json!({ "op": "get", "key": "pool" }))["limit"], *capacity);
    *capacity += 1;
    worker.done(json!({ "op": "set_limit", "key": "pool", "limit": *capacity }));
    worker.done(json!({ "op": "release", "key": "pool" }));
}

async fn a_deadlock_ends_with_the_last_old_node_which_then_stays_out() {
    let mut rig = Rig::start(Version::Old, calm());
    rig.keeps_old_rules = false;
    let client = rig.cluster.client().await;
    let [one, other] = [(); 2].map(|()| client.session(10 * PATIENCE).expect("a valid TTL"));
    let first = one.lock("a").await.expect("free");
    let both = other.lock_all(["a", "b"]).begin();
    while client.get("b").await.expect("readable").info.waiters_total == 0 {}

    for (node, leader, wait) in [(1, 1, SHORT_WAIT), (2, 3, SHORT_WAIT), (3, 3, PATIENCE)] {
        let stuck = one.lock("b").wait(SHORT_WAIT).await.expect_err("the old rules");
        assert_eq!(stuck.kind(), ErrorKind::TimedOut);
        rig.replace(node, Version::New);
        rig.make_leader(leader);
        for round in 0..scaled(10, 200) {
            let timeouts =
                tokio::join!(settle(&one, 2 * round, wait), settle(&other, 2 * round + 1, wait));
            assert!(wait == SHORT_WAIT || timeouts == (0, 0));
            assert_same_state(&rig);
        }
    }
    drop((one.lock("b").wait(PATIENCE).await.expect("the new rules"), first));
    drop(both.await.expect("its turn"));

    let _permit = one.lock("pool").permits(1, 2).await.expect("free");
    rig.command_line(Version::Old).args(["set-limit", "pool", "3"]).succeeds();
    let node = rig.start_joining(Version::Old);
    let add = format!("member add {node} --peer {}", rig.cluster.addresses(node).peer);
    let refusal = rig.command_line(Version::New).args(add.split(' ')).output().expect("it starts");
    assert!(refusal.stderr().contains("before 0.7.0"), "{refusal:?}");
    rig.assert_no_panic();
}

#[tokio::test(flavor = "multi_thread")]
async fn four_shards_go_to_this_version_and_back_while_requests_for_several_keys_wait() {
    let mut rig = Rig::start(Version::Old, Spec { shards: 4, ..calm() });
    let client = rig.cluster.client().await;
    let [one, other] = [(); 2].map(|()| client.session(10 * PATIENCE).expect("a valid TTL"));
    let mut waits = Vec::new();
    for tag in 0..16 {
        let keys = ["a", "b"].map(|name| format!("{{{tag}}}/{name}"));
        let held = one.lock(&*keys[0]).await.expect("free");
        waits.push((held, other.lock_all(keys).begin()));
    }
    for node in 1..=3 {
        rig.replace(node, Version::New);
    }
    // Every leader has asked its members by then.
    tokio::time::sleep(Duration::from_secs(3)).await;
    let oldest = if Version::Old.has_level_2() { "0.7.0" } else { "0.6.0" };
    let status = rig.command_line(Version::New).arg("status").output().expect("it starts");
    assert!(status.text().contains(&format!("can roll back to {oldest}")), "{status:?}");
    for node in 1..=3 {
        rig.replace(node, Version::Old);
    }
    for (held, both) in waits {
        held.release().await.expect("still held");
        drop(both.await.expect("its turn"));
    }
    rig.assert_no_panic();
}
