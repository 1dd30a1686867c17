//! A follower restarts from an old image of its disk. It must be told so, and never take part again.
//!
//! Only a leader that saw it acknowledge later entries can notice. If the leaders are about to change
//! before one has, nothing is promised, and the disk is wiped instead.

use std::rc::Rc;
use std::time::Duration;

use leasehold_protocol::ids::{NodeId, ShardId};
use leasehold_sim_env::disk::SimDisk;
use leasehold_sim_env::rt::SimRt;
use openraft_rt::AsyncRuntime;

use crate::cluster::{Cluster, Death, Machine};
use crate::coverage::Seen;

/// Polling interval, shorter than the three messages that come before a vote.
const LOOK: Duration = Duration::from_micros(40);
/// Time for which the machine is down.
const DOWN: Duration = Duration::from_millis(2);
/// No node stands for election or consents to one while it has missed its leader for less, unless it
/// finds the leader gone.
const SILENCE_MAX: Duration = Duration::from_millis(120);

/// The state of a machine's disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Image {
    Current,
    /// Rolled back, and the node does not know.
    Old,
    /// Rolled back, and marked as such.
    Marked,
}

/// Takes the image now, and starts the machine from it after `spell`.
pub(crate) async fn roll_back(cluster: Rc<Cluster>, machine: Rc<Machine>, spell: Duration) {
    let (Some(node), Some(leaders)) = (machine.running(), leaders(&cluster, &machine)) else {
        return;
    };
    let ends: Vec<_> = node.shards.iter().map(|shard| shard.group.status().last_index).collect();
    drop(node);
    let images: Vec<_> = machine.disks.borrow().iter().map(SimDisk::image_of_kill).collect();
    SimRt::sleep(spell).await;
    let is_steady = || self::leaders(&cluster, &machine).as_ref() == Some(&leaders);
    let loses = |shard: ShardId| acknowledged(&cluster, shard, &machine) > ends[shard.0 as usize];
    let may = !cluster.storm_is_over() && cluster.can_spare(&machine) && cluster.is_settled();
    if !(may && is_steady() && cluster.shards().any(loses)) {
        return;
    }
    cluster.timeline.note(format!("node {} goes back to its image", machine.node));
    cluster.crash(&machine, Death::Killed, DOWN);
    machine.image.set(Image::Old);
    SimRt::sleep(DOWN / 2).await;
    for image in &images {
        image.set_config(cluster.params.disk);
    }
    machine.disks.replace(images);
    while machine.image.get() == Image::Old {
        if !is_steady() && cluster.world.is_alive(machine.domain) {
            return cluster.wipe(&machine, Duration::ZERO);
        }
        SimRt::sleep(LOOK).await;
    }
}

/// Returns the leader of each shard with its term, if no election is near and `machine` leads none.
fn leaders(cluster: &Cluster, machine: &Machine) -> Option<Vec<(u64, u64)>> {
    let leader = |shard| {
        let leader = cluster.leader(shard).filter(|leader| leader.node != machine.node)?;
        let is_led = |other: &Rc<Machine>| {
            let hears = other.running().is_some_and(|node| {
                let group = &node.shard(shard).group;
                group.trusts_leader() && group.silent_for() < SILENCE_MAX
            });
            other.node == machine.node || hears && cluster.world.is_running(other.domain)
        };
        let term = leader.running()?.shard(shard).group.status().term;
        cluster.members().iter().all(is_led).then_some((leader.node, term))
    };
    cluster.shards().map(leader).collect()
}

/// Returns the index up to which the shard's leader counts on the machine's log.
fn acknowledged(cluster: &Cluster, shard: ShardId, machine: &Machine) -> u64 {
    let Some(leader) = cluster.leader(shard).and_then(|leader| leader.running()) else { return 0 };
    let group = &leader.shard(shard).group;
    group.lag_of(NodeId(machine.node)).map_or(0, |lag| group.status().last_index - lag)
}

/// The node marks its data directory as an old image.
pub(crate) fn mark(cluster: &Cluster, machine: &Machine) {
    let what = format!("node {} is told that it has lost entries", machine.node);
    if machine.image.replace(Image::Marked) != Image::Old {
        cluster.violations.add("G8", &format!("{what}, and has lost none"));
    }
    cluster.timeline.note(what);
    cluster.coverage.count(Seen::RollBackNoticed);
}
