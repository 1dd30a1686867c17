//! Faults that last or recur, and leave the leader's process alone. A go-ahead must reckon with them.

use std::rc::Rc;
use std::time::Duration;

use leasehold_sim_env::disk::SimDiskConfig;
use leasehold_sim_env::rt::SimRt;
use openraft_rt::AsyncRuntime;

use crate::cluster::{Cluster, Death, Link};

/// The bytes per second of each stream to a node that lags.
const TRICKLE: u64 = 100_000;
/// How often a hung disk is told how long it still hangs.
const HANG_STEP: Duration = Duration::from_millis(100);
/// Too slow for a grant within the time that a go-ahead promises.
const SLOW_SYNC: Duration = Duration::from_secs(6);
/// For how long a flapping node is cut off, and for how long it is back.
pub(crate) const FLAP: [Duration; 2] = [Duration::from_secs(9), Duration::from_secs(3)];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Harm {
    Dead(u64),
    HungDisk(u64),
    OneWayLink(u64, u64),
    /// A firewall between two nodes keeps their connections, but drops new ones.
    NoNewConnections(u64, u64),
    /// The node gets no large packets, so it is stuck at the first large entry.
    SmallPackets(u64),
    /// The node gets its heartbeats in time, but large entries only slowly.
    Lags(u64),
    /// Each sync takes `SLOW_SYNC`, and between two of them nothing is overdue.
    SlowDisk(u64),
    /// The node is cut off, except for short moments.
    Flaps(u64),
}

impl Harm {
    /// Draws a fault that needs no load to take hold. The leader is never dead or cut off, because then
    /// it would renew nothing to begin with.
    pub(crate) fn draw(cluster: &Cluster, leader: u64) -> Self {
        let follower = any_but(cluster, leader);
        match cluster.world.rng().below(4) {
            0 => Self::Dead(follower),
            1 => Self::HungDisk(leader),
            2 => Self::HungDisk(follower),
            _ => Self::OneWayLink(follower, any_but(cluster, follower)),
        }
    }

    /// Draws a fault of the network that small messages on open connections do not show.
    pub(crate) fn draw_hidden(cluster: &Cluster, leader: u64) -> Self {
        let follower = any_but(cluster, leader);
        match cluster.world.rng().below(3) {
            0 => Self::NoNewConnections(follower, any_but(cluster, follower)),
            1 => Self::SmallPackets(follower),
            _ => Self::Lags(follower),
        }
    }

    /// Draws a fault that comes and goes, for good.
    pub(crate) fn draw_recurring(cluster: &Cluster, leader: u64) -> Self {
        let follower = any_but(cluster, leader);
        if cluster.world.rng().chance(500) {
            Self::SlowDisk(follower)
        } else {
            Self::Flaps(follower)
        }
    }

    /// A node is dead or hung for this `time`. A link is harmed until `end`.
    pub(crate) fn begin(self, cluster: &Rc<Cluster>, time: Duration) {
        match self {
            Self::Dead(node) => cluster.crash(&cluster.machine(node), Death::Killed, time),
            Self::HungDisk(node) => drop(SimRt::spawn(hang(cluster.clone(), node, time))),
            Self::SlowDisk(node) => cluster.machine(node).mend_disk(SimDiskConfig {
                sync_min: SLOW_SYNC,
                sync_max: SLOW_SYNC,
                ..cluster.params.disk
            }),
            Self::Flaps(_) => {
                return drop(SimRt::spawn(flap(cluster.clone(), self.links(cluster))));
            }
            _ => {}
        }
        for (from, to) in self.links(cluster) {
            match self {
                Self::NoNewConnections(..) => cluster.net.bar(from, to, true),
                Self::SmallPackets(_) => cluster.net.drop_large_packets(from, to),
                Self::Lags(_) => cluster.net.clog_each_stream(from, to, TRICKLE),
                _ => cluster.cut_link((from, to)),
            }
        }
    }

    pub(crate) fn end(self, cluster: &Cluster) {
        for (from, to) in self.links(cluster) {
            match self {
                Self::NoNewConnections(..) => cluster.net.bar(from, to, false),
                Self::SmallPackets(_) | Self::Lags(_) => cluster.net.unclog(from, to),
                _ => cluster.heal_link((from, to)),
            }
        }
    }

    fn links(self, cluster: &Cluster) -> Vec<Link> {
        let link = |from, to| (cluster.machine(from).domain, cluster.machine(to).domain);
        match self {
            Self::Dead(_) | Self::HungDisk(_) | Self::SlowDisk(_) => Vec::new(),
            Self::OneWayLink(from, to) => vec![link(from, to)],
            Self::NoNewConnections(one, other) => vec![link(one, other), link(other, one)],
            Self::SmallPackets(node) | Self::Lags(node) | Self::Flaps(node) => {
                let others = (1..=cluster.params.nodes).filter(|other| *other != node);
                others.map(|other| link(other, node)).collect()
            }
        }
    }
}

/// Draws another founder.
pub(crate) fn any_but(cluster: &Cluster, node: u64) -> u64 {
    let nodes = cluster.params.nodes;
    (node + cluster.world.rng().below(nodes - 1)) % nodes + 1
}

/// A sync cannot be cut short, so each takes what is left of the time.
pub(crate) async fn hang(cluster: Rc<Cluster>, node: u64, mut left: Duration) {
    let machine = cluster.machine(node);
    while !left.is_zero() {
        let hung = SimDiskConfig { sync_min: left, sync_max: left, ..cluster.params.disk };
        machine.disks.borrow().iter().for_each(|disk| disk.set_config(hung));
        SimRt::sleep(HANG_STEP).await;
        left = left.saturating_sub(HANG_STEP);
    }
    machine.mend_disk(cluster.params.disk);
}

async fn flap(cluster: Rc<Cluster>, links: Vec<Link>) {
    loop {
        for (change, time) in [Cluster::cut_link, Cluster::heal_link].into_iter().zip(FLAP) {
            for link in &links {
                change(&cluster, *link);
            }
            SimRt::sleep(time).await;
        }
    }
}
