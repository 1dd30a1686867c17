//! The commands that compare: with other systems, with an earlier version, with an empty cluster, and with the
//! limits of what operations may cost.

use std::io;
use std::path::Path;

use leasehold_bench::compare::{self, Options, System};
use leasehold_bench::costs::instructions::{self, Load, Unit};
use leasehold_bench::costs::{self, Meter, limits};
use leasehold_bench::growth::{deaths, renewals};
use leasehold_bench::{interfaces, neighbours, scorecard, storage};
use leasehold_harness::cluster::Spec;

use crate::{Report, goal, show};

/// Adds the baseline, and leaves out the systems that are not installed.
fn choose(systems: &mut Vec<System>, baseline: Option<&Path>) -> io::Result<()> {
    if let Some(dir) = baseline {
        if !dir.join("leaseholdd").is_file() {
            return Err(io::Error::other(format!("there is no leaseholdd in {}", dir.display())));
        }
        systems.insert(1, System::Baseline);
    }
    systems.retain(|system| {
        let skip = |reason: &String| println!("{}: skipped, {reason}", system.name());
        system.version().inspect_err(skip).is_ok()
    });
    Ok(())
}

pub(crate) fn run_scorecard(options: &scorecard::Options, report: &mut Report) -> io::Result<()> {
    let scorecard = scorecard::run(options)?;
    show(report, &scorecard);
    goal(report, scorecard.is_clean(), "no figure stays worse");
    report.scorecard = Some(scorecard);
    Ok(())
}

pub(crate) fn run_storage(
    spec: &Spec,
    mut options: storage::Options,
    report: &mut Report,
) -> io::Result<()> {
    choose(&mut options.systems, options.baseline.as_deref())?;
    let results = storage::run(spec, options)?;
    show(report, &results);
    for storage::Run { kind, system, case, outcome, .. } in &results.runs {
        let text = format!("{}, {}, {}: no errors", kind.name(), system.name(), case.name());
        goal(report, outcome.errors.is_empty(), &text);
    }
    report.storage = Some(results);
    Ok(())
}

pub(crate) fn run(spec: &Spec, mut options: Options, report: &mut Report) -> io::Result<()> {
    choose(&mut options.systems, options.baseline.as_deref())?;
    let comparison = compare::run(spec, options)?;
    show(report, &comparison);
    for run in &comparison.runs {
        let text = format!("{}, {}: no errors", run.system.name(), run.case.name());
        goal(report, run.outcome.errors.is_empty(), &text);
    }
    report.comparison = Some(comparison);
    Ok(())
}

#[cfg(not(feature = "peers"))]
pub(crate) fn run_interfaces(_: &interfaces::Options, _: &mut Report) -> io::Result<()> {
    Err(io::Error::other("this build has no clients of other systems: use `make interfaces`"))
}

#[cfg(feature = "peers")]
pub(crate) fn run_interfaces(options: &interfaces::Options, report: &mut Report) -> io::Result<()> {
    System::Etcd.version().map_err(io::Error::other)?;
    let cells = interfaces::run(options)?;
    let table = if options.short { interfaces::tables::short } else { interfaces::tables::long };
    show(report, &table(&cells));
    show(report, &format!("Versions: {}.\n", System::versions(&[System::Library, System::Etcd])));
    for cell in &cells {
        let is_as_fast = cell.lead().is_none_or(|lead| lead >= 1.0);
        goal(report, is_as_fast, &format!("{} is as fast as etcd", cell.name()));
    }
    report.interfaces = cells;
    Ok(())
}

pub(crate) fn run_renewals(mut options: renewals::Options, report: &mut Report) -> io::Result<()> {
    choose(&mut options.rounds.systems, options.rounds.baseline.as_deref())?;
    report.renewals = renewals::run(&options)?;
    show(report, &renewals::table(&report.renewals));
    show(report, &format!("Versions: {}.\n", System::versions(&options.rounds.systems)));
    Ok(())
}

pub(crate) fn run_deaths(mut options: deaths::Options, report: &mut Report) -> io::Result<()> {
    choose(&mut options.rounds.systems, options.rounds.baseline.as_deref())?;
    let all = deaths::run(&options)?;
    show(report, &deaths::table(&all));
    show(report, &format!("Versions: {}.\n", System::versions(&options.rounds.systems)));
    for series in all.iter().filter(|series| series.system == System::Library) {
        goal(report, series.total(|run| run.elections) == 0, "no election");
        goal(report, series.total(|run| run.errors) == 0, "no request fails");
        goal(report, series.total(|run| run.lost) == 0, "no healthy holder loses its lock");
    }
    report.deaths = all;
    Ok(())
}

pub(crate) fn run_neighbours(
    mut options: neighbours::Options,
    report: &mut Report,
) -> io::Result<()> {
    choose(&mut options.rounds.systems, options.rounds.baseline.as_deref())?;
    let all = neighbours::run(&options)?;
    show(report, &neighbours::table(&all));
    show(report, &format!("Versions: {}.\n", System::versions(&options.rounds.systems)));
    for series in
        all.iter().filter(|series| !matches!(series.system, System::Etcd | System::Baseline))
    {
        let case = format!("{} beside {}", series.system.name(), series.outcomes[0].neighbour);
        goal(report, series.total(|run| run.elections) == 0, &format!("{case}: no election"));
        goal(report, series.total(|run| run.errors) == 0, &format!("{case}: no request fails"));
        goal(report, series.total(|run| run.lost) == 0, &format!("{case}: no lock is lost"));
    }
    report.neighbours = all;
    Ok(())
}

pub(crate) fn check_costs(report: &mut Report) -> io::Result<()> {
    let (renewal_line, renewal_exceeded) = limits::check_renewal(&costs::renewal()?);
    let meter = Meter::start()?;
    if let Some(reason) = meter.uncounted() {
        println!("skipped: system calls are not counted: {reason}");
    }
    let idle = meter.idle()?;
    let (one, many) = (meter.measure(1)?, meter.measure(256)?);
    let (table, exceeded) = limits::check(&one, &many);
    let (line, idle_exceeded) = limits::check_idle(&idle);
    show(report, &table);
    show(report, &renewal_line);
    show(report, &line);
    for text in exceeded.iter().chain(&renewal_exceeded).chain(&idle_exceeded) {
        goal(report, false, text);
    }
    (report.costs, report.idle) = (vec![one, many], Some(idle));
    Ok(())
}

pub(crate) fn check_instructions(dir: &Path, report: &mut Report) -> io::Result<()> {
    const ATTEMPTS: usize = 3;
    for load in Load::ALL {
        let mut result = instructions::count(load, Unit::Instructions, dir)?;
        for _ in 1..ATTEMPTS {
            if !result.regressions().is_empty() {
                result.keep_lower(&instructions::count(load, Unit::Instructions, dir)?);
            }
        }
        for regression in result.regressions() {
            goal(report, false, &regression);
        }
        report.instructions.push(result);
    }
    show(report, &instructions::table(&report.instructions, Unit::Instructions));
    Ok(())
}

/// They have no record, because they vary with the addresses that the allocator happens to choose.
pub(crate) fn count_misses(dir: &Path, report: &mut Report) -> io::Result<()> {
    let counts = Load::ALL.into_iter().map(|load| instructions::count(load, Unit::Misses, dir));
    show(report, &instructions::table(&counts.collect::<io::Result<Vec<_>>>()?, Unit::Misses));
    Ok(())
}
