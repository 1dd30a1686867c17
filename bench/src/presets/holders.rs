//! Crowds that keep locks or watch them: `renewals` and `watch`. A watch's latency counts from when a change was due.
//! A renewal's packets are the TCP segments of the whole machine, with bare acknowledgements. etcd's holders each
//! keep a stream open.

use std::io;
use std::time::Duration;

use clap::value_parser;
use leasehold_workload::{Crowd, Step};

use super::{BESIDE_ETCD, WARM_UP};
use crate::figures::{ELECTIONS, Figure, LOST, Over, P50, P99, WORST};
use crate::page::thousands;
use crate::report::Report;
use crate::rounds::{Experiment, Rounds};
use crate::run::{Case, Meter, Role, Run, SETTLING};
use crate::stage::Setting;
use crate::systems::System;
use crate::usage::{Count, Totals};

/// The shortest TTLs that etcd and Leasehold grant with their default settings.
const ETCD_TTL_MIN: Duration = Duration::from_secs(2);
const TTL_MIN: Duration = Duration::from_secs(1);
pub(super) const MANY_TTL: Duration = Duration::from_secs(10);

/// Returns many sessions that share a few clients.
pub(super) fn many(sessions: usize) -> Crowd {
    Crowd::of(sessions.min(8)).keeping(sessions, MANY_TTL)
}

/// Returns ten locks whose TTL is shorter than a sickness, so that they depend on renewals during it.
pub(super) fn few() -> Crowd {
    Crowd::of(1).keeping(10, Duration::from_secs(5))
}

/// Returns holders with a client each, which do not renew in step.
pub(super) fn independent(holders: usize, ttl: Duration) -> Crowd {
    Crowd { spread: ttl / 3, ..Crowd::of(holders).keeping(holders, ttl) }
}

/// Returns what a renewal adds to a count of the idle cluster.
pub(super) fn per_renewal(run: &Run, count: fn(&Totals) -> f64) -> f64 {
    let per_s = |totals: &Totals| count(totals) / totals.seconds;
    (per_s(&run.steady) - per_s(&run.idle)) * run.steady.seconds / run.first().renewals as f64
}

const NODES: Figure =
    Figure::new("nodes, µs", Over::Range, |run| per_renewal(run, Totals::nodes_us))
        .needs(&[Meter::Idle]);
const CLIENT: Figure = Figure::new("client, µs", Over::Range, |run| {
    per_renewal(run, |it| it.used.client.cpu_ns() as f64 / 1e3)
});
pub(super) const PACKETS: Figure =
    Figure::new("packets", Over::Median, |run| per_renewal(run, |it| it.count(Count::Packets)));
const LEADER: Figure = Figure::new("leader, % of a core", Over::Median, |run| {
    run.steady.used.cpu_ns()[0] as f64 / 1e7 / run.steady.seconds
});

/// The options of `renewals`.
#[derive(Clone, Debug, clap::Args)]
pub struct Renewals {
    /// Numbers of holders.
    #[arg(long, value_delimiter = ',', default_value = "100,1000", value_parser = value_parser!(u32).range(1..))]
    holders: Vec<u32>,
    /// Their TTLs in milliseconds. etcd takes part from 2,000 on.
    #[arg(long, value_delimiter = ',', default_value = "250,2000")]
    ttls: Vec<u64>,
}

pub(super) fn renewals(holders: u32, ttl_ms: u64, steady: Duration) -> Case {
    let ttl = Duration::from_millis(ttl_ms);
    let crowd = Crowd {
        spread: (ttl / 3).max(Duration::from_secs(2)),
        ..independent(holders as usize, ttl)
    };
    Case {
        name: format!(
            "a renewal among {} holders, TTL {} ms",
            thousands(holders.into()),
            thousands(ttl_ms)
        ),
        setting: Setting { has_fast_failover: ttl < TTL_MIN, ..Setting::default() },
        crowds: vec![(Role::User, crowd)],
        settling: SETTLING.max(ttl / 3),
        steady,
        skipped: if ttl < ETCD_TTL_MIN { &[System::Etcd] } else { &[] },
        ..Case::default()
    }
}

