//! Listings show a caller's own label.

use leasehold_grpc::{AcquireRequest, CampaignRequest};
use leasehold_harness::command::Printed as _;
use tonic::Code;

use crate::rig::{Rig, eventually, lock, millis, refusal};
use crate::starvation::tenant;

fn lock_as(label: &str, key: &str) -> AcquireRequest {
    AcquireRequest { label: label.into(), ..lock(key) }
}

// The worker answers the gateway's pings while the test's thread waits for commands.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn listings_name_holders_waiters_and_leaders() {
    let rig = Rig::start(&[]);
    let caller = &rig.caller;
    let grant = caller.acquire(lock_as("checkout-7", "k")).await.expect("free");
    let waiter = caller.queue(lock_as("checkout-8", "k"), 1).await;
    let listings: [&[&str]; 5] =
        [&["why", "k"], &["get", "k"], &["sessions"], &["ls"], &["top", "--by", "waiters"]];
    for (index, arguments) in listings.into_iter().enumerate() {
        let shown = rig.cluster.cli(arguments).text();
        assert!(shown.contains("checkout-7"), "{shown}");
        assert!(index > 2 || shown.contains("checkout-8"), "{shown}");
    }
    caller.release(&grant.handle).await.expect("held");
    waiter.await.unwrap().expect("granted");

    let (name, label, ttl) = ("e".into(), "scheduler-2".into(), millis(600_000));
    let campaign = CampaignRequest { name, ttl, label, ..CampaignRequest::default() };
    caller.locks().campaign(campaign).await.expect("vacant");
    caller.acquire(lock("plain")).await.expect("free");
    for (key, label) in [("k", "checkout-8"), ("e", "scheduler-2"), ("plain", "leasehold-grpc@")] {
        let shown = caller.get(key).await.expect("readable");
        assert!(shown.holders[0].label.starts_with(label), "{shown:?}");
    }
    let long = caller.acquire(lock_as(&"x".repeat(129), "free")).await;
    assert_eq!(refusal(long).0, Code::InvalidArgument);
}

#[tokio::test]
#[ignore = "slow"]
async fn slow_a_quota_gives_no_caller_the_label_of_another() {
    let (rig, red) = tenant("sessions = 1");
    let grant = red.acquire(lock_as("first", "busy")).await.expect("free");
    let _waiter = red.queue(lock_as("first", "busy"), 1).await;
    let _second = red.queue(lock_as("blue/second", "k"), 0).await;
    let refusals = || rig.cluster.metric(1, "leasehold_tenant_over_quota_total", "red").unwrap();
    eventually("its session is refused again", async || refusals() > 1.0).await;
    red.release(&grant.handle).await.expect("held");
    red.until("k", |key| key.holder_count == 1).await;
    assert_eq!(red.get("k").await.unwrap().holders[0].label, "red/blue/second");
}

// Go's `Lock` makes this call, whose grant has a lease of its own.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_switch_over_to_a_callers_label_is_confirmed() {
    let rig = Rig::start(&[]);
    let caller = &rig.caller;
    let grant = caller.acquire(lock_as("a", "k")).await.expect("free");
    let _other = caller.queue(lock_as("c", "k"), 1).await;
    let successor = caller.queue(lock_as("b", "k"), 2).await;
    let mut request = rig.cluster.command_line().expect("built");
    request.args(["request-release", "k", "--to=b", "--reason=deploy", "--wait"]);
    let request = tokio::task::spawn_blocking(move || request.output().expect("it runs"));
    let is_asked = async || rig.cluster.cli(&["get", "k", "--json"]).text().contains("deploy");
    eventually("the holder is asked", is_asked).await;
    caller.release(&grant.handle).await.expect("held");
    successor.await.unwrap().expect("granted");
    let output = request.await.unwrap();
    assert!(output.status.success(), "{output:?}");
}
