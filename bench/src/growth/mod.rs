//! How a cluster does beside many sessions, each of which holds a lock and is renewed.

pub mod deaths;
#[cfg(feature = "peers")]
pub(crate) mod etcd;
pub mod holders;
pub mod renewals;
pub mod rounds;

use std::io;
use std::time::Duration;

use leasehold_harness::cluster::{Cluster, Spec};
use serde::Serialize;

use crate::compare::Case;
use crate::load::tasks::Keys;
use crate::load::{Client, Mode, Outcome, Plan, Target};
use crate::page::{Spread, Table, number, thousands};
use crate::usage::Used;
use holders::Holders;

/// For how long the cluster is watched without a load: one TTL, so that it sees all renewals.
const QUIET: Duration = Duration::from_secs(10);
/// The steady load, in operations per second.
const STEADY: f64 = 10_000.0;

/// One number of sessions in one round.
#[derive(Clone, Debug, Serialize)]
pub struct Growth {
    /// Number of sessions.
    pub sessions: usize,
    /// Without a load: the percent of a core that leader, follower and the sessions' client use.
    pub quiet_percent: [f64; 3],
    /// 256 cycles in progress on 8 connections.
    pub closed: Outcome,
    /// The steady load.
    pub open: Outcome,
    /// Number of these two loads during which every node finished a snapshot.
    pub with_snapshots: usize,
    /// Resident memory of the largest node after the loads, in bytes.
    pub resident: u64,
    /// The same without mapped files, such as the log.
    pub anonymous: u64,
    /// Sessions that were lost.
    pub lost: usize,
    /// Elections since the cluster was ready.
    pub elections: u64,
}

/// Starts a cluster, opens the sessions and measures. Each of the two loads takes `run_ms`.
pub fn measure(spec: Spec, sessions: usize, run_ms: u64) -> io::Result<Growth> {
    let cluster = Cluster::start(spec)?;
    let (target, term) = (Target::of(&cluster)?, cluster.newest_term());
    let holders = Holders::start(target.leader, sessions)?;

    let before = Used::of(holders.pid(), &target.nodes)?;
    std::thread::sleep(QUIET);
    let quiet = Used::of(holders.pid(), &target.nodes)? - before;

    let mut with_snapshots = 0;
    let mut load = |plan| {
        let before = snapshots(&cluster)?;
        let outcome = target.run(Client::Library, plan, Keys::Distinct)?;
        let after = snapshots(&cluster)?;
        with_snapshots += usize::from(before.iter().zip(after).all(|(old, new)| new > *old));
        io::Result::Ok(outcome)
    };
    let plan = Case::FewConnections.plan(run_ms);
    let closed = load(plan)?;
    let open = load(Plan { mode: Mode::Open { ops_per_s: STEADY }, ..plan })?;
    Ok(Growth {
        sessions,
        quiet_percent: quiet.cpu_ns().map(|ns| ns as f64 / 1e7 / QUIET.as_secs_f64()),
        closed,
        open,
        with_snapshots,
        resident: largest_memory(&target.nodes, "VmRSS:")?,
        anonymous: largest_memory(&target.nodes, "RssAnon:")?,
        lost: holders.finish()?,
        elections: cluster.newest_term().saturating_sub(term),
    })
}

/// Returns the log position of each node's newest snapshot.
fn snapshots(cluster: &Cluster) -> io::Result<Vec<u64>> {
    let position = |id| {
        let status = cluster.status_of(id)?;
        let own = status.nodes.iter().find(|node| node.node.0 == id);
        Ok(own.and_then(|node| node.shards.first()).map_or(0, |shard| shard.snapshot_index))
    };
    cluster.ids().map(position).collect()
}

/// Returns the highest value of a field in the processes' `/proc/PID/status`, in bytes.
pub(crate) fn largest_memory(pids: &[u32], field: &str) -> io::Result<u64> {
    pids.iter().try_fold(0, |largest: u64, pid| {
        let status = std::fs::read_to_string(format!("/proc/{pid}/status"))?;
        let value = status.lines().find_map(|line| line.strip_prefix(field)?.strip_suffix("kB"));
        let kib = value.and_then(|value| value.trim().parse::<u64>().ok());
        Ok(largest.max(1_024 * kib.ok_or(io::ErrorKind::InvalidData)?))
    })
}

/// Returns a table with a column for each of `sizes`. The others are compared with the first.
pub fn table(sizes: &[usize], rounds: &[Growth]) -> Table {
    type Figure = fn(&Growth) -> f64;
    let of = |size: usize, figure: Figure| {
        Spread::of(rounds.iter().filter(|round| round.sessions == size).map(figure))
    };
    let spreads = |figure: Figure| sizes.iter().map(move |size| of(*size, figure).to_string());
    let medians = |figure: Figure| sizes.iter().map(move |size| of(*size, figure).median);
    let per_session = |figure: Figure| {
        medians(figure).zip(sizes).map(move |(bytes, size)| {
            number((bytes - of(sizes[0], figure).median) / (*size as f64 - sizes[0] as f64))
        })
    };
    let headings: Vec<String> = sizes.iter().map(|size| thousands(*size as u64)).collect();
    let mut table = Table::new(["sessions"].into_iter().chain(headings.iter().map(String::as_str)));
    // Other commands report the speed of an empty cluster. Here it is only the base of the ratios.
    let compare = |table: &mut Table, name: &str, short_name: &str, figure: Figure| {
        let cell = |size: &usize| match size {
            0 if sizes.len() > 1 => "–".to_owned(),
            _ => of(*size, figure).to_string(),
        };
        table.row(name, sizes.iter().map(cell));
        let ratios = medians(figure).map(|median| number(median / of(sizes[0], figure).median));
        table.row(format!("{short_name} relative to the first column"), ratios);
    };
    compare(&mut table, "256 on 8 connections, operations/s", "rate", |it| it.closed.ops_per_s);
    table.row("10,000 operations/s offered: served", spreads(|it| it.open.ops_per_s));
    compare(&mut table, "their p50, ms", "p50", |it| it.open.acquire.p50_us / 1e3);
    compare(&mut table, "their p99, ms", "p99", |it| it.open.acquire.p99_us / 1e3);
    table.row("the sleeper's p99, ms", spreads(|it| it.open.sleeper_p99_ms()));
    table.row("memory of the largest node, MB", spreads(|it| it.resident as f64 / 1e6));
    table.row("bytes for a session with its lock", per_session(|it| it.resident as f64));
    table.row("the same without the mapped log", per_session(|it| it.anonymous as f64));
    table.row("no load: leader, % of a core", spreads(|it| it.quiet_percent[0]));
    table.row("no load: follower, % of a core", spreads(|it| it.quiet_percent[1]));
    table.row("no load: the sessions' client, % of a core", spreads(|it| it.quiet_percent[2]));
    table
}
