//! Instructions or cache misses in user space for each operation, as Callgrind counts them. Unlike times,
//! they hardly depend on the machine's load.
//!
//! Callgrind slows a program down so much that its batches could change, and with them the work for each
//! operation. So the table shows the size of the batches, with and without Callgrind.

mod callgrind;
mod record;

use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;

use leasehold_harness::cluster::{Cluster, PATIENCE, Spec};
use serde::Serialize;

pub use self::callgrind::Unit;
use crate::load::{Client, Mode, Plan, Target, c, library};
use crate::page::{Table, number};
use crate::report::Report;
use crate::run::METRICS_AGE;

/// Length of a run, in milliseconds.
const RUN_MS: u64 = 3_000;

/// A load whose instructions are counted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
enum Load {
    /// One request in flight, so each has a log entry of its own.
    Alone,
    /// The same with TLS on all connections, and with permissions.
    Tls,
    /// 256 requests in flight on 8 connections.
    Pipelined,
    /// One request in flight on each of 256 connections.
    Connections,
}

impl Load {
    /// All loads, in the order of the table.
    const ALL: [Self; 4] = [Self::Alone, Self::Tls, Self::Pipelined, Self::Connections];

    const fn name(self) -> &'static str {
        match self {
            Self::Alone => "1 in flight",
            Self::Tls => "1 in flight, TLS",
            Self::Pipelined => "256 on 8 connections",
            Self::Connections => "256 on 256 connections",
        }
    }

    const fn plan(self) -> Plan {
        match self {
            Self::Alone | Self::Tls => Plan::closed(1, 1, RUN_MS),
            Self::Pipelined => Plan::closed(8, 32, RUN_MS),
            Self::Connections => Plan::closed(256, 1, RUN_MS),
        }
    }

    /// Valgrind cannot follow `io_uring`. The timings are as much longer as the nodes are slower, so that
    /// heartbeats keep their share and nobody stands for election. Their disks would seem slow, too.
    fn spec(self) -> io::Result<Spec> {
        let spec = Spec::with_default_timings()
            .flag("io", "epoll")
            .flag("auto-transfer", false)
            .flag("overlap-syncs", false)
            .flag("heartbeat-ms", 500)
            .flag("election-min-ms", 1_500)
            .flag("election-max-ms", 2_500);
        if self == Self::Tls { spec.secure() } else { Ok(spec) }
    }

    /// Sends a plan to the nodes. A bare connection cannot encrypt.
    fn send(self, target: &Target, plan: Plan) -> io::Result<()> {
        let client = if self == Self::Tls { Client::Library } else { Client::Bare };
        match target.run(client, plan)?.errors.first_key_value() {
            Some((name, count)) => {
                Err(io::Error::other(format!("{count} operations failed: {name}")))
            }
            None => Ok(()),
        }
    }

    fn profile(self, dir: &Path, program: &str) -> PathBuf {
        dir.join(format!("{program}-{self:?}.out").to_lowercase())
    }
}

/// The instructions of each program for one operation.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
struct Counts {
    leader: f64,
    follower: f64,
    rust: f64,
    c: f64,
}

impl Counts {
    const PROGRAMS: [&str; 4] =
        ["leader", "follower", "Rust client on one thread", "C client with an event loop"];

    /// Returns the counts in the order of `PROGRAMS`.
    const fn by_program(self) -> [f64; 4] {
        [self.leader, self.follower, self.rust, self.c]
    }
}

/// The figures of one load.
#[derive(Clone, Copy, Debug, Serialize)]
struct Instructions {
    load: Load,
    #[serde(flatten)]
    counts: Counts,
    /// Commands in a log entry while the nodes run under Callgrind.
    counted_batch: f64,
    /// The same while they do not.
    usual_batch: f64,
}

/// Counts all loads, and leaves the profiles in `dir`. Only instructions have a record, because misses vary with
/// the addresses that the allocator happens to choose.
pub fn check(unit: Unit, dir: &Path, report: &mut Report) -> io::Result<()> {
    const ATTEMPTS: usize = 3;
    let regressions = |result: &Instructions| match unit {
        Unit::Instructions => result.regressions(),
        Unit::Misses => Vec::new(),
    };
    let mut results = Vec::new();
    for load in Load::ALL {
        let mut result = count(load, unit, dir)?;
        for _ in 1..ATTEMPTS {
            if !regressions(&result).is_empty() {
                result.keep_lower(&count(load, unit, dir)?);
            }
        }
        for text in regressions(&result) {
            report.goal(false, &text);
        }
        results.push(result);
    }
    report.show(&table(&results, unit));
    report.keep(&results)
}

fn count(load: Load, unit: Unit, dir: &Path) -> io::Result<Instructions> {
    callgrind::require()?;
    leasehold_harness::process::raise_open_files()?;
    std::fs::create_dir_all(dir)?;
    let ([leader, follower], counted_batch) = CountedNodes::start(load, unit, dir)?.count()?;

    let cluster = Cluster::start(load.spec()?)?;
    let target = Target::of(&cluster)?;
    let ((), commands, entries) = proposed(&cluster, || load.send(&target, load.plan()))?;
    let rust = count_client(load, unit, &load.profile(dir, "rust"), |plan| {
        let mut command = Command::new(std::env::current_exe()?);
        command.arg("send").arg(&target.address).arg(serde_json::to_string(&plan)?);
        Ok((command, |output| output.trim().parse().unwrap_or(0)))
    })?;
    let c = count_client(load, unit, &load.profile(dir, "c"), |plan| {
        let command = c::command(&target.address, plan, "events")?;
        // After the time of its start, it prints a line for each operation.
        Ok((command, |output| output.lines().skip(1).count() as u64))
    })?;
    let counts = Counts { leader, follower, rust, c };
    Ok(Instructions { load, counts, counted_batch, usual_batch: commands / entries })
}

