//! A comparison as Markdown: a table for each case, or one table of relative speeds.

use std::fmt::{self, Write as _};

use super::case::is_served;
use super::{Case, Comparison, System};
use crate::load::Outcome;
use crate::page::{Spread, Table, number};
use crate::probe::Parts;
use crate::stats::Errors;

impl Comparison {
    fn outcomes(&self, system: System, case: Case) -> Vec<&Outcome> {
        let runs = self.runs.iter().filter(|run| (run.system, run.case) == (system, case));
        runs.map(|run| &run.outcome).collect()
    }

    /// The figure that systems are compared by: p50 in milliseconds, or the rate.
    pub(crate) fn median(&self, system: System, case: Case) -> Option<f64> {
        let outcomes = self.outcomes(system, case);
        if case.compares_latency() {
            return self.latencies_ms(&outcomes).map(|[p50, _]| p50);
        }
        let rates = outcomes.iter().map(|outcome| case.per_second(outcome));
        (!outcomes.is_empty()).then(|| Spread::of(rates).median)
    }

    /// The medians of p50 and p99, if the load was served in most rounds.
    fn latencies_ms(&self, outcomes: &[&Outcome]) -> Option<[f64; 2]> {
        let served = outcomes.iter().filter(|outcome| is_served(outcome)).count();
        let ms = |us: fn(&&Outcome) -> f64| Spread::of(outcomes.iter().map(us)).median / 1e3;
        (2 * served > self.options.rounds.into())
            .then(|| [ms(|it| it.acquire.p50_us), ms(|it| it.acquire.p99_us)])
    }

    fn steal(&self) -> String {
        let highest = self.runs.iter().map(|run| run.outcome.steal_percent()).fold(0.0, f64::max);
        format!("Steal time: at most {highest:.1} %.")
    }

    /// The speed of each other system relative to `ours`. Higher is faster in every column.
    fn ratios(&self, ours: System) -> Table {
        let cases = || self.options.cases.iter();
        let suffix = |case: &Case| if case.compares_latency() { ", by p50" } else { "" };
        let headings: Vec<_> = cases().map(|case| [case.name(), suffix(case)].concat()).collect();
        let corner = format!("speed relative to {}", ours.name());
        let mut table = Table::new([&corner].into_iter().chain(&headings).map(String::as_str));
        for other in self.options.systems.iter().filter(|system| **system != ours) {
            let ratio = |case: Case| {
                let (base, figure) = (self.median(ours, case)?, self.median(*other, case)?);
                Some(if case.compares_latency() { base / figure } else { figure / base })
            };
            let cell = |case: &Case| ratio(*case).map_or_default(number);
            table.row(other.name(), cases().map(cell));
        }
        table
    }

    fn table(&self, case: Case) -> Table {
        let rate = if case == Case::OneKey { "hand-overs/s" } else { "operations/s" };
        let headings = ["p50, ms", "p99, ms", "leader, µs", "follower, µs", "client, µs"];
        let mut table = Table::new([case.name(), rate].into_iter().chain(headings));
        for system in self.options.systems.iter().filter(|system| system.runs(case)) {
            let outcomes = self.outcomes(*system, case);
            let of = |figure: &dyn Fn(&Outcome) -> f64| {
                Spread::of(outcomes.iter().map(|outcome| figure(outcome)))
            };
            let figures = [
                format!("{}{}", of(&|outcome| case.per_second(outcome)), errors(&outcomes)),
                of(&|outcome| outcome.acquire.p50_us / 1e3).to_string(),
                of(&|outcome| outcome.acquire.p99_us / 1e3).to_string(),
            ];
            let cpu = [0, 1, 2].map(|part| number(of(&|outcome| outcome.cpu_us()[part]).median));
            table.row(system.name(), figures.into_iter().chain(cpu));
        }
        table
    }
}

impl fmt::Display for Comparison {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ours = [System::Library, System::Grpc]
            .into_iter()
            .find(|it| self.options.systems.contains(it));
        if let Some(ours) = ours.filter(|_| self.options.ratios && self.options.systems.len() > 1) {
            return writeln!(f, "{}\n{}", self.ratios(ours), self.steal());
        }
        for case in &self.options.cases {
            writeln!(f, "{}", self.table(*case))?;
        }
        if let Some(parts) = &self.parts {
            writeln!(f, "{}", disk_and_network(parts))?;
        }
        writeln!(f, "{}\n", self.steal())?;
        writeln!(f, "Versions: {}.", System::versions(&self.options.systems))
    }
}

/// The errors of all rounds, by kind.
fn errors(outcomes: &[&Outcome]) -> String {
    let mut errors = Errors::new();
    for (kind, count) in outcomes.iter().flat_map(|outcome| &outcome.errors) {
        *errors.entry(kind.clone()).or_default() += count;
    }
    errors.iter().fold(String::new(), |mut text, (kind, count)| {
        let _ = write!(text, ", {count} × `{kind}`");
        text
    })
}

fn disk_and_network(parts: &Parts) -> String {
    let [sync, of_three, round_trip, sum] =
        [parts.sync.p50_us, parts.sync_of_three.p50_us, parts.round_trip.p50_us, parts.sum_us()]
            .map(|us| number(us / 1e3));
    format!(
        "An `fdatasync` takes {sync} ms alone, and {of_three} ms beside two others, as on three nodes. \
         A round trip takes {round_trip} ms.\nSo a replicated request takes at least {sum} ms.\n"
    )
}
