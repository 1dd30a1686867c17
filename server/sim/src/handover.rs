//! A transfer of the leadership beside two faults at once. A shard that renewed leases before the
//! transfer must renew them again soon, whether the transfer succeeds or not.

use std::rc::Rc;
use std::time::Duration;

use leasehold_protocol::ids::{NodeId, ShardId};
use leasehold_sim_env::rt::SimRt;
use openraft_rt::AsyncRuntime;

use crate::cluster::{Cluster, Machine};
use crate::coverage::Seen;
use crate::harm::{Harm, any_but};
use crate::params::Hardware;

const SHARD: ShardId = ShardId(0);
/// Time in which the cluster gets over the start or the end of the faults.
const SETTLE: Duration = Duration::from_secs(2);
/// How long the shard is watched after a transfer by hand.
const WATCH: Duration = Duration::from_secs(2);
/// The same if a leader may move by itself: for its hung disk, or to a preferred node.
pub(crate) const WATCH_LONG: Duration = Duration::from_secs(8);
/// The longest time without renewals: two elections.
const GAP_MAX: Duration = Duration::from_millis(700);
const PROBE_EVERY: Duration = Duration::from_millis(100);

/// Runs in the runs that have no sickness.
pub(crate) async fn episode(cluster: &Rc<Cluster>, seed: u64) {
    let params = &cluster.params;
    if seed.is_multiple_of(2) || params.nodes == 1 || params.hardware != Hardware::Fast {
        return;
    }
    SimRt::sleep(SETTLE).await;
    let Some(leader) = cluster.leader(SHARD) else { return };
    // Five nodes need more faults to come as close to losing their majority.
    let harms: Vec<_> = (1..params.nodes).map(|_| Harm::draw(cluster, leader.node)).collect();
    let may_move = params.even_priority > 0 || harms.contains(&Harm::HungDisk(leader.node));
    let watch = if may_move { WATCH_LONG } else { WATCH };
    cluster.timeline.note(format!("HANDOVER from node {} beside {harms:?}", leader.node));
    cluster.disturb();
    cluster.hamper(true);
    for harm in &harms {
        harm.begin(cluster, SETTLE + watch + GAP_MAX);
    }
    check(cluster, leader.node, true, watch).await;
    SimRt::sleep(GAP_MAX).await;
    for harm in &harms {
        harm.end(cluster);
    }
    SimRt::sleep(SETTLE).await;
    cluster.hamper(false);
}

/// If the leader still renews once the faults have settled, the shard must do so throughout `watch`.
pub(crate) async fn check(cluster: &Cluster, leader: u64, by_hand: bool, watch: Duration) {
    SimRt::sleep(SETTLE).await;
    if let Some(leader) = cluster.leader(SHARD).filter(|now| now.node == leader)
        && renews(cluster).await
    {
        if by_hand {
            transfer(cluster, &leader);
        }
        check_renewals(cluster, watch).await;
    } else {
        SimRt::sleep(watch).await;
    }
}

/// Starts a transfer, to a named node or to any.
fn transfer(cluster: &Cluster, leader: &Machine) {
    let Some(node) = leader.running() else { return };
    let to = cluster.world.rng().chance(700).then(|| NodeId(any_but(cluster, leader.node)));
    cluster.timeline.note(format!("TRANSFER to {to:?}"));
    let (group, coverage) = (node.shard(SHARD).group.clone(), cluster.coverage.clone());
    drop(cluster.world.spawn_in(leader.domain, async move {
        let is_moved = group.transfer(to).await.is_ok();
        coverage.count(if is_moved { Seen::MovedBesideFaults } else { Seen::StayedBesideFaults });
    }));
}

async fn check_renewals(cluster: &Cluster, watch: Duration) {
    let now = || Duration::from_nanos(cluster.world.now_ns());
    let (until, mut renewed_at) = (now() + watch, now());
    while now() < until {
        if renews(cluster).await {
            renewed_at = now();
            SimRt::sleep(PROBE_EVERY).await;
        } else if now() > renewed_at + GAP_MAX {
            let what =
                format!("a transfer has left shard {SHARD} without renewals for {GAP_MAX:?}");
            return cluster.violations.add("transfer", &what);
        }
    }
}

/// Returns whether a leader completes a read-index round, which is all that a renewal needs.
async fn renews(cluster: &Cluster) -> bool {
    let confirm = async {
        let leader = cluster.leader(SHARD)?;
        let group = leader.running()?.shard(SHARD).group.clone();
        let round = async move { group.confirm(group.leadership()?).await.ok() };
        cluster.world.spawn_in(leader.domain, round).await.ok()?
    };
    let is_confirmed = matches!(SimRt::timeout(PROBE_EVERY, confirm).await, Ok(Some(())));
    if !is_confirmed {
        SimRt::sleep(PROBE_EVERY / 10).await;
    }
    is_confirmed
}
