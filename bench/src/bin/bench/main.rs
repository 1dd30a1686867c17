//! `bench`: load, latency and failover of a real three-node cluster on this machine.
//!
//! docs/reference/benchmarks.md describes the commands. Build with `--release`: the servers are taken from the
//! directory of this executable, or from the one that `LEASEHOLD_BIN_DIR` names.

mod compare;
mod failover;
mod loads;
mod moves;
mod network;

use std::fmt::{Display, Write as _};
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Args, Parser, Subcommand, ValueEnum, value_parser};
use leasehold_bench::compare::{Comparison, Options};
use leasehold_bench::costs::instructions::{self, Instructions};
use leasehold_bench::costs::{Costs, Idle};
use leasehold_bench::failover::{Case, Storm};
use leasehold_bench::growth::rounds::Series;
use leasehold_bench::growth::{deaths, holders, renewals};
use leasehold_bench::load::{Client, Mode, Outcome};
use leasehold_bench::neighbours::{self, busy::Neighbour};
use leasehold_bench::network::{latency, sick, takeover};
use leasehold_bench::page::Place;
use leasehold_bench::stats::Summary;
use leasehold_bench::{charts, probe, scorecard, storage, timeline, train, watching};
use leasehold_check::history::History;
use leasehold_check::{self as check, Needs, Verdict};
use leasehold_harness::cluster::Spec;
use leasehold_testkit::allocations::Counting;
use serde::Serialize;

/// The client library's allocations are one of the costs.
#[global_allocator]
static ALLOCATOR: Counting = Counting;

#[derive(Parser)]
#[command(about = "Measures a real Leasehold cluster on this machine")]
struct Cli {
    #[command(subcommand)]
    command: Command,
    #[command(flatten)]
    common: Common,
}

#[derive(Args)]
struct Common {
    /// Write the results as JSON to this file.
    #[arg(long, global = true)]
    json: Option<PathBuf>,
    /// Write the tables into this page, docs/reference/benchmarks.md, at the place of this command
    /// line, and the charts into `../images`.
    #[arg(long, global = true)]
    page: Option<PathBuf>,
    /// Number of runs of `open`, `closed` and `watch`; the median is reported.
    #[arg(long, global = true, default_value_t = 3, value_parser = value_parser!(u16).range(1..))]
    runs: u16,
    /// Number of nodes of a new cluster. `failover`, `sick` and `network` take several.
    #[arg(long, global = true, default_value = "3", value_delimiter = ',', value_parser = value_parser!(u64).range(1..=7))]
    nodes: Vec<u64>,
    /// Duration of the load before anything is recorded, in seconds.
    #[arg(long, global = true, default_value_t = 2)]
    warm_up_s: u64,
}

/// Who sends a load, and beside what.
#[derive(Args, Clone, Copy)]
struct Sender {
    /// What sends the requests.
    #[arg(long, value_enum, default_value_t = Self::USUAL.client)]
    client: Client,
    /// Number of connections.
    #[arg(long, default_value_t = Self::USUAL.connections, value_parser = value_parser!(u16).range(1..))]
    connections: u16,
    /// All cycles compete for one key. Two operations are one hand-over.
    #[arg(long)]
    one_key: bool,
    /// Number of sessions that another process keeps meanwhile, with a lock each and a TTL of 10 s.
    #[arg(long, default_value_t = Self::USUAL.sessions)]
    sessions: usize,
    /// Use TLS and permissions, and name the cluster to the Rust library, as the settings from `init` do.
    #[arg(long)]
    secured: bool,
}

impl Sender {
    const USUAL: Self = Self {
        client: Client::Library,
        connections: 8,
        one_key: false,
        sessions: 0,
        secured: false,
    };
}

