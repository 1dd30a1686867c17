//! `bench`: load, latency and failover of real clusters on this machine.
//!
//! docs/reference/benchmarks.md has the results. Build with `--release`: the servers are taken from the
//! directory of this executable, or from the one that `LEASEHOLD_BIN_DIR` names.

use std::fmt::Write as _;
use std::io;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::{Parser, Subcommand, value_parser};
use leasehold_bench::instructions::{self, Unit};
use leasehold_bench::page::Place;
use leasehold_bench::presets::{self, crash, failures, fleet, holders, loads, neighbours, train};
use leasehold_bench::report::Report;
use leasehold_bench::rounds::Rounds;
use leasehold_bench::systems::System;
use leasehold_bench::{interfaces, probe, scorecard, storage};
use leasehold_check::history::History;
use leasehold_check::{self as check, Needs, Verdict};
use leasehold_testkit::allocations::Counting;

/// The client library's allocations are one of the costs.
#[global_allocator]
static ALLOCATOR: Counting = Counting;

#[derive(Parser)]
#[command(
    about = "Measures real clusters on this machine. Exits with 1 if Leasehold misses a goal."
)]
struct Cli {
    #[command(subcommand)]
    command: Command,
    #[command(flatten)]
    rounds: Rounds,
    /// Write the results as JSON to this file.
    #[arg(long, global = true)]
    json: Option<PathBuf>,
    /// Write the tables into this page, docs/reference/benchmarks.md, at the place of this command
    /// line, and the charts into `../images`.
    #[arg(long, global = true)]
    page: Option<PathBuf>,
}

#[derive(Subcommand)]
enum Command {
    /// The regular measurement: 10,000 operations per second, full loads, a small fleet, and failover.
    Smoke,
    /// Send operations at a fixed rate, whether or not earlier ones are answered.
    Open {
        /// Operations per second; an acquire and its release count as two. Each rate gets a row.
        #[arg(long, value_delimiter = ',', default_value = "10000", value_parser = value_parser!(u32).range(1..))]
        rate: Vec<u32>,
        #[command(flatten)]
        sender: loads::Sender,
    },
    /// Keep a fixed number of acquire-and-release cycles in progress.
    Closed {
        /// Number of cycles in progress on each client.
        #[arg(long, default_value_t = 8)]
        in_flight: usize,
        #[command(flatten)]
        sender: loads::Sender,
    },
    /// Compare Leasehold with etcd, `ZooKeeper` and Redis, and with the limit probe, which replicates and syncs but
    /// does nothing else.
    Compare(loads::Compare),
    /// Measure many secured clients with one request each: their start, a steady load, and the death of the leader.
    Fleet(fleet::Fleet),
    /// Measure latency with the data in memory and on models of network disks. The models need root and FUSE.
    Storage(loads::Storage),
    /// Measure latency and count elections on links with delay. Needs root and `ip`.
    Network(loads::Network),
    /// Measure the processor time and the packets of a renewal.
    Renewals(holders::Renewals),
    /// Measure the time from a change to the programs that watch it.
    Watch(holders::Watch),
    /// Measure a light user's latency beside one busy program.
    Neighbours(neighbours::Neighbours),
    /// Measure a light user's latency while many sessions die.
    Deaths(neighbours::Deaths),
    /// Measure the time from a failure of the leader to the same client's next lock. Faults of the
    /// network need root, `ip` and `nft`.
    Failover(failures::Failover),
    /// Kill the leader of many clients, which all turn to the other nodes.
    Storm {
        /// Number of clients, each with its own connections, session and lock.
        #[arg(long, default_value_t = 2_000)]
        clients: usize,
    },
    /// Measure latency while the leader is slow but alive. Needs root and `ip`.
    Sick(failures::Sick),
    /// Measure the time from `kill -9` of a program under `leasehold guard` to its standby's lock.
    Takeover {
        #[command(subcommand)]
        failure: Option<Failure>,
    },
    /// Time every feature through every interface on a secured cluster, beside etcd's client for that language.
    Interfaces(interfaces::Options),
    /// Compare two versions in many settings, crowds and events; `make scorecard` builds them. Needs root.
    Scorecard(scorecard::Options),
    /// Count what an operation costs: system calls, context switches, allocations, bytes, and time
    /// as a multiple of the limit probe's.
    Costs {
        /// Count instructions instead, and leave Callgrind's profiles in this directory. Needs
        /// Valgrind.
        #[arg(long, value_name = "DIR")]
        instructions: Option<PathBuf>,
        /// With that, count the misses of a simulated cache.
        #[arg(long, requires = "instructions")]
        misses: bool,
    },
    /// Run a mix of loads on which instrumented nodes record their profile (`make shipped`).
    Train,
    /// Run the checkers on a saved history. Exits with 1 if a guarantee was violated, or if there
    /// is too little to judge.
    Check {
        /// The history, as JSON lines.
        file: PathBuf,
    },
    #[command(flatten)]
    Part(Part),
}

