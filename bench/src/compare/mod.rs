//! Compares lock services on this machine, in alternating rounds of one run.
//!
//! A system runs alone: it is started for its part of a round and ended after it. Each round begins
//! with another system, so that a machine that becomes slower hurts all of them. The limit probe
//! (`crate::probe`) takes part like a system.

mod leasehold;
pub mod page;
#[cfg(feature = "peers")]
mod peers;
mod plot;

use std::io;

use serde::Serialize;

use crate::load::tasks::Keys;
use crate::load::{Mode, Outcome, Plan};
use crate::probe::{Parts, Probe};
use crate::stats::Errors;
use leasehold_harness::cluster::Spec;

/// A load that is run on every system.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Workload {
    /// Number of connections.
    pub connections: usize,
    /// Cycles in progress on each.
    pub in_flight: usize,
    /// Whether the cycles compete.
    pub keys: Keys,
}

impl Workload {
    const fn distinct(connections: usize, in_flight: usize) -> Self {
        Self { connections, in_flight, keys: Keys::Distinct }
    }

    /// Cycles in progress on all connections.
    pub const fn total(self) -> usize {
        self.connections * self.in_flight
    }

    /// Returns the plan for its run.
    pub fn plan(self, run_ms: u64) -> Plan {
        Plan {
            mode: Mode::Closed { in_flight: self.in_flight },
            connections: self.connections,
            // Few, because some systems keep a record of every key that was ever locked.
            keys: 4 * self.in_flight,
            ttl_ms: 60_000,
            value_len: 0,
            warm_up_ms: 1_000,
            run_ms,
        }
    }
}

/// All workloads; the first ones are shown in the plot.
pub const WORKLOADS: [Workload; 6] = [
    Workload::distinct(1, 1),
    Workload::distinct(8, 1),
    Workload::distinct(8, 8),
    Workload::distinct(8, 32),
    Workload::distinct(256, 1),
    Workload { connections: 8, in_flight: 8, keys: Keys::One },
];

/// Places of the workloads that show what encryption costs: the lightest load and the heaviest.
const ENCRYPTED: [usize; 2] = [0, 3];

/// Number of workloads in the plot: the same connections under rising load.
const PLOTTED: usize = 4;

/// A system that is compared.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, clap::ValueEnum)]
#[serde(rename_all = "snake_case")]
pub enum System {
    /// The limit probe.
    Probe,
    /// Leasehold without its client library.
    Bare,
    /// Leasehold through its client library.
    Library,
    /// The same on epoll, as in a container.
    Epoll,
    /// The same with encryption, certificates and permissions.
    Encrypted,
    /// etcd's lock service.
    Etcd,
    /// `ZooKeeper`'s recipe for locks.
    ZooKeeper,
    /// Redis' recipe for a lock on one node.
    Redis,
}

impl System {
    /// All systems. Encryption has a comparison of its own.
    pub const ALL: [Self; 7] = [
        Self::Probe,
        Self::Bare,
        Self::Library,
        Self::Epoll,
        Self::Etcd,
        Self::ZooKeeper,
        Self::Redis,
    ];

    /// Returns the name for tables.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Probe => "limit probe",
            Self::Bare => "Leasehold, bare connection",
            Self::Library => "Leasehold",
            Self::Epoll => "Leasehold on epoll",
            Self::Encrypted => "Leasehold, encrypted",
            Self::Etcd => "etcd",
            Self::ZooKeeper => "ZooKeeper",
            Self::Redis => "Redis, one node, no disk",
        }
    }

    /// Returns its version, or why it cannot take part.
    pub fn version(self) -> Result<String, String> {
        match self {
            Self::Probe | Self::Bare | Self::Library | Self::Epoll | Self::Encrypted => {
                Ok(env!("CARGO_PKG_VERSION").to_owned())
            }
            #[cfg(feature = "peers")]
            peer => peers::version(peer),
            #[cfg(not(feature = "peers"))]
            _ => Err("this build has no clients of other systems: use `make compare`".to_owned()),
        }
    }

    fn start(self) -> io::Result<Box<dyn Running>> {
        match self {
            Self::Probe => Ok(Box::new(Probe::start()?)),
            Self::Bare => leasehold::start(Spec::with_default_timings(), false),
            Self::Library => leasehold::start(Spec::with_default_timings(), true),
            Self::Epoll => leasehold::start(Spec::with_default_timings().flag("io", "epoll"), true),
            Self::Encrypted => leasehold::start(Spec::with_default_timings().secure()?, true),
            #[cfg(feature = "peers")]
            peer => peers::start(peer),
            #[cfg(not(feature = "peers"))]
            _ => Err(io::ErrorKind::Unsupported.into()),
        }
    }
}

/// A running system. Dropping it ends its processes.
trait Running {
    /// Runs a workload; `None` if the system has nothing like it.
    fn run(&self, keys: Keys, plan: Plan) -> io::Result<Option<Outcome>>;
}

