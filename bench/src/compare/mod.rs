//! Compares lock services on this machine, in alternating rounds of one run.
//!
//! A system runs alone: it is started for its part of a round and ended after it. Each round begins
//! with another system, so that a machine that becomes slower hurts all of them. The limit probe
//! (`crate::probe`) takes part like a system.

mod attempts;
mod case;
#[cfg(feature = "peers")]
pub(crate) mod grpc;
#[cfg(feature = "peers")]
pub(crate) mod peers;
mod tables;

use std::cell::Cell;
use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;

use clap::value_parser;
use serde::{Deserialize, Serialize};

use crate::load::tasks::Keys;
use crate::load::{Client, Outcome, Plan, Target};
use crate::probe::{Parts, Probe};
use crate::storage::Disks;
use leasehold_harness::cluster::{Cluster, Spec};
use leasehold_harness::process;

pub(crate) use attempts::least_disturbed;
pub use case::Case;
pub(crate) use case::is_served;

/// What to compare, and for how long.
#[derive(Clone, Debug, Serialize, Deserialize, clap::Args)]
pub struct Options {
    /// The systems to compare.
    #[arg(long, value_enum, value_delimiter = ',', default_values_t = System::USUAL)]
    pub systems: Vec<System>,
    /// Add a row like `library` for another build of the nodes: the `leaseholdd` in this directory.
    #[arg(long, value_name = "DIR")]
    pub baseline: Option<PathBuf>,
    /// The loads to run on them.
    #[arg(long, value_enum, value_delimiter = ',', default_values_t = Case::USUAL)]
    cases: Vec<Case>,
    /// Number of rounds; each measures all systems.
    #[arg(long, default_value_t = 5, value_parser = value_parser!(u16).range(1..))]
    rounds: u16,
    /// Duration of each run, in seconds.
    #[arg(long, default_value_t = 2, value_parser = value_parser!(u64).range(1..))]
    seconds: u64,
    /// Repeat a run whose steal time is above this percentage.
    #[arg(long, default_value_t = 10)]
    steal_max: u8,
    /// The most repeats in all rounds together. After that, every run counts.
    #[arg(long, default_value_t = 60)]
    repeats_max: u32,
    /// Run an open loop up to this many times, until the sleeper beside it is on time.
    #[arg(long, default_value_t = 1)]
    #[serde(default)]
    attempts: u8,
    /// Encrypt all connections of every system, and let clients show certificates.
    #[arg(long)]
    #[serde(default)]
    pub tls: bool,
    /// Print each system's speed relative to Leasehold, instead of the measured figures.
    #[arg(long)]
    ratios: bool,
}

/// A system that is compared.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "snake_case")]
pub enum System {
    /// Leasehold's Rust library in an ordinary tokio program.
    Library,
    /// The same on a runtime of one thread.
    OneThread,
    /// Leasehold's C library, with a thread for each cycle.
    C,
    /// Leasehold's C library in an event loop.
    CEvents,
    /// Leasehold without a client library.
    Bare,
    /// Like `library`, with nodes on epoll, as in a container.
    Epoll,
    /// Like `library`, with nodes that poll.
    Polling,
    /// Like `library`, with one sync at a time.
    NoOverlap,
    /// Like `library`, with encryption, certificates and permissions.
    Encrypted,
    /// Like `library`, with another build of the nodes.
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

impl System {
    /// The systems of the main comparison.
    pub const USUAL: [Self; 10] = [
        Self::Library,
        Self::C,
        Self::CEvents,
        Self::Bare,
        Self::Grpc,
        Self::Probe,
        Self::Etcd,
        Self::EtcdLock,
        Self::ZooKeeper,
        Self::Redis,
    ];

    /// Returns the name for tables.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Library => "Leasehold",
            Self::OneThread => "Leasehold, one thread",
            Self::C => "Leasehold, C threads",
            Self::CEvents => "Leasehold, C event loop",
            Self::Baseline => "Leasehold, baseline",
            Self::Bare => "Leasehold, bare connection",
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

