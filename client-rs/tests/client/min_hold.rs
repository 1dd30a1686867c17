//! `LockRequest::min_hold` against a real cluster.

use std::time::Duration;

use leasehold::ErrorKind;
use leasehold::keys::EndReason;
use leasehold_harness::clock::Deadline;
use leasehold_harness::cluster::{Cluster, Spec};

const TIME: Duration = Duration::from_secs(3);

#[tokio::test]
async fn a_key_stays_taken_for_its_time_and_a_longer_hold_is_released() {
    let cluster = Cluster::start(Spec { nodes: 1, ..Spec::default() }).expect("a cluster");
    let (job, other) = (cluster.client().await, cluster.client().await);
    let (session, next) = (job.session(TIME).expect("valid"), other.session(TIME).expect("valid"));
    let long = next.lock("long").min_hold(TIME).await.expect("free");
    let earliest = Deadline::after(TIME);
    session.lock("released").min_hold(TIME).await.expect("free").release().await.expect("held");
    let _closed = session.lock("closed").min_hold(TIME).await.expect("free");
    job.close().await.expect("confirmed");
    let free_after = async |key| {
        drop(next.lock(key).patient().await.expect("it expires"));
        assert!(earliest.passed(), "{key} was free too early");
    };
    tokio::join!(free_after("released"), free_after("closed"));
    tokio::time::sleep(TIME / 3).await;
    long.release().await.expect("it was renewed");
    let end = other.get("long").await.expect("readable").info.last_end;
    assert_eq!(end.expect("it has ended").reason, EndReason::Released);
    let refused = next.lock("k").min_hold(TIME / 10).await.expect_err("too short");
    assert_eq!(refused.kind(), ErrorKind::InvalidInput);
}