#[derive(Subcommand)]
enum Command {
    /// The regular measurement: open loop at 10,000 operations per second, closed loop, failover.
    Smoke {
        /// Duration of each open-loop run, in seconds.
        #[arg(long, default_value_t = 30)]
        open_s: u64,
        /// Duration of each closed-loop run, in seconds.
        #[arg(long, default_value_t = 5)]
        closed_s: u64,
        /// Number of failover rounds.
        #[arg(long, default_value_t = 20)]
        rounds: u32,
    },
    /// Send operations at a fixed rate, whether or not earlier ones are answered.
    Open {
        /// Operations per second; an acquire and its release count as two.
        #[arg(long, default_value_t = 10_000.0)]
        rate: f64,
        #[command(flatten)]
        sender: Sender,
        /// Duration of each run, in seconds.
        #[arg(long, default_value_t = 30)]
        seconds: u64,
    },
    /// Keep a fixed number of acquire-and-release cycles in progress.
    Closed {
        #[command(flatten)]
        sender: Sender,
        /// Number of cycles in progress on each connection.
        #[arg(long, default_value_t = 8)]
        in_flight: usize,
        /// Duration of each run, in seconds.
        #[arg(long, default_value_t = 5)]
        seconds: u64,
    },
    /// Compare two versions in many settings, crowds and events; `make scorecard` builds them. Needs root.
    /// Exits with 1 if a figure stays worse.
    Scorecard(scorecard::Options),
    /// Measure the processor time and the packets of a renewal, beside etcd.
    Renewals(renewals::Options),
    /// Measure a light user's latency while many sessions die, beside etcd. Exits with 1 if Leasehold
    /// holds an election, fails a request or loses a lock.
    Deaths(deaths::Options),
    /// Measure a light user's latency beside one busy program, also on etcd. Exits with 1 if Leasehold
    /// holds an election, fails a request or loses a lock.
    Neighbours(neighbours::Options),
    /// Be that busy program until the input ends.
    #[command(hide = true)]
    Neighbour {
        neighbour: Neighbour,
        #[arg(long)]
        etcd: Option<SocketAddr>,
    },
    /// Keep sessions with a lock each until the input ends.
    #[command(hide = true)]
    Hold { crowd: String },
    /// Measure the time from a change to the programs that watch it.
    Watch {
        /// Number of changes per second.
        #[arg(long, default_value_t = 2_000.0)]
        rate: f64,
        /// Number of watchers.
        #[arg(long, default_value_t = 200)]
        watchers: usize,
        /// Number of watchers that each change concerns.
        #[arg(long, default_value_t = 10)]
        matched: usize,
        /// Duration of each run, in seconds.
        #[arg(long, default_value_t = 15)]
        seconds: u64,
        /// Use a new cluster with encryption, certificates and permissions.
        #[arg(long)]
        tls: bool,
    },
    /// Compare Leasehold with etcd, `ZooKeeper` and Redis, as far as they are installed, and with
    /// the limit probe, which replicates and syncs but does nothing else.
    Compare(Options),
    /// Time every feature through every interface on a secured cluster, beside etcd's client for that
    /// language. Exits with 1 if one is slower than etcd's.
    Interfaces(leasehold_bench::interfaces::Options),
    /// Measure latency with the data in memory, on the local disk and on models of network disks, beside
    /// etcd and the limit probe. The models need root and FUSE.
    Storage(storage::Options),
    /// Serve one such model.
    #[command(hide = true)]
    NetworkDisk(storage::network_disk::Options),
    /// Measure latency while the leader is slow but alive, beside etcd. Needs root and `ip`. Exits
    /// with 1 if a request to Leasehold fails, or if it loses a lock.
    Sick(sick::Options),
    /// Measure latency and count leader changes on links with delay, beside etcd. Needs root and
    /// `ip`. Exits with 1 if a request to Leasehold fails, or if it loses a lock.
    Network(latency::Options),
    /// Count what an operation costs: system calls, context switches, allocations, bytes, and time
    /// as a multiple of the limit probe's. Exits with 1 if a limit is exceeded.
    Costs {
        /// Count instructions instead, and leave Callgrind's profiles in this directory. Needs
        /// Valgrind.
        #[arg(long, value_name = "DIR")]
        instructions: Option<PathBuf>,
        /// With that, count the misses of a simulated cache.
        #[arg(long, requires = "instructions")]
        misses: bool,
    },
    /// Be the Rust client whose instructions `costs` counts.
    #[command(hide = true)]
    Send { address: String, plan: String },
    /// Run a mix of loads on which instrumented nodes record their profile (`make shipped`).
    Train,
    /// Draw the charts again from saved results.
    Draw {
        /// What `--json` wrote for `compare`, `failover` or `sick`.
        file: PathBuf,
        /// The directory for the charts.
        #[arg(default_value = "docs/images")]
        dir: PathBuf,
    },
    /// Run a node of the limit probe.
    #[command(hide = true)]
    ProbeNode(probe::node::Options),
    /// Run the checkers on a saved history. Exits with 1 if a guarantee was violated, or if there
    /// is too little to judge.
    Check {
        /// The history, as JSON lines.
        file: PathBuf,
    },
    /// Measure the time from a failure of the leader to the same client's next lock. Faults of the
    /// network need root, `ip` and `nft`.
    Failover {
        /// Number of rounds for each fault.
        #[arg(long, default_value_t = 50)]
        rounds: u32,
        /// Faults of the leader to measure. `silent` adds the latencies beside a silent follower.
        #[arg(long, value_enum, value_delimiter = ',', default_values_t = Case::value_variants().to_vec())]
        cases: Vec<Case>,
        /// Use encryption, certificates and permissions. Leaves out the latencies beside a silent
        /// follower.
        #[arg(long)]
        tls: bool,
    },
    /// Measure the time from `kill -9` of a program under `leasehold guard` to its standby's lock.
    Takeover {
        /// Number of kills.
        #[arg(long, default_value_t = 200, value_parser = value_parser!(u32).range(1..))]
        rounds: u32,
        #[command(subcommand)]
        failure: Option<moves::Failure>,
    },
    /// Kill the leader of many clients, which all turn to the other nodes. Exits with 1 if a session is
    /// lost, or if there is more than one election.
    Storm {
        /// Number of clients, each with its own connections, session and lock.
        #[arg(long, default_value_t = 2_000)]
        clients: usize,
        /// Use encryption, certificates and permissions.
        #[arg(long)]
        tls: bool,
    },
}

