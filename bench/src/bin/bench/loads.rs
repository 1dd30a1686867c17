//! Loads of one cluster: open loop, closed loop, watches.

use std::io;
use std::net::SocketAddr;

use leasehold::Config;
use leasehold_bench::load::tasks::Keys;
use leasehold_bench::load::{self, Mode, Outcome, Plan};
use leasehold_bench::stats::median_index;
use leasehold_bench::watching;
use leasehold_harness::cluster::{Cluster, PATIENCE};

use crate::{Cli, Client, Load, Report, goal, spec, with_target};

pub(crate) fn smoke(cli: &Cli, open_s: u64, closed_s: u64, report: &mut Report) -> io::Result<()> {
    with_target(cli, report, |addr, report| {
        let open = plan(cli, Mode::Open { ops_per_s: 10_000.0 }, 8, open_s);
        run_load(cli, addr, open, Client::Bare, report)?;
        let acquire = report.loads.last().expect("one was added").median.acquire;
        goal(
            report,
            acquire.p50_us < 5_000.0,
            "acquire p50 < 5 ms at 10,000 operations per second",
        );
        goal(
            report,
            acquire.p99_us < 20_000.0,
            "acquire p99 < 20 ms at 10,000 operations per second",
        );
        for (connections, in_flight) in [(1, 1), (8, 8), (8, 32)] {
            let closed = plan(cli, Mode::Closed { in_flight }, connections, closed_s);
            run_load(cli, addr, closed, Client::Bare, report)?;
        }
        Ok(())
    })
}

/// Runs one load on a cluster of its own, or on the one that was given.
pub(crate) fn run_alone(
    cli: &Cli,
    mode: Mode,
    connections: usize,
    seconds: u64,
    client: Client,
    report: &mut Report,
) -> io::Result<()> {
    with_target(cli, report, |addr, report| {
        run_load(cli, addr, plan(cli, mode, connections, seconds), client, report)
    })
}

fn plan(cli: &Cli, mode: Mode, connections: usize, seconds: u64) -> Plan {
    Plan {
        mode,
        connections,
        keys: 8_192,
        ttl_ms: 60_000,
        value_len: cli.common.value_len,
        warm_up_ms: cli.common.warm_up_s * 1_000,
        run_ms: seconds * 1_000,
    }
}

fn run_load(
    cli: &Cli,
    addr: SocketAddr,
    plan: Plan,
    client: Client,
    report: &mut Report,
) -> io::Result<()> {
    let what = match plan.mode {
        Mode::Open { ops_per_s } => format!("open loop, {ops_per_s:.0} operations/s"),
        Mode::Closed { in_flight } => {
            format!("closed loop, {} in flight", in_flight * plan.connections)
        }
    };
    let through = if client == Client::Library { ", through the library" } else { "" };
    println!(
        "{what} on {} connections{through}, {} s a run",
        plan.connections,
        plan.run_ms / 1_000
    );
    let mut runs = Vec::new();
    for _ in 0..cli.common.runs.max(1) {
        let outcome = match client {
            Client::Bare => load::run(addr, plan)?,
            Client::Library => load::library::run(&config(addr)?, plan, Keys::Distinct)?,
        };
        println!("    {}", line(&outcome));
        runs.push(outcome);
    }
    let median = match plan.mode {
        Mode::Open { .. } => median_index(&runs, |run| run.acquire.p99_us),
        Mode::Closed { .. } => median_index(&runs, |run| run.ops_per_s),
    };
    let median = runs[median.expect("there was a run")].clone();
    println!("    median: {}", line(&median));
    let errors: u64 = runs.iter().flat_map(|run| run.errors.values()).sum();
    goal(report, errors == 0, &format!("{what}: no errors (there were {errors})"));
    report.loads.push(Load { median, runs });
    Ok(())
}

fn line(outcome: &Outcome) -> String {
    let mut parts = vec![
        format!("{:.0} operations/s", outcome.ops_per_s),
        format!("acquire {}", outcome.acquire),
        format!("release p99 {:.3} ms", outcome.release.p99_us / 1e3),
        format!(
            "generator {:.2} µs user + {:.2} µs system per operation",
            outcome.per_operation(outcome.generator.user_ns) / 1e3,
            outcome.per_operation(outcome.generator.system_ns) / 1e3
        ),
    ];
    // In the closed loop something is always under way.
    if let Mode::Open { .. } = outcome.plan.mode
        && outcome.unfinished > 0
    {
        parts.push(format!("{} unfinished", outcome.unfinished));
    }
    if !outcome.errors.is_empty() {
        parts.push(format!("errors {:?}", outcome.errors));
    }
    parts.join("; ")
}

fn config(addr: SocketAddr) -> io::Result<Config> {
    Config::new(&addr.to_string()).map_err(io::Error::other)
}

pub(crate) fn run_watch(
    cli: &Cli,
    plan: watching::Plan,
    tls: bool,
    report: &mut Report,
) -> io::Result<()> {
    println!(
        "{:.0} changes/s, {} watchers, each change matched by {} of them, {} s a run",
        plan.changes_per_s,
        plan.watchers,
        plan.matched,
        plan.run_ms / 1_000
    );
    let mut work = |config: &Config| {
        for _ in 0..cli.common.runs.max(1) {
            let outcome = watching::run(config, plan)?;
            let made = outcome.changes_per_s;
            println!("    {made:.0} changes/s; told {}", outcome.told);
            println!("    made {}", outcome.made);
            let (missing, failed) = (outcome.missing, outcome.failed);
            goal(report, missing == 0, &format!("every change is told ({missing} were not)"));
            goal(report, failed == 0, &format!("no change fails ({failed} did)"));
            report.watch.push(outcome);
        }
        Ok(())
    };
    if let Some(addr) = cli.common.target {
        return work(&config(addr)?);
    }
    let cluster = Cluster::start(spec(cli, tls)?)?;
    cluster.wait_leader(0, PATIENCE)?;
    println!("{} nodes in {}", cli.common.nodes, cluster.path().display());
    work(&cluster.client_config())
}
