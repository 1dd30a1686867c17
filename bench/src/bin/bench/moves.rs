//! The command `takeover`: how fast a lock moves to its next holder.

use std::io;

use leasehold_bench::network::takeover::{self as silent, System};
use leasehold_bench::page::{Table, number, thousands};
use leasehold_bench::stats::Summary;
use leasehold_bench::takeover;
use leasehold_harness::cluster::Spec;

use crate::{Report, goal, show};

#[derive(clap::Subcommand)]
pub(crate) enum Failure {
    /// Let the primary's machine fall silent instead, and compare with other systems; needs root.
    Silent(silent::Options),
}

pub(crate) fn run_silent(options: &silent::Options, report: &mut Report) -> io::Result<()> {
    for &system in &options.systems {
        if let Err(reason) = system.version() {
            println!("{system:?}: skipped, {reason}");
            continue;
        }
        let outcomes = silent::run(system, options)?;
        if matches!(system, System::Fast | System::Default) {
            goal(
                report,
                outcomes.iter().all(|it| it.lost == 0),
                "no healthy primary loses its lock",
            );
        }
        report.silent_takeover.extend(outcomes);
    }
    show(report, &silent::table(&report.silent_takeover));
    Ok(())
}

pub(crate) fn run_takeover(spec: Spec, rounds: u32, report: &mut Report) -> io::Result<()> {
    let times = takeover::run(spec, rounds)?;
    show(report, &table(&[("`kill -9` to the standby's logon", times)]));
    goal(report, times.p50_us < 10e3, "median take-over under 10 ms");
    goal(report, times.p99_us < 50e3, "p99 of take-overs under 50 ms");
    report.takeover = Some(times);
    Ok(())
}

fn table(rows: &[(&str, Summary)]) -> Table {
    let mut table = Table::new(["", "Samples", "p50 (ms)", "p99 (ms)", "Max (ms)"]);
    for (name, times) in rows {
        let ms = [times.p50_us, times.p99_us, times.max_us].map(|us| number(us / 1e3));
        table.row(*name, [thousands(times.count)].into_iter().chain(ms));
    }
    table
}
