//! The systems that are measured: how their nodes start, and how a crowd uses them.
//!
//! Each of the others is used in its fastest way, with its default settings. What differs from that is said where it
//! is done.

#[cfg(feature = "peers")]
mod eager;
#[cfg(feature = "peers")]
pub(crate) mod etcd;
#[cfg(feature = "peers")]
pub(crate) mod grpc;
pub(crate) mod leasehold;
#[cfg(feature = "peers")]
pub(crate) mod peer;
#[cfg(feature = "peers")]
mod redis;
#[cfg(feature = "peers")]
mod zookeeper;

use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;

use leasehold_harness::cluster::Cluster;
use leasehold_harness::network::Network;
use leasehold_harness::process::tool;
use leasehold_workload::{Crowd, Fault, Library, Locker, Pace, Plan, Step};
use serde::Serialize;

use crate::load::{self, Outcome};
use crate::probe::Probe;
use crate::stage::Site;

/// A system, with the client that uses it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, clap::ValueEnum)]
#[serde(rename_all = "snake_case")]
pub enum System {
    /// Leasehold's Rust library in an ordinary tokio program.
    #[value(alias = "leasehold", alias = "default")]
    Library,
    /// The same on a runtime of one thread.
    OneThread,
    /// Leasehold's C library, with a thread for each cycle.
    C,
    /// Leasehold's C library in an event loop.
    CEvents,
    /// Leasehold without a client library.
    Bare,
    /// Like `library`, with the timings of `--fast-failover`.
    Fast,
    /// Like `library`, with nodes on epoll, as in a container.
    Epoll,
    /// Like `library`, with nodes that poll.
    Polling,
    /// Like `library`, with one sync at a time.
    NoOverlap,
    /// Like `library`, with encryption, certificates and permissions.
    Encrypted,
    /// Like `library`, with the programs of `--baseline`.
    #[value(skip)]
    Baseline,
    /// Leasehold through one `leasehold-grpc`.
    Grpc,
    /// The limit probe.
    Probe,
    /// etcd, with one transaction for a lock.
    Etcd,
    /// etcd's lock service.
    EtcdLock,
    /// `ZooKeeper`, with one ephemeral node for a lock.
    #[value(name = "zookeeper")]
    ZooKeeper,
    /// Redis' recipe for a lock on one node.
    Redis,
}

/// The running nodes of a system, which are numbered from 1. Dropping them ends their processes.
pub(crate) trait Nodes {
    /// Returns their process ids.
    fn pids(&self) -> Vec<u32>;

    /// Waits until one leads.
    fn leader(&self) -> io::Result<u64> {
        Ok(1)
    }

    /// Returns the addresses that a client is given.
    fn endpoints(&self) -> io::Result<Vec<SocketAddr>> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Returns their hosts, unless they are on loopback.
    fn network(&self) -> Option<&Network> {
        None
    }

    /// Returns a count that rises with each election, if the system has one.
    fn elections(&self) -> Option<u64> {
        None
    }

    /// Returns the number of locks that have expired, if the system counts them.
    fn expired(&self) -> Option<u64> {
        None
    }

    /// Returns the sum of a metric's samples that have this text among their labels.
    fn metric(&self, _name: &str, _label: &str) -> Option<f64> {
        None
    }

    /// Returns a process whose processor time counts as the client's.
    fn gateway(&self) -> Option<u32> {
        None
    }

    /// Runs a load, if the system's client is no `Locker` and so has loops of its own.
    fn own_load(&self, _plan: load::Plan) -> Option<io::Result<Outcome>> {
        None
    }

    fn cluster(&mut self) -> io::Result<&mut Cluster> {
        Err(io::Error::other("this event is only for Leasehold"))
    }
}

