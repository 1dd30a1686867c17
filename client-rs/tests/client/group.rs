//! Partition groups against a real cluster.

use std::time::Duration;

use leasehold::error::ErrorCode;
use leasehold::group::{Partition, Worker};
use leasehold::{Client, Error};
use leasehold_harness::cluster::{Cluster, Spec};
use tokio::time::{Instant, timeout};

use crate::eventually;

fn cluster() -> Cluster {
    Cluster::start(Spec { nodes: 1, shards: 4, ..Spec::default() }).expect("a cluster")
}

async fn next(worker: &mut Worker) -> Partition {
    let next = timeout(Duration::from_secs(20), worker.next()).await;
    next.expect("one comes").expect("it is a member").expect("no error")
}

#[tokio::test]
async fn a_join_moves_one_partition_after_its_work_has_ended() {
    let cluster = cluster();
    let client = cluster.client().await;
    let mut first = client.group("g", 2).join().await.expect("joined");
    let mut owned = vec![next(&mut first).await, next(&mut first).await];
    let error = client.group("g", 3).join().await.expect_err("another size");
    assert_eq!(
        error.message(),
        "the group g has 2 partitions, but this worker states 3; only workers with independent partitions can add some"
    );

    let mut second = client.group("g", 2).join().await.expect("joined");
    eventually("one must stop", async || owned.iter().any(Partition::is_stopping)).await;
    owned.sort_by_key(Partition::is_stopping);
    let (moving, staying) = (owned.pop().expect("two"), owned.pop().expect("two"));
    let holders = client.get(moving.key()).await.expect("readable").info.holders;
    assert_eq!(holders[0].token, moving.token(), "it is kept for the last checkpoint");
    let (number, token) = (moving.number(), moving.token());
    drop(moving);
    let moved = next(&mut second).await;
    assert!(moved.number() == number && moved.token() > token);
    assert!(!staying.is_stopping());

    let mut third = client.group("g", 2).join().await.expect("it stands by");
    eventually("it waits", async || client.group_status("g").await.unwrap().standbys == 1).await;
    let leaving = tokio::spawn(first.leave());
    staying.stopping().await;
    let number = staying.number();
    drop(staying);
    leaving.await.expect("no panic").expect("it has left");
    assert_eq!(next(&mut third).await.number(), number);
    assert!(!moved.is_stopping());
}

#[tokio::test]
async fn a_partition_moves_when_its_grace_is_over_and_not_while_it_is_promised() {
    let cluster = cluster();
    let (client, grace) = (cluster.client().await, Duration::from_millis(300));
    let mut worker = client.group("g", 1).grace(grace).join().await.expect("joined");
    let stubborn = next(&mut worker).await;
    assert!(stubborn.remaining() <= grace);
    // Any client may ask for the lock of a partition.
    let session = client.session(Duration::from_secs(15)).expect("valid");
    let repair = session.lock(stubborn.key()).await.expect("the worker gives way");
    assert_eq!(stubborn.remaining(), Duration::ZERO);
    let token = repair.token();
    drop(repair);
    assert!(next(&mut worker).await.token() > token);
}

#[tokio::test]
async fn settings_out_of_range_are_named() {
    let cluster = cluster();
    let client = cluster.client().await;
    for (group, text) in [
        (client.group("g", 0), "0 partitions"),
        (client.group("g", 1025), "1025 partitions"),
        (client.group("", 1), "empty"),
        (client.group("g", 1).grace(Duration::ZERO), "grace of 0 ms"),
        (client.group("g", 1).ttl(Duration::ZERO), "TTL of 0 ms"),
        (client.group("g", 1).lock_delay(Duration::from_secs(61)), "lock-delay"),
    ] {
        let error = group.join().await.expect_err(text);
        assert!(error.message().contains(text), "{error}");
    }
}

/// Frees the first hold of a key at once.
async fn force(client: &Client, key: &str) {
    let token = client.get(key).await.expect("readable").info.holders[0].token;
    client.admin().force_release(key, token, "a test").immediately().await.expect("forced");
}

#[tokio::test]
async fn the_count_is_pinned_until_the_last_partition_is_released() {
    let cluster = cluster();
    let client = cluster.client().await;
    for (name, has_standby) in [("alone", false), ("standby", true)] {
        let group = client.group(name, 1).grace(Duration::from_mins(1));
        let mut worker = group.clone().join().await.expect("joined");
        let draining = next(&mut worker).await;
        let standby = if has_standby { Some(group.join().await.expect("joined")) } else { None };
        let standbys = async || client.group_status(name).await.unwrap().standbys;
        eventually("it waits", async || standbys().await == u32::from(has_standby)).await;
        let leaving = tokio::spawn(worker.leave());
        draining.stopping().await;
        if let Some(standby) = standby {
            standby.leave().await.expect("it has left");
        }
        let owners = async || client.group_status(name).await.unwrap().owners;
        eventually("it is no member", async || !owners().await[0].is_member).await;
        let error = client.group(name, 2).join().await.expect_err(name);
        assert_eq!(error.code(), ErrorCode::LIMIT_MISMATCH);
        drop(draining);
        leaving.await.expect("no panic").expect("it has left");
        drop(next(&mut client.group(name, 2).join().await.expect("it is free")).await);
    }
}

#[tokio::test]
async fn another_count_waits_for_the_holds_that_outlast_a_permit() {
    let cluster = cluster();
    let client = cluster.client().await;
    // With this TTL, the worker does not notice in time that its permit is gone.
    let group = client.group("g", 1).ttl(Duration::from_mins(10));
    let mut old = group.join().await.expect("joined");
    let partition = next(&mut old).await;
    force(&client, "g/{group}/size").await;
    let mut new = client.group("g", 4).join().await.expect("nothing pins the count");
    let early = timeout(Duration::from_millis(500), new.next()).await;
    assert!(early.is_err(), "two counts work side by side");
    drop((old, partition));
    drop(next(&mut new).await);
}

