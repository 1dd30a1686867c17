//! Failures of nodes and hosts: `failover`, `storm`, `sick` and `takeover silent`. Each run has a new cluster.
//! In `failover`, the client has just been served, and keeps a lock with a TTL of 1 s.

use std::io;
use std::time::Duration;

use clap::{ValueEnum as _, value_parser};
use leasehold_harness::cluster::Place;
use leasehold_harness::network::Layout;
use leasehold_harness::sickness::Sickness;
use leasehold_workload::{Crowd, Step};

use super::neighbours::{LOST_AWAKE, LOST_IN_STALLS};
use super::{BESIDE_ETCD, LIGHT_PERIOD, WARM_UP, holders};
use crate::charts;
use crate::event::{Event, Fault};
use crate::figures::{ELECTIONS, ERRORS, Figure, LOST, Over, P50, P99, known};
use crate::page::thousands;
use crate::report::Report;
use crate::rounds::{Experiment, Results, Rounds};
use crate::run::{Case, Role, Run, SETTLING};
use crate::stage::Setting;
use crate::stats::Summary;
use crate::storage::Kind;
use crate::systems::System;

const SECOND_NS: u64 = 1_000_000_000;
/// The TTL of the locks that must outlast a failover.
const TTL: Duration = Duration::from_secs(5);
const ON_HOSTS: Place = Place::Hosts { clients: 2 };
const LEASEHOLD: &[System] = &[System::Library];

/// Returns the latencies from so many seconds after the event on.
fn from_after(run: &Run, seconds: u64) -> Summary {
    run.due_in(run.first(), &(run.after_ns.start + seconds * SECOND_NS..run.after_ns.end))
}

/// The options of `failover`.
#[derive(Clone, Debug, clap::Args)]
pub struct Failover {
    /// Faults of the leader. `silent` adds the latencies beside a silent follower.
    #[arg(long, value_enum, value_delimiter = ',', default_values_t = Fault::value_variants().to_vec())]
    cases: Vec<Fault>,
}

/// Returns the time from the fault to the first lock. A node that is stopping still serves for a while, so then it is
/// the longest time without one.
fn outage_ms(run: &Run) -> f64 {
    let grants = run.first().answered.iter().map(|sample| sample.done_ns);
    let times: Vec<_> =
        [run.after_ns.start].into_iter().chain(grants).chain([run.after_ns.end]).collect();
    let counted = if run.case.event == Event::Leader(Fault::Terminated) { usize::MAX } else { 1 };
    times
        .array_windows()
        .take(counted)
        .map(|[one, next]| next.saturating_sub(*one) as f64 / 1e6)
        .fold(0.0, f64::max)
}

pub(crate) const OUTAGE: Figure = Figure::new("median, ms", Over::Median, outage_ms);
pub(crate) const WORST_OUTAGE: Figure = Figure::new("worst, ms", Over::Worst, outage_ms);

pub(super) fn smoke(rounds: &Rounds, report: &mut Report) -> io::Result<()> {
    Failover { cases: vec![Fault::Killed] }
        .run(&Rounds { count: rounds.count.or(Some(20)), ..rounds.clone() }, report)
}

impl Failover {
    /// Measures and reports.
    pub fn run(&self, rounds: &Rounds, report: &mut Report) -> io::Result<()> {
        /// The highest ratio of a median to that of a silent host, and one round in how many may be slow.
        const RATIO_MAX: f64 = 1.2;
        const SLOW_IN: u16 = 50;
        let has_hosts =
            self.cases.iter().any(|fault| matches!(fault, Fault::Silent | Fault::CutOff));
        let setting = Setting {
            place: if has_hosts { ON_HOSTS } else { Place::Loopback },
            ..Setting::default()
        };
        // Its shortest TTL lets a loss show before the run ends.
        let crowd = Crowd::of(1).keeping(1, Duration::from_secs(1)).closed(1, Step::LOCK);
        let case = |fault: &Fault| Case {
            name: fault.name().to_owned(),
            setting,
            crowds: vec![(Role::Visitor, crowd)],
            event: Event::Leader(*fault),
            settling: SETTLING,
            after: Duration::from_millis(1_500),
            ..Case::default()
        };
        let count = rounds.count.unwrap_or(SLOW_IN);
        let slow = Figure::new("above 500 ms", Over::Sum, |run| f64::from(outage_ms(run) > 500.0));
        let figures = &[OUTAGE, WORST_OUTAGE, slow.at_most(count.div_ceil(SLOW_IN).into()), LOST];
        let cases = self.cases.iter().map(case).collect();
        let results =
            rounds.run(&Experiment { cases, figures, systems: LEASEHOLD, rounds: count })?;
        for row in results.rows.iter().filter(|row| row.system.has_goals()) {
            let silent = results.get(Fault::Silent.name(), row.system, &OUTAGE);
            let text =
                format!("{}: a median of at most {RATIO_MAX} times a silent host's", row.case);
            report.goal(silent.is_none_or(|silent| row.get(&OUTAGE) <= RATIO_MAX * silent), &text);
        }
        report.charts.extend(charts::failover(&results));
        results.report(report)?;
        if self.cases.contains(&Fault::Silent) {
            beside_a_silent_follower(setting, &Rounds { count: None, ..rounds.clone() })?
                .report(report)?;
        }
        Ok(())
    }
}

