//! Grants, their order and their ends.

use std::time::Duration;

use hyper_util::client::legacy::Client;
use hyper_util::rt::TokioExecutor;
use leasehold::keys::EndReason;
use leasehold_grpc::locks_client::LocksClient;
use leasehold_grpc::{AcquireRequest, ListRequest, Mode};
use leasehold_harness::cluster::{PATIENCE, Spec};
use leasehold_harness::proxy::{Rules, Way};
use rustix::process::Signal;
use tokio::time::timeout;
use tonic::Code;

use crate::rig::{Rig, duration, eventually, lock, millis, refusal, trailer, try_lock};

const ID: &str = "7b0e7a52-6c1d-4a0c-9d0e-3f6c8f0a1b2c";

#[tokio::test]
async fn a_lock_outlives_its_gateway_while_it_is_renewed_at_another() {
    let mut rig = Rig::start(&[]);
    let (_second, other) = rig.another();
    other.get("k").await.expect("connected");
    let grant =
        rig.caller.acquire(AcquireRequest { ttl: millis(3_000), ..lock("k") }).await.unwrap();
    // Nine tenths of the TTL less its margin.
    assert_eq!(duration(grant.valid_for), Duration::from_millis(2_682));
    rig.gateway.process.kill().expect("killed");
    for _ in 0..20 {
        assert_eq!(other.renew(&grant.handle).await.expect("held"), Duration::from_millis(2_682));
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    assert_eq!(other.get("k").await.unwrap().holders[0].token, grant.token);
    other.release(&grant.handle).await.expect("held");
    assert!(other.acquire(try_lock("k")).await.expect("free").token > grant.token);
}

#[tokio::test]
async fn the_gateway_renews_nothing_by_itself() {
    let rig = Rig::start(&[]);
    let dead =
        rig.caller.acquire(AcquireRequest { ttl: millis(1_000), ..lock("k") }).await.unwrap();
    let next = rig.caller.acquire(AcquireRequest { wait: millis(20_000), ..lock("k") }).await;
    let next = next.expect("the first expires");
    let end = rig.cluster.client().await.get("k").await.unwrap().info.last_end.expect("ended");
    assert_eq!((end.token.0, end.reason), (dead.token, EndReason::LeaseExpired));
    let stale = (Code::NotFound, "lease_dead".to_owned());
    assert_eq!(refusal(rig.caller.renew(&dead.handle).await), stale);
    assert_eq!(refusal(rig.caller.release(&dead.handle).await), stale);
    rig.caller.renew(&next.handle).await.expect("not disturbed");
}

#[tokio::test]
async fn calls_of_one_gateway_and_native_clients_share_one_queue() {
    let Rig { caller, cluster, gateway: _gateway } = Rig::start(&[]);
    let first = caller.acquire(lock("k")).await.expect("free");
    let second = caller.queue(lock("k"), 1).await;
    let third = caller.queue(lock("k"), 2).await;
    let session = cluster.client().await.session(PATIENCE).unwrap();
    let native = session.lock("k").begin();
    caller.until("k", |key| key.waiter_count == 3).await;
    let last = caller.queue(lock("k"), 4).await;
    let held = caller.acquire(try_lock("k")).await.expect_err("held");
    assert_eq!((held.code(), trailer(&held, "leasehold-applied")), (Code::Aborted, "no"));
    caller.release(&first.handle).await.expect("held");
    for (call, before) in [second, third].into_iter().zip(first.token..) {
        let grant = call.await.unwrap().expect("granted");
        assert_eq!(grant.token, before + 1);
        caller.release(&grant.handle).await.expect("held");
    }
    assert_eq!(native.await.expect("granted").token().0, first.token + 3);
    assert_eq!(last.await.unwrap().expect("granted").token, first.token + 4);
}

#[tokio::test]
async fn a_call_that_gives_up_leaves_the_queue_and_keeps_no_lock() {
    let rig = Rig::start(&[]);
    let caller = &rig.caller;
    let holder = caller.acquire(lock("k")).await.expect("free");
    for call in [caller.queue(lock("k"), 1).await, caller.queue(lock("k"), 2).await] {
        call.abort();
    }
    caller.until("k", |key| key.waiter_count == 0).await;
    let limited = caller.acquire(AcquireRequest { wait: millis(50), ..lock("k") }).await;
    assert_eq!(refusal(limited), (Code::Aborted, "timed_out".to_owned()));
    // Like a paused caller, this client does not cancel the call at its deadline.
    let plain = Client::builder(TokioExecutor::new()).http2_only(true).build_http();
    let origin = format!("http://{}", rig.gateway.address).parse().unwrap();
    let mut late = caller.signed(lock("k"));
    late.set_timeout(Duration::from_millis(50));
    let late = timeout(PATIENCE, LocksClient::with_origin(plain, origin).acquire(late)).await;
    assert_eq!(refusal(late.expect("it ends")), (Code::DeadlineExceeded, "deadline".to_owned()));
    caller.until("k", |key| key.waiter_count == 0).await;
    caller.release(&holder.handle).await.expect("held");
    caller.acquire(try_lock("k")).await.expect("free");
}

#[tokio::test]
async fn a_lock_whose_grant_is_lost_is_given_back_when_its_call_is_cancelled() {
    let rig = Rig::of(Spec { nodes: 1, proxied_clients: true, ..Spec::default() }, &[]);
    let (caller, proxy) = (&rig.caller, rig.cluster.links().client(1).expect("a proxy"));
    let shared = AcquireRequest { mode: Mode::Shared.into(), ..lock("k") };
    let holder = caller.acquire(lock("k")).await.expect("free");
    let calls = [caller.queue(shared.clone(), 1).await, caller.queue(shared, 2).await];
    // The grants are lost, and so are the first cancels.
    proxy.set(Rules { to_client: Way::Drop, ..Rules::default() });
    let releaser = caller.clone();
    let release = tokio::spawn(async move { releaser.release(&holder.handle).await });
    eventually("grants", async || {
        rig.cluster.metric(1, "leasehold_grants_total", "").unwrap() > 2.0
    })
    .await;
    release.abort();
    proxy.set(Rules { refuse: true, ..proxy.rules() });
    proxy.reset_all();
    calls.iter().for_each(tokio::task::JoinHandle::abort);
    tokio::time::sleep(Duration::from_millis(200)).await;
    proxy.set(Rules::default());
    caller.until("k", |key| key.holder_count + key.waiter_count == 0).await;
}

#[tokio::test]
async fn a_repeated_request_gets_its_first_grant() {
    let rig = Rig::start(&[]);
    let (caller, request) = (&rig.caller, AcquireRequest { request_id: ID.into(), ..lock("k") });
    let holder = caller.acquire(lock("k")).await.expect("free");
    let (first, second) = (caller.queue(request.clone(), 1).await, caller.acquire(request.clone()));
    let (second, released) = tokio::join!(second, caller.release(&holder.handle));
    released.expect("held");
    let grant = first.await.unwrap().expect("granted");
    assert_eq!(second.expect("granted"), grant);
    assert_eq!(caller.acquire(request.clone()).await.expect("held"), grant);
    let other = caller.acquire(AcquireRequest { key: "other".into(), ..request.clone() }).await;
    assert_eq!(refusal(other).0, Code::FailedPrecondition);
    caller.release(&grant.handle).await.expect("held");
    assert_eq!(refusal(caller.acquire(request).await).0, Code::NotFound, "it asks the cluster");
}

#[tokio::test]
async fn shared_locks_and_permits_are_held_together_and_listed() {
    let rig = Rig::of(Spec { nodes: 1, shards: 4, ..Spec::default() }, &[]);
    let caller = &rig.caller;
    let shared = AcquireRequest { mode: Mode::Shared.into(), ..try_lock("a/read") };
    let (one, two) = tokio::join!(caller.acquire(shared.clone()), caller.acquire(shared));
    assert_eq!(one.expect("shared").floor, two.expect("shared").floor);
    let permits = |permits| {
        caller.acquire(AcquireRequest { mode: 2, permits, limit: 3, ..try_lock("a/slots") })
    };
    permits(2).await.expect("2 of 3");
    assert_eq!(refusal(permits(2).await).0, Code::Aborted);
    assert_eq!(permits(0).await.expect("one by default").slots, [2]);
    let list = async |after: &str| {
        let request = ListRequest { prefix: "a/".into(), after: after.into(), limit: 1 };
        caller.locks().list(request).await.expect("readable").into_inner()
    };
    let (first, second) = (list("").await, list("a/read").await);
    assert_eq!((first.more, first.keys[0].holders[1].mode()), (true, Mode::Shared));
    let slots: Vec<_> = second.keys[0].holders.iter().map(|it| it.slots.clone()).collect();
    assert_eq!((second.more, second.keys[0].limit, slots), (false, 3, vec![vec![0, 1], vec![2]]));
}

#[tokio::test]
async fn a_forced_lock_is_not_renewed() {
    let rig = Rig::start(&[]);
    let grant = rig.caller.acquire(lock("k")).await.expect("free");
    let (one, two) = tokio::join!(rig.caller.renew(&grant.handle), rig.caller.renew(&grant.handle));
    assert_eq!(one.expect("held"), two.expect("held"));
    let mut force = rig.cluster.command_line().expect("built");
    let forced = force.args(["force-release", "k", "--reason", "test", "--yes"]).output().unwrap();
    assert!(forced.status.success(), "{forced:?}");
    assert_eq!(refusal(rig.caller.renew(&grant.handle).await).0, Code::NotFound);
}

// The worker answers the gateway's pings while the test's thread waits for the node.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
#[ignore = "slow"]
async fn a_renewal_without_a_cluster_is_not_reported_as_a_loss() {
    let mut rig = Rig::start(&[]);
    let grant = rig.caller.acquire(lock("k")).await.expect("free");
    rig.cluster.kill(1).expect("killed");
    let failed = rig.caller.renew(&grant.handle).await.expect_err("no cluster");
    assert_eq!(
        (failed.code(), trailer(&failed, "leasehold-applied")),
        (Code::Unavailable, "unknown")
    );
    rig.cluster.revive(1).expect("ready");
    rig.caller.renew(&grant.handle).await.expect("still held");
}

#[tokio::test]
async fn calls_outlast_a_silent_leader() {
    let mut rig = Rig::of(Spec::default(), &[]);
    let leader = rig.cluster.wait_leader(0, PATIENCE).expect("elected");
    let caller = &rig.caller;
    let kept = caller.acquire(lock("kept")).await.expect("free");
    let passed = caller.acquire(lock("passed")).await.expect("free");
    let waiter = caller.queue(lock("passed"), 1).await;
    rig.cluster.signal(leader, Signal::STOP).expect("it runs");
    let (renewed, released) =
        tokio::join!(caller.renew(&kept.handle), caller.release(&passed.handle));
    renewed.expect("still held");
    released.expect("released");
    assert!(waiter.await.unwrap().expect("granted").token > passed.token);
    assert_eq!(caller.get("kept").await.unwrap().holders[0].token, kept.token);
}

#[tokio::test]
async fn renewals_with_short_deadlines_get_past_a_silent_leader() {
    let mut rig = Rig::of(Spec::default(), &[]);
    let leader = rig.cluster.wait_leader(0, PATIENCE).expect("elected");
    let grant = rig.caller.acquire(lock("k")).await.expect("free");
    rig.caller.with("connected").renew(&grant.handle).await.expect("held");
    rig.cluster.signal(leader, Signal::STOP).expect("it runs");
    // A new token needs a new client, which waits 100 ms for the silent node.
    for token in ["connected", "new"] {
        let caller = rig.caller.with(token);
        let renew = || timeout(Duration::from_millis(80), caller.renew(&grant.handle));
        eventually(token, async || matches!(renew().await, Ok(Ok(_)))).await;
    }
}

#[tokio::test]
async fn a_gateway_that_stops_ends_its_waits_and_no_lock() {
    let mut rig = Rig::start(&[]);
    let (_second, other) = rig.another();
    let grant = rig.caller.acquire(lock("k")).await.expect("free");
    let calls = [rig.caller.queue(lock("k"), 1).await, rig.caller.queue(lock("k"), 2).await];
    rig.gateway.process.signal(Signal::TERM).expect("it runs");
    for call in calls {
        assert_eq!(refusal(call.await.unwrap()), (Code::Unavailable, "outcome_unknown".to_owned()));
    }
    assert!(rig.gateway.process.wait(PATIENCE).expect("it ends").success());
    assert_eq!(other.get("k").await.unwrap().waiter_count, 0);
    other.renew(&grant.handle).await.expect("still held");
}
