//! Times every feature through every interface, beside etcd's client for the same language.
//!
//! Both systems run throughout, and their clients take turns with each job. The first round warms them up.

mod driver;
mod etcd;
mod grpc;
mod job;
mod library;
mod options;
mod pipe;
mod stage;
mod tables;

use std::collections::BTreeMap;
use std::io;

use leasehold_harness::process;

use self::driver::{Driver, Fault};
use self::job::Job;
pub use self::options::Options;
use self::stage::{INTERFACES, Stage};
use self::tables::Cell;
use crate::report::Report;
use crate::systems::System;

/// Measures and reports the cells. Progress goes to standard error.
pub fn run(options: &Options, rounds: u16, report: &mut Report) -> io::Result<()> {
    System::Etcd.version().map_err(io::Error::other)?;
    process::raise_open_files()?;
    let cells = measure(options, rounds).map_err(io::Error::other)?;
    report.show(&if options.short { tables::short(&cells) } else { tables::long(&cells) });
    report.show(&System::versions([System::Library, System::Etcd].into_iter()));
    for cell in cells.iter().filter(|cell| !cell.is_exempt()) {
        let is_as_fast = cell.lead().is_none_or(|lead| lead >= 1.0);
        report.goal(is_as_fast, &format!("{} is as fast as etcd", cell.name()));
    }
    report.keep(&cells)
}

/// Returns the cells, in the order of the jobs.
fn measure(options: &Options, rounds: u16) -> Result<Vec<Cell>, Fault> {
    let mut jobs = Job::all(options.seed, options.scale.into());
    jobs.retain(|job| job.to_string().contains(&options.jobs));
    let is_chosen = |(name, _): &(&str, &str)| *name == "rust" || name.contains(&options.through);
    let chosen: Vec<_> = INTERFACES.into_iter().filter(is_chosen).collect();
    let stage = Stage::start(&jobs)?;
    let mut drivers: Vec<(&str, Box<dyn Driver>)> = Vec::new();
    for name in chosen.iter().flat_map(|pair| <[&str; 2]>::from(*pair)) {
        if drivers.iter().all(|(known, _)| *known != name) {
            match stage.driver(name, &options.programs)? {
                Some(driver) => drivers.push((name, driver)),
                None => println!("{name}: skipped, its program is missing: use `make interfaces`"),
            }
        }
    }
    let (mut cells, mut runs) = (Vec::new(), 0..);
    for job in jobs {
        eprintln!("{job}");
        let mut times: BTreeMap<&str, Vec<f64>> = BTreeMap::new();
        for round in 0..=rounds {
            for (name, driver) in &mut drivers {
                let step_us =
                    time_step(driver.as_mut(), &job.for_run(runs.next().unwrap_or_default()));
                let step_us = step_us.map_err(|fault| format!("{job} through {name}: {fault}"))?;
                times.entry(name).or_default().extend(step_us.filter(|_| round > 0));
            }
            drivers.reverse();
        }
        let of = |name: &str| times.get(name).cloned().unwrap_or_default();
        for (interface, peer) in chosen.iter().copied().filter(|(name, _)| !of(name).is_empty()) {
            let (ours, rust, etcd) = (of(interface), of("rust"), of(peer));
            cells.push(Cell { job: job.clone(), interface, ours, rust, etcd });
        }
    }
    Ok(cells)
}

/// Returns the time of a step, in microseconds, if the whole job was done.
fn time_step(driver: &mut dyn Driver, job: &Job) -> Result<Option<f64>, Fault> {
    let Some((took, items)) = driver.run(job)? else { return Ok(None) };
    if items != job.items() {
        return Err(format!("it reports {items} items instead of {}", job.items()).into());
    }
    Ok(Some(took.as_secs_f64() * 1e6 / job.units() as f64))
}