fn beside_a_silent_follower(setting: Setting, rounds: &Rounds) -> io::Result<Results> {
    /// The leader detects a silent host within this time.
    const FOUND_OUT_S: u64 = 2;
    const SILENT: Figure = Figure::new("beside a silent follower", Over::Median, |run| {
        from_after(run, FOUND_OUT_S).p50_us / 1e3
    });
    const RATIO: Figure =
        Figure::new("ratio", Over::Median, |run| (SILENT.of)(run) / (P50.of)(run));
    let steady = Duration::from_secs(2);
    let case = |(name, step): (&str, Step)| Case {
        name: name.to_owned(),
        setting,
        crowds: vec![(
            Role::User,
            Crowd { ttl: TTL, ..Crowd::of(1).open(100.0, Duration::from_millis(10), step) },
        )],
        event: Event::Follower(Fault::Silent),
        steady,
        after: Duration::from_secs(FOUND_OUT_S) + steady,
        ..Case::default()
    };
    let cases = [("get", Step::Get), ("renewal", Step::Renew)].map(case).into();
    rounds.run(&Experiment {
        cases,
        figures: &[P50, SILENT, RATIO.at_most(1.5)],
        systems: LEASEHOLD,
        rounds: 3,
    })
}

/// Kills the leader of this many clients, all of which then renew at once. They open their new connections seconds
/// later, and a loss shows only a TTL after that.
pub fn storm(clients: usize, rounds: &Rounds, report: &mut Report) -> io::Result<()> {
    let case = Case {
        name: format!("{} clients renew", thousands(clients as u64)),
        setting: Setting { is_apart: true, ..Setting::default() },
        crowds: vec![(Role::Visitor, Crowd { ttl: TTL, ..Crowd::of(clients).once(Step::Renew) })],
        event: Event::Leader(Fault::Killed),
        after: 2 * TTL,
        ..Case::default()
    };
    let figures = &[
        Figure::new("renewed", Over::Sum, |run| run.first().answered.len() as f64),
        Figure { of: |run| from_after(run, 0).p50_us / 1e3, ..P50 },
        Figure::new("worst, ms", Over::Worst, |run| from_after(run, 0).max_us / 1e3),
        Figure { over_rounds: Over::Worst, ..ELECTIONS.at_most(1.0) },
        LOST,
    ];
    rounds
        .run(&Experiment { cases: vec![case], figures, systems: LEASEHOLD, rounds: 1 })?
        .report(report)
}

/// The options of `sick`.
#[derive(Clone, Debug, clap::Args)]
pub struct Sick {
    /// The sicknesses of the leader.
    #[arg(long, value_enum, value_delimiter = ',', default_values_t = Sickness::ALL)]
    sicknesses: Vec<Sickness>,
    /// The round trip between all hosts, or `zones`.
    #[arg(long, default_value = "1ms")]
    layout: Layout,
    /// Operations per second; an acquire and its release count as two.
    #[arg(long, default_value_t = 500, value_parser = value_parser!(u32).range(10..))]
    rate: u32,
}

/// Returns the middle of each second-long window, in seconds since the event, with the window's p50 in milliseconds.
pub(crate) fn sliding_p50(run: &Run) -> Vec<(f64, f64)> {
    let window = |from_ns| {
        let middle_s = ((from_ns + SECOND_NS / 2) as f64 - run.after_ns.start as f64) / 1e9;
        (middle_s, run.due_in(run.first(), &(from_ns..from_ns + SECOND_NS)).p50_us / 1e3)
    };
    (run.steady_ns.start..=run.after_ns.end - SECOND_NS)
        .step_by(SECOND_NS as usize / 10)
        .map(window)
        .collect()
}

