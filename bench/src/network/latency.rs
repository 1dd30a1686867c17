//! Latency and leader changes under a steady load, on a network whose state does not change.

use std::io;
use std::time::Duration;

use clap::value_parser;
use leasehold_harness::network::{Host, Layout};
use leasehold_harness::sickness::Sickness;
use serde::Serialize;

use super::holders::Holders;
use super::{CLIENT, CONNECTIONS, LeaderChanges, Measurement, Service, Setup, System};
use crate::compare::is_served;
use crate::load::tasks::{self, Keys, Threads};
use crate::load::{self, Mode, Plan};
use crate::page::{Spread, Table, number, thousands};
use crate::storage::Kind;

/// The time that a cycle may take on sick nodes before it delays another one.
const SICK_CYCLE: Duration = Duration::from_secs(2);

/// What to measure, and for how long. Each combination gets a new cluster.
#[derive(Clone, Debug, clap::Args)]
pub struct Options {
    /// The systems to measure.
    #[arg(long, value_enum, value_delimiter = ',', default_values_t = [System::Leasehold, System::Etcd])]
    pub systems: Vec<System>,
    /// Round trips between all hosts, such as `5ms`, or `zones`: three zones, 2 to 5 ms apart.
    #[arg(long, value_delimiter = ',', default_value = "1ms,5ms,zones")]
    layouts: Vec<Layout>,
    /// Where the clients are.
    #[arg(long, value_enum, value_delimiter = ',', default_value = "remote")]
    clients: Vec<Position>,
    /// Operations per second; an acquire and its release count as two.
    #[arg(long, value_delimiter = ',', default_value = "1000", value_parser = value_parser!(u32).range(1..))]
    rates: Vec<u32>,
    /// Keep this many cycles in progress instead. Many thousands overload the cluster.
    #[arg(long, conflicts_with = "rates", value_parser = value_parser!(u32).range(1..))]
    in_flight: Option<u32>,
    /// Give all nodes this sickness.
    #[arg(long, value_enum, value_name = "SICKNESS")]
    pub all_sick: Option<Sickness>,
    /// The nodes' storage, instead of the temporary directory.
    #[arg(long, value_enum)]
    storage: Option<Kind>,
    /// Give each system encryption and client certificates. Leasehold also checks permissions.
    #[arg(long)]
    tls: bool,
    /// Number of rounds; each measures all combinations.
    #[arg(long, default_value_t = 1, value_parser = value_parser!(u16).range(1..))]
    pub rounds: u16,
    /// Duration of each run, in seconds.
    #[arg(long, default_value_t = 10, value_parser = value_parser!(u64).range(1..))]
    seconds: u64,
}

/// Where the clients are.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, clap::ValueEnum)]
#[serde(rename_all = "snake_case")]
pub enum Position {
    /// As far from the leader as the other nodes; with zones, in another zone.
    Remote,
    /// Beside the node that leads at the start.
    Beside,
}

/// One combination of the options.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct Case {
    /// The system.
    pub system: System,
    nodes: u64,
    #[serde(serialize_with = "as_text")]
    layout: Layout,
    clients: Position,
    mode: Mode,
    all_sick: Option<Sickness>,
}

fn as_text<S: serde::Serializer>(layout: &Layout, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_str(layout)
}

impl Options {
    /// Returns all combinations for a number of nodes.
    pub fn cases(&self, nodes: u64) -> Vec<Case> {
        let modes: Vec<Mode> = match self.in_flight {
            Some(all) => vec![Mode::Closed { in_flight: (all as usize).div_ceil(CONNECTIONS) }],
            None => {
                self.rates.iter().map(|rate| Mode::Open { ops_per_s: (*rate).into() }).collect()
            }
        };
        let (mut cases, all_sick) = (Vec::new(), self.all_sick);
        for &layout in &self.layouts {
            for &clients in &self.clients {
                for &mode in &modes {
                    let case = |&system| Case { system, nodes, layout, clients, mode, all_sick };
                    cases.extend(self.systems.iter().map(case));
                }
            }
        }
        cases
    }
}

/// What was measured in one case.
#[derive(Clone, Debug, Serialize)]
pub struct Outcome {
    case: Case,
    /// The load.
    pub load: load::Outcome,
    /// The p50 of an acquire without the clients' round trip, in round trips from the leader to its
    /// nearest majority. So it includes syncs and processing. `None` in a closed loop, if the leader
    /// changed, or if that majority is at no distance.
    commit_round_trips: Option<f64>,
    leader_changes: u64,
    /// Number of long-held locks that were lost.
    pub lost: usize,
}

/// Measures one case on a new cluster.
pub fn run(case: Case, options: &Options, warm_up: Duration) -> io::Result<Outcome> {
    if case.all_sick == Some(Sickness::HungDisk) {
        return Err(io::Error::other("no request can finish if all disks hang"));
    }
    let plan = Plan {
        mode: case.mode,
        connections: CONNECTIONS,
        keys: 8_192,
        // These two are not used: the service's clients have their own settings.
        ttl_ms: 0,
        value_len: 0,
        warm_up_ms: warm_up.as_millis() as u64,
        run_ms: options.seconds * 1_000,
    };
    let setup = Setup {
        nodes: case.nodes,
        layout: case.layout,
        loop_disks: false,
        storage: options.storage,
        is_secure: options.tls,
    };
    case.system.measure(setup, &Run { case, plan })
}

