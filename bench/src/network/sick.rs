//! Latency while the leader is sick: a steady load on a new cluster, whose leader falls sick after a
//! few seconds and stays so.

use std::io;
use std::ops::Range;
use std::time::Duration;

use clap::value_parser;
use leasehold_harness::clock::now_ns;
use leasehold_harness::network::Layout;
use leasehold_harness::sickness::Sickness;
use serde::{Deserialize, Serialize};
use tokio::runtime::Runtime;

use super::holders::{self, Holders};
use super::{CONNECTIONS, LeaderChanges, Measurement, Service, Setup, System};
use crate::load::tasks::time_until;
use crate::load::trace::{self, Trace};
use crate::page::{Table, number, thousands};
use crate::stats::{Errors, Summary};

const SECOND_NS: u64 = 1_000_000_000;
/// The sick cluster is measured from this long after the onset.
const SETTLING_S: u64 = 5;
/// The cluster has recovered when its p50 is at most this multiple of the healthy one.
const RECOVERED: f64 = 1.5;
/// The p50 at a time is that of the acquires that were due in a window around it.
const WINDOW_NS: u64 = SECOND_NS;
const STEP_NS: usize = 100_000_000;

/// What to measure, and for how long.
#[derive(Clone, Debug, clap::Args)]
pub struct Options {
    /// The systems to measure.
    #[arg(long, value_enum, value_delimiter = ',', default_values_t = [System::Leasehold, System::Etcd])]
    pub systems: Vec<System>,
    /// The sicknesses of the leader.
    #[arg(long, value_enum, value_delimiter = ',', default_values_t = Sickness::ALL)]
    pub sicknesses: Vec<Sickness>,
    /// The round trip between all hosts, or `zones`.
    #[arg(long, default_value = "1ms")]
    layout: Layout,
    /// Operations per second; an acquire and its release count as two.
    #[arg(long, default_value_t = 500, value_parser = value_parser!(u32).range(10..))]
    rate: u32,
    /// Duration of the measurement before the sickness, in seconds.
    #[arg(long, default_value_t = 2, value_parser = value_parser!(u64).range(1..))]
    healthy_s: u64,
    /// Duration of the sickness, in seconds.
    #[arg(long, default_value_t = 9, value_parser = value_parser!(u64).range(SETTLING_S + 1..))]
    seconds: u64,
}

/// One system, one number of nodes and one sickness.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Case {
    /// The system.
    pub system: System,
    /// Number of nodes.
    pub nodes: u64,
    /// The sickness of the leader.
    pub sickness: Sickness,
}

/// What was measured in one case. Latencies are those of acquires.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Outcome {
    /// The case.
    pub case: Case,
    /// Before the onset.
    pub healthy: Summary,
    /// From 5 s after the onset. The sickness ends with the load, so acquires that still wait then
    /// count with less than their true latency.
    pub sick: Summary,
    /// Seconds since the onset, and the p50 at that time in milliseconds.
    pub p50_ms: Vec<(f64, f64)>,
    /// Seconds from the onset until p50 is back for good; `None` if it is not back at the end.
    pub recovery_s: Option<f64>,
    /// Number of changes of the leader.
    pub leader_changes: u64,
    /// Failed requests.
    pub errors: Errors,
    /// Number of long-held locks that were lost.
    pub lost: usize,
}

/// Measures one case on a new cluster.
pub fn run(case: Case, options: &Options, warm_up: Duration) -> io::Result<Outcome> {
    let loop_disks = case.sickness.needs_loop_disk();
    let setup = Setup {
        nodes: case.nodes,
        layout: options.layout,
        loop_disks,
        storage: None,
        is_secure: false,
    };
    case.system.measure(setup, &Run { case, options, warm_up })
}

struct Run<'a> {
    case: Case,
    options: &'a Options,
    warm_up: Duration,
}

