//! Rust, Java and Go compete for the same keys while shard leaders, gateways and the contenders
//! themselves are killed and frozen. `LEASEHOLD_LONG=1` runs it for five minutes.

mod contenders;

use std::collections::BTreeMap;
use std::thread::sleep;
use std::time::Duration;

use leasehold_check::Needs;
use leasehold_check::history::{FaultKind, History, Outcome, Recorder};
use leasehold_harness::bare::{scaled, until_within};
use leasehold_harness::clock::Deadline;
use leasehold_harness::cluster::Spec;
use leasehold_harness::contention::{Contention, Plan};
use leasehold_harness::judge::judge;
use rustix::process::Signal;

use self::contenders::{Contenders, KEYS, TTL};
use super::driver::{Language, Programs, REPLY_LIMIT};
use super::servers::Servers;

/// Client numbers in the history: bare protocol clients begin at 0, and the libraries at these.
const RUST: u32 = 100;
const JAVA: u32 = 200;
const GO: u32 = 300;

/// How many grants show that clients are at work.
const PROGRESS: u64 = 20;

struct Contest {
    native: Contention,
    foreign: [Contenders; 2],
    recorder: Recorder,
    servers: Servers,
}

impl Contest {
    fn await_progress(&mut self) {
        let before = self.foreign.each_mut().map(Contenders::grants);
        assert!(self.native.progress(PROGRESS, REPLY_LIMIT), "Rust gets no locks");
        for (contenders, before) in self.foreign.iter_mut().zip(before) {
            let what = format!("{:?} gets locks", contenders.language());
            until_within(REPLY_LIMIT, &what, || contenders.grants() >= before + PROGRESS);
        }
    }

    fn kill_leader(&mut self) {
        let leader = self.servers.leader();
        self.recorder.fault(FaultKind::LeaderKilled, leader);
        self.servers.cluster.kill(leader).expect("it runs");
        self.await_progress();
        self.servers.cluster.revive(leader).expect("it starts again");
    }

    fn freeze_leader(&mut self) {
        let leader = self.servers.leader();
        self.recorder.fault(FaultKind::LeaderStopped, leader);
        self.servers.cluster.signal(leader, Signal::STOP).expect("it runs");
        self.await_progress();
        self.servers.cluster.signal(leader, Signal::CONT).expect("it runs");
    }

    /// Kills one gateway after the other, which leaves Go at the first one.
    fn kill_gateways(&mut self) {
        for index in 0..2 {
            self.servers.signal_gateway(index, Signal::KILL);
            self.await_progress();
            self.servers.revive_gateway(index);
        }
    }

    /// The gateway wakes up with grants that have expired in the meantime.
    fn freeze_gateway(&mut self) {
        self.servers.signal_gateway(0, Signal::STOP);
        sleep(TTL * 3 / 2);
        self.servers.signal_gateway(0, Signal::CONT);
    }

    fn freeze_contenders(&mut self) {
        self.recorder.fault(FaultKind::ClientStopped, 0);
        self.foreign.iter_mut().for_each(Contenders::freeze_while_holding);
        sleep(TTL * 3 / 2);
        self.foreign.iter_mut().for_each(Contenders::resume);
    }

    fn kill_contenders(&mut self) {
        self.recorder.fault(FaultKind::ClientKilled, 0);
        for contenders in &mut self.foreign {
            contenders.freeze_while_holding();
            contenders.restart();
        }
    }
}

/// Counts how often a key passed from one library to another.
fn handovers(history: &History) -> BTreeMap<(&'static str, &'static str), u64> {
    let mut grants = BTreeMap::new();
    for op in history.ops() {
        if let Outcome::Granted { token, .. } = op.outcome {
            let library = match op.client {
                ..RUST => None,
                RUST..JAVA => Some("Rust"),
                JAVA..GO => Some("Java"),
                GO.. => Some("Go"),
            };
            grants.insert((&op.key, token), library);
        }
    }
    let mut counts = BTreeMap::new();
    for (((key, _), from), ((next_key, _), to)) in grants.iter().zip(grants.iter().skip(1)) {
        if let Some(pair) = from.zip(*to).filter(|_| key == next_key && from != to) {
            *counts.entry(pair).or_default() += 1;
        }
    }
    counts
}

#[test]
#[ignore = "external"]
fn rust_java_and_go_exclude_each_other_under_faults() {
    let Some(programs) = Programs::build() else { return };
    let (servers, recorder) = (Servers::start(Spec::default()), Recorder::new());
    let foreign = [(Language::Java, JAVA), (Language::Go, GO)].map(|(language, number)| {
        Contenders::start(&programs, language, servers.addresses(language), number, &recorder)
    });
    // Only bare protocol clients see revisions, which the checkers of order need.
    let plan = Plan { clients: 2, keys: KEYS, ttl_ms: 30_000, ..Plan::default() };
    let endpoints = servers.cluster.endpoints();
    let mut native = Contention::start(&endpoints, &recorder, &plan);
    let plan = Plan { clients: 3, first_client: RUST, ..plan };
    native.add_library_clients(&endpoints, &recorder, &plan);
    let mut contest = Contest { native, foreign, recorder, servers };
    contest.await_progress();

    let (end, mut rounds) = (Deadline::after(Duration::from_secs(scaled(0, 300))), 0);
    while rounds == 0 || !end.passed() {
        for fault in [
            Contest::kill_leader,
            Contest::kill_gateways,
            Contest::freeze_gateway,
            Contest::freeze_contenders,
            Contest::freeze_leader,
            Contest::kill_contenders,
        ] {
            fault(&mut contest);
            contest.await_progress();
        }
        rounds += 1;
    }

    let Contest { native, mut foreign, recorder, servers } = contest;
    foreign.iter_mut().for_each(Contenders::kill);
    native.finish(&servers.cluster, &recorder, Duration::ZERO);
    let needs = Needs { handovers: 500, tokens: 500, expiries: 2, nodes: 3, ..Needs::default() };
    let report = judge(&recorder, &needs).unwrap_or_else(|report| panic!("{report}"));
    let handovers = handovers(&recorder.history());
    println!("{rounds} rounds of all faults; handovers: {handovers:?}\n{report}");
    assert_eq!(handovers.len(), 6, "each library must have followed both others");
}
