//! The commands that measure on a network with delay and loss: `sick` and `network`.

use std::io;
use std::time::Duration;

use leasehold_bench::network::{System, latency, sick};
use leasehold_bench::page::number;
use leasehold_bench::stats::Errors;

use crate::{Common, Report, goal, show};

pub(crate) fn run_sick(
    common: &Common,
    mut options: sick::Options,
    report: &mut Report,
) -> io::Result<()> {
    let versions = keep_installed(&mut options.systems)?;
    options.sicknesses.retain(|sickness| {
        let skip = |error: &io::Error| println!("{}: skipped, {error}", sickness.name());
        sickness.probe().inspect_err(skip).is_ok()
    });
    for &nodes in &common.nodes {
        for &sickness in &options.sicknesses {
            for &system in &options.systems {
                let name =
                    format!("{}, {nodes} nodes, {}", system.compared().name(), sickness.name());
                eprintln!("{name}");
                let case = sick::Case { system, nodes, sickness };
                let outcome = sick::run(case, &options, Duration::from_secs(common.warm_up_s))?;
                eprintln!("    {}", outcome.sick);
                check(report, system, &name, &outcome.errors, outcome.lost);
                report.sick.push(outcome);
            }
        }
        let table = sick::table(nodes, report.sick.iter().filter(|it| it.case.nodes == nodes));
        show(report, &table);
    }
    show(report, &versions);
    Ok(())
}

pub(crate) fn run_latency(
    common: &Common,
    mut options: latency::Options,
    report: &mut Report,
) -> io::Result<()> {
    let versions = keep_installed(&mut options.systems)?;
    let cases = || common.nodes.iter().flat_map(|nodes| options.cases(*nodes));
    for case in (0..options.rounds).flat_map(|_| cases()) {
        let name = format!("{}, {}", case.system.compared().name(), case.name());
        eprintln!("{name}");
        let outcome = latency::run(case, &options, Duration::from_secs(common.warm_up_s))?;
        let [leader, follower, client] = outcome.load.cpu_us().map(number);
        eprintln!(
            "    {}; µs each: leader {leader}, follower {follower}, client and router {client}; \
             steal {:.1} %",
            outcome.load.acquire,
            outcome.load.steal_percent()
        );
        check(report, case.system, &name, &outcome.load.errors, outcome.lost);
        report.network.push(outcome);
    }
    let table = latency::table(&report.network);
    show(report, &table);
    show(report, &versions);
    Ok(())
}

/// Removes the systems that cannot take part, and returns a line with the versions of the others.
fn keep_installed(systems: &mut Vec<System>) -> io::Result<String> {
    let mut versions = Vec::new();
    systems.retain(|system| {
        let system = system.compared();
        let skip = |reason: &String| println!("{}: skipped, {reason}", system.name());
        system.version().inspect_err(skip).map(|version| versions.push(version)).is_ok()
    });
    if systems.is_empty() {
        return Err(io::Error::other("none of the systems can take part"));
    }
    Ok(format!("Versions: {}.\n", versions.join(", ")))
}

/// Only Leasehold has goals.
fn check(report: &mut Report, system: System, name: &str, errors: &Errors, lost: usize) {
    for (error, count) in errors {
        eprintln!("    {count} failed: {error}");
    }
    if system == System::Leasehold {
        goal(report, errors.is_empty(), &format!("{name}: no request fails"));
        goal(report, lost == 0, &format!("{name}: no lock is lost"));
    }
}
