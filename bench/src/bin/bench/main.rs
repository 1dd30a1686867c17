//! `bench`: load, latency and failover of a real three-node cluster on this machine.
//!
//! `bench smoke` is the regular measurement; `bench open`, `bench closed` and `bench failover` are
//! its parts with adjustable parameters. `bench compare` compares with other lock services, `bench
//! tls` with and without encryption, and `bench costs` is the check in CI. Build with `--release`: the servers are taken from the
//! directory of this executable.

mod compare;
mod failover;
mod loads;

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Args, Parser, Subcommand, ValueEnum};
use leasehold_bench::allocations::Counting;
use leasehold_bench::compare::{Cell, Comparison, System};
use leasehold_bench::costs::{Costs, Idle};
use leasehold_bench::failover::{Case, Storm};
use leasehold_bench::load::{Mode, Outcome};
use leasehold_bench::{probe, watching};
use leasehold_check::history::History;
use leasehold_check::{self as check, Needs, Verdict};
use leasehold_harness::cluster::{Cluster, PATIENCE, Spec};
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
    /// Number of runs of each measurement; the median is reported.
    #[arg(long, global = true, default_value_t = 3)]
    runs: usize,
    /// Client address of a running cluster's leader, to use instead of a new cluster.
    #[arg(long, global = true)]
    target: Option<SocketAddr>,
    /// Number of nodes of a new cluster.
    #[arg(long, global = true, default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..=7))]
    nodes: u64,
    /// Additional flags for the servers, as NAME=VALUE.
    #[arg(long = "server-flag", global = true)]
    server_flags: Vec<String>,
    /// Length of each hold's value, in bytes.
    #[arg(long, global = true, default_value_t = 0)]
    value_len: usize,
    /// Duration of the load before anything is recorded, in seconds.
    #[arg(long, global = true, default_value_t = 2)]
    warm_up_s: u64,
}

/// A series of rounds in which systems are measured in turn.
#[derive(Args)]
struct Series {
    /// Number of rounds; each measures all systems.
    #[arg(long, default_value_t = 5)]
    rounds: usize,
    /// Duration of each run, in seconds.
    #[arg(long, default_value_t = 3)]
    seconds: u64,
    /// Write the results into this page, docs/BENCHMARKS.md.
    #[arg(long)]
    page: Option<PathBuf>,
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
        /// Number of connections.
        #[arg(long, default_value_t = 8)]
        connections: usize,
        /// Duration of each run, in seconds.
        #[arg(long, default_value_t = 30)]
        seconds: u64,
    },
    /// Keep a fixed number of acquire-and-release cycles in progress.
    Closed {
        /// Number of connections.
        #[arg(long, default_value_t = 8)]
        connections: usize,
        /// Number of cycles in progress on each connection.
        #[arg(long, default_value_t = 8)]
        in_flight: usize,
        /// Duration of each run, in seconds.
        #[arg(long, default_value_t = 5)]
        seconds: u64,
        /// What sends the requests.
        #[arg(long, value_enum, default_value_t = Client::Bare)]
        client: Client,
    },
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
        #[arg(long, conflicts_with = "target")]
        tls: bool,
    },
    /// Compare Leasehold with etcd, `ZooKeeper` and Redis, as far as they are installed, and with
    /// the limit probe, which replicates and syncs but does nothing else.
    Compare {
        /// The systems to compare.
        #[arg(long, value_enum, value_delimiter = ',', default_values_t = System::ALL)]
        systems: Vec<System>,
        #[command(flatten)]
        series: Series,
    },
    /// Measure what encryption costs: the same load on clusters with and without it, in turn.
    Tls(Series),
    /// Count what an operation costs: system calls, context switches, allocations, bytes, and time
    /// as a multiple of the limit probe's. Exits with 1 if a limit is exceeded.
    Costs,
    /// Run a node of the limit probe.
    #[command(hide = true)]
    ProbeNode(probe::node::Options),
    /// Run the checkers on a saved history. Exits with 1 if a guarantee was violated, or if there
    /// is too little to judge.
    Check {
        /// The history, as JSON lines.
        file: PathBuf,
    },
    /// Measure the time from a failure of the leader to the same client's next lock. Needs root,
    /// `ip` and `nft`.
    Failover {
        /// Number of rounds for each fault.
        #[arg(long, default_value_t = 50)]
        rounds: u32,
        /// Faults of the leader to measure. The others are compared with the first.
        #[arg(long, value_enum, value_delimiter = ',', default_values_t = Case::value_variants().to_vec())]
        cases: Vec<Case>,
        /// Use encryption, certificates and permissions. Leaves out the latencies beside a silent
        /// follower.
        #[arg(long)]
        tls: bool,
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

/// The client that sends the load.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Client {
    /// The bare protocol.
    Bare,
    /// The `leasehold` crate, on a runtime of one thread; one client and session per connection.
    Library,
}

