//! What an operation costs: system calls, context switches, allocations and bytes, at the client
//! and at the nodes, and its time as a multiple of the limit probe's. And what a node costs while
//! nobody uses it. Each figure is that of its lowest round, because a busy machine mostly adds.
//!
//! The client is an ordinary tokio program; its own costs are also counted on a runtime of one thread.
//!
//! CI compares them with `limits`, which catch coarse faults.

mod callgrind;
pub mod instructions;
pub mod limits;

use std::io;
use std::ops::Sub;
use std::time::Duration;

use serde::Serialize;

use crate::load::{Client, Mode, Outcome, Plan, Target};
use crate::probe::Probe;
use crate::report::Report;
use crate::syscalls::SystemCalls;
use crate::usage::Usage;
use leasehold_harness::cluster::{Cluster, Spec};
use leasehold_testkit::allocations;

/// Rounds of the load, alternating with the probe's.
const ROUNDS: usize = 3;
/// Rounds on a runtime of one thread.
const ONE_THREAD_ROUNDS: usize = 2;
/// Length of a round, in milliseconds.
const ROUND_MS: u64 = 1_000;
/// For how long idle nodes are watched.
const IDLE_FOR: Duration = Duration::from_secs(10);
/// Nodes publish their metrics at shorter intervals than this.
const PUBLISHED_AFTER: Duration = Duration::from_millis(400);

/// A cost per operation. Those of the nodes are sums over all three.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Cost {
    /// System calls of the client.
    ClientSystemCalls,
    /// Waits of the client's threads.
    ClientSwitches,
    /// Heap allocations of the client.
    ClientAllocations,
    /// System calls of the client on one thread.
    OneThreadSystemCalls,
    /// Its waits.
    OneThreadSwitches,
    /// Its heap allocations.
    OneThreadAllocations,
    /// System calls of the nodes.
    NodeSystemCalls,
    /// Waits of the nodes' threads.
    NodeSwitches,
    /// Heap allocations of the nodes' cores.
    NodeAllocations,
    /// Bytes written to the nodes' logs.
    LogBytes,
    /// Bytes that the nodes received, from clients and from each other.
    ReceivedBytes,
    /// Bytes that the nodes sent.
    SentBytes,
    /// Median latency of an acquire, as a multiple of the limit probe's.
    ProbeRatio,
}

impl Cost {
    /// Its name in the table.
    pub const fn name(self) -> &'static str {
        match self {
            Self::ClientSystemCalls => "client: system calls",
            Self::ClientSwitches => "client: voluntary context switches",
            Self::ClientAllocations => "client: allocations",
            Self::OneThreadSystemCalls => "client on one thread: system calls",
            Self::OneThreadSwitches => "client on one thread: voluntary context switches",
            Self::OneThreadAllocations => "client on one thread: allocations",
            Self::NodeSystemCalls => "nodes: system calls",
            Self::NodeSwitches => "nodes: voluntary context switches",
            Self::NodeAllocations => "nodes: allocations",
            Self::LogBytes => "nodes: bytes written to the log",
            Self::ReceivedBytes => "nodes: bytes received",
            Self::SentBytes => "nodes: bytes sent",
            Self::ProbeRatio => "latency, multiple of the limit probe's",
        }
    }
}

/// The figures at one load.
#[derive(Clone, Debug, Serialize)]
pub struct Costs {
    /// Cycles in progress.
    pub in_flight: usize,
    /// The figures; those that cannot be counted here are missing.
    pub figures: Vec<(Cost, f64)>,
}

impl Costs {
    /// Returns a figure, if it could be counted.
    pub fn get(&self, cost: Cost) -> Option<f64> {
        self.figures.iter().find(|(this, _)| *this == cost).map(|(_, figure)| *figure)
    }
}

/// What a node uses while nobody sends it a request, on average.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct Idle {
    /// Processor time, in percent of one core.
    pub core_percent: f64,
    /// How often its threads wait in a second.
    pub switches: f64,
}

/// Measures all costs, and checks them against their limits.
pub(crate) fn check(report: &mut Report) -> io::Result<()> {
    let meter = Meter::start()?;
    if let Some(reason) = meter.uncounted() {
        println!("skipped: system calls are not counted: {reason}");
    }
    let idle = meter.idle()?;
    let (one, many) = (meter.measure(1)?, meter.measure(256)?);
    let (table, exceeded) = limits::check(&one, &many);
    let (line, idle_exceeded) = limits::check_idle(&idle);
    report.show(&table);
    report.show(&line);
    exceeded.iter().chain(&idle_exceeded).for_each(|text| report.goal(false, text));
    report.keep(&(one, many, idle))
}

/// A running cluster, the limit probe, and the counters of system calls.
pub struct Meter {
    cluster: Cluster,
    target: Target,
    probe: Probe,
    /// The system calls of the client and of the nodes, or why they cannot be counted.
    system_calls: Result<(SystemCalls, SystemCalls), String>,
}

/// Totals at one moment, or the differences between two moments.
#[derive(Clone, Copy, Debug)]
struct Totals([f64; 9]);

/// The cost that each element of `Totals` counts.
const COUNTED: [Cost; 9] = [
    Cost::ClientSystemCalls,
    Cost::ClientSwitches,
    Cost::ClientAllocations,
    Cost::NodeSystemCalls,
    Cost::NodeSwitches,
    Cost::NodeAllocations,
    Cost::LogBytes,
    Cost::ReceivedBytes,
    Cost::SentBytes,
];

