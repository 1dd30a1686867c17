use std::time::Duration;

use leasehold::Client;
use leasehold::lock::{Acquiring, StandbyChange};
use leasehold::testing::TestNode;
use leasehold_harness::process::binary;

const LONG: Duration = Duration::from_secs(600);

async fn start() -> (TestNode, Client) {
    let node =
        TestNode::start_program(binary("leaseholdd").expect("it is built")).expect("it starts");
    let client = Client::connect(node.address()).await.expect("it answers");
    (node, client)
}

async fn stand_by(client: &Client, label: &str, ttl: Duration) -> Acquiring {
    let session = client.session_builder().ttl(ttl).label(label).open().expect("in range");
    let mut request = session.lock("k").patient().begin();
    let mut standby = request.standby();
    while standby.next().await.expect("it waits") != StandbyChange::Ready {}
    request
}

#[tokio::test]
async fn a_lock_goes_to_the_named_waiter_without_waiting_for_its_renewal() {
    let (_node, client) = start().await;
    let held = client.session(LONG).unwrap().lock("k").await.unwrap();
    let first = stand_by(&client, "twin", LONG).await;
    let mut second = stand_by(&client, "twin", LONG).await;
    let third = stand_by(&client, "tenant/b", LONG).await;
    let token = held.token();
    let ask = async |name| client.request_release_to("k", token, name, "deploy", LONG).await;
    assert!(ask("twin").await.unwrap_err().message().contains("several waiters"));
    assert!(ask("c").await.unwrap_err().message().contains(r#""tenant/b" (lease"#));
    ask("b").await.unwrap();
    assert_eq!(held.release_requests().unwrap().next().await.unwrap().unwrap().why, "deploy");
    drop(held);
    let held = third.await.unwrap();
    assert!(held.token() > token);
    ask("b").await.expect("it holds the lock already");

    let mut standby = second.standby();
    standby.request_takeover("preferred", LONG).await.unwrap();
    drop(held);
    drop(second.await.unwrap());
    assert_eq!((standby.is_ready(), standby.next().await), (false, None));
    drop(first.await.unwrap());
}
