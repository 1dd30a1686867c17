//! The time that a failed leader costs.

use std::io;

use leasehold_bench::failover::{self, Case};
use leasehold_bench::stats::Summary;
use leasehold_harness::clock;
use leasehold_harness::cluster::Spec;

use crate::{Report, goal};

/// Failover objectives: the highest ratio of a case's median to that of a killed leader; one round
/// in how many may take longer than 500 ms; the highest ratio of latencies with a silent follower
/// to the usual ones.
const RATIO_MAX: f64 = 1.2;
const SLOW_IN: u32 = 50;
const BESIDE_MAX: f64 = 1.5;

pub(crate) fn run(spec: Spec, rounds: u32, cases: &[Case], report: &mut Report) -> io::Result<()> {
    println!("failover, from a fault of the leader to the next lock, {rounds} rounds");
    let outcomes = failover::run(spec, rounds, cases, |round, case, time_ns| {
        println!("    round {round}, {}: {:.0} ms", case.name(), clock::to_ms(time_ns));
    })?;
    println!(
        "{:<24}{:>10}{:>10}{:>10}{:>10}{:>10}{:>10}",
        "leader", "median ms", "p90 ms", "worst ms", "> 500 ms", "ratio", "lost"
    );
    let control_us = outcomes.first().map_or(0.0, |control| control.summary.p50_us);
    for outcome in &outcomes {
        let Summary { p50_us, p90_us, max_us, .. } = outcome.summary;
        let (name, slow, lost) = (outcome.case.name(), outcome.slow, outcome.lost);
        let ratio = p50_us / control_us;
        println!(
            "{name:<24}{:>10.0}{:>10.0}{:>10.0}{slow:>10}{ratio:>10.2}{lost:>10}",
            p50_us / 1e3,
            p90_us / 1e3,
            max_us / 1e3
        );
        goal(
            report,
            ratio <= RATIO_MAX,
            &format!("{name}: a median of at most {RATIO_MAX} times the control's"),
        );
        let slow_max = rounds.div_ceil(SLOW_IN);
        goal(
            report,
            slow <= slow_max,
            &format!("{name}: at most one round in {SLOW_IN} above 500 ms"),
        );
        goal(report, lost == 0, &format!("{name}: no session is lost"));
    }
    report.failover = outcomes;
    Ok(())
}

pub(crate) fn run_storm(spec: Spec, clients: usize, report: &mut Report) -> io::Result<()> {
    println!("the leader of {clients} clients is killed, and all of them renew at once");
    let storm = failover::run_storm(spec, clients)?;
    println!("    {} renewed, after {}", storm.renewed.count, storm.renewed);
    println!("    sessions lost: {}; elections: {}", storm.lost, storm.elections);
    goal(report, storm.lost == 0, "no session is lost");
    goal(report, storm.elections == 1, "there is exactly one election");
    report.storm = Some(storm);
    Ok(())
}

pub(crate) fn run_silent_follower(spec: Spec, report: &mut Report) -> io::Result<()> {
    println!("{:<24}{:>10}{:>10}{:>10}", "median", "usual ms", "silent ms", "ratio");
    for beside in failover::run_beside(spec)? {
        let (usual_us, silent_us) = (beside.usual.p50_us, beside.silent.p50_us);
        let (call, ratio) = (beside.call, silent_us / usual_us);
        println!("{call:<24}{:>10.2}{:>10.2}{ratio:>10.2}", usual_us / 1e3, silent_us / 1e3);
        let text = format!(
            "{call}: at most {BESIDE_MAX} times the usual while a follower's host is silent"
        );
        goal(report, ratio <= BESIDE_MAX, &text);
        report.silent_follower.push(beside);
    }
    Ok(())
}
