//! Compares two versions in many scenarios, and reports what stays worse in the new one
//! (docs/contributing/BENCHMARKS.md#the-scorecard).
//!
//! `scenario` chooses what to run, `case` gives that to the runner, and `figures` and `prices` say what counts
//! as worse. One run is short and noisy, so a figure is reported only if it is worse in each of several rounds.

mod case;
mod figures;
mod prices;
mod scenario;

use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde::Serialize;

use self::figures::{FIGURES, Values, is_worse};
use self::prices::Price;
use self::scenario::{Filter, Scenario};
use crate::page::{Spread, Table, number};
use crate::report::Report;
use crate::run::{Meter, measure};
use crate::stage::{Build, Stage};
use crate::systems::System;

/// Noise that makes a figure look worse in one round of five does so in all of these once in 600 times.
const ROUNDS: usize = 4;

/// What to compare.
#[derive(Clone, Debug, clap::Args)]
#[group(skip)]
pub struct Options {
    /// The directory with the `leaseholdd` and the `workload` of the version that is judged.
    new: PathBuf,
    /// The same for the version that it is compared with.
    old: PathBuf,
    /// Run all scenarios that have these values, such as `links-20ms/tasks,burst`.
    #[arg(long, value_delimiter = ',', value_name = "FILTER")]
    only: Vec<Filter>,
    /// Run all scenarios.
    #[arg(long, conflicts_with = "only")]
    all: bool,
    /// Chooses the scenarios of a usual run.
    #[arg(long, default_value_t = 0)]
    seed: u64,
    /// Give both versions the old library, so that only the nodes differ.
    #[arg(long)]
    nodes_only: bool,
    /// Print the figures of every run.
    #[arg(long)]
    verbose: bool,
}

/// The programs of one side.
#[derive(Debug)]
struct Version {
    /// What `leaseholdd --version` prints, such as `0.9.0 (e9399314)`.
    name: String,
    /// The second number of that version.
    minor: u32,
    build: Build,
}

impl Version {
    fn find(nodes: &Path, library: &Path) -> io::Result<Self> {
        let (server, workload) = (nodes.join("leaseholdd"), library.join("workload"));
        if let Some(missing) = [&server, &workload].into_iter().find(|file| !file.is_file()) {
            let text = format!("{} is missing; `make scorecard` builds it", missing.display());
            return Err(io::Error::new(io::ErrorKind::NotFound, text));
        }
        let printed = Command::new(&server).arg("--version").output()?.stdout;
        let printed = String::from_utf8_lossy(&printed);
        let name = printed.trim().trim_start_matches("leaseholdd ").to_owned();
        let minor = name.split('.').nth(1).and_then(|minor| minor.parse().ok());
        let unknown = || io::Error::other(format!("{} prints no version", server.display()));
        let build = Build { nodes: Some(nodes.to_owned()), library: Some(library.to_owned()) };
        Ok(Self { minor: minor.ok_or_else(unknown)?, name, build })
    }

    fn measure(&self, scenario: Scenario) -> io::Result<Values> {
        let case = scenario.case();
        let mut stage = Stage::start(System::Library, &case.setting, &self.build)?;
        let run = measure(&case, &mut stage, &[Meter::Administrator])?;
        Ok(FIGURES.map(|figure| (figure.of)(&run)))
    }
}

/// One run of each version.
#[derive(Clone, Copy, Debug, Serialize)]
struct Round {
    new: Values,
    old: Values,
}

/// The result of one scenario.
#[derive(Debug, Serialize)]
struct Outcome {
    scenario: Scenario,
    rounds: Vec<Round>,
    /// The places among the figures of those that were worse in all rounds.
    worse: Vec<usize>,
    /// The prices that excuse a figure of the last round.
    paid: Vec<&'static Price>,
}

