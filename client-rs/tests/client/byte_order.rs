//! Programs that take their keys in byte order finish, in whichever way they take them.

use std::time::Duration;

use futures_util::future::join_all;
use leasehold::{Client, LossCause, Session};
use leasehold_harness::bare::scaled;
use leasehold_harness::cluster::{Cluster, PATIENCE, Spec};
use leasehold_protocol::error::ErrorCode;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

async fn start() -> (Cluster, Client, [Session; 2]) {
    let cluster = Cluster::start(Spec { nodes: 1, ..Spec::default() }).expect("a cluster");
    let (one, other) = (cluster.client().await, cluster.client().await);
    let sessions = [&one, &other].map(|it| it.session(Duration::from_secs(60)).expect("valid"));
    (cluster, one, sessions)
}

/// Transfers between six accounts. Jobs with an even number lock both accounts in one step.
async fn settle(session: &Session, job: usize, transfers: usize) {
    let mut rng = StdRng::seed_from_u64(job as u64);
    for _ in 0..transfers {
        let from = rng.random_range(0..6);
        let keys = [from, (from + rng.random_range(1..6)) % 6].map(|it| format!("account/{it}"));
        if job.is_multiple_of(2) {
            drop(session.lock_all(keys).wait(PATIENCE).await.expect("no deadlock"));
        } else {
            drop(session.lock_each(keys).wait(PATIENCE).await.expect("no deadlock"));
        }
    }
}

#[tokio::test]
async fn settlement_jobs_finish_with_their_own_and_with_shared_sessions() {
    let (_cluster, _, sessions) = start().await;
    join_all((0..2).map(|job| settle(&sessions[job], job, scaled(100, 10_000)))).await;
    join_all((0..8).map(|job| settle(&sessions[job / 4], job, scaled(25, 500)))).await;
}

#[tokio::test]
async fn a_holder_passes_a_request_that_waits_for_it() {
    let (_cluster, client, [holder, other]) = start().await;
    for (waiter, in_cluster) in [(&other, 1), (&holder, 0)] {
        let first = holder.lock("a").await.expect("free");
        let both = waiter.lock_all(["b", "a"]).wait(PATIENCE).begin();
        while client.get("b").await.expect("readable").info.waiters_total != in_cluster {}
        drop((holder.lock("b").wait(PATIENCE).await.expect("no deadlock"), first));
        both.await.expect("its turn").release().await.expect("held");
    }
}

#[tokio::test]
async fn a_queued_request_steps_aside_for_a_task_of_its_session() {
    let (_cluster, _, [shared, other]) = start().await;
    let (a, b) = (other.lock("a").await.expect("free"), shared.lock("b").await.expect("free"));
    let outer = shared.lock_all(["a", "c"]).wait(PATIENCE).begin();
    drop((shared.lock("c").wait(PATIENCE / 2).await.expect("no deadlock"), b));
    drop((other.lock("b").wait(PATIENCE).await.expect("released"), a));
    drop(outer.await.expect("it has queued again"));
}

#[tokio::test]
async fn two_requests_do_not_step_aside_only_for_each_other() {
    let (_cluster, _, [shared, other]) = start().await;
    let _held = (other.lock("a").await.expect("free"), shared.lock("b").await.expect("free"));
    let _outer = [(); 2].map(|()| shared.lock_all(["a", "c"]).begin());
    drop(shared.lock("c").wait(PATIENCE).await.expect("no deadlock"));
}

#[tokio::test]
async fn a_hold_that_has_stepped_aside_still_belongs_to_its_session() {
    let (_cluster, client, [shared, other]) = start().await;
    let blocker = other.lock("a").await.expect("free");
    let _between = shared.lock("b").await.expect("free");
    let both = shared.lock_all(["a", "c"]).wait(PATIENCE).begin();
    drop(shared.lock("c").wait(PATIENCE).await.expect("no deadlock"));
    let refusal = shared.lock("a").no_wait().await.expect_err("awaited");
    assert_eq!(refusal.code(), ErrorCode::ALREADY_QUEUED);
    drop(blocker);
    let both = both.await.expect("its turn");

    let refusal = shared.lock("c").no_wait().await.expect_err("held");
    assert_eq!(refusal.code(), ErrorCode::ALREADY_HELD);
    let entry = shared.lock("c").reentrant().wait(PATIENCE).await.expect("the session holds it");
    assert_eq!(entry.token(), both.holds()[1].1);

    shared.close().await.expect("confirmed");
    assert!(client.get("a").await.expect("readable").info.holders.is_empty());
    assert_eq!(both.lost().await, LossCause::SessionClosed);
}

#[tokio::test]
async fn a_key_can_be_taken_and_entered_while_a_side_session_releases_it() {
    let (_cluster, _client, [shared, other]) = start().await;
    let _between = shared.lock("b").await.expect("free");
    for round in 0..20 {
        let blocker = other.lock("a").await.expect("its turn");
        let both = shared.lock_all(["a", "c"]).wait(PATIENCE).begin();
        shared.lock("c").await.expect("no deadlock").release().await.expect("held");
        drop(blocker);
        drop(both.await.expect("its turn"));

        let next = shared.lock("c");
        let next = if round % 2 == 0 { next.no_wait() } else { next.wait(PATIENCE) };
        let next = next.await.expect("the release comes first");
        let entry =
            shared.lock("c").reentrant().wait(PATIENCE).await.expect("the session holds it");
        assert_eq!(entry.token(), next.token());
    }
}

#[tokio::test]
async fn a_request_that_waits_for_its_first_key_wants_the_later_ones_too() {
    let (_cluster, _client, [shared, _]) = start().await;
    let _first = shared.lock("a").await.expect("free");
    let later = shared.lock("c").await.expect("free");
    let _both = shared.lock_all(["a", "c"]).begin();
    tokio::time::timeout(PATIENCE, later.wanted()).await.expect("in time").expect("held");
}

#[tokio::test]
async fn a_single_try_waits_for_no_release_if_a_later_key_refuses_it() {
    let (_cluster, _client, [shared, _]) = start().await;
    let first = shared.lock("a").lock_delay(Duration::from_secs(60)).await.expect("free");
    let _later = shared.lock("c").await.expect("free");
    first.abandon();
    let refusal = shared.lock_all(["a", "c"]).no_wait().await.expect_err("held");
    assert_eq!(refusal.code(), ErrorCode::ALREADY_HELD);
}
