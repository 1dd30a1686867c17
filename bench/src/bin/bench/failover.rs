//! The time that a failed leader costs.

use std::io;

use leasehold_bench::failover::{self, Case};
use leasehold_bench::page::{Table, number};
use leasehold_bench::stats::Summary;
use leasehold_harness::clock;
use leasehold_harness::cluster::Spec;

use crate::{Report, goal, show};

/// Failover objectives: the highest ratio of a case's median to that of a silent host; one round in
/// how many may take longer than 500 ms; the highest ratio of latencies with a silent follower to the
/// usual ones.
const RATIO_MAX: f64 = 1.2;
const SLOW_IN: u32 = 50;
const BESIDE_MAX: f64 = 1.5;

pub(crate) fn run(
    specs: &[Spec],
    rounds: u32,
    cases: &[Case],
    report: &mut Report,
) -> io::Result<()> {
    let headings = ["leader", "nodes", "median, ms", "p90, ms", "worst, ms", "lost sessions"];
    let mut table = Table::new(headings);
    for spec in specs {
        println!("{} nodes, from a fault of the leader to the next lock", spec.nodes);
        let outcomes = failover::run(spec.clone(), rounds, cases, |round, case, time_ns| {
            println!("    round {round}, {}: {:.0} ms", case.name(), clock::to_ms(time_ns));
        })?;
        let silent = outcomes.iter().find(|outcome| outcome.case == Case::Silent);
        for outcome in &outcomes {
            let Summary { p50_us, p90_us, max_us, .. } = outcome.summary;
            let (name, nodes) = (outcome.case.name(), spec.nodes.to_string());
            let [p50, p90, max] = [p50_us, p90_us, max_us].map(|us| number(us / 1e3));
            table.row(name, [nodes, p50, p90, max, outcome.lost.to_string()]);
            goal(
                report,
                silent.is_none_or(|silent| p50_us <= RATIO_MAX * silent.summary.p50_us),
                &format!("{name}: a median of at most {RATIO_MAX} times a silent host's"),
            );
            goal(
                report,
                outcome.slow <= rounds.div_ceil(SLOW_IN),
                &format!("{name}: at most one round in {SLOW_IN} above 500 ms"),
            );
            goal(report, outcome.lost == 0, &format!("{name}: no session is lost"));
        }
        report.failover.push((spec.nodes, outcomes));
    }
    show(report, &table);
    Ok(())
}

pub(crate) fn run_storm(spec: Spec, clients: usize, report: &mut Report) -> io::Result<()> {
    let storm = failover::run_storm(spec, clients)?;
    let mut table = Table::new(["renewed", "p50, ms", "worst, ms", "lost sessions", "elections"]);
    let [p50, max] = [storm.renewed.p50_us, storm.renewed.max_us].map(|us| number(us / 1e3));
    let cells = [p50, max, storm.lost.to_string(), storm.elections.to_string()];
    table.row(format!("{} of {clients} clients", storm.renewed.count), cells);
    show(report, &table);
    goal(report, storm.lost == 0, "no session is lost");
    goal(report, storm.elections == 1, "there is exactly one election");
    report.storm = Some(storm);
    Ok(())
}

pub(crate) fn run_silent_follower(spec: Spec, report: &mut Report) -> io::Result<()> {
    let mut table = Table::new(["call", "usual p50, ms", "beside a silent follower", "ratio"]);
    for beside in failover::run_beside(spec)? {
        let (usual_us, silent_us) = (beside.usual.p50_us, beside.silent.p50_us);
        let (call, ratio) = (beside.call, silent_us / usual_us);
        table.row(call, [usual_us / 1e3, silent_us / 1e3, ratio].map(number));
        let text = format!(
            "{call}: at most {BESIDE_MAX} times the usual while a follower's host is silent"
        );
        goal(report, ratio <= BESIDE_MAX, &text);
        report.silent_follower.push(beside);
    }
    show(report, &table);
    Ok(())
}
