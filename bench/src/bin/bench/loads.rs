//! Loads of one cluster: open loop, closed loop, watches.

use std::io;

use leasehold_bench::growth::holders::Holders;
use leasehold_bench::load::tasks::Keys;
use leasehold_bench::load::{Client, Mode, Outcome, Plan, Target};
use leasehold_bench::page::{Spread, Table, number};
use leasehold_bench::stats::median_index;
use leasehold_bench::{timeline, watching};
use leasehold_harness::cluster::Cluster;
use leasehold_harness::process;

use crate::{Cli, Load, Report, Sender, goal, show, spec};

pub(crate) fn smoke(cli: &Cli, open_s: u64, closed_s: u64, report: &mut Report) -> io::Result<()> {
    let sender = |connections| Sender { connections, ..Sender::USUAL };
    run(cli, Mode::Open { ops_per_s: 10_000.0 }, sender(8), open_s, report)?;
    let acquire = report.loads.last().expect("one was added").median.acquire;
    goal(report, acquire.p50_us < 5_000.0, "acquire p50 < 5 ms at 10,000 operations per second");
    goal(report, acquire.p99_us < 20_000.0, "acquire p99 < 20 ms at 10,000 operations per second");
    for (connections, in_flight) in [(1, 1), (8, 8), (8, 32)] {
        run(cli, Mode::Closed { in_flight }, sender(connections), closed_s, report)?;
    }
    Ok(())
}

pub(crate) fn run(
    cli: &Cli,
    mode: Mode,
    sender: Sender,
    seconds: u64,
    report: &mut Report,
) -> io::Result<()> {
    if sender.secured && (sender.sessions > 0 || sender.client == Client::Bare) {
        return Err(io::Error::other(
            "bare connections, which `--sessions` uses too, cannot be secured",
        ));
    }
    with_target(cli, sender.secured, report, |cluster, target, report| {
        let start = || Holders::start(target.leader, sender.sessions);
        let holders = (sender.sessions > 0).then(start).transpose()?;
        run_load(
            cluster,
            target,
            plan(cli, mode, sender, seconds),
            sender,
            cli.common.runs,
            report,
        )?;
        let lost = holders.map_or(Ok(0), Holders::finish)?;
        goal(report, lost == 0, &format!("no session is lost ({lost} were)"));
        Ok(())
    })
}

/// Calls `work` with a new cluster, in which no load may cause an election.
fn with_target(
    cli: &Cli,
    tls: bool,
    report: &mut Report,
    work: impl FnOnce(&Cluster, &Target, &mut Report) -> io::Result<()>,
) -> io::Result<()> {
    process::raise_open_files()?;
    let spec = spec(cli, tls)?;
    let name = spec.name.clone();
    let cluster = Cluster::start(spec)?;
    let (mut target, term) = (Target::of(&cluster)?, cluster.newest_term());
    if tls {
        target.config = target.config.cluster(name);
    }
    println!(
        "nodes in {}; process ids, leader first: {:?}",
        cluster.path().display(),
        target.nodes
    );
    work(&cluster, &target, report)?;
    let elections = cluster.newest_term().saturating_sub(term);
    show(report, &format!("Elections under this load: {elections}.\n"));
    goal(report, elections == 0, &format!("no election under load (there were {elections})"));
    Ok(())
}

fn plan(cli: &Cli, mode: Mode, sender: Sender, seconds: u64) -> Plan {
    Plan {
        mode,
        connections: sender.connections.into(),
        keys: 8_192,
        ttl_ms: 60_000,
        value_len: 0,
        warm_up_ms: cli.common.warm_up_s * 1_000,
        run_ms: seconds * 1_000,
    }
}

fn run_load(
    cluster: &Cluster,
    target: &Target,
    plan: Plan,
    sender: Sender,
    count: u16,
    report: &mut Report,
) -> io::Result<()> {
    let what = match plan.mode {
        Mode::Open { ops_per_s } => format!("{} operations/s offered", number(ops_per_s)),
        Mode::Closed { in_flight } => {
            format!("{} in flight on {}", in_flight * plan.connections, plan.connections)
        }
    };
    let keys = if sender.one_key { Keys::One } else { Keys::Distinct };
    let run = |_| target.run(sender.client, plan, keys).inspect(|it| println!("    {}", line(it)));
    let (runs, timeline): (Vec<_>, _) =
        timeline::during(cluster, || (0..count).map(run).collect())?;
    let median = match plan.mode {
        Mode::Open { .. } => median_index(&runs, |run| run.acquire.p99_us),
        Mode::Closed { .. } => median_index(&runs, |run| run.ops_per_s),
    };
    let median = runs[median.expect("there was a run")].clone();
    let errors: u64 = runs.iter().flat_map(|run| run.errors.values()).sum();
    goal(report, errors == 0, &format!("{what}: no errors (there were {errors})"));

    let latencies = ["p50, ms", "p99, ms", "p999, ms", "worst, ms"];
    let cpu = ["leader, µs", "follower, µs", "client, µs"];
    let headings = ["load", "operations/s"].into_iter().chain(latencies).chain(cpu);
    let mut table = Table::new(headings.chain(["sleeper's p99, ms", "steal, %", "errors"]));
    let acquire = median.acquire;
    let ms = [acquire.p50_us, acquire.p99_us, acquire.p999_us, acquire.max_us].map(|us| us / 1e3);
    let figures = [median.ops_per_s].into_iter().chain(ms).chain(median.cpu_us());
    let figures = figures.chain([median.sleeper_p99_ms(), median.steal_percent()]);
    table.row(what, figures.map(number).chain([errors.to_string()]));
    show(report, &table);
    if let Some(summary) = timeline::summary(&timeline) {
        show(report, &summary);
    }
    report.loads.push(Load { median, runs, timeline });
    Ok(())
}

fn line(outcome: &Outcome) -> String {
    let [leader, follower, client] = outcome.cpu_us().map(number);
    let user = number(outcome.per_operation(outcome.used.client.user_ns) / 1e3);
    let mut parts = vec![
        format!("{:.0} operations/s", outcome.ops_per_s),
        format!("acquire {}", outcome.acquire),
        format!("µs each: leader {leader}, follower {follower}, client {client} ({user} user)"),
        format!("steal {:.1} %", outcome.steal_percent()),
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

pub(crate) fn run_watch(
    cli: &Cli,
    plan: watching::Plan,
    tls: bool,
    report: &mut Report,
) -> io::Result<()> {
    with_target(cli, tls, report, |_, target, report| {
        for _ in 0..cli.common.runs {
            let outcome = watching::run(&target.config, plan)?;
            let made = outcome.changes_per_s;
            println!("    {made:.0} changes/s; told {}", outcome.told);
            println!("    made {}", outcome.made);
            let (missing, failed) = (outcome.missing, outcome.failed);
            goal(report, missing == 0, &format!("every change is told ({missing} were not)"));
            goal(report, failed == 0, &format!("no change fails ({failed} did)"));
            report.watch.push(outcome);
        }
        let ms = |figure: fn(&watching::Outcome) -> f64| {
            Spread::of(report.watch.iter().map(|run| figure(run) / 1e3)).to_string()
        };
        let mut table = Table::new(["watches", "p50, ms", "p99, ms", "worst, ms"]);
        let cells = [ms(|it| it.told.p50_us), ms(|it| it.told.p99_us), ms(|it| it.told.max_us)];
        table.row("from a change to a watcher", cells);
        show(report, &table);
        Ok(())
    })
}
