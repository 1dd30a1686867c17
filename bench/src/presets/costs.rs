//! The costs that CI checks: of an operation, a renewal, an idle node and a light client.
//!
//! The limits catch only coarse faults, such as a thread that spins or requests that are no longer batched, because
//! timers and batches make every figure depend on the machine. The tests named `costs`, in `simulated` and in the
//! client's core, check exact counts on virtual time.

use std::io;
use std::time::Duration;

use super::holders::{self, PACKETS, per_renewal};
use super::loads::Load;
use crate::figures::{ERRORS, Figure, Over, P50, known};
use crate::report::Report;
use crate::rounds::{Experiment, Results, Rounds};
use crate::run::{Case, Meter, Run};
use crate::syscalls::SystemCalls;
use crate::systems::System;
use crate::usage::Count;

/// A figure is a fault if it exceeds the usual one by this factor.
const TOLERANCE: f64 = 3.0;

/// A busy machine mostly adds, so the lowest round counts.
const fn cost(heading: &'static str, of: fn(&Run) -> f64) -> Figure {
    Figure::new(heading, Over::Lowest, of).needs(&[Meter::Metrics])
}

const fn calls(heading: &'static str, of: fn(&Run) -> f64) -> Figure {
    cost(heading, of).needs(&[Meter::SystemCalls])
}

fn each(run: &Run, count: Count) -> f64 {
    run.steady.count(count) / run.operations()
}

/// They are counted from the beginning of the work.
fn client_allocations(run: &Run) -> f64 {
    known(run.reports.first().map(|(_, it)| it.allocations as f64 / 2.0 / it.answered.len() as f64))
}

/// The highest figures seen on two cores with `io_uring`, with one cycle in progress and with 256. Those of the nodes
/// are sums over all three. A wait is a voluntary context switch.
const OF_OPERATION: [(Figure, [f64; 2]); 9] = [
    (calls("client's system calls", |run| each(run, Count::ClientCalls)), [3.2, 0.24]),
    (cost("its waits", |run| run.steady.used.client.waits as f64 / run.operations()), [1.0, 0.04]),
    (cost("its allocations", client_allocations), [6.3, 3.5]),
    (calls("nodes' system calls", |run| each(run, Count::NodeCalls)), [12.0, 0.37]),
    (cost("their waits", |run| run.steady.node_waits() / run.operations()), [17.0, 0.29]),
    (cost("their allocations", |run| each(run, Count::NodeAllocations)), [143.0, 6.7]),
    (cost("bytes logged", |run| each(run, Count::Logged)), [870.0, 360.0]),
    (cost("received", |run| each(run, Count::Received)), [790.0, 390.0]),
    (cost("sent", |run| each(run, Count::Sent)), [730.0, 320.0]),
];
/// The same for the p50, as a multiple of the limit probe's.
const OF_PROBE: [f64; 2] = [8.7, 15.0];

const OF_RENEWAL: [(Figure, f64); 5] = [
    (PACKETS.needs(&[Meter::Idle]), 4.0),
    (calls("nodes' system calls", |run| per_renewal(run, |it| it.count(Count::NodeCalls))), 3.0),
    (calls("client's", |run| per_renewal(run, |it| it.count(Count::ClientCalls))), 6.0),
    (cost("idle node: % of a core", |run| run.idle.nodes_us() / 3e4 / run.idle.seconds), 1.8),
    (cost("its waits per second", |run| run.idle.node_waits() / 3.0 / run.idle.seconds), 70.0),
];

/// Measures and reports.
pub fn run(rounds: &Rounds, report: &mut Report) -> io::Result<()> {
    let uncounted = SystemCalls::of(&[std::process::id()]).err();
    if let Some(reason) = &uncounted {
        println!("skipped: system calls are not counted: {reason}");
    }
    let mut check = |case: Case, usual: &[(Figure, f64)], systems| -> io::Result<Results> {
        let counted =
            usual.iter().filter(|(it, _)| uncounted.is_none() || it.meters != [Meter::SystemCalls]);
        let limited = counted.map(|(figure, usual)| figure.at_most(usual * TOLERANCE));
        let figures: Vec<_> =
            limited.chain([Figure { over_rounds: Over::Lowest, ..P50 }, ERRORS]).collect();
        let results =
            rounds.run(&Experiment { cases: vec![case], figures: &figures, systems, rounds: 2 })?;
        results.report(report).map(|()| results)
    };
    check(holders::renewals(300, 1_000, Duration::from_secs(3)), &OF_RENEWAL, &[System::Library])?;
    let mut ratios = Vec::new();
    for (index, load) in [Load::Alone, Load::FewConnections].into_iter().enumerate() {
        let (case, usual) =
            (load.case(Duration::from_secs(2)), OF_OPERATION.map(|(it, all)| (it, all[index])));
        let results =
            check(case.clone(), &usual, &[System::Library, System::OneThread, System::Probe])?;
        let p50 = |system| known(results.get(&case.name, system, &P50));
        ratios.push((
            p50(System::Library) / p50(System::Probe),
            OF_PROBE[index] * TOLERANCE,
            case.name,
        ));
    }
    for (ratio, limit, case) in ratios {
        report.goal(
            ratio <= limit,
            &format!("{case}: a p50 of at most {limit:.0} times the limit probe's"),
        );
    }
    super::fleet::small(rounds, report)
}
