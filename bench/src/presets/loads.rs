//! One crowd that takes and releases locks: `open`, `closed`, `compare`, `storage` and `network`.

use std::io;
use std::time::Duration;

use clap::value_parser;
use leasehold_harness::network::Layout;
use leasehold_harness::sickness::Sickness;
use leasehold_workload::{Crowd, Pace, Step};

use super::{BESIDE_ETCD, WARM_UP, holders};
use crate::charts;
use crate::figures::{
    CLIENT, ELECTIONS, ERRORS, FOLLOWER, Figure, LEADER, LOST, Over, P50, P99, RATE, SLEEPER,
    STEAL, WORST, known, ms,
};
use crate::page::{number, thousands};
use crate::probe;
use crate::report::Report;
use crate::rounds::{Experiment, Rounds};
use crate::run::{Case, Role};
use crate::stage::{Position, Setting};
use crate::storage::{Disks, Kind};
use crate::systems::System;

/// A cycle of an open loop may take so long before it delays another, so an overload has a limit.
const PERIOD: Duration = Duration::from_millis(100);
/// The same on sick nodes.
const SICK_PERIOD: Duration = Duration::from_secs(2);
/// Few keys for each task, because some systems keep a record of every key that was ever locked.
const OWN_KEYS: Step = Step::Lock(4, 0);
/// The libraries hide an election, so it would otherwise go unnoticed.
const NO_ELECTION: Figure = ELECTIONS.at_most(0.0);
const CPU: [Figure; 9] = [RATE, P50, P99, LEADER, FOLLOWER, CLIENT, STEAL, ELECTIONS, ERRORS];

/// A load of `compare` and `storage`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Load {
    /// One cycle in progress.
    #[value(name = "1")]
    Alone,
    /// One cycle every 50 ms, as for an election or a job. Caches and the disk are idle in between.
    Rare,
    /// An open loop on 8 connections, at 2,000 operations per second.
    #[value(name = "2000")]
    Moderate,
    /// An open loop on 8 connections, at 10,000 operations per second.
    #[value(name = "10000")]
    Steady,
    /// 256 cycles on 8 connections.
    #[value(name = "256-on-8")]
    FewConnections,
    /// 256 cycles, each on its own connection.
    #[value(name = "256-on-256")]
    ManyConnections,
    /// 64 owners on 8 connections compete for one key.
    OneKey,
}

impl Load {
    pub(crate) fn case(self, time: Duration) -> Case {
        let open = |clients, ops_per_s| Crowd::of(clients).open(ops_per_s, PERIOD, OWN_KEYS);
        let (name, crowd) = match self {
            Self::Alone => ("1 in flight", Crowd::of(1).closed(1, OWN_KEYS)),
            Self::Rare => ("one acquire in 50 ms", open(1, 40.0)),
            Self::Moderate => ("2,000 operations/s offered", open(8, 2_000.0)),
            Self::Steady => ("10,000 operations/s offered", open(8, 10_000.0)),
            Self::FewConnections => ("256 on 8 connections", Crowd::of(8).closed(32, OWN_KEYS)),
            Self::ManyConnections => ("256 on 256 connections", Crowd::of(256).closed(1, OWN_KEYS)),
            Self::OneKey => {
                ("64 owners, one lock: hand-overs", Crowd::of(8).closed(8, Step::Queue(1)))
            }
        };
        let steady = if self == Self::Rare { 2 * time } else { time };
        Case {
            warm_up: Duration::from_millis(500),
            shares_stage: true,
            ..case(name.to_owned(), crowd, steady)
        }
    }
}

fn case(name: String, crowd: Crowd, steady: Duration) -> Case {
    Case { name, crowds: vec![(Role::User, crowd)], warm_up: WARM_UP, steady, ..Case::default() }
}

pub(super) fn smoke(rounds: &Rounds, report: &mut Report) -> io::Result<()> {
    let cases = vec![Load::Steady.case(rounds.time(30))];
    let figures = &[RATE, P50.at_most(5.0), P99.at_most(20.0), WORST, SLEEPER, NO_ELECTION, ERRORS];
    rounds
        .run(&Experiment { cases, figures, systems: &[System::Library], rounds: 3 })?
        .report(report)?;
    let cases = [Load::Alone, Load::FewConnections].map(|load| load.case(rounds.time(5))).into();
    rounds
        .run(&Experiment { cases, figures: &CPU, systems: &[System::Library], rounds: 3 })?
        .report(report)
}

/// What `open` and `closed` share.
#[derive(Clone, Copy, Debug, clap::Args)]
pub struct Sender {
    /// Number of clients.
    #[arg(long, default_value_t = 8, value_parser = value_parser!(u16).range(1..))]
    connections: u16,
    /// All cycles compete for one key.
    #[arg(long)]
    one_key: bool,
    /// Number of sessions that another process keeps meanwhile, with a lock each and a TTL of 10 s.
    #[arg(long, default_value_t = 0)]
    sessions: usize,
}

