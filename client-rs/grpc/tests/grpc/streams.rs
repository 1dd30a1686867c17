//! Watches and elections.

use leasehold_grpc::event::{Kind, Reason};
use leasehold_grpc::watch_request::Target;
use leasehold_grpc::{
    AcquireRequest, CampaignRequest, Event, ObserveRequest, ProclaimRequest, WatchRequest,
    WatchResponse,
};
use leasehold_harness::cluster::{PATIENCE, Spec};
use tokio::task::JoinSet;
use tonic::{Code, Status, Streaming};

use crate::rig::{Caller, Rig, lock, millis, refusal};

pub(crate) fn prefix(prefix: &str) -> WatchRequest {
    WatchRequest { target: Some(Target::Prefix(prefix.into())), ..WatchRequest::default() }
}

/// Opens a watch, and reads it until it has a cursor.
pub(crate) async fn watch(
    caller: &Caller,
    request: WatchRequest,
) -> Result<(Streaming<WatchResponse>, String), Status> {
    let mut stream = caller.locks().watch(caller.signed(request)).await?.into_inner();
    loop {
        let cursor = stream.message().await?.expect("it has no end").cursor;
        if !cursor.is_empty() {
            return Ok((stream, cursor));
        }
    }
}

/// Returns the next message that fits.
async fn next<T>(stream: &mut Streaming<T>, fits: impl Fn(&T) -> bool) -> T {
    let reading = async {
        loop {
            let message = stream.message().await.expect("no error").expect("it has no end");
            if fits(&message) {
                return message;
            }
        }
    };
    tokio::time::timeout(PATIENCE, reading).await.expect("it comes")
}

async fn change(stream: &mut Streaming<WatchResponse>) -> (Event, String) {
    let mut message = next(stream, |message| !message.events.is_empty()).await;
    (message.events.remove(0), message.cursor)
}

#[tokio::test]
async fn a_watch_resumes_at_another_gateway_without_a_gap() {
    let mut rig = Rig::of(Spec { nodes: 1, shards: 4, ..Spec::default() }, &[]);
    let (_second, other) = rig.another();
    let (mut stream, _) = watch(&rig.caller, prefix("jobs/")).await.expect("a watch");
    other.acquire(lock("unwatched")).await.expect("free");
    let grant =
        other.acquire(AcquireRequest { value: "me".into(), ..lock("jobs/a") }).await.unwrap();
    let (event, cursor) = change(&mut stream).await;
    assert_eq!(
        (event.kind(), event.token, &*event.value),
        (Kind::Granted, grant.token, &b"me"[..])
    );
    rig.gateway.process.kill().expect("killed");
    other.release(&grant.handle).await.expect("held");
    let resumed = other.locks().watch(WatchRequest { cursor, ..prefix("jobs/") }).await;
    let (event, _) = change(resumed.expect("a watch").get_mut()).await;
    assert_eq!(
        (event.kind(), event.reason(), &*event.key),
        (Kind::Ended, Reason::Released, "jobs/a")
    );

    for key in 0..20 {
        other.acquire(lock(&format!("state/{key}"))).await.expect("free");
    }
    for (target, count) in
        [(Target::Key("state/7".into()), 1), (Target::Prefix("state/".into()), 20)]
    {
        let request =
            WatchRequest { target: Some(target), with_state: true, cursor: String::new() };
        let (mut stream, mut keys) = (other.locks().watch(request).await.unwrap().into_inner(), 0);
        loop {
            let message = next(&mut stream, |_| true).await;
            keys += message.state.map_or(0, |state| state.keys.len());
            if !message.cursor.is_empty() {
                break;
            }
        }
        assert_eq!(keys, count, "the state is complete with the first cursor");
    }
}

