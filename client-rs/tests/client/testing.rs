//! The helper for users' tests, and `leaseholdd test-node` behind it.

use std::net::TcpStream;
use std::time::Duration;

use leasehold::testing::TestNode;
use leasehold::{Client, HoldState};
use leasehold_harness::process::binary;

#[tokio::test]
async fn a_test_node_takes_a_key_from_all_its_holders_and_stops_when_dropped() {
    let node = TestNode::start_program(binary("leaseholdd").unwrap()).unwrap();
    let client = Client::connect(node.address()).await.unwrap();
    let session = || client.session(Duration::from_secs(60)).unwrap();
    let key = "two\nlines, ä".repeat(39);
    // More than one page of holders.
    let mut readers = Vec::new();
    for _ in 0..260 {
        readers.push(session().lock(&*key).shared().await.unwrap());
    }
    let kept = session().lock("kept").await.unwrap();
    let quick = node.session().await.unwrap().lock(&*key).shared().await.unwrap();
    node.lose(&key).unwrap();
    assert_eq!(client.get(&*key).await.unwrap().info.holders_total, 0);
    quick.lost().await;
    assert!(node.lose(&key).unwrap_err().to_string().starts_with("nobody holds"));
    assert!(node.lose("").unwrap_err().to_string().contains("key_empty"));
    kept.release().await.unwrap();

    let address = node.address().to_owned();
    drop((readers, node));
    TcpStream::connect(address).unwrap_err();
}

#[tokio::test]
async fn a_test_node_has_shards_and_pauses() {
    let node = TestNode::start_program_with_shards(binary("leaseholdd").unwrap(), 4).unwrap();
    let client = Client::connect(node.address()).await.unwrap();
    let key =
        ["a", "b", "c"].into_iter().find(|key| client.shard_of(key.as_bytes()).0 != 0).unwrap();
    let kept = client.session(Duration::from_secs(60)).unwrap().lock(key).await.unwrap();
    let short = node.session().await.unwrap().lock("short").await.unwrap();
    node.pause().unwrap();
    node.pause().unwrap();
    crate::eventually("it is at risk", async || short.state() != HoldState::Held).await;
    assert!(node.lose(key).unwrap_err().to_string().contains("paused"));
    node.resume().unwrap();
    kept.renew().await.unwrap();
    node.lose(key).unwrap();
    assert_eq!(client.get(key).await.unwrap().info.holders_total, 0);
}

#[test]
fn a_missing_or_failing_server_is_explained() {
    for (program, advice) in
        [("no-leaseholdd", "leasehold-server package"), ("false", "has exited")]
    {
        let error = TestNode::start_program(program).unwrap_err().to_string();
        assert!(error.contains(advice), "{error}");
    }
}

#[rustfmt::skip]
async fn example() -> Result<(), Box<dyn std::error::Error>> {
    let node = TestNode::start_program(binary("leaseholdd")?)?;
    let guard = node.session().await?.lock("jobs/nightly").await?;
    let job = tokio::spawn(guard.run(std::future::pending::<()>()));   // your job goes here

    node.lose("jobs/nightly")?;
    assert!(job.await?.is_err_and(|error| error.kind() == leasehold::ErrorKind::Lost));
    Ok(())
}

#[tokio::test]
async fn the_example_of_the_manual_passes() {
    let page = include_str!("../../../docs/use/testing.md");
    let block = page.split("```").find_map(|part| part.strip_prefix("rust\n")).unwrap();
    let block = block.replace("start()", r#"start_program(binary("leaseholdd")?)"#);
    assert!(include_str!("testing.rs").replace("\n    ", "\n").contains(&block));
    example().await.unwrap();
}