/// Runs a plan through the Rust library on one thread, and prints the number of operations.
pub fn send(address: &str, plan: &str) -> io::Result<()> {
    let config = leasehold::Config::new(address).map_err(io::Error::other)?;
    let plan = serde_json::from_str(plan)?;
    println!("{}", library::run(&config, plan)?.operations);
    Ok(())
}

/// Returns a table with a column for each load.
fn table(results: &[Instructions], unit: Unit) -> Table {
    let headings = results.iter().map(|result| result.load.name());
    let title = format!("{} per operation", unit.name());
    let mut table = Table::new([title.as_str()].into_iter().chain(headings));
    for (index, program) in Counts::PROGRAMS.into_iter().enumerate() {
        table.row(program, results.iter().map(|result| number(result.counts.by_program()[index])));
    }
    let counted = results.iter().map(|result| number(result.counted_batch));
    table.row("commands per log entry, under Callgrind", counted);
    let usual = results.iter().map(|result| number(result.usual_batch));
    table.row("commands per log entry, without it", usual);
    table
}

/// Returns the result of `run`, and the commands and log entries that were proposed meanwhile.
fn proposed<T>(
    cluster: &Cluster,
    run: impl FnOnce() -> io::Result<T>,
) -> io::Result<(T, f64, f64)> {
    let totals = || {
        std::thread::sleep(METRICS_AGE);
        let total = |name| cluster.ids().map(|id| cluster.metric(id, name, "")).sum();
        let commands: io::Result<f64> = total("leasehold_batch_commands_sum");
        io::Result::Ok((commands?, total("leasehold_batch_commands_count")?))
    };
    let (before, result, after) = (totals()?, run()?, totals()?);
    Ok((result, after.0 - before.0, after.1 - before.1))
}

/// A program that sends a plan, and how to find its number of operations in its output.
type Sender = (Command, fn(&str) -> u64);

/// Counts a long and a short run. Their difference leaves out the program's start and end.
fn count_client(
    load: Load,
    unit: Unit,
    profile: &Path,
    sender: impl Fn(Plan) -> io::Result<Sender>,
) -> io::Result<f64> {
    let run = |run_ms| {
        let (command, operations) = sender(Plan { run_ms, ..load.plan() })?;
        let output = callgrind::wrap(&command, profile, unit).output()?;
        if !output.status.success() {
            return Err(io::Error::other(String::from_utf8_lossy(&output.stderr).into_owned()));
        }
        let operations = operations(&String::from_utf8_lossy(&output.stdout));
        Ok((callgrind::total(profile, unit)? as f64, operations as f64))
    };
    let (short, long) = (run(RUN_MS / 3)?, run(RUN_MS)?);
    Ok((long.0 - short.0) / (long.1 - short.1))
}

/// A cluster whose nodes run under Callgrind.
struct CountedNodes {
    load: Load,
    unit: Unit,
    cluster: Cluster,
    target: Target,
    dir: PathBuf,
}

impl CountedNodes {
    fn start(load: Load, unit: Unit, dir: &Path) -> io::Result<Self> {
        let mut cluster = Cluster::prepare(load.spec()?)?;
        for id in cluster.ids() {
            cluster
                .spawn_as(id, callgrind::wrap(&cluster.command(id)?, &dir.join("node.%p"), unit))?;
        }
        cluster.wait_ready(2 * PATIENCE)?;
        Ok(Self { load, unit, target: Target::of(&cluster)?, cluster, dir: dir.to_owned() })
    }

    /// Returns the instructions of the leader and of a follower since the last call.
    fn take(&self) -> io::Result<[u64; 2]> {
        let take = |pid: u32, program| {
            let running = self.dir.join(format!("node.{pid}"));
            let profile = self.load.profile(&self.dir, program);
            callgrind::take(pid, &running, &profile)?;
            callgrind::total(&profile, self.unit)
        };
        Ok([take(self.target.nodes[0], "leader")?, take(self.target.nodes[1], "follower")?])
    }

    /// Returns the instructions of the leader and of a follower, and the commands in an entry.
    fn count(&self) -> io::Result<([f64; 2], f64)> {
        let count = |plan| {
            proposed(&self.cluster, || {
                self.take()?;
                self.load.send(&self.target, plan)?;
                self.take()
            })
        };
        let plan = self.load.plan();
        // Callgrind translates code when it first runs.
        self.load.send(&self.target, Plan { run_ms: RUN_MS / 3, ..plan })?;
        let (idle, idle_commands, idle_entries) =
            count(Plan { mode: Mode::Closed { in_flight: 0 }, ..plan })?;
        let (loaded, commands, entries) = count(plan)?;
        if loaded.iter().zip(idle).any(|(loaded, idle)| *loaded <= idle) {
            return Err(io::Error::other("the load was too slow to count; is the machine busy?"));
        }
        let commands = commands - idle_commands;
        let each = |node: usize| (loaded[node] - idle[node]) as f64 / commands;
        Ok(([each(0), each(1)], commands / (entries - idle_entries)))
    }
}