/// The result of all scenarios.
#[derive(Debug, Serialize)]
struct Scorecard {
    new: String,
    old: String,
    /// The names of the values in each round.
    figures: [&'static str; FIGURES.len()],
    outcomes: Vec<Outcome>,
}

/// Runs the scenarios that the options select. Prints its progress to the standard error.
pub fn run(options: &Options, rounds: Option<u16>, report: &mut Report) -> io::Result<()> {
    let new_library = if options.nodes_only { &options.old } else { &options.new };
    let new = Version::find(&options.new, new_library)?;
    let old = Version::find(&options.old, &options.old)?;
    let scenarios = if options.all {
        Scenario::all()
    } else if options.only.is_empty() {
        Scenario::usual(options.seed)
    } else {
        Scenario::matching(&options.only)
    };
    let mut outcomes = Vec::new();
    for (number, &scenario) in (1..).zip(&scenarios) {
        eprintln!("{number}/{} {scenario}", scenarios.len());
        let prices = prices::between(old.minor, new.minor, scenario);
        let measure = |index| measure_round(scenario, &new, &old, index, options.verbose);
        let outcome = judge(scenario, &prices, rounds.map_or(ROUNDS, usize::from), measure)?;
        for figure in &outcome.worse {
            eprintln!("    worse: {}", FIGURES[*figure].name);
        }
        outcomes.push(outcome);
    }
    report.goal(outcomes.iter().all(|outcome| outcome.worse.is_empty()), "no figure stays worse");
    let scorecard =
        Scorecard { new: new.name, old: old.name, figures: FIGURES.map(|it| it.name), outcomes };
    report.show(&scorecard);
    report.keep(&scorecard)
}

/// Measures rounds as long as some figure has been worse in all of them.
fn judge(
    scenario: Scenario,
    prices: &[&'static Price],
    rounds_max: usize,
    mut measure: impl FnMut(usize) -> io::Result<Round>,
) -> io::Result<Outcome> {
    let worse = (0..FIGURES.len()).collect();
    let mut outcome = Outcome { scenario, rounds: Vec::new(), worse, paid: Vec::new() };
    while !outcome.worse.is_empty() && outcome.rounds.len() < rounds_max {
        let round = measure(outcome.rounds.len())?;
        let (new, old) = (&round.new, &round.old);
        outcome.paid.clear();
        outcome.worse.retain(|&index| {
            let is_beyond = |factor| is_worse(index, new, old, factor);
            let covers =
                |price: &&&Price| price.figure == FIGURES[index].name && !is_beyond(price.factor);
            let price = prices.iter().find(covers);
            is_beyond(FIGURES[index].tolerance)
                && price.inspect(|it| outcome.paid.push(it)).is_none()
        });
        outcome.rounds.push(round);
    }
    Ok(outcome)
}

/// The versions take turns at going first. One that cannot even run the scenario gets the worst figures.
fn measure_round(
    scenario: Scenario,
    new: &Version,
    old: &Version,
    index: usize,
    is_verbose: bool,
) -> io::Result<Round> {
    let measure = |version: &Version| {
        let measured = version.measure(scenario);
        match &measured {
            Ok(values) if is_verbose => {
                let cell = |(figure, value): (&figures::Figure, f64)| {
                    format!("{} {:>6}", figure.name, number(value))
                };
                let cells: Vec<_> = FIGURES.iter().zip(*values).map(cell).collect();
                eprintln!("    {}  {}", cells.join(" | "), version.name);
            }
            Ok(_) => {}
            Err(error) => eprintln!("    {} has failed: {error}", version.name),
        }
        measured
    };
    let (new, old) = if index.is_multiple_of(2) {
        (measure(new), measure(old))
    } else {
        let old = measure(old);
        (measure(new), old)
    };
    if let (Err(error), Err(_)) = (&new, &old) {
        return Err(io::Error::other(format!("neither version can run {scenario}: {error}")));
    }
    Ok(Round { new: new.unwrap_or(figures::failed()), old: old.unwrap_or(figures::failed()) })
}

impl std::fmt::Display for Scorecard {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { new, old, outcomes, .. } = self;
        let worse = outcomes.iter().filter(|outcome| !outcome.worse.is_empty()).count();
        writeln!(f, "{new} is worse than {old} in {worse} of {} scenarios.", outcomes.len())?;
        let mut table = Table::new(["scenario", "figure", "new", "old"]);
        for Outcome { scenario, rounds, worse, .. } in outcomes {
            for &index in worse {
                let new = Spread::of(rounds.iter().map(|round| round.new[index]));
                let old = Spread::of(rounds.iter().map(|round| round.old[index]));
                let cells = [FIGURES[index].name.to_owned(), new.to_string(), old.to_string()];
                table.row(scenario.to_string(), cells);
            }
        }
        if worse > 0 {
            write!(f, "\n{table}")?;
        }
        for price in prices::ALL {
            let paid = outcomes.iter().filter(|outcome| outcome.paid.contains(&price)).count();
            if paid > 0 {
                writeln!(f, "A stated price, in {paid} of them: {}", price.reason)?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const USUAL: Values = [1_000.0, 1.0, 5.0, 0.0, 0.0, 0.0, 5.0];
    const SLOW: Values = [700.0, 1.0, 5.0, 0.0, 0.0, 0.0, 5.0];
    const VERY_SLOW: Values = [300.0, 1.0, 5.0, 0.0, 0.0, 0.0, 5.0];
    const LOSING: Values = [1_000.0, 1.0, 5.0, 0.0, 0.0, 1.0, 5.0];
    const PRICE: Price =
        Price { since_minor: 9, scenarios: &["tasks"], figure: "locks/s", factor: 2.0, reason: "" };

    /// Returns the worse figures, and the number of rounds that were measured.
    fn verdict(new: [Values; ROUNDS], prices: &[&'static Price]) -> (Vec<&'static str>, usize) {
        let measure = |index: usize| Ok(Round { new: new[index], old: USUAL });
        let outcome = judge(Scenario::all()[0], prices, ROUNDS, measure).unwrap();
        (outcome.worse.iter().map(|index| FIGURES[*index].name).collect(), outcome.rounds.len())
    }

    #[test]
    fn only_a_figure_that_is_worse_in_every_round_is_reported() {
        assert_eq!(verdict([USUAL; ROUNDS], &[]), (vec![], 1));
        assert_eq!(verdict([SLOW, SLOW, USUAL, SLOW], &[]), (vec![], 3));
        assert_eq!(verdict([SLOW, LOSING, SLOW, LOSING], &[]), (vec![], 2));
        assert_eq!(verdict([SLOW; ROUNDS], &[]), (vec!["locks/s"], ROUNDS));
        assert_eq!(verdict([LOSING; ROUNDS], &[]), (vec!["lost locks"], ROUNDS));
        assert_eq!(verdict([figures::failed(); ROUNDS], &[]).0.len(), FIGURES.len());
    }

    #[test]
    fn a_price_excuses_only_its_figure_and_only_up_to_its_limit() {
        assert_eq!(verdict([SLOW; ROUNDS], &[&PRICE]), (vec![], 1));
        assert_eq!(verdict([VERY_SLOW; ROUNDS], &[&PRICE]), (vec!["locks/s"], ROUNDS));
        assert_eq!(verdict([LOSING; ROUNDS], &[&PRICE]), (vec!["lost locks"], ROUNDS));
    }
}
