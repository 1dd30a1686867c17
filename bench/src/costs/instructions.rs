//! Instructions in user space for each operation, as Callgrind counts them. Unlike times, they hardly
//! depend on the machine's load.
//!
//! Callgrind slows a program down so much that its batches could change, and with them the work for each
//! operation. So the table shows the size of the batches, with and without Callgrind.

use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;

use leasehold_harness::cluster::{Cluster, PATIENCE, Spec};
use serde::Serialize;

use super::{PUBLISHED_AFTER, callgrind};
use crate::compare::Case;
use crate::load::tasks::Keys;
use crate::load::{Client, Mode, Plan, Target, c};
use crate::page::{Table, number};

/// The loads.
const CASES: [Case; 2] = [Case::Alone, Case::FewConnections];
/// Length of a run, in milliseconds.
const RUN_MS: u64 = 3_000;

/// The figures of one load.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct Instructions {
    case: Case,
    leader: f64,
    follower: f64,
    rust: f64,
    c: f64,
    /// Commands in a log entry while the nodes run under Callgrind.
    counted_batch: f64,
    /// The same while they do not.
    usual_batch: f64,
}

/// Counts all loads, and leaves the profiles in `dir`.
pub fn count(dir: &Path) -> io::Result<Vec<Instructions>> {
    callgrind::require()?;
    std::fs::create_dir_all(dir)?;
    let nodes = CountedNodes::start(dir)?;
    let counted: Vec<_> = CASES.iter().map(|case| nodes.count(*case)).collect::<Result<_, _>>()?;
    drop(nodes);

    let cluster = Cluster::start(spec())?;
    let target = Target::of(&cluster)?;
    let count = |(case, ([leader, follower], counted_batch)): (Case, ([f64; 2], f64))| {
        let ((), commands, entries) = proposed(&cluster, || load(&target, plan(case)))?;
        let usual_batch = commands / entries;
        let rust = count_client(case, &profile(dir, "rust", case), |plan| {
            let mut command = Command::new(std::env::current_exe()?);
            command.arg("send").arg(target.leader.to_string()).arg(serde_json::to_string(&plan)?);
            Ok((command, |output| output.trim().parse().unwrap_or(0)))
        })?;
        let c = count_client(case, &profile(dir, "c", case), |plan| {
            let command = c::command(&target, plan, Keys::Distinct, "events")?;
            // After the time of its start, it prints a line for each operation.
            Ok((command, |output| output.lines().skip(1).count() as u64))
        })?;
        Ok(Instructions { case, leader, follower, rust, c, counted_batch, usual_batch })
    };
    CASES.into_iter().zip(counted).map(count).collect()
}

/// Runs a plan through the Rust library on one thread, and prints the number of operations.
pub fn send(leader: SocketAddr, plan: &str) -> io::Result<()> {
    let config = leasehold::Config::new(&leader.to_string()).map_err(io::Error::other)?;
    let target = Target { leader, config, nodes: Vec::new() };
    let outcome = target.run(Client::OneThread, serde_json::from_str(plan)?, Keys::Distinct)?;
    println!("{}", outcome.operations);
    Ok(())
}

/// Returns a table with a column for each load.
pub fn table(loads: &[Instructions]) -> Table {
    let headings = loads.iter().map(|load| load.case.name());
    let mut table = Table::new(["instructions per operation"].into_iter().chain(headings));
    let mut row = |name, figure: fn(&Instructions) -> f64| {
        table.row(name, loads.iter().map(figure).map(number));
    };
    row("leader", |it| it.leader);
    row("follower", |it| it.follower);
    row("Rust client on one thread", |it| it.rust);
    row("C client with an event loop", |it| it.c);
    row("commands per log entry, under Callgrind", |it| it.counted_batch);
    row("commands per log entry, without it", |it| it.usual_batch);
    table
}

