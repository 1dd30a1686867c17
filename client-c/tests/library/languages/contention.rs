//! All libraries compete for the same keys while shard leaders, gateways and the contenders
//! themselves are killed and frozen. Our own checkers and Porcupine judge the same run.
//! `LEASEHOLD_LONG=1` runs it for ten minutes.

mod contenders;
mod planted;
mod porcupine;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::thread::sleep;
use std::time::Duration;

use leasehold_check::Needs;
use leasehold_check::history::{FaultKind, History, Outcome};
use leasehold_harness::bare::{scaled, until_within};
use leasehold_harness::clock::Deadline;
use leasehold_harness::cluster::Spec;
use leasehold_harness::contention::{Contention, Plan};
use leasehold_harness::judge::judge;
use rustix::process::Signal;

use self::contenders::{Contenders, FIRST_NUMBER, Hold, KEYS, Records, TTL};
use self::porcupine::Verdict;
use super::driver::{Language, REPLY_LIMIT};
use super::servers::Servers;

/// How many grants show that clients are at work.
const PROGRESS: u64 = 20;

struct Contest {
    bare: Contention,
    libraries: Vec<Contenders>,
    records: Arc<Records>,
    servers: Servers,
}

impl Contest {
    fn await_progress(&mut self) {
        let before: Vec<_> = self.libraries.iter().map(Contenders::grants).collect();
        assert!(self.bare.progress(PROGRESS, REPLY_LIMIT), "bare clients get no locks");
        for (contenders, before) in self.libraries.iter().zip(before) {
            let what = format!("{:?} gets locks", contenders.language());
            until_within(REPLY_LIMIT, &what, || contenders.grants() >= before + PROGRESS);
        }
    }

    fn kill_leader(&mut self) {
        let leader = self.servers.leader();
        self.records.recorder.fault(FaultKind::LeaderKilled, leader);
        self.servers.cluster.kill(leader).expect("it runs");
        self.await_progress();
        self.servers.cluster.revive(leader).expect("it starts again");
    }

    fn freeze_leader(&mut self) {
        let leader = self.servers.leader();
        self.records.recorder.fault(FaultKind::LeaderStopped, leader);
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

    fn roll_gateways(&mut self) {
        self.servers.roll_gateways();
    }

    /// The gateway wakes up with grants that have expired in the meantime.
    fn freeze_gateway(&mut self) {
        self.servers.signal_gateway(0, Signal::STOP);
        sleep(TTL * 3 / 2);
        self.servers.signal_gateway(0, Signal::CONT);
    }

    fn freeze_contenders(&mut self) {
        self.records.recorder.fault(FaultKind::ClientStopped, 0);
        let holds = self.hold_one_key_each();
        let paused: Vec<_> = self.libraries.iter().map(|it| it.driver().pause()).collect();
        sleep(TTL * 3 / 2);
        drop(paused);
        let holders = || self.libraries.iter().zip(&holds);
        holders().for_each(|(contenders, hold)| contenders.finish(hold));
        holders().for_each(|(contenders, hold)| contenders.write_late(hold));
    }

    fn kill_contenders(&mut self) {
        self.records.recorder.fault(FaultKind::ClientKilled, 0);
        self.hold_one_key_each();
        self.libraries.iter_mut().for_each(Contenders::kill);
        for contenders in &mut self.libraries {
            let addresses = self.servers.addresses(contenders.language());
            let successor = Contenders::start(contenders.language(), &addresses, &self.records);
            *contenders = successor.expect("it has started before");
        }
    }

    fn hold_one_key_each(&self) -> Vec<Hold> {
        self.libraries.iter().map(Contenders::hold_own_key).collect()
    }
}

/// Counts how often a key passed from one library to another.
fn handovers(history: &History) -> BTreeMap<(Language, Language), u64> {
    let mut grants = BTreeMap::new();
    for op in history.ops() {
        if let Outcome::Granted { token, .. } = op.outcome {
            let library = op.client.checked_sub(FIRST_NUMBER);
            grants.insert((&op.key, token), library.map(|it| Language::LIBRARIES[it as usize]));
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
fn all_libraries_exclude_each_other_under_faults() {
    let (servers, records) = (Servers::start(Spec::default()), Arc::new(Records::new()));
    let start = |&language| Contenders::start(language, &servers.addresses(language), &records);
    let libraries = Language::LIBRARIES.iter().filter_map(start).collect();
    // Only bare protocol clients see revisions, which the checkers of order need.
    let plan = Plan { clients: 2, keys: KEYS, ttl_ms: 30_000, ..Plan::default() };
    let bare = Contention::start(&servers.cluster.endpoints(), &records.recorder, &plan);
    let mut contest = Contest { bare, libraries, records, servers };
    contest.await_progress();

    let (end, mut rounds) = (Deadline::after(Duration::from_secs(scaled(0, 600))), 0);
    while rounds == 0 || !end.passed() {
        for fault in [
            Contest::kill_leader,
            Contest::kill_gateways,
            Contest::freeze_gateway,
            Contest::roll_gateways,
            Contest::freeze_contenders,
            Contest::freeze_leader,
            Contest::kill_contenders,
        ] {
            fault(&mut contest);
            contest.await_progress();
        }
        rounds += 1;
    }

    let Contest { bare, mut libraries, records, servers } = contest;
    let Records { recorder, journal, .. } = &*records;
    libraries.iter_mut().for_each(Contenders::kill);
    bare.finish(&servers.cluster, recorder, Duration::ZERO);
    let needs = Needs { handovers: 500, tokens: 500, expiries: 2, nodes: 3, ..Needs::default() };
    let report = judge(recorder, &needs).unwrap_or_else(|report| panic!("{report}"));
    let handovers = handovers(&recorder.history());
    println!("{rounds} rounds of all faults; handovers: {handovers:?}\n{report}");
    let pairs = libraries.len() * (libraries.len() - 1);
    assert_eq!(handovers.len(), pairs, "each library must have followed every other");
    if porcupine::installed() {
        let languages: Vec<_> = libraries.iter().map(Contenders::language).collect();
        assert_eq!(journal.judge(&languages), Verdict::Accepted);
    }
}
