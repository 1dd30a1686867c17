//! The commands that measure how fast a lock moves to its next holder: `takeover` and `groups`.

use std::io;

use leasehold_bench::network::takeover::{self as silent, System};
use leasehold_bench::page::{Table, number, thousands};
use leasehold_bench::stats::Summary;
use leasehold_bench::{groups, takeover};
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

pub(crate) fn run_groups(spec: Spec, rounds: u32, report: &mut Report) -> io::Result<()> {
    let outcome = groups::run(spec, rounds)?;
    let groups::Outcome { orderly, moved_max, crash, steady_entries, large_join } = outcome;
    let rows = [
        ("Without an owner, in an orderly move", orderly),
        ("`kill -9` until all have an owner", crash),
        ("A join to 100 workers, until balanced", large_join),
    ];
    show(report, &table(&rows));
    let counts = format!(
        "A ninth worker moved at most {moved_max} of 256 partitions. The steady group wrote \
         {steady_entries} log entries.\n"
    );
    show(report, &counts);
    let crash_us_max = groups::TTL.as_secs_f64() * 1e6 + 500e3;
    goal(report, orderly.p99_us < 20e3, "p99 of orderly moves under 20 ms");
    goal(report, crash.max_us <= crash_us_max, "an owner within 500 ms after the TTL");
    goal(report, moved_max <= 29, "a ninth worker moves at most 29 partitions");
    goal(report, steady_entries == 0, "a steady group writes nothing");
    goal(report, large_join.max_us <= 2e6, "a join to 100 workers settles within 2 s");
    report.groups = Some(outcome);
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