impl Running for Probe {
    fn run(&self, keys: Keys, plan: Plan) -> io::Result<Option<Outcome>> {
        if keys == Keys::One { Ok(None) } else { Self::run(self, plan).map(Some) }
    }
}

/// A figure of several rounds.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub struct Spread {
    /// Median; of an even number of rounds the lower one.
    pub median: f64,
    /// Lowest.
    pub min: f64,
    /// Highest.
    pub max: f64,
}

impl Spread {
    fn of(figures: impl Iterator<Item = f64>) -> Self {
        let mut figures: Vec<f64> = figures.collect();
        figures.sort_by(f64::total_cmp);
        let last = figures.len().checked_sub(1).expect("there was a round");
        Self { median: figures[last / 2], min: figures[0], max: figures[last] }
    }
}

/// The results of one system under one workload.
#[derive(Clone, Debug, Serialize)]
pub struct Cell {
    /// The system.
    pub system: System,
    /// The workload's place in `WORKLOADS`.
    pub workload: usize,
    /// Operations per second. If all cycles compete for one key: hand-overs per second.
    pub per_second: Spread,
    /// Median latency of an acquire in each round, in milliseconds.
    pub p50_ms: Spread,
    /// Its 99th percentile.
    pub p99_ms: Spread,
    /// Operations that failed, in all rounds.
    pub errors: Errors,
    /// Number of rounds.
    pub rounds: usize,
}

impl Cell {
    fn new(system: System, workload: usize, outcomes: &[&Outcome]) -> Self {
        let of = |figure: fn(&Outcome) -> f64| Spread::of(outcomes.iter().map(|o| figure(o)));
        let mut errors = Errors::new();
        for (kind, count) in outcomes.iter().flat_map(|outcome| &outcome.errors) {
            *errors.entry(kind.clone()).or_default() += count;
        }
        let per_second = match WORKLOADS[workload].keys {
            Keys::Distinct => of(|outcome| outcome.ops_per_s),
            Keys::One => of(|o| o.acquire.count as f64 * 1e3 / o.plan.run_ms as f64),
        };
        Self {
            system,
            workload,
            per_second,
            p50_ms: of(|outcome| outcome.acquire.p50_us / 1e3),
            p99_ms: of(|outcome| outcome.acquire.p99_us / 1e3),
            errors,
            rounds: outcomes.len(),
        }
    }
}

/// The result of a run.
#[derive(Clone, Debug, Serialize)]
pub struct Comparison {
    /// The systems that took part, with their versions.
    pub systems: Vec<(System, String)>,
    /// All figures, by workload and then by system.
    pub cells: Vec<Cell>,
    /// The parts of the probe's latency with one request in flight.
    pub parts: Parts,
}

impl Comparison {
    /// Returns the results of a system under a workload.
    pub fn cell(&self, system: System, workload: usize) -> Option<&Cell> {
        self.cells.iter().find(|cell| cell.system == system && cell.workload == workload)
    }
}

/// Runs all workloads on all systems, `rounds` times. Progress goes to standard error.
pub fn run(systems: Vec<(System, String)>, rounds: usize, run_ms: u64) -> io::Result<Comparison> {
    let names: Vec<System> = systems.iter().map(|(system, _)| *system).collect();
    let all: Vec<usize> = (0..WORKLOADS.len()).collect();
    let cells = measure(&names, &all, rounds, run_ms)?;
    let parts = Probe::start()?.parts(WORKLOADS[0].plan(run_ms))?;
    Ok(Comparison { systems, cells, parts })
}

/// Compares Leasehold with and without encryption in the same way.
pub fn run_encrypted(rounds: usize, run_ms: u64) -> io::Result<Vec<Cell>> {
    measure(&[System::Library, System::Encrypted], &ENCRYPTED, rounds, run_ms)
}

fn measure(
    systems: &[System],
    workloads: &[usize],
    rounds: usize,
    run_ms: u64,
) -> io::Result<Vec<Cell>> {
    let mut outcomes: Vec<(System, usize, Outcome)> = Vec::new();
    for round in 0..rounds {
        for turn in 0..systems.len() {
            let system = systems[(round + turn) % systems.len()];
            eprintln!("round {} of {rounds}: {}", round + 1, system.name());
            let running = system.start()?;
            for index in workloads.iter().copied() {
                let workload = WORKLOADS[index];
                let outcome = running.run(workload.keys, workload.plan(run_ms))?;
                outcomes.extend(outcome.map(|outcome| (system, index, outcome)));
            }
        }
    }
    let mut cells = Vec::new();
    for workload in workloads {
        for system in systems {
            let these = outcomes.iter().filter(|(s, w, _)| (s, w) == (system, workload));
            let these: Vec<&Outcome> = these.map(|(_, _, outcome)| outcome).collect();
            if !these.is_empty() {
                cells.push(Cell::new(*system, *workload, &these));
            }
        }
    }
    Ok(cells)
}