impl Sender {
    /// Offers each of these numbers of operations per second.
    pub fn open(self, rates: &[u32], rounds: &Rounds, report: &mut Report) -> io::Result<()> {
        let offer = |rate: &u32| {
            let crowd =
                Crowd::of(self.connections.into()).open((*rate).into(), PERIOD, self.step());
            case(
                format!("{} operations/s offered", thousands((*rate).into())),
                crowd,
                rounds.time(30),
            )
        };
        self.run(rates.iter().map(offer).collect(), rounds, report)
    }

    /// Keeps so many cycles in progress on each client.
    pub fn closed(self, in_flight: usize, rounds: &Rounds, report: &mut Report) -> io::Result<()> {
        let crowd = Crowd::of(self.connections.into()).closed(in_flight, self.step());
        let name = format!("{} in flight on {}", in_flight * crowd.clients, crowd.clients);
        self.run(vec![case(name, crowd, rounds.time(5))], rounds, report)
    }

    const fn step(self) -> Step {
        if self.one_key { Step::Queue(1) } else { OWN_KEYS }
    }

    fn run(self, mut cases: Vec<Case>, rounds: &Rounds, report: &mut Report) -> io::Result<()> {
        for case in cases.iter_mut().filter(|_| self.sessions > 0) {
            case.crowds.push((Role::Holders, holders::many(self.sessions)));
        }
        let figures = &[
            RATE,
            P50,
            P99,
            WORST,
            LEADER,
            FOLLOWER,
            CLIENT,
            SLEEPER,
            STEAL,
            NO_ELECTION,
            ERRORS,
            LOST,
        ];
        rounds
            .run(&Experiment { cases, figures, systems: &[System::Library], rounds: 3 })?
            .report(report)
    }
}

/// The options of `compare`.
#[derive(Clone, Debug, clap::Args)]
pub struct Compare {
    /// The loads.
    #[arg(
        long,
        value_enum,
        value_delimiter = ',',
        default_value = "1,rare,256-on-8,256-on-256,one-key"
    )]
    cases: Vec<Load>,
}

impl Compare {
    /// Measures and reports.
    pub fn run(&self, rounds: &Rounds, report: &mut Report) -> io::Result<()> {
        use System::{Bare, C, CEvents, Etcd, EtcdLock, Grpc, Library, Redis, ZooKeeper};
        let systems =
            &[Library, C, CEvents, Bare, Grpc, System::Probe, Etcd, EtcdLock, ZooKeeper, Redis];
        let cases = self.cases.iter().map(|load| load.case(rounds.time(2))).collect();
        let results = rounds.run(&Experiment { cases, figures: &CPU, systems, rounds: 5 })?;
        report.charts.extend(charts::comparison(&results));
        for row in results.rows.iter().filter(|row| row.system.has_goals()) {
            report.goal(
                row.get(&ELECTIONS) == 0.0,
                &format!("{}, {}: no election", row.case, row.system.name()),
            );
        }
        results.report(report)
    }
}

/// The options of `storage`.
#[derive(Clone, Debug, clap::Args)]
pub struct Storage {
    /// The kinds of storage. Syncs are counted only beside `memory`.
    #[arg(long, value_enum, value_delimiter = ',', default_value = "memory,1ms,2ms")]
    kinds: Vec<Kind>,
    /// The loads.
    #[arg(long, value_enum, value_delimiter = ',', default_value = "rare,2000,10000,one-key")]
    cases: Vec<Load>,
}