/// What the first elements count on a runtime of one thread.
const ONE_THREAD: [Cost; 3] =
    [Cost::OneThreadSystemCalls, Cost::OneThreadSwitches, Cost::OneThreadAllocations];

impl Totals {
    fn with(self, other: Self, combine: impl Fn(f64, f64) -> f64) -> Self {
        Self(std::array::from_fn(|index| combine(self.0[index], other.0[index])))
    }
}

impl Sub for Totals {
    type Output = Self;

    fn sub(self, earlier: Self) -> Self {
        self.with(earlier, |a, b| a - b)
    }
}

impl Meter {
    /// Starts everything.
    pub fn start() -> io::Result<Self> {
        let cluster = Cluster::start(Spec::with_default_timings())?;
        let target = Target::of(&cluster)?;
        let system_calls = SystemCalls::of(&[std::process::id()])
            .and_then(|client| Ok((client, SystemCalls::of(&target.nodes)?)))
            .map_err(|error| error.to_string());
        Ok(Self { cluster, target, probe: Probe::start()?, system_calls })
    }

    /// Why system calls are not counted, if they are not.
    pub fn uncounted(&self) -> Option<&str> {
        self.system_calls.as_ref().err().map(String::as_str)
    }

    /// Measures the nodes without any load. Must come first: connections cost something even when they
    /// are idle.
    pub fn idle(&self) -> io::Result<Idle> {
        let before = self.usage()?;
        std::thread::sleep(IDLE_FOR);
        let used = self.usage()? - before;
        let node_seconds = IDLE_FOR.as_secs_f64() * self.cluster.ids().count() as f64;
        Ok(Idle {
            core_percent: used.cpu_ns() as f64 / 1e7 / node_seconds,
            switches: used.waits as f64 / node_seconds,
        })
    }

    /// Returns what all nodes have used so far.
    fn usage(&self) -> io::Result<Usage> {
        self.target.nodes.iter().copied().map(Usage::of).sum()
    }

    /// Measures with `in_flight` cycles in progress, on up to 8 connections.
    pub fn measure(&self, in_flight: usize) -> io::Result<Costs> {
        let connections = in_flight.min(8);
        let plan = Plan::closed(connections, in_flight / connections, ROUND_MS);
        // Warms up both.
        self.probe.run(plan)?;
        self.load(Client::Library, plan)?;
        let mut ratios = Vec::new();
        let usual = self.per_operation(Client::Library, plan, ROUNDS, |outcome| {
            ratios.push(outcome.acquire.p50_us / self.probe.run(plan)?.acquire.p50_us);
            Ok(())
        })?;
        let one_thread =
            self.per_operation(Client::OneThread, plan, ONE_THREAD_ROUNDS, |_| Ok(()))?;
        let mut figures: Vec<(Cost, f64)> = COUNTED.into_iter().zip(usual).collect();
        figures.extend(ONE_THREAD.into_iter().zip(one_thread));
        if self.system_calls.is_err() {
            let calls =
                [Cost::ClientSystemCalls, Cost::OneThreadSystemCalls, Cost::NodeSystemCalls];
            figures.retain(|(cost, _)| !calls.contains(cost));
        }
        figures.push((Cost::ProbeRatio, ratios.into_iter().fold(f64::INFINITY, f64::min)));
        Ok(Costs { in_flight, figures })
    }

    /// Returns the elements of `Totals` for one operation.
    fn per_operation(
        &self,
        client: Client,
        plan: Plan,
        rounds: usize,
        mut after_round: impl FnMut(&Outcome) -> io::Result<()>,
    ) -> io::Result<[f64; 9]> {
        let mut lowest = Totals([f64::INFINITY; 9]);
        for _ in 0..rounds {
            // Connections cost something even when they are idle; that part is subtracted.
            let (_, idle) =
                self.load(client, Plan { mode: Mode::Closed { in_flight: 0 }, ..plan })?;
            let (outcome, loaded) = self.load(client, plan)?;
            let operations = outcome.operations.max(1) as f64;
            lowest = lowest.with(loaded - idle, |lowest, used| lowest.min(used / operations));
            after_round(&outcome)?;
        }
        Ok(lowest.0)
    }

    /// Runs a plan, and returns what it used.
    fn load(&self, client: Client, plan: Plan) -> io::Result<(Outcome, Totals)> {
        let before = self.totals(0)?;
        let outcome = self.target.run(client, plan)?;
        if let Some((name, count)) = outcome.errors.first_key_value() {
            return Err(io::Error::other(format!("{count} operations failed: {name}")));
        }
        let used = self.totals(outcome.used.client.waits)? - before;
        Ok((outcome, used))
    }

    /// The client's waits come from its run, because they cannot be read once its threads have ended.
    fn totals(&self, client_waits: u64) -> io::Result<Totals> {
        std::thread::sleep(PUBLISHED_AFTER);
        let (client_calls, node_calls) = match &self.system_calls {
            Ok((client, nodes)) => (client.total()?, nodes.total()?),
            Err(_) => (0, 0),
        };
        let metric = |name: &str, label: &str| {
            let each = self.cluster.ids().map(|id| self.cluster.metric(id, name, label));
            each.sum::<io::Result<f64>>()
        };
        Ok(Totals([
            client_calls as f64,
            client_waits as f64,
            allocations::total() as f64,
            node_calls as f64,
            self.usage()?.waits as f64,
            metric("leasehold_allocations_total", "")?,
            metric("leasehold_wal_bytes_total", "")?,
            metric("leasehold_network_bytes_total", "received")?,
            metric("leasehold_network_bytes_total", "sent")?,
        ]))
    }
}