struct Run {
    case: Case,
    plan: Plan,
}

impl Measurement for Run {
    type Outcome = Outcome;

    fn run<S: Service>(&self, service: &S) -> io::Result<Outcome> {
        let Self { case, plan } = *self;
        let (network, leader) = (service.network(), service.leader()?);
        if case.clients == Position::Beside {
            network.place_beside(CLIENT, Host::Node(leader))?;
        }
        let holders = Holders::start(service, leader)?;
        let leader_changes = LeaderChanges::read(service)?;
        let ids = || 1..=case.nodes;
        let sicken = |id| Some(service.sicken(id, case.all_sick?));
        let sick = ids().filter_map(sicken).collect::<io::Result<Vec<_>>>()?;

        let round_trip = |host| network.round_trip(Host::Node(leader), host);
        let mut to_nodes: Vec<Duration> = ids().map(|id| round_trip(Host::Node(id))).collect();
        to_nodes[leader as usize - 1] = Duration::ZERO;
        to_nodes.sort();
        let (to_majority, to_clients) = (to_nodes[to_nodes.len() / 2], round_trip(CLIENT));
        let healthy_cycle = tasks::PERIOD + 4 * (to_majority + to_clients);
        let period = if sick.is_empty() { healthy_cycle } else { healthy_cycle + SICK_CYCLE };
        let mut pids = service.pids();
        pids.swap(0, leader as usize - 1);
        let connect = async || service.connect(leader).await;
        let load =
            tasks::run_with_period(plan, period, Keys::Distinct, Threads::PerCore, &pids, connect)?;
        drop(sick);

        let leader_changes = leader_changes.since(service)?;
        let commit_s = load.acquire.p50_us / 1e6 - to_clients.as_secs_f64();
        let is_open = matches!(case.mode, Mode::Open { .. });
        let is_known =
            is_open && leader_changes == 0 && !to_majority.is_zero() && load.acquire.count > 0;
        let commit_round_trips = is_known.then(|| commit_s / to_majority.as_secs_f64());
        Ok(Outcome { case, load, commit_round_trips, leader_changes, lost: holders.lost() })
    }
}

impl Case {
    /// Returns the name for tables, without the system.
    pub fn name(&self) -> String {
        let load = match self.mode {
            Mode::Open { ops_per_s } => format!("{}/s", thousands(ops_per_s as u64)),
            Mode::Closed { in_flight } => {
                format!("{} in flight", thousands((in_flight * CONNECTIONS) as u64))
            }
        };
        let mut parts = vec![format!("{} nodes", self.nodes), self.layout.to_string(), load];
        if self.clients == Position::Beside {
            parts.push("client beside the leader".to_owned());
        }
        parts.extend(self.all_sick.map(|sickness| format!("all sick: {}", sickness.name())));
        parts.join(", ")
    }
}

/// Returns a table with a row for each case: the medians of its rounds, and the sums of their counts.
pub fn table(outcomes: &[Outcome]) -> Table {
    let mut table = Table::new([
        "case",
        "system",
        "operations/s",
        "p50, ms",
        "p99, ms",
        "sleeper's p99, ms",
        "commit, round trips",
        "leader changes",
        "failed requests",
        "lost locks",
    ]);
    let name_of = |outcome: &Outcome| (outcome.case.name(), outcome.case.system);
    let mut names = Vec::new();
    for name in outcomes.iter().map(name_of) {
        if !names.contains(&name) {
            names.push(name);
        }
    }
    for name in names {
        let rounds: Vec<_> = outcomes.iter().filter(|outcome| name_of(outcome) == name).collect();
        table.row(name.0, cells(&rounds));
    }
    table
}

fn cells(rounds: &[&Outcome]) -> [String; 9] {
    let median =
        |figure: fn(&Outcome) -> f64| Spread::of(rounds.iter().copied().map(figure)).median;
    let sum = |count: fn(&Outcome) -> u64| thousands(rounds.iter().copied().map(count).sum());
    let served = rounds.iter().filter(|round| is_served(&round.load)).count();
    // The latency of a growing backlog depends on the length of the run.
    let latency =
        |figure| number(if 2 * served > rounds.len() { median(figure) } else { f64::NAN });
    [
        rounds[0].case.system.compared().name().to_owned(),
        number(median(|round| round.load.ops_per_s)),
        latency(|round| round.load.acquire.p50_us / 1e3),
        latency(|round| round.load.acquire.p99_us / 1e3),
        number(median(|round| round.load.sleeper_p99_ms())),
        latency(|round| round.commit_round_trips.unwrap_or(f64::NAN)),
        sum(|round| round.leader_changes),
        sum(|round| round.load.errors.values().sum()),
        sum(|round| round.lost as u64),
    ]
}