    /// Returns the name and version of its program, or why it cannot take part.
    pub fn version(self) -> Result<String, String> {
        match self {
            #[cfg(feature = "peers")]
            Self::Etcd | Self::EtcdLock | Self::ZooKeeper | Self::Redis => peers::version(self),
            #[cfg(not(feature = "peers"))]
            Self::Grpc | Self::Etcd | Self::EtcdLock | Self::ZooKeeper | Self::Redis => {
                Err("this build has no clients of other systems: use `make compare`".to_owned())
            }
            Self::C | Self::CEvents if process::tool("bench-c").is_err() => {
                Err("bench-c is not built: use `make compare`".to_owned())
            }
            _ => Ok(format!("Leasehold {}", env!("CARGO_PKG_VERSION"))),
        }
    }

    /// Returns the names and versions of these systems' programs.
    pub fn versions(systems: &[Self]) -> String {
        let versions: BTreeSet<_> =
            systems.iter().filter_map(|system| system.version().ok()).collect();
        Vec::from_iter(versions).join(", ")
    }

    /// One key needs a queue and confirmed releases.
    pub(crate) const fn can_run(self, case: Case) -> bool {
        let has_queue =
            !matches!(self, Self::CEvents | Self::Bare | Self::Probe | Self::Etcd | Self::Redis);
        has_queue || !matches!(case, Case::OneKey)
    }

    /// Open loops take long, so each replicated service runs them only in the way of its main row.
    const fn runs(self, case: Case) -> bool {
        match case {
            Case::Rare => matches!(self, Self::Library | Self::Baseline | Self::Probe | Self::Etcd),
            Case::Moderate | Case::Steady | Case::Sweep => matches!(
                self,
                Self::Library
                    | Self::Baseline
                    | Self::Epoll
                    | Self::Polling
                    | Self::NoOverlap
                    | Self::Encrypted
                    | Self::Etcd
                    | Self::ZooKeeper
            ),
            _ => self.can_run(case),
        }
    }

    /// Without `disks`, the data is in the temporary directory.
    pub(crate) fn start(
        self,
        spec: Spec,
        baseline: Option<&Path>,
        disks: Option<&Disks>,
    ) -> io::Result<Box<dyn Running>> {
        let (spec, client) = match self {
            Self::Bare | Self::Probe if spec.keys.is_some() => {
                return Err(io::Error::other(format!("{} has no TLS", self.name())));
            }
            Self::Library | Self::Baseline => (spec, Client::Library),
            Self::OneThread => (spec, Client::OneThread),
            Self::C => (spec, Client::C),
            Self::CEvents => (spec, Client::CEvents),
            Self::Bare => (spec, Client::Bare),
            Self::Epoll => (spec.flag("io", "epoll"), Client::Library),
            Self::Polling => (spec.flag("poll", true), Client::Library),
            Self::NoOverlap => (spec.flag("overlap-syncs", false), Client::Library),
            Self::Encrypted => (spec.secure()?, Client::Library),
            Self::Probe => return Ok(Box::new(Probe::start_on(disks)?)),
            #[cfg(feature = "peers")]
            Self::Grpc => return grpc::start(spec),
            #[cfg(feature = "peers")]
            peer => return peers::start(peer, disks, spec.keys.as_ref()),
            #[cfg(not(feature = "peers"))]
            _ => return Err(io::ErrorKind::Unsupported.into()),
        };
        let cluster = Cluster::start_with(spec, |cluster| {
            if let (Self::Baseline, Some(dir)) = (self, baseline) {
                cluster.use_programs(dir);
            }
            disks.map_or(Ok(()), |disks| disks.give_to(cluster))
        })?;
        Ok(Box::new(Leasehold { cluster, client }))
    }
}

/// A running system. Dropping it ends its processes.
pub(crate) trait Running {
    fn run(&self, keys: Keys, plan: Plan) -> io::Result<Outcome>;

    /// Finds the leader. Only for Leasehold and etcd.
    fn nodes(&self) -> io::Result<Nodes> {
        Err(io::Error::other("this measurement is only for Leasehold and etcd"))
    }

    /// Gives a program the environment of a client, and returns the same configuration. Only for Leasehold.
    fn configure(&self, _program: &mut Command) -> io::Result<leasehold::Config> {
        Err(io::Error::other("this measurement is only for Leasehold's library and etcd"))
    }