impl Storage {
    /// Measures and reports.
    pub fn run(&self, rounds: &Rounds, report: &mut Report) -> io::Result<()> {
        /// How much longer an acquire takes than in memory, in units of a plain sync. It is filled in at the end.
        const SYNCS: Figure = Figure::new("syncs per acquire", Over::Median, |_| f64::NAN);
        const WRITES: Figure = Figure::new("writes/s", Over::Median, |run| known(run.writes_per_s));
        let on = |storage: Kind, load: &Load| {
            let case = load.case(rounds.time(2));
            // etcd's lock service is slower than its transactions, so it runs only the case that needs its queue.
            let skipped: &[_] = if *load == Load::OneKey { &[] } else { &[System::EtcdLock] };
            let name = format!("{}; {}", storage.name(), case.name);
            Case { name, setting: Setting { storage, ..case.setting }, skipped, ..case }
        };
        let cases = self
            .kinds
            .iter()
            .flat_map(|kind| self.cases.iter().map(|load| on(*kind, load)))
            .collect();
        let systems = &[System::Library, System::Probe, System::Etcd, System::EtcdLock];
        let figures = &[RATE, P50, P99, SYNCS, WRITES, ERRORS];
        let mut results = rounds.run(&Experiment { cases, figures, systems, rounds: 3 })?;
        // The syncs of a shared or idle local disk vary too much to count in.
        for kind in self.kinds.iter().filter(|kind| !matches!(kind, Kind::Memory | Kind::Local)) {
            let sync_ms = probe::plain_sync(&Disks::new(*kind, 1)?.dir(0))?.p50_us / 1e3;
            report.show(&format!(
                "A plain `fdatasync` takes {} ms ({}).\n",
                number(sync_ms),
                kind.name()
            ));
            for index in 0..results.rows.len() {
                let row = &results.rows[index];
                let Some(load) = row.case.strip_prefix(&format!("{}; ", kind.name())) else {
                    continue;
                };
                let in_memory =
                    results.get(&format!("{}; {load}", Kind::Memory.name()), row.system, &P50);
                let is_alone = !matches!(row.last.case.crowds[0].1.step, Step::Queue(_));
                let syncs = (row.get(&P50) - known(in_memory.filter(|_| is_alone))) / sync_ms;
                results.rows[index].figures.insert(SYNCS.heading, vec![syncs]);
            }
        }
        results.report(report)
    }
}

/// The options of `network`. Each combination gets a new cluster.
#[derive(Clone, Debug, clap::Args)]
pub struct Network {
    /// Round trips between all hosts, such as `5ms`, or `zones`: three zones, 2 to 5 ms apart.
    #[arg(long, value_delimiter = ',', default_value = "1ms,5ms,zones")]
    layouts: Vec<Layout>,
    /// Where the clients are.
    #[arg(long, value_enum, default_value = "remote")]
    clients: Position,
    /// Operations per second; an acquire and its release count as two.
    #[arg(long, value_delimiter = ',', default_value = "1000", value_parser = value_parser!(u32).range(1..))]
    rates: Vec<u32>,
    /// Keep this many cycles in progress instead. Many thousands overload the cluster.
    #[arg(long, conflicts_with = "rates", value_parser = value_parser!(u32).range(1..))]
    in_flight: Option<u32>,
    /// Give all nodes this sickness.
    #[arg(long, value_enum, value_name = "SICKNESS")]
    all_sick: Option<Sickness>,
    /// The nodes' storage.
    #[arg(long, value_enum, default_value = "local")]
    storage: Kind,
}

/// The p50 of an open loop without the clients' round trip, in round trips from the leader to its nearest majority.
/// So it includes syncs and processing.
const COMMIT: Figure = Figure::new("commit, round trips", Over::Median, |run| {
    let is_known = matches!(run.case.crowds[0].1.pace, Pace::Open(_)) && run.elections == Some(0);
    let commit = |[majority, clients]: [Duration; 2]| ((P50.of)(run) - ms(clients)) / ms(majority);
    known(run.round_trips.filter(|_| is_known).map(commit))
});

impl Network {
    /// Measures and reports.
    pub fn run(&self, rounds: &Rounds, report: &mut Report) -> io::Result<()> {
        const CLIENTS: usize = 4;
        let Self { clients, all_sick, storage, .. } = *self;
        if all_sick == Some(Sickness::HungDisk) {
            return Err(io::Error::other("no request can finish if all disks hang"));
        }
        let on = |layout: Layout, rate: &u32| {
            let farthest =
                if let Layout::Uniform(time) = layout { time } else { Duration::from_millis(5) };
            let period = PERIOD + 8 * farthest + all_sick.map_or(Duration::ZERO, |_| SICK_PERIOD);
            let (count, unit, crowd) = match self.in_flight {
                Some(all) => (
                    all,
                    " in flight",
                    Crowd::of(CLIENTS).closed((all as usize).div_ceil(CLIENTS), OWN_KEYS),
                ),
                None => (*rate, "/s", Crowd::of(CLIENTS).open((*rate).into(), period, OWN_KEYS)),
            };
            let mut case = case(
                format!("{layout}, {}{unit}", thousands(count.into())),
                crowd,
                rounds.time(10),
            );
            case.crowds.push((Role::Holders, holders::few()));
            Case {
                setting: Setting { clients, storage, all_sick, ..case.setting }.on(layout),
                ..case
            }
        };
        let cases = self
            .layouts
            .iter()
            .flat_map(|layout| self.rates.iter().map(|rate| on(*layout, rate)))
            .collect();
        let figures = &[RATE, P50, P99, SLEEPER, COMMIT, ELECTIONS, ERRORS, LOST];
        rounds.run(&Experiment { cases, figures, systems: BESIDE_ETCD, rounds: 1 })?.report(report)
    }
}
