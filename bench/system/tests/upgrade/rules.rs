//! Nodes of both versions apply the same rules, and so agree throughout an upgrade and a rollback.

use std::time::Duration;

use leasehold::Session;
use leasehold_harness::bare::{calm, scaled, until};
use leasehold_harness::cluster::{PATIENCE, Spec};
use leasehold_harness::command::Printed as _;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::json;

use crate::rig::Rig;
use crate::version::Version;

/// Tries five transfers between six accounts. Returns how many have timed out.
async fn settle(session: &Session, seed: u64) -> u32 {
    let (mut rng, mut timeouts) = (StdRng::seed_from_u64(seed), 0);
    for _ in 0..5 {
        let from = rng.random_range(0..6);
        let keys = [from, (from + rng.random_range(1..6)) % 6].map(|it| format!("account/{it}"));
        let locked = if seed.is_multiple_of(2) {
            session.lock_all(keys).wait(PATIENCE).await.map(drop)
        } else {
            session.lock_each(keys).wait(PATIENCE).await.map(drop)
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
                let timeouts = tokio::join!(settle(&one, 2 * round), settle(&other, 2 * round + 1));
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
    let status = rig.command_line(Version::New).arg("status").output().expect("it starts");
    assert!(status.text().contains("can roll back to"), "{status:?}");
    for node in 1..=3 {
        rig.replace(node, Version::Old);
    }
    for (held, both) in waits {
        held.release().await.expect("still held");
        drop(both.await.expect("its turn"));
    }
    rig.assert_no_panic();
}
