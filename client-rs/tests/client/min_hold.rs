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

#[tokio::test]
async fn it_may_exceed_the_longest_ttl_but_its_holder_relies_on_the_sessions_ttl() {
    let spec = Spec { nodes: 1, ..Spec::default() }.flag("ttl-max-s", 30);
    let cluster = Cluster::start(spec).expect("a cluster");
    let (client, long) = (cluster.client().await, Duration::from_secs(300));
    let session = client.session(5 * TIME).expect("valid");
    let refused = session.lock("k").with_own_ttl(long).await.expect_err("no minimum hold");
    assert_eq!(refused.kind(), ErrorKind::InvalidInput);
    let guard = session.lock("library").min_hold(long).await.expect("free");
    guard.renew().await.expect("held");
    assert!(guard.remaining() <= 5 * TIME, "a quarantine would not cover it");
    guard.release().await.expect("held");
    let job =
        ["lock", "shell", "--try", "--min-hold", "5m", "--", "sh", "-c", "sleep 0.3; echo ran"];
    assert_eq!([(); 2].map(|()| cluster.cli(&job).stdout), [&b"ran\n"[..], b""]);
    for key in ["library", "shell"] {
        let holders = client.get(key).await.expect("readable").info.holders;
        assert!(holders[0].remaining_ms > Some(240_000), "{holders:?}");
    }
}
