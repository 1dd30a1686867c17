//! A fleet: many secured clients with one request each at a time, like the processes of a service. A run has their
//! start, a steady load, and the death of the leader. The clients know all nodes, and share one process and one
//! certificate with the P-384 keys of `init`. They connect 50 at a time, and each takes one lock. The cost of that
//! start is the nodes' processor time per client until `SETTLING` is over, minus what an idle cluster uses.

use std::io;
use std::time::Duration;

use clap::value_parser;
use leasehold_workload::{Crowd, Pace, Step};

use super::WARM_UP;
use crate::event::{Event, Fault};
use crate::figures::{CLIENT, ERRORS, FOLLOWER, Figure, LEADER, Over, P50, P99, RATE, known};
use crate::page::thousands;
use crate::report::Report;
use crate::rounds::{Experiment, Rounds};
use crate::run::{Case, Meter, Role};
use crate::stage::Setting;
use crate::systems::System;

/// A client opens its last connection within this time after its first.
const SETTLING: Duration = Duration::from_secs(3);
const AFTER_DEATH: Duration = Duration::from_secs(4);
/// A release that fails leaves its key taken on some systems, and the next acquires must not fail for that.
const KEYS: usize = 64;

const READY: Figure = Figure::new("all connected, s", Over::Median, |run| run.ready.as_secs_f64());
const START: Figure = Figure::new("nodes' time for a start, ms", Over::Median, |run| {
    let added_us =
        run.start.nodes_us() - run.idle.nodes_us() * run.start.seconds / run.idle.seconds;
    // The start of a few clients can vanish in what an idle cluster uses.
    known((added_us > 0.0).then(|| added_us / 1e3 / run.case.crowds[0].1.clients as f64))
})
.needs(&[Meter::Idle]);
const CONNECTIONS: Figure = Figure::new("connections", Over::Median, |run| {
    run.connections as f64 / run.case.crowds[0].1.clients as f64
});
const P99_AFTER: Figure = Figure::new("leader dies: p99, ms", Over::Median, |run| {
    let p99_us = run.due_in(run.first(), &run.after_ns).p99_us;
    known((p99_us > 0.0).then_some(p99_us / 1e3))
});

/// The options of `fleet`.
#[derive(Clone, Debug, clap::Args)]
pub struct Fleet {
    /// Numbers of clients.
    #[arg(long, value_delimiter = ',', default_value = "100,1000", value_parser = value_parser!(u32).range(1..))]
    clients: Vec<u32>,
    /// Operations per second of all together; an acquire and its release count as two.
    #[arg(long, value_delimiter = ',', default_value = "10000", value_parser = value_parser!(u32).range(1..))]
    rates: Vec<u32>,
}

pub(crate) fn crowd(clients: u32, ops_per_s: u32) -> Crowd {
    let pace = Pace::Open(f64::from(ops_per_s) / 2.0);
    Crowd { pace, ..Crowd::of(clients as usize).closed(1, Step::Lock(KEYS, 0)) }
}

fn case(clients: u32, rate: u32, steady: Duration) -> Case {
    Case {
        name: format!("{} clients, {}/s", thousands(clients.into()), thousands(rate.into())),
        setting: Setting { tls: Some(&[]), is_known_whole: true, ..Setting::default() },
        crowds: vec![(Role::User, crowd(clients, rate))],
        event: Event::Leader(Fault::Killed),
        settling: SETTLING,
        warm_up: WARM_UP,
        steady,
        after: AFTER_DEATH,
        ..Case::default()
    }
}

impl Fleet {
    /// Measures and reports.
    pub fn run(&self, rounds: &Rounds, report: &mut Report) -> io::Result<()> {
        if rounds.nodes.iter().any(|nodes| *nodes < 3) {
            return Err(io::Error::other("the leader dies, so --nodes must be at least 3"));
        }
        let at_rates =
            |&clients| self.rates.iter().map(move |rate| case(clients, *rate, rounds.time(4)));
        let cases = self.clients.iter().flat_map(at_rates).collect();
        let figures = &[
            READY,
            START,
            CONNECTIONS,
            RATE,
            P50,
            P99,
            LEADER,
            FOLLOWER,
            CLIENT,
            P99_AFTER,
            ERRORS,
        ];
        let systems = &[System::Library, System::Etcd, System::ZooKeeper];
        rounds.run(&Experiment { cases, figures, systems, rounds: 3 })?.report(report)
    }
}

/// Its goals are counts. On a busy machine, late answers make some clients open a third connection for a while.
pub(super) fn small(rounds: &Rounds, report: &mut Report) -> io::Result<()> {
    let cases = vec![Case { after: AFTER_DEATH / 2, ..case(100, 500, Duration::from_secs(2)) }];
    let figures = &[START, CONNECTIONS.at_most(2.5), P50, P99, LEADER, CLIENT, P99_AFTER, ERRORS];
    rounds
        .run(&Experiment { cases, figures, systems: &[System::Library], rounds: 1 })?
        .report(report)
}
