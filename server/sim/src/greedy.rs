//! A client that sends more commands at once than the leader's window takes. So the other clients' commands
//! overtake each other in the fair queue, and faults hit a leader whose queue is not empty.
//!
//! Its commands name a lease that does not exist. They go through the log, but change nothing that is judged.

use std::rc::Rc;
use std::time::Duration;

use leasehold_protocol::command::Command;
use leasehold_protocol::ids::{LeaseId, Secret, ShardId};
use leasehold_protocol::reply::Reply;
use leasehold_protocol::request::{CommandRequest, Request};
use leasehold_sim_env::rt::SimRt;
use leasehold_testkit::plain;
use openraft_rt::{AsyncRuntime, MpscReceiver};

use crate::client::TIMEOUT_MS;
use crate::cluster::Cluster;
use crate::coverage::Seen;
use crate::link::Link;

const BURST_LEN: usize = 600;
const PAUSE_MS_MAX: u64 = 2_000;
/// The time for the answers to a burst.
const PATIENCE: Duration = Duration::from_secs(3);

/// Sends bursts to random nodes and shards, until it is dropped.
pub(crate) async fn run(cluster: Rc<Cluster>) {
    let rng = cluster.world.rng().fork();
    let host = cluster.net.host(cluster.world.add_domain(Duration::ZERO, 0));
    loop {
        SimRt::sleep(Duration::from_millis(rng.below(PAUSE_MS_MAX))).await;
        let nodes: Vec<u64> = cluster.directory.borrow().iter().copied().collect();
        let node = nodes[rng.below(nodes.len() as u64) as usize];
        let Some(link) = Link::open(&host, node).await else { continue };
        let shard = ShardId(rng.below(cluster.params.shards.into()) as u32);
        if SimRt::timeout(PATIENCE, burst(&link, shard)).await == Ok(true) {
            cluster.coverage.count(Seen::BurstServed);
        }
    }
}

/// Returns whether all commands got an outcome.
async fn burst(link: &Link, shard: ShardId) -> bool {
    let caller = plain::caller(LeaseId(0), Secret::default(), 2, 0);
    let command = Command::Cancel { caller, release_if_granted: false };
    let request = Request::Command(CommandRequest { shard, timeout_ms: TIMEOUT_MS, command });
    let answers: Vec<_> = (0..BURST_LEN).map(|_| link.request(&request)).collect();
    let mut is_served = true;
    for mut answer in answers {
        is_served &= matches!(answer.recv().await, Some(Reply::Outcome(_)));
    }
    is_served
}