/// Everything that was measured.
#[derive(Default, Serialize)]
struct Report {
    loads: Vec<Load>,
    comparison: Option<Comparison>,
    #[cfg(feature = "peers")]
    interfaces: Vec<leasehold_bench::interfaces::tables::Cell>,
    scorecard: Option<scorecard::Scorecard>,
    storage: Option<storage::Results>,
    renewals: Vec<Series<renewals::Renewal>>,
    deaths: Vec<Series<deaths::Deaths>>,
    neighbours: Vec<Series<neighbours::Beside>>,
    costs: Vec<Costs>,
    instructions: Vec<Instructions>,
    /// The cost of a node that nobody uses.
    idle: Option<Idle>,
    /// With the number of nodes.
    failover: Vec<(u64, Vec<leasehold_bench::failover::Outcome>)>,
    /// Latencies while a follower's host is silent.
    silent_follower: Vec<leasehold_bench::failover::Beside>,
    sick: Vec<sick::Outcome>,
    network: Vec<latency::Outcome>,
    storm: Option<Storm>,
    takeover: Option<Summary>,
    silent_takeover: Vec<takeover::Outcome>,
    watch: Vec<watching::Outcome>,
    missed_goals: Vec<String>,
    /// The tables, for the page.
    #[serde(skip)]
    markdown: String,
}

#[derive(Serialize)]
struct Load {
    median: Outcome,
    runs: Vec<Outcome>,
    timeline: Vec<timeline::Sample>,
}

fn main() -> ExitCode {
    let cli = Cli::parse();
    let mut report = Report::default();
    if let Err(error) = measure_and_write(&cli, &mut report) {
        eprintln!("bench: {error}");
        return ExitCode::from(2);
    }
    for goal in &report.missed_goals {
        println!("MISSED: {goal}");
    }
    if report.missed_goals.is_empty() { ExitCode::SUCCESS } else { ExitCode::from(1) }
}

fn measure_and_write(cli: &Cli, report: &mut Report) -> io::Result<()> {
    let find = |page| Place::find(page, std::env::args().skip(1));
    let place = cli.common.page.clone().map(find).transpose()?;
    measure(cli, report)?;
    let json = serde_json::to_string_pretty(report)?;
    if let Some(path) = &cli.common.json {
        std::fs::write(path, &json)?;
    }
    let mut results = report.markdown.clone();
    if !report.missed_goals.is_empty() {
        let _ = writeln!(results, "Goals that were missed: {}.\n", report.missed_goals.join("; "));
    }
    if let Some(page) = &cli.common.page {
        charts::draw(&json, &page.with_file_name("../images"))?;
    }
    place.map_or(Ok(()), |place| place.write(&results))
}

