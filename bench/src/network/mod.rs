//! Measurements on a network with delay and loss, of Leasehold and of etcd. Each node has a host of
//! its own, and the clients share one more. Needs root and `ip`.

#[cfg(feature = "peers")]
pub(crate) mod etcd;
mod holders;
pub mod latency;
mod leasehold;
pub mod sick;
pub mod takeover;

use std::io;
use std::time::Duration;

use leasehold_harness::cluster::{Place, Spec};
use leasehold_harness::network::{Host, Layout, Network};
use leasehold_harness::sickness::{Sick, Sickness};
use serde::{Deserialize, Serialize};

use crate::compare;
use crate::storage::{Disks, Kind};
use holders::Holder;

/// The clients' host. In [`Layout::Zones`], it is in another zone than the first leader.
const CLIENT: Host = Host::Client(2);
/// Number of clients that share a load.
const CONNECTIONS: usize = 4;
/// A node's metrics show an event within this time.
const METRICS_AGE: Duration = Duration::from_millis(300);

/// A system that is measured, with its default settings.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "snake_case")]
pub enum System {
    /// Leasehold, through the Rust library.
    Leasehold,
    /// etcd, with one transaction for a lock, sent to the node that leads at the start.
    Etcd,
}

impl System {
    /// Returns its counterpart in the comparison on loopback, which has its name and version.
    pub const fn compared(self) -> compare::System {
        match self {
            Self::Leasehold => compare::System::Library,
            Self::Etcd => compare::System::Etcd,
        }
    }

    /// Starts a new cluster, and measures it from the clients' host.
    fn measure<M: Measurement>(self, setup: Setup, measurement: &M) -> io::Result<M::Outcome> {
        fn on<S: Service, M: Measurement>(setup: Setup, measurement: &M) -> io::Result<M::Outcome> {
            let service = S::start(setup)?;
            let _inside = service.network().enter(CLIENT)?;
            measurement.run(&service)
        }
        match self {
            Self::Leasehold => on::<leasehold::Leasehold, M>(setup, measurement),
            #[cfg(feature = "peers")]
            Self::Etcd => on::<etcd::Etcd, M>(setup, measurement),
            #[cfg(not(feature = "peers"))]
            Self::Etcd => Err(io::ErrorKind::Unsupported.into()),
        }
    }
}

/// The kind of cluster to start.
#[derive(Clone, Copy, Debug)]
struct Setup {
    nodes: u64,
    layout: Layout,
    loop_disks: bool,
    /// Other storage than the temporary directory.
    storage: Option<Kind>,
    /// Whether the systems have TLS and client certificates. Leasehold then also checks permissions.
    is_secure: bool,
}

impl Setup {
    fn spec(self) -> io::Result<Spec> {
        let Self { nodes, layout, loop_disks, .. } = self;
        let place = Place::Routed { clients: 2, layout };
        let spec = Spec { nodes, place, loop_disks, ..Spec::with_default_timings() };
        if self.is_secure { spec.secure() } else { Ok(spec) }
    }

    fn disks(self) -> io::Result<Option<Disks>> {
        self.storage.map(|kind| Disks::new(kind, self.nodes as usize)).transpose()
    }
}

/// A running cluster of some system, whose nodes are numbered from 1. Dropping it ends them.
trait Service: Sized {
    type Client: Holder;

    fn start(setup: Setup) -> io::Result<Self>;

    fn network(&self) -> &Network;

    /// Returns the process ids, in the order of the nodes.
    fn pids(&self) -> Vec<u32>;

    fn sicken(&self, id: u64, sickness: Sickness) -> io::Result<Sick>;

    fn leader(&self) -> io::Result<u64>;

    /// Returns how many changes of the leader a node has seen.
    fn leader_changes(&self, id: u64) -> io::Result<u64>;

    async fn connect(&self, leader: u64) -> Result<Self::Client, String>;
}

/// Something that is measured in the same way on every system.
trait Measurement {
    type Outcome;

    fn run<S: Service>(&self, service: &S) -> io::Result<Self::Outcome>;
}

/// The nodes' counts of leader changes at one time.
struct LeaderChanges(Vec<u64>);

impl LeaderChanges {
    fn read(service: &impl Service) -> io::Result<Self> {
        std::thread::sleep(METRICS_AGE);
        let ids = 1..=service.pids().len() as u64;
        ids.map(|id| service.leader_changes(id)).collect::<io::Result<_>>().map(Self)
    }

    /// Returns the most changes that a node has seen since. A sick node may have missed some, or
    /// may not answer.
    fn since(&self, service: &impl Service) -> io::Result<u64> {
        std::thread::sleep(METRICS_AGE);
        let seen =
            |(id, before): (u64, &u64)| service.leader_changes(id).ok()?.checked_sub(*before);
        let most = (1..).zip(&self.0).filter_map(seen).max();
        most.ok_or_else(|| io::Error::other("no node reports its leader changes"))
    }
}