impl Measurement for Run<'_> {
    type Outcome = Outcome;

    fn run<S: Service>(&self, service: &S) -> io::Result<Outcome> {
        let (leader, runtime) = (service.leader()?, Runtime::new()?);
        let holders = Holders::start(service, leader)?;
        let connect = |_| runtime.block_on(service.connect(leader)).map_err(io::Error::other);
        let clients = (0..CONNECTIONS).map(connect).collect::<io::Result<_>>()?;
        let leader_changes = LeaderChanges::read(service)?;

        let start_ns = now_ns();
        let from_ns = start_ns + self.warm_up.as_nanos() as u64;
        let onset_ns = from_ns + self.options.healthy_s * SECOND_NS;
        let end_ns = onset_ns + self.options.seconds * SECOND_NS;
        let load = runtime.spawn(trace::run(clients, self.options.rate.into(), start_ns..end_ns));
        std::thread::sleep(time_until(onset_ns));
        let sick = service.sicken(service.leader()?, self.case.sickness)?;
        std::thread::sleep(time_until(end_ns));
        drop(sick);
        let leader_changes = leader_changes.since(service)?;
        let trace = runtime.block_on(load)?;

        let healthy = trace.summary(from_ns..onset_ns);
        let p50_ms = sliding_p50_ms(&trace, from_ns..end_ns, onset_ns);
        Ok(Outcome {
            case: self.case,
            healthy,
            sick: trace.summary(onset_ns + SETTLING_S * SECOND_NS..end_ns),
            recovery_s: recovery_s(&p50_ms, RECOVERED * healthy.p50_us / 1e3),
            p50_ms,
            leader_changes,
            errors: trace.errors,
            lost: holders.lost(),
        })
    }
}

/// Returns the middle of each window in seconds since the onset, with the window's p50.
fn sliding_p50_ms(trace: &Trace, during_ns: Range<u64>, onset_ns: u64) -> Vec<(f64, f64)> {
    let window = |from_ns| {
        let middle_ns = (from_ns + WINDOW_NS / 2) as i64 - onset_ns as i64;
        (middle_ns as f64 / 1e9, trace.summary(from_ns..from_ns + WINDOW_NS).p50_us / 1e3)
    };
    (during_ns.start..=during_ns.end - WINDOW_NS).step_by(STEP_NS).map(window).collect()
}

/// Returns the first time since the onset from which p50 stays within the limit.
fn recovery_s(p50_ms: &[(f64, f64)], limit_ms: f64) -> Option<f64> {
    let recovered = p50_ms.iter().rev().take_while(|(at_s, ms)| *at_s >= 0.0 && *ms <= limit_ms);
    recovered.last().map(|(at_s, _)| *at_s)
}

/// Returns a table with a row for each outcome.
pub fn table<'a>(nodes: u64, outcomes: impl IntoIterator<Item = &'a Outcome>) -> Table {
    let mut table = Table::new([
        format!("leader of {nodes} nodes").as_str(),
        "system",
        "healthy: p50 / p99, ms",
        &format!("after {SETTLING_S} s: p50 / p99, ms"),
        "p50 back after, s",
        "leader changes",
        "failed requests",
        &format!("lost locks of {}", holders::LOCKS),
    ]);
    let ms = |it: Summary| format!("{} / {}", number(it.p50_us / 1e3), number(it.p99_us / 1e3));
    for outcome in outcomes {
        let cells = [
            outcome.case.system.compared().name().to_owned(),
            ms(outcome.healthy),
            ms(outcome.sick),
            outcome.recovery_s.map_or_else(|| "not back".to_owned(), |s| format!("{s:.1}")),
            outcome.leader_changes.to_string(),
            thousands(outcome.errors.values().sum()),
            outcome.lost.to_string(),
        ];
        table.row(outcome.case.sickness.name(), cells);
    }
    table
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The onset is at 2 s of 11. Acquires take 100 ms in the `slow` periods, and otherwise 3.
    fn recovery(slow_ms: &[(u64, u64)]) -> Option<f64> {
        let acquire = |due_ms: u64| {
            let is_slow = slow_ms.iter().any(|(from, to)| (*from..*to).contains(&due_ms));
            (due_ms * 1_000_000, if is_slow { 100_000_000 } else { 3_000_000 })
        };
        let acquires_ns = (0..11_000).step_by(4).map(acquire).collect();
        let trace = Trace { acquires_ns, ..Trace::default() };
        recovery_s(&sliding_p50_ms(&trace, 0..11 * SECOND_NS, 2 * SECOND_NS), 4.5)
    }

    #[test]
    fn recovery_counts_from_the_end_of_the_last_slow_period() {
        assert_eq!(recovery(&[]), Some(0.0));
        assert_eq!(recovery(&[(2_000, 4_450)]), Some(2.5));
        assert_eq!(recovery(&[(2_000, 4_450), (8_000, 8_950)]), Some(7.0));
        assert_eq!(recovery(&[(2_000, 4_450), (8_000, 8_200)]), Some(2.5), "a blip is no relapse");
        assert_eq!(recovery(&[(2_000, 4_450), (10_000, 11_000)]), None);
    }
}
