//! A transfer of the leadership beside two faults at once. A shard that renewed leases before the
//! transfer must renew them again soon, whether the transfer succeeds or not.

use std::rc::Rc;
use std::time::Duration;

use leasehold_protocol::ids::{NodeId, ShardId};
use leasehold_sim_env::disk::SimDiskConfig;
use leasehold_sim_env::rt::SimRt;
use openraft_rt::AsyncRuntime;

use crate::cluster::{Cluster, Death, Machine};
use crate::coverage::Seen;
use crate::params::Hardware;

const SHARD: ShardId = ShardId(0);
/// Time in which the cluster gets over the start or the end of the faults.
const SETTLE: Duration = Duration::from_secs(2);
/// How long the shard is watched after a transfer by hand.
const WATCH: Duration = Duration::from_secs(2);
/// The same if a leader may move by itself: for its hung disk, or to a preferred node.
const WATCH_LONG: Duration = Duration::from_secs(8);
/// The longest time without renewals: two elections.
const GAP_MAX: Duration = Duration::from_millis(700);
const PROBE_EVERY: Duration = Duration::from_millis(100);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Harm {
    Dead(u64),
    HungDisk(u64),
    OneWayLink(u64, u64),
}

/// Runs in the runs that have no sickness.
pub(crate) async fn episode(cluster: &Rc<Cluster>, seed: u64) {
    let params = &cluster.params;
    if seed.is_multiple_of(2) || params.nodes == 1 || params.hardware != Hardware::Fast {
        return;
    }
    SimRt::sleep(SETTLE).await;
    let Some(leader) = cluster.leader(SHARD) else { return };
    // Five nodes need more faults to come as close to losing their majority.
    let harms: Vec<_> = (1..params.nodes).map(|_| draw(cluster, leader.node)).collect();
    let may_move = params.even_priority > 0 || harms.contains(&Harm::HungDisk(leader.node));
    let watch = if may_move { WATCH_LONG } else { WATCH };
    cluster.timeline.note(format!("HANDOVER from node {} beside {harms:?}", leader.node));
    cluster.disturb();
    cluster.hamper(true);
    for harm in &harms {
        begin(cluster, *harm, SETTLE + watch + GAP_MAX);
    }
    SimRt::sleep(SETTLE).await;
    if let Some(leader) = cluster.leader(SHARD).filter(|now| now.node == leader.node)
        && renews(cluster).await
    {
        transfer(cluster, &leader);
        check_renewals(cluster, watch).await;
    } else {
        SimRt::sleep(watch).await;
    }
    SimRt::sleep(GAP_MAX).await;
    for harm in harms {
        if let Harm::OneWayLink(from, to) = harm {
            cluster.heal_link((cluster.machine(from).domain, cluster.machine(to).domain));
        }
    }
    SimRt::sleep(SETTLE).await;
    cluster.hamper(false);
}

fn any_but(cluster: &Cluster, node: u64) -> u64 {
    let nodes = cluster.params.nodes;
    (node + cluster.world.rng().below(nodes - 1)) % nodes + 1
}

/// The leader is never dead or cut off, because then it would renew nothing to begin with.
fn draw(cluster: &Cluster, leader: u64) -> Harm {
    let follower = any_but(cluster, leader);
    match cluster.world.rng().below(4) {
        0 => Harm::Dead(follower),
        1 => Harm::HungDisk(leader),
        2 => Harm::HungDisk(follower),
        _ => Harm::OneWayLink(follower, any_but(cluster, follower)),
    }
}

fn begin(cluster: &Rc<Cluster>, harm: Harm, time: Duration) {
    match harm {
        Harm::Dead(node) => cluster.crash(&cluster.machine(node), Death::Killed, time),
        Harm::HungDisk(node) => drop(SimRt::spawn(hang(cluster.clone(), node, time))),
        Harm::OneWayLink(from, to) => {
            cluster.cut_link((cluster.machine(from).domain, cluster.machine(to).domain));
        }
    }
}

/// A sync cannot be cut short, so each takes what is left of the time.
async fn hang(cluster: Rc<Cluster>, node: u64, mut left: Duration) {
    let machine = cluster.machine(node);
    while !left.is_zero() {
        let hung = SimDiskConfig { sync_min: left, sync_max: left, ..cluster.params.disk };
        machine.disks.borrow().iter().for_each(|disk| disk.set_config(hung));
        SimRt::sleep(PROBE_EVERY).await;
        left = left.saturating_sub(PROBE_EVERY);
    }
    machine.mend_disk(cluster.params.disk);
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