    /// Returns the number of locks that have expired. Only for Leasehold and etcd.
    fn expired(&self) -> io::Result<u64> {
        Err(io::ErrorKind::Unsupported.into())
    }
}

/// The nodes of a running system.
pub(crate) struct Nodes {
    /// The leader's address for clients.
    pub(crate) leader: SocketAddr,
    /// The leader's comes first.
    pub(crate) pids: Vec<u32>,
    /// Rises with each election.
    pub(crate) elections: u64,
}

impl Running for Probe {
    fn run(&self, _: Keys, plan: Plan) -> io::Result<Outcome> {
        Self::run(self, plan)
    }
}

struct Leasehold {
    cluster: Cluster,
    client: Client,
}

impl Running for Leasehold {
    fn nodes(&self) -> io::Result<Nodes> {
        let Target { leader, nodes, .. } = Target::of(&self.cluster)?;
        Ok(Nodes { leader, pids: nodes, elections: self.cluster.newest_term() })
    }

    fn configure(&self, program: &mut Command) -> io::Result<leasehold::Config> {
        let command_line = self.cluster.command_line()?;
        program.envs(command_line.get_envs().filter_map(|(name, value)| Some((name, value?))));
        Ok(self.cluster.client_config())
    }

    fn expired(&self) -> io::Result<u64> {
        Ok(self.cluster.metric(1, "leasehold_expired_holds_total", "")? as u64)
    }

    fn run(&self, keys: Keys, plan: Plan) -> io::Result<Outcome> {
        load(&self.cluster, |target| target.run(self.client, plan, keys))
    }
}

/// Runs a load on a cluster. An election counts as an error, although the libraries hide it.
fn load(cluster: &Cluster, run: impl Fn(Target) -> io::Result<Outcome>) -> io::Result<Outcome> {
    let target = Target::of(cluster)?;
    let term = cluster.newest_term();
    let mut outcome = run(target)?;
    let elections = cluster.newest_term().saturating_sub(term);
    outcome.errors.extend((elections > 0).then(|| ("election".to_owned(), elections)));
    Ok(outcome)
}

/// One case on one system in one round.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Run {
    /// The round, from 0 on.
    round: u16,
    /// The system.
    pub system: System,
    /// The case.
    pub case: Case,
    /// What was measured.
    pub outcome: Outcome,
}

/// The results of all rounds. It is displayed as Markdown.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Comparison {
    options: Options,
    /// Number of runs that were discarded because of their steal time.
    repeats: u32,
    /// All runs, in their order.
    pub runs: Vec<Run>,
    /// The parts of the probe's latency with one request in flight, if it took part.
    parts: Option<Parts>,
}

/// Runs the cases on the systems. `spec` is for Leasehold's clusters. Progress goes to
/// standard error.
pub fn run(spec: &Spec, options: Options) -> io::Result<Comparison> {
    process::raise_open_files()?;
    let Options { ref systems, ref cases, rounds, seconds, .. } = options;
    let run_ms = seconds * 1_000;
    let (mut runs, repeats) = (Vec::new(), Cell::new(0));
    for round in 0..rounds {
        for system in systems.iter().copied().cycle().skip(round.into()).take(systems.len()) {
            if !cases.iter().any(|case| system.runs(*case)) {
                continue;
            }
            eprintln!("round {} of {rounds}: {}", round + 1, system.name());
            let running = system.start(spec.clone(), options.baseline.as_deref(), None)?;
            let load = |keys, plan| loop {
                let outcome = least_disturbed(options.attempts, || running.run(keys, plan))?;
                let steal = outcome.steal_percent();
                // A repeat must not hide errors.
                let counts = steal <= options.steal_max.into() || !outcome.errors.is_empty();
                if counts || repeats.get() == options.repeats_max {
                    return Ok(outcome);
                }
                eprintln!("    steal time was {steal:.0} %: repeating the run");
                repeats.set(repeats.get() + 1);
            };
            for case in cases.iter().copied().filter(|case| system.runs(*case)) {
                let outcome = case.run(load, run_ms).map_err(|error| {
                    io::Error::other(format!("{}, {}: {error}", system.name(), case.name()))
                })?;
                runs.push(Run { round, system, case, outcome });
            }
        }
    }
    let parts = || Probe::start()?.parts(Case::Alone.plan(run_ms));
    let parts = systems.contains(&System::Probe).then(parts).transpose()?;
    Ok(Comparison { options, repeats: repeats.get(), runs, parts })
}
