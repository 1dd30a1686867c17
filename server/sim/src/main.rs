//! The simulator: one, three or five nodes of the real Raft, WAL and state machine on virtual time,
//! with clients, and with faults of processes, machines, disks, networks and clocks, all drawn from
//! one seed.
//!
//! ```text
//! make sim                 40 seeds, each in a process
//! make sim N=1000          more seeds
//! make sim SEED=7          one seed, in this process, with its timeline if it fails
//! make sim ARGS=--service  only the round that checks the service, for each seed
//! ```
//!
//! One process runs one seed. Seeds that once found something run first (`seeds/`), unless
//! `--no-kept` is given. The first seeds run twice, and both runs must have the same hash. Exit code
//! 1 is a violation. Exit code 2 means that the invocation proves nothing, because some kind of fault
//! never happened or the simulator itself is wrong.
//!
//! A seed selects the nodes, cores, shards, permissions, clients, timings and kinds of faults (`params`). One seed in
//! six has slow hardware, and one in twelve has fast failover. The clients are users of the real library (`user`),
//! misbehaving clients that speak the protocol directly (`client`), watchers, a client that floods the leader
//! (`greedy`), and an operator who changes the members (`operator`).
//!
//! | What fails | How |
//! |---|---|
//! | Processes | Killed between any two steps; stopped; frozen together with their clocks |
//! | Machines | Lose power, and any part of what was not synced; lose their disk |
//! | Hosts | Fall silent; lose only their peers, or only their clients |
//! | The network | Cut in one or both directions; slow; breaks and refuses connections; delivers old data later |
//! | Disks | Slow, full or failing; rolled back to an old image, but only while the leaders live on |
//! | Clocks | Run at different rates; wall clocks jump |
//!
//! In about one run of five, monotonic clocks misbehave too, and timing checks are off.
//!
//! Throughout a run, `witness` checks every answer against all nodes, and `logs`, `ledger` and `tables` compare the
//! nodes. Then the faults end, and the cluster must heal: every shard serves, all nodes agree, and the members are
//! those that the operator wanted. Half of the runs then destroy the cluster, and `restore` its last backup.
//!
//! Seeds also play scripted rounds, whose files have their cases and bounds. A run has `takeover`, `go_ahead` and
//! `rejoin`, and either `sickness` or `handover`. Every fourth run has `service`. `rejoin` needs fast hardware, and
//! three or five nodes.

mod asker;
mod bounds;
mod bridge;
mod client;
mod cluster;
mod coverage;
mod crowd;
mod faults;
mod feed;
mod go_ahead;
mod greedy;
mod handover;
mod harm;
mod history;
mod image;
mod inject;
mod judge;
mod keeper;
mod ledger;
mod library;
mod link;
mod logs;
mod many;
mod node;
mod observer;
mod operator;
mod params;
mod proof;
mod reach;
mod rejoin;
mod restore;
mod revoker;
mod round;
mod run;
mod service;
mod session;
mod sickness;
mod tables;
mod takeover;
mod timeline;
mod user;
mod wake;
mod witness;

use std::process::ExitCode;

use crate::many::Seeds;

/// The name by which the filters of `cargo test` select or skip this program.
const NAME: &str = "simulator";

/// The seeds of a run without options, as in `make verify`.
const QUICK: Seeds = Seeds { from: 1000, count: 2, with_kept: false };
/// Any of these flags selects the default seeds in place of `QUICK`.
const FULL_RUN_FLAGS: [&str; 5] =
    ["--ignored", "--include-ignored", "--seeds", "--from", "--no-kept"];

enum Task {
    One(u64),
    Many(Seeds),
    Nothing,
}

/// Reads the arguments, which may include those of the usual test harness.
fn task() -> Task {
    let mut arguments = std::env::args().skip(1);
    let has_options = std::env::args().any(|flag| FULL_RUN_FLAGS.contains(&flag.as_str()));
    let mut seeds = if has_options { Seeds::default() } else { QUICK };
    let (mut filters, mut is_skipped) = (Vec::new(), false);
    while let Some(argument) = arguments.next() {
        let mut number = || {
            let value = arguments.next().and_then(|value| value.parse().ok());
            value.unwrap_or_else(|| panic!("{argument} takes a number"))
        };
        match argument.as_str() {
            "--seed" => return Task::One(number()),
            "--seeds" => seeds.count = number(),
            "--from" => seeds.from = number(),
            "--no-kept" => seeds.with_kept = false,
            "--list" => return Task::Nothing,
            "--skip" => {
                is_skipped |= arguments.next().is_some_and(|filter| NAME.contains(&filter));
            }
            filter if !filter.starts_with('-') => filters.push(NAME.contains(filter)),
            _ => {}
        }
    }
    let is_selected = filters.is_empty() || filters.contains(&true);
    if is_selected && !is_skipped { Task::Many(seeds) } else { Task::Nothing }
}

fn main() -> ExitCode {
    let is_service_only = std::env::args().any(|flag| flag == "--service");
    match task() {
        Task::One(seed) if is_service_only => run::run_service(seed..seed + 1),
        Task::Many(Seeds { from, count, .. }) if is_service_only => {
            run::run_service(from..from + count)
        }
        Task::One(seed) => run::run_seed(seed),
        Task::Many(seeds) => {
            proof::prove();
            seeds.run()
        }
        Task::Nothing => ExitCode::SUCCESS,
    }
}