fn measure(cli: &Cli, report: &mut Report) -> io::Result<()> {
    let measures = !matches!(
        cli.command,
        Command::Check { .. }
            | Command::Draw { .. }
            | Command::ProbeNode(_)
            | Command::NetworkDisk(_)
            | Command::Hold { .. }
            | Command::Neighbour { .. }
            | Command::Send { .. }
    );
    if cfg!(debug_assertions) && measures {
        println!("WARNING: this is a debug build; its figures mean nothing");
    }
    match cli.command {
        Command::Smoke { open_s, closed_s, rounds } => {
            loads::smoke(cli, open_s, closed_s, report)?;
            failover::run(&specs(cli, false)?, rounds, &[Case::Killed], report)
        }
        Command::Open { rate, sender, seconds } => {
            loads::run(cli, Mode::Open { ops_per_s: rate }, sender, seconds, report)
        }
        Command::Closed { sender, in_flight, seconds } => {
            loads::run(cli, Mode::Closed { in_flight }, sender, seconds, report)
        }
        Command::Scorecard(ref options) => compare::run_scorecard(options, report),
        Command::Renewals(ref options) => compare::run_renewals(options.clone(), report),
        Command::Deaths(ref options) => compare::run_deaths(options.clone(), report),
        Command::Neighbours(ref options) => compare::run_neighbours(options.clone(), report),
        Command::Neighbour { neighbour, etcd } => neighbours::be_busy(neighbour, etcd),
        Command::Hold { ref crowd } => holders::hold(crowd),
        Command::Failover { rounds, ref cases, tls } => {
            let specs = specs(cli, tls)?;
            failover::run(&specs, rounds, cases, report)?;
            if !tls && cases.contains(&Case::Silent) {
                failover::run_silent_follower(specs[0].clone(), report)?;
            }
            Ok(())
        }
        Command::Takeover { failure: Some(moves::Failure::Silent(ref options)), .. } => {
            moves::run_silent(options, report)
        }
        Command::Takeover { rounds, failure: None } => {
            moves::run_takeover(spec(cli, false)?, rounds, report)
        }
        Command::Storm { clients, tls } => failover::run_storm(spec(cli, tls)?, clients, report),
        Command::Watch { rate, watchers, matched, seconds, tls } => {
            let plan = watching::Plan {
                changes_per_s: rate,
                watchers,
                matched,
                per_client: 10,
                run_ms: seconds * 1_000,
                warm_up_ms: cli.common.warm_up_s * 1_000,
            };
            loads::run_watch(cli, plan, tls, report)
        }
        Command::Compare(ref options) => {
            compare::run(&spec(cli, options.tls)?, options.clone(), report)
        }
        Command::Interfaces(ref options) => compare::run_interfaces(options, report),
        Command::Storage(ref options) => {
            compare::run_storage(&spec(cli, false)?, options.clone(), report)
        }
        Command::NetworkDisk(ref options) => storage::network_disk::run(options),
        Command::Sick(ref options) => network::run_sick(&cli.common, options.clone(), report),
        Command::Network(ref options) => network::run_latency(&cli.common, options.clone(), report),
        Command::Train => train::run(),
        Command::Draw { ref file, ref dir } => {
            let names = charts::draw(&std::fs::read_to_string(file)?, dir)?;
            goal(report, !names.is_empty(), "the results are complete enough for a chart");
            Ok(())
        }
        Command::Costs { ref instructions, misses } => match instructions {
            None => compare::check_costs(report),
            Some(dir) if misses => compare::count_misses(dir, report),
            Some(dir) => compare::check_instructions(dir, report),
        },
        Command::Send { ref address, ref plan } => instructions::send(address, plan),
        Command::ProbeNode(ref options) => probe::node::run(options),
        Command::Check { ref file } => check_history(file, report),
    }
}

fn check_history(file: &std::path::Path, report: &mut Report) -> io::Result<()> {
    let history = History::load(file)?;
    let reports = check::all(&history, &Needs::of(&history));
    print!("{}", check::text(&reports));
    let verdict = check::worst(&reports);
    goal(report, verdict != Verdict::Violation, "no guarantee is violated");
    goal(report, verdict != Verdict::Invalid, "the history has enough to judge (it is INVALID)");
    Ok(())
}

fn goal(report: &mut Report, reached: bool, text: &str) {
    if !reached {
        report.missed_goals.push(text.to_owned());
    }
}

/// Prints a result, and keeps it for the page.
fn show(report: &mut Report, markdown: &impl Display) {
    println!("{markdown}");
    let _ = writeln!(report.markdown, "{markdown}");
}

/// Returns a cluster for each number of nodes.
fn specs(cli: &Cli, tls: bool) -> io::Result<Vec<Spec>> {
    let spec = Spec::with_default_timings();
    let spec = if tls { spec.secure()? } else { spec };
    Ok(cli.common.nodes.iter().map(|nodes| Spec { nodes: *nodes, ..spec.clone() }).collect())
}

fn spec(cli: &Cli, tls: bool) -> io::Result<Spec> {
    let one = <[Spec; 1]>::try_from(specs(cli, tls)?);
    one.map(|[spec]| spec).map_err(|_| io::Error::other("this command takes one number of nodes"))
}
