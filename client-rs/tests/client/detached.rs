//! Holds that belong to no client. The gateway's tests cover their ordinary use.

use std::future::poll_fn;
use std::pin::pin;
use std::task::Poll;

use leasehold::Client;
use leasehold::error::ErrorCode;
use leasehold_harness::cluster::{Cluster, PATIENCE, Spec};

#[tokio::test]
async fn a_value_that_is_delayed_after_its_read_does_not_replace_a_later_one() {
    let cluster = Cluster::start(Spec { nodes: 1, ..Spec::default() }).expect("a cluster");
    // A repeated read would make the early value the later one.
    let config = cluster.client_config().attempt_timeout(PATIENCE);
    let client = Client::with_config(config).await.expect("connected");
    let election = client.election("e");
    let leader = election.campaign_detached("", 10 * PATIENCE, PATIENCE).await.expect("elected");
    // After one value the command's number is taken; after two it is below the floor.
    for later in [&[b"a"][..], &[b"b", b"c"]] {
        let mut early = pin!(leader.proclaim(&client, b"early"));
        assert!(poll_fn(|context| Poll::Ready(early.as_mut().poll(context))).await.is_pending());
        for value in later {
            leader.proclaim(&client, *value).await.expect("it leads");
        }
        assert_eq!(early.await.expect_err("overtaken").code(), ErrorCode::OUTCOME_UNKNOWN);
        let holders = client.get("e").await.expect("readable").info.holders;
        assert_eq!(holders[0].value, later[later.len() - 1]);
    }
}
