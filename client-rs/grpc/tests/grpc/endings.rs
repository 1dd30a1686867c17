//! Withdrawn requests, delayed releases and lock-delays.

use leasehold_grpc::{AcquireRequest, CampaignRequest, ReleaseLaterRequest, WithdrawRequest};
use tokio::time::Instant;
use tonic::Code;

use crate::rig::{Caller, Rig, duration, lock, millis, refusal, try_lock};

fn with_id(key: &str) -> AcquireRequest {
    AcquireRequest { request_id: format!("{key:->16}"), ..lock(key) }
}

async fn withdraw(caller: &Caller, key: &str) {
    let request_id = with_id(key).request_id;
    caller.locks().withdraw(WithdrawRequest { request_id }).await.expect("withdrawn");
}

#[tokio::test]
async fn a_withdrawal_ends_a_request_before_during_and_after_its_wait() {
    let Rig { caller, cluster: _cluster, gateway: _gateway } = Rig::start(&[]);
    let withdrawn = (Code::Cancelled, "cancelled".to_owned());
    withdraw(&caller, "early").await;
    assert_eq!(refusal(caller.acquire(with_id("early")).await), withdrawn);

    caller.acquire(lock("waits")).await.expect("free");
    let waiting = caller.queue(with_id("waits"), 1).await;
    withdraw(&caller, "waits").await;
    assert_eq!(refusal(waiting.await.unwrap()), withdrawn);
    caller.until("waits", |key| key.waiter_count == 0).await;

    caller.acquire(with_id("granted")).await.expect("free");
    withdraw(&caller, "granted").await;
    let next = caller.acquire(try_lock("granted")).await.expect("free again");
    withdraw(&caller, "granted").await;
    assert_eq!(refusal(caller.acquire(with_id("granted")).await), withdrawn);
    caller.renew(&next.handle).await.expect("not disturbed");

    let short = caller.locks().withdraw(WithdrawRequest { request_id: "1".into() }).await;
    assert_eq!(refusal(short).0, Code::InvalidArgument);
}

#[tokio::test]
async fn a_delayed_release_keeps_the_key_for_its_time_and_has_no_lock_delay() {
    let rig = Rig::start(&[]);
    let request = AcquireRequest { lock_delay: millis(60_000), ..lock("k") };
    let handle = rig.caller.acquire(request).await.expect("free").handle;
    let (released, delay) = (Instant::now(), millis(500));
    rig.caller
        .locks()
        .release_later(ReleaseLaterRequest { handle, delay, abandon_after: None })
        .await
        .expect("held");
    rig.caller.acquire(AcquireRequest { wait: millis(30_000), ..lock("k") }).await.expect("free");
    assert!(released.elapsed() >= duration(delay));
}

#[tokio::test]
async fn a_lock_delay_follows_the_loss_of_a_lock_or_leadership() {
    let rig = Rig::start(&[]);
    let (ttl, lock_delay) = (millis(2_000), millis(60_000));
    let held = rig.caller.acquire(AcquireRequest { ttl, lock_delay, ..lock("lock") }).await;
    let campaign =
        CampaignRequest { name: "election".into(), ttl, lock_delay, ..Default::default() };
    let leads = rig.caller.locks().campaign(campaign).await.expect("elected").into_inner();
    assert_eq!((held.expect("free").lock_delay, leads.lock_delay), (lock_delay, lock_delay));
    for key in ["lock", "election"] {
        rig.caller.until(key, |key| key.holder_count == 0).await;
        assert_eq!(refusal(rig.caller.acquire(try_lock(key)).await).1, "delayed");
    }
    let long = AcquireRequest { lock_delay: millis(60_001), ..lock("other") };
    assert_eq!(refusal(rig.caller.acquire(long).await).1, "delay_out_of_range");
}
