//! Measures cases on all systems in alternating rounds, and makes one table of them.
//!
//! A system runs alone: it is started for its part of a round, and ended after it. Each round begins with another
//! system, so that a machine that becomes slower hurts all of them.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::time::Duration;

use clap::value_parser;
use leasehold_workload::{Crowd, Step};
use serde::Serialize;

use crate::figures::{ERRORS, Figure, Over, RATE, SLEEPER, STEAL};
use crate::page::{Table, number, thousands};
use crate::report::Report;
use crate::run::{Case, Role, Run, measure};
use crate::stage::{Build, Setting, Stage};
use crate::systems::System;

/// A run is disturbed above these. On a quiet host, the sleeper wakes within 0.2 ms.
const STEAL_PERCENT_MAX: f64 = 10.0;
const SLEEPER_P99_MS_MAX: f64 = 2.0;

/// The options that all commands share. Each has its own defaults.
#[derive(Clone, Debug, clap::Args)]
#[command(next_help_heading = "Options of all commands")]
pub struct Rounds {
    /// The systems to measure. Those that are not installed are skipped.
    #[arg(long, global = true, value_enum, value_delimiter = ',')]
    pub(crate) systems: Vec<System>,
    /// Add rows for another build: the `leaseholdd` in this directory, and its `workload` if there is one.
    #[arg(long, global = true, value_name = "DIR")]
    pub(crate) baseline: Option<PathBuf>,
    /// Number of rounds; each measures all cases on all systems.
    #[arg(long = "rounds", global = true, value_name = "ROUNDS", value_parser = value_parser!(u16).range(1..))]
    pub count: Option<u16>,
    /// Duration of each run, in seconds.
    #[arg(long, global = true, value_parser = value_parser!(u64).range(1..))]
    pub(crate) seconds: Option<u64>,
    /// Numbers of nodes.
    #[arg(long, global = true, default_value = "3", value_delimiter = ',', value_parser = value_parser!(u64).range(1..=7))]
    pub(crate) nodes: Vec<u64>,
    /// Encrypt all connections, and let clients show certificates. Leasehold also checks permissions.
    #[arg(long, global = true)]
    pub(crate) tls: bool,
    /// Make up to this many attempts at a run, until the host has neither paused the machine nor withheld its cores.
    #[arg(long, global = true, default_value_t = 1)]
    pub(crate) attempts: u8,
}

/// A command's cases and figures, and its default systems and rounds.
pub(crate) struct Experiment<'a> {
    pub(crate) cases: Vec<Case>,
    pub(crate) figures: &'a [Figure],
    pub(crate) systems: &'a [System],
    pub(crate) rounds: u16,
}

/// One case on one system.
#[derive(Debug, Serialize)]
pub(crate) struct Row {
    pub(crate) case: String,
    pub(crate) system: System,
    /// Each figure's values in the rounds, by its heading.
    pub(crate) figures: BTreeMap<&'static str, Vec<f64>>,
    #[serde(skip)]
    pub(crate) last: Run,
}

/// The results of all rounds.
pub(crate) struct Results {
    pub(crate) figures: Vec<Figure>,
    pub(crate) rows: Vec<Row>,
}

impl Rounds {
    pub(crate) fn time(&self, default_s: u64) -> Duration {
        Duration::from_secs(self.seconds.unwrap_or(default_s))
    }

    /// Returns the chosen systems that can take part.
    pub(crate) fn systems(&self, usual: &[System]) -> io::Result<Vec<System>> {
        let mut systems = if self.systems.is_empty() { usual } else { &self.systems }.to_vec();
        if let Some(dir) = &self.baseline {
            if !dir.join("leaseholdd").is_file() {
                return Err(io::Error::other(format!(
                    "there is no leaseholdd in {}",
                    dir.display()
                )));
            }
            systems.insert(1, System::Baseline);
        }
        systems.retain(|system| {
            system
                .version()
                .inspect_err(|reason| println!("{}: skipped, {reason}", system.name()))
                .is_ok()
        });
        Some(systems)
            .filter(|it| !it.is_empty())
            .ok_or_else(|| io::Error::other("no system can take part"))
    }

