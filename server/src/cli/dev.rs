//! `leaseholdd dev`: a cluster of child processes on this machine.
//!
//! Owns the children: it writes their configurations and a random secret, starts them from this
//! very binary, prints the endpoints once all are ready, and stops them when asked. If it is
//! killed itself, the kernel kills them. A node that ends later is reported, not restarted: killing
//! one is what such a cluster is for.

mod cluster;
mod layout;
mod ports;
pub mod test_node;

use std::path::PathBuf;
use std::time::Duration;

use leasehold_log::{STDOUT, line};
use leasehold_protocol::limits::SHARDS_MAX;

use self::cluster::Cluster;
use self::layout::Layout;
use crate::exit::Exit;
use crate::shutdown::Shutdown;

/// The options of `leaseholdd dev`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Options {
    /// Number of nodes.
    pub nodes: u16,
    /// Number of shards.
    pub shards: u32,
    /// Where to keep everything; `None` for a directory that is removed at the end.
    pub dir: Option<PathBuf>,
    /// The first of three ports per node; 0 for any that are free.
    pub port: u16,
    /// Whether all connections are encrypted.
    pub secure: bool,
    /// Whether the only node listens on all addresses.
    pub is_exposed: bool,
    /// Whether the nodes have `Timings::FAST`.
    pub fast_failover: bool,
}

/// Interval between two checks of the child processes.
const LOOK: Duration = Duration::from_millis(100);

pub(super) fn shards_arg() -> clap::Arg {
    clap::Arg::new("shards")
        .long("shards")
        .value_name("N")
        .default_value("1")
        .value_parser(clap::value_parser!(u32).range(1..=i64::from(SHARDS_MAX)))
        .help("Number of shards; use as many as in production")
}

pub(super) fn shards(matches: &clap::ArgMatches) -> u32 {
    *matches.get_one("shards").expect("it has a default")
}

/// Runs the cluster until a signal arrives or every node has exited.
pub fn run(options: &Options, shutdown: &Shutdown) -> Exit {
    run_with(options, shutdown, |layout, _| announce(layout))
}

fn run_with(
    options: &Options,
    shutdown: &Shutdown,
    on_ready: impl FnOnce(&Layout, &Cluster),
) -> Exit {
    match start(options, shutdown, on_ready) {
        Ok(exit) => exit,
        Err((exit, what)) => {
            line(format_args!("leaseholdd dev: {what}"));
            exit
        }
    }
}

type Failure = (Exit, String);

fn start(
    options: &Options,
    shutdown: &Shutdown,
    on_ready: impl FnOnce(&Layout, &Cluster),
) -> Result<Exit, Failure> {
    let layout = Layout::make(options).map_err(|what| (Exit::Usage, what))?;
    let mut cluster = Cluster::start(&layout)?;
    let outcome = supervise(&layout, &mut cluster, shutdown, on_ready);
    cluster.stop();
    match &outcome {
        Ok(_) => layout.clean(),
        Err(_) => {
            line(format_args!("leaseholdd dev: everything is kept in {}", layout.dir.display()))
        }
    }
    outcome
}

fn supervise(
    layout: &Layout,
    cluster: &mut Cluster,
    shutdown: &Shutdown,
    on_ready: impl FnOnce(&Layout, &Cluster),
) -> Result<Exit, Failure> {
    while !cluster.all_ready() {
        if let Some(ended) = cluster.ended().pop() {
            let what = format!("node {} ended: {}; {}", ended.node, ended.how, ended.last_line);
            return Err((Exit::ChildFailed, what));
        }
        if shutdown.wait_timeout(LOOK) {
            return Ok(Exit::Ok);
        }
    }
    on_ready(layout, cluster);
    while !shutdown.wait_timeout(LOOK) {
        for ended in cluster.ended() {
            let (node, how, last) = (ended.node, ended.how, ended.last_line);
            line(format_args!("node {node} ended: {how}; its last log line was: {last}"));
            line(format_args!("  to start it again: {}", layout.start_line(ended.node)));
        }
        if cluster.is_empty() {
            return Err((Exit::ChildFailed, "every node has ended".to_owned()));
        }
    }
    Ok(Exit::Ok)
}

fn announce(layout: &Layout) {
    // Printed at once: a reader that only wants the first line may have closed the pipe before the
    // second.
    let variables = layout.variables().into_iter();
    let lines: Vec<_> = variables.map(|(name, value)| format!("{name}={value}\n")).collect();
    STDOUT.send(lines.concat());
    STDOUT.wait(LOOK);
    line(format_args!("all nodes are ready; data and logs: {}", layout.dir.display()));
    if layout.is_exposed {
        line(format_args!(
            "whoever reaches this machine can take any lock, and nothing is encrypted"
        ));
    }
}
