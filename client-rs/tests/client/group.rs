//! Partition groups against a real cluster.

use std::time::Duration;

use leasehold::group::{Partition, Worker};
use leasehold_harness::cluster::{Cluster, Spec};

use crate::eventually;

fn cluster() -> Cluster {
    Cluster::start(Spec { nodes: 1, shards: 4, ..Spec::default() }).expect("a cluster")
}

async fn next(worker: &mut Worker) -> Partition {
    let next = tokio::time::timeout(Duration::from_secs(20), worker.next()).await;
    next.expect("one comes").expect("it is a member").expect("no error")
}

#[tokio::test]
async fn a_join_moves_one_partition_after_its_work_has_ended() {
    let cluster = cluster();
    let client = cluster.client().await;
    let mut first = client.group("g", 2).join().await.expect("joined");
    let mut owned = vec![next(&mut first).await, next(&mut first).await];
    let error = client.group("g", 3).join().await.expect_err("another size");
    assert_eq!(error.message(), "the group g has 2 partitions, but this worker states 3");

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
