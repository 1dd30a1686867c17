//! The cells as Markdown: all of them with the worst first, or a row for each job.

use serde::Serialize;

use super::job::{Feature, Job};
use crate::page::{Spread, Table, number};

/// One job through one interface.
#[derive(Debug, Serialize)]
pub(super) struct Cell {
    pub(super) job: Job,
    pub(super) interface: &'static str,
    /// The time of a step in each round, in microseconds.
    pub(super) ours: Vec<f64>,
    /// The same through the Rust library.
    pub(super) rust: Vec<f64>,
    /// The same on etcd; empty if its client lacks the feature.
    pub(super) etcd: Vec<f64>,
}

fn median(figures: impl Iterator<Item = f64>) -> Option<f64> {
    let mut figures = figures.peekable();
    figures.peek().is_some().then(|| Spread::of(figures).median)
}

/// Returns the median of the rounds' ratios.
fn ratio(above: &[f64], below: &[f64]) -> Option<f64> {
    median(above.iter().zip(below).map(|(above, below)| above / below))
}

impl Cell {
    /// Returns how many times as fast as etcd it is.
    pub(super) fn lead(&self) -> Option<f64> {
        ratio(&self.etcd, &self.ours)
    }

    /// A listed key has more fields than etcd's, which these interfaces must convert. And a process's first use of
    /// TLS waits for entropy, which takes longer than a short command.
    pub(super) fn is_exempt(&self) -> bool {
        let converts =
            ["python", "java", "grpc", "pipe"].iter().any(|name| self.interface.starts_with(name));
        self.interface == "command-line" || (converts && self.job.feature == Feature::List)
    }

    /// Returns the job and the interface.
    pub(super) fn name(&self) -> String {
        format!("{} through {}", self.job, self.interface)
    }
}

/// Returns a row for each cell, the smallest lead over etcd first.
pub(super) fn long(cells: &[Cell]) -> Table {
    let mut sorted: Vec<_> = cells.iter().collect();
    let lead = |cell: &Cell| cell.lead().unwrap_or(f64::INFINITY);
    sorted.sort_by(|one, other| lead(one).total_cmp(&lead(other)));
    let mut table = Table::new([
        "job",
        "interface",
        "step, µs",
        "times Rust's time",
        "etcd, µs",
        "times etcd's speed",
    ]);
    for cell in sorted {
        let [ours, etcd] = [&cell.ours, &cell.etcd].map(|rounds| median(rounds.iter().copied()));
        let figures = [ours, ratio(&cell.ours, &cell.rust), etcd, cell.lead()];
        let figures = figures.map(|figure| number(figure.unwrap_or(f64::NAN)));
        table.row(cell.job.to_string(), [cell.interface.to_owned()].into_iter().chain(figures));
    }
    table
}

/// Returns a row for each job, with Rust's time and each interface's lead over etcd.
pub(super) fn short(cells: &[Cell]) -> Table {
    let interfaces = super::stage::INTERFACES.map(|(name, _)| name);
    let mut table =
        Table::new(["times etcd's speed", "step in Rust, µs"].into_iter().chain(interfaces));
    for row in cells.chunk_by(|one, other| one.job == other.job) {
        let lead = |name| row.iter().find(|cell| cell.interface == name)?.lead();
        let figures = [median(row[0].rust.iter().copied())].into_iter().chain(interfaces.map(lead));
        table.row(row[0].job.to_string(), figures.map(|figure| number(figure.unwrap_or(f64::NAN))));
    }
    table
}