/// Everything that was measured.
#[derive(Default, Serialize)]
struct Report {
    loads: Vec<Load>,
    comparison: Option<Comparison>,
    /// The cost of encryption.
    encryption: Vec<Cell>,
    costs: Vec<Costs>,
    /// The cost of a node that nobody uses.
    idle: Option<Idle>,
    failover: Vec<leasehold_bench::failover::Outcome>,
    /// Latencies while a follower's host is silent.
    silent_follower: Vec<leasehold_bench::failover::Beside>,
    storm: Option<Storm>,
    watch: Vec<watching::Outcome>,
    missed_goals: Vec<String>,
}

#[derive(Serialize)]
struct Load {
    median: Outcome,
    runs: Vec<Outcome>,
}

fn main() -> ExitCode {
    let cli = Cli::parse();
    let mut report = Report::default();
    let result = measure(&cli, &mut report).and_then(|()| match &cli.common.json {
        Some(path) => std::fs::write(path, serde_json::to_string_pretty(&report)?),
        None => Ok(()),
    });
    if let Err(error) = result {
        eprintln!("bench: {error}");
        return ExitCode::from(2);
    }
    for goal in &report.missed_goals {
        println!("MISSED: {goal}");
    }
    if report.missed_goals.is_empty() { ExitCode::SUCCESS } else { ExitCode::from(1) }
}

fn measure(cli: &Cli, report: &mut Report) -> io::Result<()> {
    let measures = !matches!(cli.command, Command::Check { .. } | Command::ProbeNode(_));
    if cfg!(debug_assertions) && measures {
        println!("WARNING: this is a debug build; its figures mean nothing");
    }
    match cli.command {
        Command::Smoke { open_s, closed_s, rounds } => {
            loads::smoke(cli, open_s, closed_s, report)?;
            failover::run(spec(cli, false)?, rounds, &[Case::Killed], report)
        }
        Command::Open { rate, connections, seconds } => {
            let mode = Mode::Open { ops_per_s: rate };
            loads::run_alone(cli, mode, connections, seconds, Client::Bare, report)
        }
        Command::Closed { connections, in_flight, seconds, client } => {
            let mode = Mode::Closed { in_flight };
            loads::run_alone(cli, mode, connections, seconds, client, report)
        }
        Command::Failover { rounds, ref cases, tls } => {
            failover::run(spec(cli, tls)?, rounds, cases, report)?;
            if tls { Ok(()) } else { failover::run_silent_follower(spec(cli, false)?, report) }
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
        Command::Compare { ref systems, ref series } => compare::run(systems, series, report),
        Command::Tls(ref series) => compare::run_encrypted(series, report),
        Command::Costs => compare::check_costs(report),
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

fn spec(cli: &Cli, tls: bool) -> io::Result<Spec> {
    let spec = Spec { nodes: cli.common.nodes, ..Spec::with_default_timings() };
    let spec = cli.common.server_flags.iter().fold(spec, |spec, flag| {
        let (name, value) = flag.split_once('=').unwrap_or((flag, "true"));
        spec.flag(name, value)
    });
    if tls { spec.secure() } else { Ok(spec) }
}

/// Calls `work` with the address of the leader of a running cluster. No load may cause an election in a
/// new one.
fn with_target(
    cli: &Cli,
    report: &mut Report,
    work: impl FnOnce(SocketAddr, &mut Report) -> io::Result<()>,
) -> io::Result<()> {
    if let Some(addr) = cli.common.target {
        return work(addr, report);
    }
    let cluster = Cluster::start(spec(cli, false)?)?;
    let leader = cluster.wait_leader(0, PATIENCE)?;
    println!("{} nodes in {}, node {leader} leads", cli.common.nodes, cluster.path().display());
    let term = cluster.newest_term();
    work(cluster.addresses(leader).client, report)?;
    let elections = cluster.newest_term() - term;
    println!("elections under load: {elections}");
    goal(report, elections == 0, &format!("no election under load (there were {elections})"));
    Ok(())
}
