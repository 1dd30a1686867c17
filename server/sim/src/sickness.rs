//! A time in which something is slow, and nothing fails. Leadership must leave a sick leader and
//! settle on a healthy node. Any other slowness must move nothing.

use std::rc::Rc;
use std::time::Duration;

use leasehold_protocol::ids::ShardId;
use leasehold_sim_env::disk::SimDiskConfig;
use leasehold_sim_env::rt::SimRt;
use openraft_rt::AsyncRuntime;

use crate::cluster::{Cluster, Machine};
use crate::coverage::Seen;
use crate::params::Hardware;

/// Time in which a new cluster spreads its leaders.
const PRELUDE: Duration = Duration::from_secs(2);
/// Time within which a sick leader must hand over.
const MOVE_WITHIN: Duration = Duration::from_secs(5);
/// Pauses show at once, so they take only a round to be suspected and two seconds to be confirmed.
const PAUSES_MOVE_WITHIN: Duration = Duration::from_millis(3_250);
/// Time after that in which no leader may change.
const STAY_FOR: Duration = Duration::from_secs(3);
const BLIP: Duration = Duration::from_secs(1);
const PAUSE: Duration = Duration::from_millis(150);
const PAUSE_EVERY: Duration = Duration::from_millis(250);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Sickness {
    SlowLinks,
    SlowOneWay,
    Jitter,
    Pauses,
    HungDisk,
    /// The leader's links are slow for a second. This and the following must move nothing.
    Blip,
    SlowFollower,
    SlowEverywhere,
    /// The leader is in a zone of its own.
    Distance,
}

impl Sickness {
    const ALL: [Self; 9] = [
        Self::SlowLinks,
        Self::Blip,
        Self::SlowOneWay,
        Self::SlowFollower,
        Self::Jitter,
        Self::SlowEverywhere,
        Self::Pauses,
        Self::Distance,
        Self::HungDisk,
    ];

    fn is_harmless(self) -> bool {
        matches!(self, Self::Blip | Self::SlowFollower | Self::SlowEverywhere | Self::Distance)
    }
}

/// Lets a sickness come and go in every second run, and checks what the leaders do.
pub(crate) async fn episode(cluster: &Rc<Cluster>, seed: u64) {
    let params = &cluster.params;
    if !seed.is_multiple_of(2) || params.nodes == 1 || params.hardware != Hardware::Fast {
        return;
    }
    let sickness = Sickness::ALL[(seed / 2) as usize % Sickness::ALL.len()];
    SimRt::sleep(PRELUDE).await;
    let mut expected = leaders(cluster);
    let follows = |machine: &Rc<Machine>| !leads(&expected, machine);
    let sick = match sickness {
        Sickness::SlowFollower => cluster.machines().into_iter().find(follows),
        _ => cluster.leader(ShardId(0)),
    };
    let Some(sick) = sick else { return };
    cluster.timeline.note(format!("SICKNESS {sickness:?} of node {}", sick.node));
    cluster.disturb();
    cluster.hamper(true);
    begin(cluster, sickness, &sick);
    endure(cluster, sickness, &sick, BLIP).await;
    if sickness == Sickness::Blip {
        cluster.net.reset_delays();
    }
    let limit = if sickness == Sickness::Pauses { PAUSES_MOVE_WITHIN } else { MOVE_WITHIN };
    endure(cluster, sickness, &sick, limit.saturating_sub(BLIP)).await;
    if !sickness.is_harmless() {
        expected = leaders(cluster);
        if leads(&expected, &sick) {
            let what = format!("node {} still leads despite {sickness:?}", sick.node);
            cluster.violations.add("placement", &what);
        }
    }
    endure(cluster, sickness, &sick, STAY_FOR).await;
    if leaders(cluster) != expected {
        let now = leaders(cluster);
        let what = format!("leaders and terms {expected:?} became {now:?} during {sickness:?}");
        cluster.violations.add("placement", &what);
    }
    let seen = if sickness.is_harmless() { Seen::LeaderStayed } else { Seen::SickLeaderMoved };
    cluster.coverage.count(seen);
    cluster.net.reset_delays();
    sick.mend_disk(params.disk);
    SimRt::sleep(PRELUDE).await;
    cluster.hamper(false);
}

fn begin(cluster: &Cluster, sickness: Sickness, sick: &Machine) {
    let (machines, micros) = (cluster.machines(), Duration::from_micros);
    for (from, to) in machines.iter().flat_map(|from| machines.iter().map(move |to| (from, to))) {
        let is_own = [from.node, to.node].contains(&sick.node);
        let (min_us, max_us) = match sickness {
            Sickness::SlowLinks | Sickness::Blip | Sickness::SlowFollower if is_own => {
                (20_000, 25_000)
            }
            Sickness::SlowOneWay if to.node == sick.node => (40_000, 45_000),
            Sickness::Jitter if is_own => (1_000, 50_000),
            Sickness::SlowEverywhere => (15_000, 25_000),
            Sickness::Distance if is_own => (2_400, 2_500),
            _ => continue,
        };
        cluster.net.set_delay(from.domain, to.domain, micros(min_us), micros(max_us));
    }
    if sickness == Sickness::HungDisk {
        let sync = MOVE_WITHIN + STAY_FOR;
        let hung = SimDiskConfig { sync_min: sync, sync_max: sync, ..cluster.params.disk };
        sick.disks.borrow().iter().for_each(|disk| disk.set_config(hung));
    }
}

async fn endure(cluster: &Cluster, sickness: Sickness, sick: &Machine, time: Duration) {
    for _ in 0..time.as_millis() / PAUSE_EVERY.as_millis() {
        if sickness == Sickness::Pauses {
            cluster.world.stun(sick.domain, PAUSE);
        }
        SimRt::sleep(PAUSE_EVERY).await;
    }
}

/// Returns the leader and the term of each shard.
fn leaders(cluster: &Cluster) -> Vec<Option<(u64, u64)>> {
    let leader = |shard| {
        let machine = cluster.leader(shard)?;
        Some((machine.node, machine.running()?.shard(shard).group.status().term))
    };
    cluster.shards().map(leader).collect()
}

fn leads(leaders: &[Option<(u64, u64)>], machine: &Machine) -> bool {
    leaders.iter().flatten().any(|(node, _)| *node == machine.node)
}