#[tokio::test]
#[ignore = "slow"]
async fn slow_another_count_waits_for_the_lock_delays_of_a_dead_worker() {
    let cluster = cluster();
    let (client, key, time) = (cluster.client().await, "g/{group}/7", Duration::from_secs(2));
    let session = client.session(Duration::from_secs(15)).expect("valid");
    let _unrenewed = session.lock(key).lock_delay(time).detach(time).await.expect("free");
    let info = async || client.get(key).await.expect("readable").info;
    eventually("it expires", async || info().await.holders.is_empty()).await;
    drop(next(&mut client.group("g", 2).join().await.expect("joined")).await);
    assert_eq!(info().await.delays_total, 0);
}

#[tokio::test]
#[ignore = "slow"]
async fn slow_a_worker_outlasts_each_of_its_locks_being_forced_free() {
    let cluster = cluster();
    let client = cluster.client().await;
    let mut worker = client.group("g", 1).ttl(Duration::from_secs(3)).join().await.expect("joined");
    let mut partition = next(&mut worker).await;
    for key in ["0", "size", "worker-"] {
        let page = client.list(format!("g/{{group}}/{key}")).await.expect("readable");
        let info = &page.keys[0].info;
        let forcing = client.admin().force_release(&*info.key, info.holders[0].token, "a test");
        forcing.await.expect("forced");
        partition.stopping().await;
        drop(partition);
        partition = next(&mut worker).await;
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn slow_failing_work_is_restarted_after_growing_pauses() {
    let cluster = cluster();
    let (client, mut starts, mut failures) = (cluster.client().await, Vec::new(), Vec::new());
    let work = |partition: Partition| {
        starts.push(partition.number());
        async move {
            if partition.number() == 1 {
                return Err(Error::new(ErrorCode::INTERNAL, "a bad record"));
            }
            partition.stopping().await;
            Ok(())
        }
    };
    let on_error = |number, error| {
        assert_eq!(number, 1);
        failures.push(Instant::now());
        if failures.len() < 4 { Ok(()) } else { Err(error) }
    };
    let result = client.group("g", 2).run_restarting(std::future::pending(), work, on_error).await;
    assert_eq!(result.expect_err("it gives up").message(), "a bad record");
    starts.sort_unstable();
    assert_eq!(starts, [0, 1, 1, 1, 1]);
    assert!(failures[3] - failures[0] > Duration::from_secs(6), "pauses of 1, 2 and 4 s");
    assert!(client.list("g/").await.expect("readable").keys.is_empty());
}

#[tokio::test]
#[ignore = "slow"]
async fn a_stuck_worker_loses_its_partitions_and_joins_again_when_its_work_has_ended() {
    let cluster = cluster();
    let group = cluster.client().await.group("g", 2).ttl(Duration::from_secs(3));
    let watched = group.clone().progress_timeout(Duration::from_millis(100));
    let mut worker = watched.join().await.expect("joined");
    let stuck = [next(&mut worker).await, next(&mut worker).await];
    stuck[0].monitor().ended().await;
    assert!(timeout(Duration::from_secs(2), worker.next()).await.is_err(), "it takes no partition");
    let mut other = group.join().await.expect("joined");
    let taken = [next(&mut other).await, next(&mut other).await];
    drop(stuck);
    eventually("it gets its share", async || taken.iter().any(Partition::is_stopping)).await;
}

#[tokio::test]
async fn a_patient_worker_reports_a_refusal_as_its_last_item() {
    let cluster = cluster();
    let client = cluster.client().await;
    let _first = client.group("g", 2).join().await.expect("joined");
    let mut worker = client.group("g", 3).patient().join().await.expect("it asks nobody");
    let error = worker.next().await.expect("an item").expect_err("another size");
    assert_eq!(
        error.message(),
        "the group g has 2 partitions, but this worker states 3; only workers with independent partitions can add some"
    );
}

#[tokio::test]
async fn a_partition_is_kept_for_work_that_has_dropped_it() {
    let cluster = cluster();
    let client = cluster.client().await;
    let (sender, mut seen) = tokio::sync::mpsc::unbounded_channel();
    let consume = |key: String, token| {
        let (client, sender) = (client.clone(), sender.clone());
        async move {
            tokio::time::sleep(Duration::from_millis(200)).await;
            let holders = client.get(key).await?.info.holders;
            sender.send(holders.first().is_some_and(|it| it.token == token)).unwrap();
            Ok::<(), Error>(())
        }
    };
    let stop = async {
        let first = timeout(Duration::from_secs(20), seen.recv()).await;
        assert_eq!(first.expect("the work runs to its end"), Some(true));
    };
    let group = client.group("g", 1);
    group.run_until(stop, |it| consume(it.key().to_owned(), it.token())).await.expect("it left");
}

#[tokio::test]
#[ignore = "slow"]
async fn a_worker_whose_work_keeps_failing_steps_back_behind_a_standby() {
    let cluster = cluster();
    let client = cluster.client().await;
    let mut failing = client.group("g", 1).join().await.expect("joined");
    let mut partition = next(&mut failing).await;
    let mut standby = client.group("g", 1).join().await.expect("it stands by");
    for _ in 0..2 {
        partition.restart();
        partition = next(&mut failing).await;
    }
    partition.restart();
    let taken = next(&mut standby).await;
    eventually("it waits", async || client.group_status("g").await.unwrap().standbys == 1).await;
    drop((standby, taken));
    drop(next(&mut failing).await);
}