impl System {
    /// Returns the name for tables.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Library => "Leasehold",
            Self::OneThread => "Leasehold, one thread",
            Self::C => "Leasehold, C threads",
            Self::CEvents => "Leasehold, C event loop",
            Self::Baseline => "Leasehold, baseline",
            Self::Bare => "Leasehold, bare connection",
            Self::Fast => "Leasehold, fast failover",
            Self::Epoll => "Leasehold on epoll",
            Self::Polling => "Leasehold, polling",
            Self::NoOverlap => "Leasehold, one sync at a time",
            Self::Encrypted => "Leasehold, encrypted",
            Self::Grpc => "Leasehold, gRPC",
            Self::Probe => "limit probe",
            Self::Etcd => "etcd",
            Self::EtcdLock => "etcd, lock service",
            Self::ZooKeeper => "ZooKeeper",
            Self::Redis => "Redis, one node, no disk",
        }
    }

    pub(crate) const fn is_peer(self) -> bool {
        matches!(self, Self::Etcd | Self::EtcdLock | Self::ZooKeeper | Self::Redis)
    }

    pub(crate) const fn has_goals(self) -> bool {
        !self.is_peer() && !matches!(self, Self::Baseline | Self::Probe)
    }

    /// Returns whether its client can do that.
    pub(crate) const fn supports(self, crowd: &Crowd) -> bool {
        let (locks, queues) =
            (matches!(crowd.step, Step::Lock(..)), matches!(crowd.step, Step::Queue(_)));
        let is_closed = matches!(crowd.pace, Pace::Closed);
        match self {
            Self::C => (locks || queues) && is_closed,
            Self::CEvents => locks && is_closed,
            Self::Bare | Self::Probe | Self::Redis => locks,
            Self::Grpc => locks || queues,
            Self::Etcd => !queues,
            _ => true,
        }
    }

    /// Returns the name and version of its program, or why it cannot take part.
    pub(crate) fn version(self) -> Result<String, String> {
        match self {
            #[cfg(feature = "peers")]
            _ if self.is_peer() => peer::version(self),
            _ if !cfg!(feature = "peers") && (self.is_peer() || self == Self::Grpc) => {
                Err("this build has no clients of other systems: use `make compare`".to_owned())
            }
            Self::C | Self::CEvents if tool("bench-c").is_err() => {
                Err("bench-c is not built: use `make compare`".to_owned())
            }
            _ => Ok(format!("Leasehold {}", env!("CARGO_PKG_VERSION"))),
        }
    }

    /// Returns a line with the names and versions of these systems' programs.
    pub(crate) fn versions(systems: impl Iterator<Item = Self>) -> String {
        let mut systems = Vec::from_iter(systems);
        systems.sort_by_key(|system| system.name());
        systems.dedup();
        let versions: BTreeSet<_> = systems.iter().filter_map(|it| it.version().ok()).collect();
        format!("Versions: {}.\n", Vec::from_iter(versions).join(", "))
    }

    pub(crate) fn start(
        self,
        site: &Site,
        programs: Option<&PathBuf>,
    ) -> io::Result<Box<dyn Nodes>> {
        Ok(match self {
            Self::Bare | Self::Probe if site.keys.is_some() => {
                return Err(io::Error::other(format!("{} has no TLS", self.name())));
            }
            Self::Probe => Box::new(Probe::start_on(Some(&site.disks))?),
            #[cfg(feature = "peers")]
            Self::Grpc => Box::new(grpc::Grpc::start(site)?),
            #[cfg(feature = "peers")]
            _ if self.is_peer() => Box::new(peer::Peer::start(self, site)?),
            _ => Box::new(leasehold::Leasehold::start(self, site, programs)?),
        })
    }

    /// Is the process of a crowd.
    pub fn serve(self, plan: Plan) -> Result<(), Fault> {
        match self {
            #[cfg(feature = "peers")]
            Self::Etcd | Self::EtcdLock => etcd::serve(peer::Access::from_env(self)?, plan),
            #[cfg(feature = "peers")]
            Self::ZooKeeper => serve::<zookeeper::Owner>(peer::Access::from_env(self)?, plan),
            #[cfg(feature = "peers")]
            Self::Redis => serve::<redis::Owner>(peer::Access::from_env(self)?, plan),
            #[cfg(feature = "peers")]
            Self::Grpc => serve::<grpc::Caller>(peer::Access::from_env(self)?, plan),
            _ => serve::<Library>(::leasehold::Config::from_env()?, plan),
        }
    }
}

fn serve<L: Locker>(access: L::Access, plan: Plan) -> Result<(), Fault> {
    leasehold_workload::serve::<L>(access, plan, leasehold_testkit::allocations::total)
}

impl Nodes for Probe {
    /// Its loads find the processes themselves.
    fn pids(&self) -> Vec<u32> {
        Vec::new()
    }

    fn own_load(&self, plan: load::Plan) -> Option<io::Result<Outcome>> {
        Some(self.run(plan))
    }
}
