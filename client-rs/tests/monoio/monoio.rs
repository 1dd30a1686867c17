//! The library on monoio.

#[path = "../client/executors/tour.rs"]
mod tour;

use std::time::Duration;

use leasehold::Config;
use leasehold::testing::TestNode;

#[monoio::test(timer_enabled = true)]
async fn the_whole_api_works_on_monoio() {
    let node = TestNode::start().expect("LEASEHOLDD names the server");
    let tour = tour::tour(Config::new(node.address()).expect("valid"));
    let limit = Duration::from_mins(2);
    monoio::time::timeout(limit, tour).await.expect("it ends").expect("no call fails");
}