/// The first time since the onset from which the p50 stays within 1.5 times the healthy one.
const BACK: Figure = Figure::new("p50 back after, s", Over::Median, |run| {
    let limit_ms = 1.5 * (P50.of)(run);
    let recovered =
        sliding_p50(run).into_iter().rev().take_while(|(s, ms)| *s >= 0.0 && *ms <= limit_ms);
    known(recovered.last().map(|(s, _)| s))
});

impl Sick {
    /// Measures and reports.
    pub fn run(&self, rounds: &Rounds, report: &mut Report) -> io::Result<()> {
        let can_inflict = |sickness: &&Sickness| {
            sickness
                .probe()
                .inspect_err(|error| println!("{}: skipped, {error}", sickness.name()))
                .is_ok()
        };
        let user = Crowd::of(4).open(self.rate.into(), LIGHT_PERIOD, Step::LOCK);
        let case = |sickness: &Sickness| {
            let storage = if sickness.needs_loop_disk() { Kind::Separate } else { Kind::Local };
            Case {
                name: sickness.name().to_owned(),
                setting: Setting { storage, ..Setting::default() }.on(self.layout),
                crowds: vec![(Role::User, user), (Role::Holders, holders::few())],
                event: Event::Sick(*sickness),
                warm_up: WARM_UP,
                steady: Duration::from_secs(2),
                after: rounds.time(9),
                ..Case::default()
            }
        };
        let figures = &[
            Figure { heading: "healthy: p50, ms", ..P50 },
            P99,
            Figure::new("after 5 s: p50, ms", Over::Median, |run| from_after(run, 5).p50_us / 1e3),
            Figure::new("after 5 s: p99, ms", Over::Median, |run| from_after(run, 5).p99_us / 1e3),
            BACK,
            ELECTIONS,
            ERRORS,
            LOST,
        ];
        let cases = self.sicknesses.iter().filter(can_inflict).map(case).collect();
        let results =
            rounds.run(&Experiment { cases, figures, systems: BESIDE_ETCD, rounds: 1 })?;
        report
            .charts
            .extend(rounds.nodes.iter().filter_map(|nodes| charts::sickness(&results, *nodes)));
        results.report(report)
    }
}

/// The options of `takeover silent`. Each system gets the shortest TTL at which healthy primaries lose no lock.
#[derive(Clone, Debug, clap::Args)]
pub struct Silent {
    /// The TTLs to try in turn, in milliseconds.
    #[arg(long, value_delimiter = ',', default_value = "250,500,1000,2000,4000")]
    ttls: Vec<u64>,
    /// Number of failures of the primaries' host: alone, with the leading node, and with a following one.
    #[arg(long, default_value_t = 5)]
    failures: u16,
    /// Number of failures of the leading node alone.
    #[arg(long, default_value_t = 5)]
    leader_failures: u16,
    /// Number of healthy primaries, besides five in C.
    #[arg(long, default_value_t = 5)]
    holders: usize,
    /// The round trip between all hosts, or `zones`.
    #[arg(long, default_value = "0.5ms")]
    layout: Layout,
    /// The nodes' storage.
    #[arg(long, value_enum, default_value = "local")]
    storage: Kind,
}

/// The number of primaries that fail at once.
const PRIMARIES: usize = 5;
/// Each picks its node at random. With eight, a failing node serves at least one in 96 % of the takeovers.
const OBSERVERS: usize = 8;

/// Returns when a task of a crowd got its one answer, or else the end of the run.
fn answer_ms(run: &Run, role: Role, task: usize) -> f64 {
    let done_ns = |report: &leasehold_workload::Report| {
        report.answered.iter().find(|it| it.task == task).map_or(run.after_ns.end, |it| it.done_ns)
    };
    known(run.report(role).map(|report| (done_ns(report) as f64 - run.after_ns.start as f64) / 1e6))
}

/// Returns the times from the failure to the standbys' locks, in rising order.
fn takeovers_ms(run: &Run) -> [f64; PRIMARIES] {
    let mut times = std::array::from_fn(|task| answer_ms(run, Role::Standbys, task));
    times.sort_by(f64::total_cmp);
    times
}

/// From a standby's lock until the last observer knows of it.
const OBSERVED: Figure = Figure::new("then the last observer, ms", Over::Worst, |run| {
    let lag = |task| {
        answer_ms(run, Role::Observers, task) - answer_ms(run, Role::Standbys, task % PRIMARIES)
    };
    (0..PRIMARIES * OBSERVERS).map(lag).fold(f64::NAN, f64::max)
});