    /// Progress goes to standard error.
    pub(crate) fn run(&self, experiment: &Experiment<'_>) -> io::Result<Results> {
        let (systems, cases) = (self.systems(experiment.systems)?, self.vary(&experiment.cases));
        let (figures, rounds) =
            (experiment.figures.to_vec(), self.count.unwrap_or(experiment.rounds));
        let meters: Vec<_> = figures.iter().flat_map(|figure| figure.meters).copied().collect();
        let mut rows = BTreeMap::new();
        for round in 0..rounds {
            let share = |(_, one): &(usize, Case), (_, next): &(usize, Case)| {
                one.shares_stage && one.setting == next.setting
            };
            for group in cases.chunk_by(share) {
                for (place, &system) in
                    systems.iter().enumerate().cycle().skip(round.into()).take(systems.len())
                {
                    let runs = |case: &Case| {
                        system.supports(&case.crowds[0].1) && !case.skipped.contains(&system)
                    };
                    let mut stage = None;
                    for (number, case) in group.iter().filter(|(_, case)| runs(case)) {
                        eprintln!(
                            "round {} of {rounds}: {}, {}",
                            round + 1,
                            case.name,
                            system.name()
                        );
                        let run = least_disturbed(self.attempts, || {
                            if stage.is_none() || !case.shares_stage {
                                drop(stage.take());
                                stage = Some(self.start(system, &case.setting)?);
                            }
                            measure(case, stage.as_mut().expect("it was started"), &meters)
                        })?;
                        let row = Row {
                            case: case.name.clone(),
                            system,
                            figures: BTreeMap::new(),
                            last: Run::default(),
                        };
                        rows.entry((*number, place)).or_insert(row).add(&figures, run);
                    }
                }
            }
        }
        Ok(Results { figures, rows: rows.into_values().collect() })
    }

    /// Returns the numbered cases for each number of nodes.
    fn vary(&self, cases: &[Case]) -> Vec<(usize, Case)> {
        let with = |nodes: u64, case: &Case| {
            let name = if self.nodes == [3] {
                case.name.clone()
            } else {
                format!("{}, {nodes} nodes", case.name)
            };
            let tls = case.setting.tls.or(self.tls.then_some(&[]));
            Case { name, setting: Setting { nodes, tls, ..case.setting }, ..case.clone() }
        };
        self.nodes
            .iter()
            .flat_map(|nodes| cases.iter().map(|case| with(*nodes, case)))
            .enumerate()
            .collect()
    }

    fn start(&self, system: System, setting: &Setting) -> io::Result<Stage> {
        let nodes = self.baseline.clone().filter(|_| system == System::Baseline);
        let library = nodes.clone().filter(|dir| dir.join("workload").is_file());
        let mut stage = Stage::start(system, setting, &Build { nodes, library })?;
        if system == System::ZooKeeper && setting.peers_tuned_for.is_none() {
            warm_up_java(&mut stage)?;
        }
        Ok(stage)
    }
}

/// Java compiles the servers while they run. So they get loads until several in a row have hardly raised the rate.
fn warm_up_java(stage: &mut Stage) -> io::Result<()> {
    const STEADY_RUNS: usize = 4;
    const STEADY_GAIN: f64 = 1.03;
    let crowds = vec![(Role::User, Crowd::of(8).closed(32, Step::LOCK))];
    let case = Case { crowds, steady: Duration::from_secs(3), ..Case::default() };
    let (mut best, mut steady) = (0.0, 0);
    while steady < STEADY_RUNS {
        let rate = (RATE.of)(&measure(&case, stage, &[])?);
        steady = if rate > STEADY_GAIN * best { 0 } else { steady + 1 };
        best = rate.max(best);
        eprintln!("    warming up: {rate:.0} operations/s");
    }
    Ok(())
}

