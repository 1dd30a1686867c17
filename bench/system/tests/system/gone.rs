//! Followers tell a leader whose process is gone from one that has only lost its connections. The
//! election times are so long that a busy machine causes no election.

use std::sync::Arc;
use std::time::Duration;

use leasehold_check::history::Recorder;
use leasehold_harness::actor::Actor;
use leasehold_harness::bare::{calm, until};
use leasehold_harness::cluster::{Cluster, PATIENCE, Spec};
use leasehold_harness::process;

const GONE: &str = "the leader's process is gone: election";

#[test]
fn connections_that_are_reset_once_a_second_cause_no_election() {
    let _slot = process::beside_others();
    let cluster = Cluster::start(Spec { proxied_peers: true, ..calm() }).expect("a cluster");
    let mut actor = Actor::new(1, cluster.endpoints(), Recorder::new(), Arc::default());
    actor.open(600_000, PATIENCE).expect("a session");
    let term = cluster.newest_term();
    for _ in 0..8 {
        assert!(cluster.links().reset() >= 2, "the leader was connected to both followers");
        let held = actor.acquire("k", u32::MAX, PATIENCE).expect("granted");
        actor.release(&held, PATIENCE).expect("released");
        std::thread::sleep(Duration::from_secs(1));
    }
    assert_eq!(cluster.newest_term(), term);
}

/// The first core has all connections from peers, and must tell the second one.
#[test]
fn the_shards_of_all_cores_replace_a_killed_leader_on_evidence() {
    let _slot = process::beside_others();
    let spec = Spec { shards: 4, ..calm() }.flag("cores", 2).secure().expect("keys");
    let mut cluster = Cluster::start(spec).expect("a cluster");
    // Node 1 leads shard 0 on its first core, and shard 3 on its second one.
    let first_leaders = [1, 2, 3, 1].map(Some);
    until("the leaders are spread", || [0, 1, 2, 3].map(|at| cluster.leader(at)) == first_leaders);
    until("both followers have heard it", || {
        let leader = |id, shard| cluster.metric(id, "leasehold_shard_leader", shard).ok();
        let knows =
            |id| leader(id, "shard=\"0\"") == Some(1.0) && leader(id, "shard=\"3\"") == Some(1.0);
        knows(2) && knows(3)
    });
    cluster.kill(1).expect("killed");
    for shard in [0, 3] {
        let next = cluster.wait_leader(shard, PATIENCE).expect("another leader");
        let (log, of_shard) = (cluster.log(next), format!("shard={shard}"));
        assert!(log.lines().any(|line| line.contains(GONE) && line.contains(&of_shard)), "{log}");
    }
}