impl Silent {
    /// Measures and reports.
    pub fn run(&self, rounds: &Rounds, report: &mut Report) -> io::Result<()> {
        let figures = vec![
            Figure::new("takeover: p50, ms", Over::Median, |run| takeovers_ms(run)[PRIMARIES / 2]),
            Figure::new("worst, ms", Over::Worst, |run| takeovers_ms(run)[PRIMARIES - 1]),
            OBSERVED,
            LOST_AWAKE,
            LOST_IN_STALLS,
        ];
        let mut all = Results { figures, rows: Vec::new() };
        for system in
            rounds.systems(&[System::Fast, System::Library, System::Etcd, System::ZooKeeper])?
        {
            let accepts = |ttl_ms: &&u64| match system {
                System::Fast | System::ZooKeeper => **ttl_ms >= 250,
                System::Etcd => ttl_ms.is_multiple_of(1_000),
                _ => **ttl_ms >= 1_000,
            };
            for ttl_ms in self.ttls.iter().filter(accepts) {
                let (mut cases, first) = (self.cases(*ttl_ms), all.rows.len());
                // A TTL that costs healthy primaries their locks is of no use, however quick its takeover.
                let has_lost =
                    |all: &Results| all.rows[first..].iter().any(|row| row.get(&LOST) > 0.0);
                for (cases, count) in
                    [(vec![cases.remove(0)], self.leader_failures), (cases, self.failures)]
                {
                    if !has_lost(&all) {
                        let one = Rounds {
                            systems: vec![system],
                            baseline: None,
                            count: Some(count),
                            ..rounds.clone()
                        };
                        let rows = one
                            .run(&Experiment {
                                cases,
                                figures: &all.figures,
                                systems: &[],
                                rounds: count,
                            })?
                            .rows;
                        all.rows.extend(rows);
                    }
                }
                if !has_lost(&all) {
                    break;
                }
            }
        }
        all.report(report)
    }

    /// Returns the failure of the leading node alone, and then those of the primaries.
    fn cases(&self, ttl_ms: u64) -> Vec<Case> {
        let (ttl, storage) = (Duration::from_millis(ttl_ms), self.storage);
        let setting = Setting {
            storage,
            peers_tuned_for: Some(ttl),
            is_known_whole: true,
            ..Setting::default()
        };
        let crowds = [
            (Role::Holders, holders::independent(self.holders, ttl)),
            (Role::HoldersInC, Crowd { ttl, ..Crowd::default() }),
            // So the failure comes at another point between two renewals for each.
            (Role::Primaries, holders::independent(PRIMARIES, ttl)),
            (Role::Standbys, Crowd { ttl, ..Crowd::of(PRIMARIES).once(Step::Lead) }),
            (Role::Observers, Crowd::of(PRIMARIES * OBSERVERS).once(Step::Observe(PRIMARIES))),
        ];
        let case = |(name, event, crowds): (&str, Event, &[_])| Case {
            name: format!("TTL {} ms: {name}", thousands(ttl_ms)),
            setting: setting.on(self.layout),
            crowds: crowds.to_vec(),
            event,
            warm_up: SETTLING,
            // Longer than any system needs for a new leader and a new holder.
            after: 3 * ttl + Duration::from_secs(1),
            ..Case::default()
        };
        let cases = [
            ("the leading node fails", Event::Leader(Fault::Silent), &crowds[..2]),
            ("primaries fail", Event::None, &crowds),
            ("both fail", Event::Leader(Fault::Silent), &crowds),
            // That delays no grant, but strands the observers that it serves.
            ("primaries and a follower fail", Event::Follower(Fault::Silent), &crowds),
        ];
        cases.map(case).into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::figures::tests::run_with;

    /// Acquires take 100 ms in the slow periods, and otherwise 3.
    fn back_after(slow_ms: &[(u64, u64)]) -> Option<f64> {
        let is_slow = |due_ms| slow_ms.iter().any(|(from, to)| (*from..*to).contains(&due_ms));
        Some((BACK.of)(&run_with(|due_ms| Some(if is_slow(due_ms) { 100 } else { 3 }))))
            .filter(|s| !s.is_nan())
    }

    #[test]
    fn recovery_counts_from_the_end_of_the_last_slow_period() {
        assert_eq!(back_after(&[]), Some(0.0));
        assert_eq!(back_after(&[(2_000, 4_450)]), Some(2.5));
        assert_eq!(back_after(&[(2_000, 4_450), (8_000, 8_950)]), Some(7.0));
        assert_eq!(
            back_after(&[(2_000, 4_450), (8_000, 8_200)]),
            Some(2.5),
            "a blip is no relapse"
        );
        assert_eq!(back_after(&[(2_000, 4_450), (10_000, 11_000)]), None);
    }
}