impl Renewals {
    /// Measures and reports.
    pub fn run(&self, rounds: &Rounds, report: &mut Report) -> io::Result<()> {
        let with_ttl = |&ttl_ms| {
            self.holders.iter().map(move |holders| renewals(*holders, ttl_ms, rounds.time(4)))
        };
        let cases = self.ttls.iter().flat_map(with_ttl).collect();
        let figures = &[NODES, CLIENT, PACKETS, LEADER, Figure { goal: None, ..LOST }];
        rounds.run(&Experiment { cases, figures, systems: BESIDE_ETCD, rounds: 3 })?.report(report)
    }
}

/// The options of `watch`.
#[derive(Clone, Copy, Debug, clap::Args)]
pub struct Watch {
    /// Number of changes per second.
    #[arg(long, default_value_t = 2_000, value_parser = value_parser!(u32).range(1..))]
    rate: u32,
    /// Number of watchers. Ten share a client.
    #[arg(long, default_value_t = 200, value_parser = value_parser!(u32).range(1..))]
    watchers: u32,
    /// Number of watchers that each change concerns.
    #[arg(long, default_value_t = 10, value_parser = value_parser!(u32).range(1..))]
    matched: u32,
}

const WATCHERS_PER_CLIENT: usize = 10;
const KEYS_PER_GROUP: usize = 20;
/// The time that watchers have to receive the last change.
const WATCH_PATIENCE: Duration = Duration::from_secs(2);

/// The notifications that did not arrive, and the changes that failed.
const MISSING: Figure = Figure::new("missing", Over::Sum, |run| {
    let (watchers, changes) = (run.case.crowds[0].1, run.report(Role::Busy).expect("it runs"));
    let Step::Watch(groups) = watchers.step else { return f64::NAN };
    let watchers = watchers.clients * watchers.tasks;
    let due = changes.answered.iter().filter(|it| run.steady_ns.contains(&it.due_ns));
    let expected: usize = due.map(|it| (watchers - it.task % groups).div_ceil(groups)).sum();
    let told = run.first().answered.iter().filter(|it| run.steady_ns.contains(&it.due_ns));
    (expected.saturating_sub(told.count()) + changes.failed.len()) as f64
})
.at_most(0.0);

pub(super) fn watches(rate: u32, watchers: u32, matched: u32, steady: Duration) -> Case {
    let (groups, tasks) =
        ((watchers / matched).max(1) as usize, WATCHERS_PER_CLIENT.min(watchers as usize));
    let watchers = Crowd::of(watchers as usize / tasks).closed(tasks, Step::Watch(groups));
    let changes = Crowd::of(1).open(rate.into(), Duration::ZERO, Step::Change(groups));
    let crowds = [
        (Role::Watchers, watchers),
        (Role::Busy, Crowd { tasks: KEYS_PER_GROUP * groups, ..changes }),
    ];
    Case {
        name: "from a change to a watcher".to_owned(),
        crowds: crowds.map(|(role, crowd)| (role, Crowd { has_one_thread: true, ..crowd })).into(),
        warm_up: WARM_UP,
        steady,
        after: WATCH_PATIENCE,
        ..Case::default()
    }
}

impl Watch {
    /// Measures and reports.
    pub fn run(self, rounds: &Rounds, report: &mut Report) -> io::Result<()> {
        let cases = vec![watches(self.rate, self.watchers, self.matched, rounds.time(15))];
        let figures = &[P50, P99, WORST, MISSING, ELECTIONS.at_most(0.0)];
        rounds
            .run(&Experiment { cases, figures, systems: &[System::Library], rounds: 3 })?
            .report(report)
    }
}
