//! A comparison as Markdown: Leasehold relative to the others, then a table for each case.

use std::collections::BTreeSet;
use std::fmt::{self, Write as _};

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

    /// The figure that systems are compared by: latency for a lone request, else the rate.
    fn median(&self, system: System, case: Case) -> Option<f64> {
        let outcomes = self.outcomes(system, case);
        let figures = outcomes.iter().map(|outcome| match case {
            Case::Alone => outcome.acquire.p50_us,
            _ => case.per_second(outcome),
        });
        (!outcomes.is_empty()).then(|| Spread::of(figures).median)
    }

    fn ratios(&self, ours: System) -> Table {
        let heading = |case: &Case| match case {
            Case::Alone => "1 in flight, p50",
            _ => case.name(),
        };
        let headings = self.cases.iter().map(|case| -> &str { heading(case) });
        let corner = format!("{}, as a multiple of", ours.name());
        let mut table = Table::new([&*corner].into_iter().chain(headings));
        for other in self.systems.iter().filter(|system| **system != ours) {
            let ratio = |case| Some(self.median(ours, case)? / self.median(*other, case)?);
            let cell = |case: &Case| ratio(*case).map(number).unwrap_or_default();
            table.row(other.name(), self.cases.iter().map(cell));
        }
        table
    }

    fn table(&self, case: Case) -> Table {
        let rate = if case == Case::OneKey { "hand-overs/s" } else { "operations/s" };
        let headings = ["p50, ms", "p99, ms", "leader, µs", "follower, µs", "client, µs"];
        let mut table = Table::new([case.name(), rate].into_iter().chain(headings));
        for system in self.systems.iter().filter(|system| system.runs(case)) {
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
        let ours = [System::Library, System::Grpc].into_iter().find(|it| self.systems.contains(it));
        if let Some(ours) = ours.filter(|_| self.systems.len() > 1) {
            writeln!(f, "{}", self.ratios(ours))?;
        }
        for case in &self.cases {
            writeln!(f, "{}", self.table(*case))?;
        }
        if let Some(parts) = &self.parts {
            writeln!(f, "{}", disk_and_network(parts))?;
        }
        let versions: BTreeSet<String> =
            self.systems.iter().filter_map(|system| system.version().ok()).collect();
        writeln!(f, "Versions: {}.", Vec::from_iter(versions).join(", "))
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

fn disk_and_network(parts: &Parts) -> Table {
    let mut table = Table::new(["disk and network", "p50, ms"]);
    for (name, us) in [
        ("`fdatasync` alone", parts.sync.p50_us),
        ("`fdatasync` beside two others, as on three nodes", parts.sync_of_three.p50_us),
        ("round trip", parts.round_trip.p50_us),
        ("a replicated request: that sync and two round trips", parts.sum_us()),
    ] {
        table.row(name, [number(us / 1e3)]);
    }
    table
}