/// Returns the first run that was not disturbed, or else the least disturbed one. The load's own latency never
/// decides, and a run with errors always counts.
fn least_disturbed(attempts: u8, mut run: impl FnMut() -> io::Result<Run>) -> io::Result<Run> {
    let disturbance = |run: &Run| match (ERRORS.of)(run) {
        0.0 => ((STEAL.of)(run) / STEAL_PERCENT_MAX).max((SLEEPER.of)(run) / SLEEPER_P99_MS_MAX),
        _ => 0.0,
    };
    let mut kept = run()?;
    for _ in 1..attempts {
        if disturbance(&kept) > 1.0 {
            eprintln!("    the host has disturbed the run: repeating it");
            kept = std::cmp::min_by(kept, run()?, |a, b| disturbance(a).total_cmp(&disturbance(b)));
        }
    }
    Ok(kept)
}

impl Row {
    fn add(&mut self, figures: &[Figure], run: Run) {
        let mut texts = Vec::new();
        for Figure { heading, of, .. } in figures {
            let value = of(&run);
            self.figures.entry(heading).or_default().push(value);
            texts.push(format!("{heading}: {}", number(value)));
        }
        let errors = run.reports.iter().filter_map(|(_, report)| Some(&report.failed.first()?.1));
        texts.extend(errors.chain(run.own.iter().flat_map(|it| it.errors.keys())).cloned());
        eprintln!("    {}", texts.join("; "));
        self.last = run;
    }

    pub(crate) fn get(&self, figure: &Figure) -> f64 {
        figure.combined(&self.figures[figure.heading])
    }

    fn cell(&self, figure: &Figure) -> String {
        match (figure.over_rounds, Figure::spread(&self.figures[figure.heading])) {
            (Over::Range, Some(spread)) => spread.to_string(),
            (Over::Sum, Some(_)) => thousands(self.get(figure) as u64),
            _ => number(self.get(figure)),
        }
    }
}

impl Results {
    /// Returns a figure of all rounds, if it was measured.
    pub(crate) fn get(&self, case: &str, system: System, figure: &Figure) -> Option<f64> {
        let row = self.rows.iter().find(|row| row.case == case && row.system == system)?;
        Some(row.get(figure)).filter(|value| !value.is_nan())
    }

    /// Shows the table, and checks the goals.
    pub(crate) fn report(&self, report: &mut Report) -> io::Result<()> {
        let headings = self.figures.iter().map(|figure| figure.heading);
        let mut table = Table::new(["case", "system"].into_iter().chain(headings));
        for row in &self.rows {
            let cells = self.figures.iter().map(|figure| row.cell(figure));
            table.row(&row.case, [row.system.name().to_owned()].into_iter().chain(cells));
            for figure in self.figures.iter().filter(|_| row.system.has_goals()) {
                let Some(goal) = figure.goal else { continue };
                let text = format!(
                    "{}, {}: {} at most {goal}",
                    row.case,
                    row.system.name(),
                    figure.heading
                );
                report.goal(row.get(figure) <= goal, &text);
            }
        }
        report.show(&table);
        report.show(&System::versions(self.rows.iter().map(|row| row.system)));
        report.keep(&self.rows)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::figures::tests::run_with;

    /// Returns the position of the run that counts. Each has a sleeper that is so late, and so many errors.
    fn chosen(runs: [(Option<f64>, usize); 3]) -> usize {
        let mut runs = runs.into_iter().enumerate().map(|(connections, (late_ms, errors))| {
            let mut run = run_with(|_| None);
            run.reports[0].1.failed = vec![(0, String::new()); errors];
            Run { connections, sleeper_p99_us: late_ms.map(|ms| ms * 1e3), ..run }
        });
        least_disturbed(3, || Ok(runs.next().unwrap())).unwrap().connections
    }

    #[test]
    fn a_late_sleeper_repeats_a_run_but_hides_no_error() {
        assert_eq!(chosen([8.0, 1.0, 0.1].map(|ms| (Some(ms), 0))), 1);
        assert_eq!(chosen([8.0, 3.0, 9.0].map(|ms| (Some(ms), 0))), 1);
        assert_eq!(chosen([(None, 0), (Some(0.1), 0), (Some(0.1), 0)]), 0);
        assert_eq!(chosen([(Some(8.0), 0), (Some(9.0), 1), (Some(0.1), 0)]), 1);
    }
}