#[derive(Subcommand)]
enum Failure {
    /// Let the primary's machine fall silent instead, and compare with other systems; needs root.
    Silent(failures::Silent),
}

/// The processes that a measurement starts.
#[derive(Subcommand)]
enum Part {
    #[command(hide = true)]
    Crowd { system: System, plan: String },
    /// The Rust client whose instructions are counted.
    #[command(hide = true)]
    Send { address: String, plan: String },
    #[command(hide = true)]
    NetworkDisk(storage::network_disk::Options),
    #[command(hide = true)]
    ProbeNode(probe::node::Options),
}

fn main() -> ExitCode {
    let mut report = Report::default();
    if let Err(error) = measure_and_write(&Cli::parse(), &mut report) {
        eprintln!("bench: {error}");
        return ExitCode::from(2);
    }
    for goal in &report.missed {
        println!("MISSED: {goal}");
    }
    if report.missed.is_empty() { ExitCode::SUCCESS } else { ExitCode::from(1) }
}

fn measure_and_write(cli: &Cli, report: &mut Report) -> io::Result<()> {
    let find = |page| Place::find(page, std::env::args().skip(1));
    let place = cli.page.clone().map(find).transpose()?;
    if cfg!(debug_assertions) && !matches!(cli.command, Command::Check { .. } | Command::Part(_)) {
        println!("WARNING: this is a debug build; its figures mean nothing");
    }
    measure(&cli.command, &cli.rounds, report)?;
    if let Some(path) = &cli.json {
        std::fs::write(path, serde_json::to_string_pretty(report)?)
            .map_err(|error| io::Error::other(format!("{}: {error}", path.display())))?;
    }
    let Some((page, place)) = cli.page.as_ref().zip(place) else { return Ok(()) };
    for (name, svg) in &report.charts {
        std::fs::write(page.with_file_name(format!("../images/{name}.svg")), svg)?;
    }
    if !report.missed.is_empty() {
        let _ =
            writeln!(report.markdown, "Goals that were missed: {}.\n", report.missed.join("; "));
    }
    place.write(&report.markdown)
}

fn measure(command: &Command, rounds: &Rounds, report: &mut Report) -> io::Result<()> {
    match command {
        Command::Smoke => presets::smoke(rounds, report),
        Command::Open { rate, sender } => sender.open(rate, rounds, report),
        Command::Closed { in_flight, sender } => sender.closed(*in_flight, rounds, report),
        Command::Compare(preset) => preset.run(rounds, report),
        Command::Fleet(preset) => preset.run(rounds, report),
        Command::Storage(preset) => preset.run(rounds, report),
        Command::Network(preset) => preset.run(rounds, report),
        Command::Renewals(preset) => preset.run(rounds, report),
        Command::Watch(preset) => preset.run(rounds, report),
        Command::Neighbours(preset) => preset.run(rounds, report),
        Command::Deaths(preset) => preset.run(rounds, report),
        Command::Failover(preset) => preset.run(rounds, report),
        Command::Storm { clients } => failures::storm(*clients, rounds, report),
        Command::Sick(preset) => preset.run(rounds, report),
        Command::Takeover { failure: Some(Failure::Silent(preset)) } => preset.run(rounds, report),
        Command::Takeover { failure: None } => crash::run(rounds.count.unwrap_or(200), report),
        #[cfg(feature = "peers")]
        Command::Interfaces(options) => interfaces::run(options, rounds.count.unwrap_or(3), report),
        #[cfg(not(feature = "peers"))]
        Command::Interfaces(_) => Err(io::Error::other(
            "this build has no clients of other systems: use `make interfaces`",
        )),
        Command::Scorecard(options) => scorecard::run(options, rounds.count, report),
        Command::Costs { instructions: None, .. } => presets::costs::run(rounds, report),
        Command::Costs { instructions: Some(dir), misses } => instructions::check(
            if *misses { Unit::Misses } else { Unit::Instructions },
            dir,
            report,
        ),
        Command::Train => train::run(),
        Command::Check { file } => check_history(file, report),
        Command::Part(Part::Crowd { system, plan }) => {
            system.serve(serde_json::from_str(plan)?).map_err(io::Error::other)
        }
        Command::Part(Part::Send { address, plan }) => instructions::send(address, plan),
        Command::Part(Part::NetworkDisk(options)) => storage::network_disk::run(options),
        Command::Part(Part::ProbeNode(options)) => probe::node::run(options),
    }
}

fn check_history(file: &Path, report: &mut Report) -> io::Result<()> {
    let history = History::load(file)?;
    let reports = check::all(&history, &Needs::of(&history));
    print!("{}", check::text(&reports));
    let verdict = check::worst(&reports);
    report.goal(verdict != Verdict::Violation, "no guarantee is violated");
    report.goal(verdict != Verdict::Invalid, "the history has enough to judge (it is INVALID)");
    Ok(())
}