// The worker answers the gateway's pings while the test's thread waits for the node.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn streams_say_when_they_may_be_late() {
    let mut rig = Rig::start(&[]);
    let (mut stream, _) = watch(&rig.caller, prefix("")).await.expect("a watch");
    let observed = rig.caller.locks().observe(ObserveRequest { name: "e".into() }).await;
    let mut observed = observed.expect("a stream").into_inner();
    rig.cluster.kill(1).expect("killed");
    next(&mut stream, |message| message.no_quorum).await;
    next(&mut observed, |message| message.no_quorum).await;
    rig.cluster.revive(1).expect("ready");
    next(&mut stream, |message| !message.no_quorum).await;
    next(&mut observed, |message| !message.no_quorum).await;
}

fn candidate(value: &str, ttl_ms: u64) -> CampaignRequest {
    let (name, ttl, value) = ("e".into(), millis(ttl_ms), value.into());
    CampaignRequest { name, ttl, value, ..CampaignRequest::default() }
}

async fn proclaim(caller: Caller, handle: String, value: String) -> Result<(), Status> {
    caller.locks().proclaim(ProclaimRequest { handle, value: value.into() }).await.map(drop)
}

#[tokio::test]
async fn a_leader_proclaims_and_resigns_at_any_gateway() {
    let mut rig = Rig::start(&[]);
    let (_second, other) = rig.another();
    let observed = other.locks().observe(ObserveRequest { name: "e".into() }).await;
    let mut observed = observed.expect("a stream").into_inner();
    let mut sees = async |value: &str| {
        let leader = next(&mut observed, |_| true).await.leader;
        assert_eq!(leader.map_or_default(|leader| leader.value), value.as_bytes());
    };
    sees("").await;
    let leader = rig.caller.locks().campaign(candidate("a", 600_000)).await.unwrap().into_inner();
    sees("a").await;
    for (caller, value) in [(&rig.caller, "b"), (&other, "a"), (&rig.caller, "b")] {
        proclaim(caller.clone(), leader.handle.clone(), value.into()).await.expect("it leads");
        sees(value).await;
    }
    rig.gateway.process.kill().expect("killed");
    other.renew(&leader.handle).await.expect("it leads");
    let mut locks = other.locks();
    let next = tokio::spawn(async move { locks.campaign(candidate("c", 3_000)).await });
    other.until("e", |key| key.waiter_count == 1).await;
    other.release(&leader.handle).await.expect("it leads");
    assert!(next.await.unwrap().expect("elected").into_inner().token > leader.token);
    sees("c").await;
    // Its gateway lives, but does not renew it.
    sees("").await;
    let stale = proclaim(other.clone(), leader.handle, "late".into()).await;
    assert_eq!(refusal(stale), (Code::NotFound, "lease_dead".to_owned()));
}

#[tokio::test]
async fn concurrent_values_are_proclaimed_once_or_fail_and_a_lock_keeps_its_own() {
    let rig = Rig::start(&[]);
    let leader = rig.caller.locks().campaign(candidate("", 600_000)).await.unwrap().into_inner();
    let (mut stream, _) = watch(&rig.caller, prefix("e")).await.expect("a watch");
    let send = |value: &'static str| {
        let call = proclaim(rig.caller.clone(), leader.handle.clone(), value.into());
        async move { call.await.map(|()| value).map_err(|status| status.code()) }
    };
    let results = JoinSet::from_iter(["1", "2", "3", "4"].map(send)).join_all().await;
    send("last").await.expect("it leads");
    let mut seen = Vec::new();
    while seen.last().is_none_or(|value| value != "last") {
        seen.push(String::from_utf8(change(&mut stream).await.0.value).unwrap());
    }
    assert!(results.iter().any(Result::is_ok));
    for result in results {
        match result {
            Ok(value) => assert_eq!(seen.iter().filter(|it| *it == value).count(), 1, "{seen:?}"),
            Err(code) => assert_eq!(code, Code::Unavailable),
        }
    }
    let grant = rig.caller.acquire(lock("k")).await.expect("free");
    let refused = proclaim(rig.caller.clone(), grant.handle, "v".into()).await;
    assert_eq!(refusal(refused), (Code::InvalidArgument, "bad_combination".to_owned()));
}