/// Valgrind cannot follow `io_uring`. The timings are as much longer as the nodes are slower, so that
/// heartbeats keep their share and nobody stands for election.
fn spec() -> Spec {
    let spec = Spec::with_default_timings().flag("io", "epoll").flag("auto-transfer", false);
    spec.flag("heartbeat-ms", 500).flag("election-min-ms", 1_500).flag("election-max-ms", 2_500)
}

fn plan(case: Case) -> Plan {
    Plan { warm_up_ms: 0, ..case.plan(RUN_MS) }
}

fn profile(dir: &Path, name: &str, case: Case) -> PathBuf {
    let load = if case == Case::Alone { "alone" } else { "loaded" };
    dir.join(format!("{name}-{load}.out"))
}

/// Runs a plan on bare connections.
fn load(target: &Target, plan: Plan) -> io::Result<()> {
    match target.run(Client::Bare, plan, Keys::Distinct)?.errors.first_key_value() {
        Some((name, count)) => Err(io::Error::other(format!("{count} operations failed: {name}"))),
        None => Ok(()),
    }
}

/// Returns the result of `run`, and the commands and log entries that were proposed meanwhile.
fn proposed<T>(
    cluster: &Cluster,
    run: impl FnOnce() -> io::Result<T>,
) -> io::Result<(T, f64, f64)> {
    let totals = || {
        std::thread::sleep(PUBLISHED_AFTER);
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
    case: Case,
    profile: &Path,
    sender: impl Fn(Plan) -> io::Result<Sender>,
) -> io::Result<f64> {
    let run = |run_ms| {
        let (command, operations) = sender(Plan { run_ms, ..plan(case) })?;
        let output = callgrind::wrap(&command, profile).output()?;
        if !output.status.success() {
            return Err(io::Error::other(String::from_utf8_lossy(&output.stderr).into_owned()));
        }
        let operations = operations(&String::from_utf8_lossy(&output.stdout));
        Ok((callgrind::instructions(profile)? as f64, operations as f64))
    };
    let (short, long) = (run(RUN_MS / 3)?, run(RUN_MS)?);
    Ok((long.0 - short.0) / (long.1 - short.1))
}

/// A cluster whose nodes run under Callgrind.
struct CountedNodes {
    cluster: Cluster,
    target: Target,
    dir: PathBuf,
}

impl CountedNodes {
    fn start(dir: &Path) -> io::Result<Self> {
        let mut cluster = Cluster::prepare(spec())?;
        for id in cluster.ids() {
            cluster.spawn_as(id, callgrind::wrap(&cluster.command(id)?, &dir.join("node.%p")))?;
        }
        cluster.wait_ready(2 * PATIENCE)?;
        Ok(Self { target: Target::of(&cluster)?, cluster, dir: dir.to_owned() })
    }

    /// Returns the instructions of the leader and of a follower, and the commands in an entry.
    fn count(&self, case: Case) -> io::Result<([f64; 2], f64)> {
        let take = || {
            let take = |(pid, name): (&u32, _)| {
                let running = self.dir.join(format!("node.{pid}"));
                callgrind::take(*pid, &running, &profile(&self.dir, name, case))
            };
            let nodes = self.target.nodes.iter().zip(["leader", "follower"]);
            nodes.map(take).collect::<io::Result<Vec<_>>>()
        };
        let count = |plan| {
            proposed(&self.cluster, || {
                take()?;
                load(&self.target, plan)?;
                take()
            })
        };
        // Callgrind translates code when it first runs.
        load(&self.target, Plan { run_ms: RUN_MS / 3, ..plan(case) })?;
        let (idle, idle_commands, _) =
            count(Plan { mode: Mode::Closed { in_flight: 0 }, ..plan(case) })?;
        let (loaded, commands, entries) = count(plan(case))?;
        let each = |node: usize| (loaded[node] - idle[node]) as f64 / (commands - idle_commands);
        Ok(([each(0), each(1)], commands / entries))
    }
}
