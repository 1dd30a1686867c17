//! Waiting means the same in every language: one table of cases, on real nodes.
//!
//! All cases of a table run at the same time, each in all languages and on keys of their own.

mod waiter;

use leasehold_harness::bare::until;
use leasehold_harness::cluster::{Cluster, PATIENCE, Spec};
use leasehold_harness::pipe::Pipe;
use leasehold_harness::process::beside_others;
use serde_json::{Value, json};

use self::waiter::{Language, Waiter};
use crate::support::is_installed;

const WITHOUT_PYTHON: &[Language] = &[
    Language::Rust,
    Language::BlockingRust,
    Language::C,
    Language::Lock,
    Language::Elect,
    Language::Pipe,
];

const SHORT: Option<u64> = Some(3_000);
const LONG: Option<u64> = Some(3_600_000);

/// A kind of request, and the outcomes that are right for it.
struct Case {
    name: &'static str,
    limit_ms: Option<u64>,
    patient: bool,
    /// Whether another client holds the key at first.
    held: bool,
    right: &'static [&'static str],
}

const fn free(name: &'static str, limit_ms: Option<u64>, right: &'static [&'static str]) -> Case {
    Case { name, limit_ms, patient: true, held: false, right }
}

const fn held(name: &'static str, limit_ms: Option<u64>, right: &'static [&'static str]) -> Case {
    Case { held: true, ..free(name, limit_ms, right) }
}

impl Case {
    const fn impatient(mut self) -> Self {
        self.patient = false;
        self
    }
}

const ZERO_FREE: Case = free("zero-free", Some(0), &["granted"]);
const ZERO_HELD: Case = held("zero-held", Some(0), &["taken"]);
/// Long enough to be queued on a slow disk.
const LIMIT: Case = held("limit", Some(8_000), &["taken"]);
const PAUSED: Case = held("paused", None, &["granted"]);
const PAUSED_AT_GRANT: Case = held("paused-at-grant", LONG, &["granted"]);
const PAUSED_IMPATIENT: Case = held("paused-impatient", None, &["expired"]).impatient();
const PAUSED_BY_DEFAULT: Case = held("paused-by-default", None, &["granted"]).impatient();
const OUTAGE_AT_START: Case = free("outage-at-start", None, &["granted"]);
const OUTAGE_IN_QUEUE: Case = held("outage-in-queue", LONG, &["granted"]);
const LIMIT_IN_OUTAGE: Case = free("limit-in-outage", SHORT, &["away"]);
/// On a slow machine, the limit may be over before the outage begins.
const LIMIT_IN_QUEUE: Case = held("limit-in-queue", SHORT, &["away", "taken"]);
const AT_START_IMPATIENT: Case = free("at-start-impatient", None, &["away"]).impatient();
const IN_QUEUE_IMPATIENT: Case = held("in-queue-impatient", None, &["expired"]).impatient();
/// It gives up after its limit and the call timeout, when every lease has been given up too.
const LIMIT_IMPATIENT: Case = free("limit-impatient", SHORT, &["away"]).impatient();

/// The waiters of one case.
struct Row(&'static Case, Vec<Waiter>);

impl Row {
    fn each(&mut self, act: impl FnMut(&mut Waiter)) {
        self.1.iter_mut().for_each(act);
    }

    fn check(&mut self) {
        let outcomes = self.1.iter_mut().map(|waiter| (waiter.key.clone(), waiter.outcome()));
        let wrong: Vec<_> = outcomes.filter(|(_, it)| !self.0.right.contains(&&**it)).collect();
        assert!(wrong.is_empty(), "expected {:?}: {wrong:#?}", self.0.right);
    }
}

struct Stage {
    languages: &'static [Language],
    /// Holds the keys that are held at first.
    holder: Pipe,
    cluster: Cluster,
}

impl Stage {
    fn new(languages: &'static [Language], spec: Spec) -> Self {
        let cluster = Cluster::start(spec).expect("it starts");
        let holder = Pipe::with_options(&cluster, &[1, 2, 3], &["--ttl", "10m"]);
        Self { languages, holder, cluster }
    }

    fn row(&mut self, case: &'static Case) -> Row {
        let languages = self.languages.iter().filter(|it| case.patient || it.is_library());
        let waiters = languages.map(|language| {
            let key = format!("{}/{language:?}", case.name);
            if case.held {
                self.holder.done(json!({ "op": "acquire", "key": key }));
            }
            Waiter::new(&self.cluster, *language, key, case.limit_ms, case.patient)
        });
        Row(case, waiters.collect())
    }

    fn read(&mut self, waiter: &Waiter) -> Value {
        self.holder.done(json!({ "op": "get", "key": waiter.key }))
    }

    fn enqueue(&mut self, row: &mut Row) {
        row.each(Waiter::ask);
        row.each(|it| until("it waits", || it.is_over() || self.read(it)["waiters_total"] == 1));
    }

    fn release(&mut self, row: &mut Row) {
        row.each(|waiter| drop(self.holder.done(json!({ "op": "release", "key": waiter.key }))));
    }

    /// Waits until nobody waits for the keys, and each has this many holders.
    fn await_empty_queues(&mut self, row: &mut Row, holders: u32) {
        let is_empty = |key: Value| key["waiters_total"] == 0 && key["holders_total"] == holders;
        row.each(|waiter| until("the queue is empty", || is_empty(self.read(waiter))));
    }
}

fn on_a_healthy_cluster(languages: &'static [Language], without_patient: &'static Case) {
    let _slot = beside_others();
    // No election on a busy machine, and still a failover within the waiters' TTL.
    let calm = Spec::default().flag("election-min-ms", 900).flag("election-max-ms", 1_200);
    let mut stage = Stage::new(languages, calm);
    let mut limited = [&ZERO_FREE, &ZERO_HELD, &LIMIT].map(|case| stage.row(case));
    let mut paused = [&PAUSED_AT_GRANT, &PAUSED, without_patient].map(|case| stage.row(case));
    for row in &mut limited {
        row.each(Waiter::ask);
    }
    for row in &mut paused {
        stage.enqueue(row);
        row.each(Waiter::pause);
    }
    let [at_grant, in_queue @ ..] = &mut paused;
    stage.release(at_grant);
    stage.await_empty_queues(at_grant, 0);
    at_grant.each(Waiter::resume);
    for row in in_queue {
        stage.await_empty_queues(row, 1);
        row.each(Waiter::resume);
        stage.release(row);
    }
    limited.iter_mut().chain(&mut paused).for_each(Row::check);
}

fn in_an_outage(languages: &'static [Language], dead: &[u64]) {
    let _slot = beside_others();
    let mut stage = Stage::new(languages, Spec::default());
    let mut before =
        [&OUTAGE_IN_QUEUE, &IN_QUEUE_IMPATIENT, &LIMIT_IN_QUEUE].map(|case| stage.row(case));
    let mut during = [&OUTAGE_AT_START, &LIMIT_IN_OUTAGE, &AT_START_IMPATIENT, &LIMIT_IMPATIENT]
        .map(|case| stage.row(case));
    for row in &mut before {
        stage.enqueue(row);
    }
    for node in dead {
        stage.cluster.kill(*node).expect("it runs");
    }
    for row in &mut during {
        row.each(Waiter::ask);
    }
    let [in_queue, in_queue_impatient, limit_in_queue] = &mut before;
    let [at_start, limit, at_start_impatient, limit_impatient] = &mut during;
    limit.check();
    limit_in_queue.check();
    limit_impatient.each(|it| assert!(!it.is_over(), "only patient requests end at their limit"));
    [at_start_impatient, in_queue_impatient, limit_impatient].into_iter().for_each(Row::check);

    for node in dead {
        stage.cluster.spawn(*node).expect("it starts again");
    }
    stage.cluster.wait_ready(PATIENCE).expect("it recovers");
    stage.release(in_queue);
    stage.release(limit_in_queue);
    in_queue.check();
    at_start.check();
    stage.await_empty_queues(limit, 0);
    stage.await_empty_queues(limit_in_queue, 0);
}

#[test]
#[ignore = "slow"]
fn limits_hold_and_paused_waiters_queue_again() {
    on_a_healthy_cluster(WITHOUT_PYTHON, &PAUSED_IMPATIENT);
}

#[test]
#[ignore = "slow"]
fn waiters_outlast_the_loss_of_the_majority() {
    in_an_outage(WITHOUT_PYTHON, &[1, 2]);
}

#[test]
#[ignore = "slow"]
fn waiters_outlast_the_loss_of_all_nodes() {
    in_an_outage(WITHOUT_PYTHON, &[1, 2, 3]);
}

#[test]
#[ignore = "external"]
fn limits_hold_and_paused_waiters_queue_again_in_python() {
    if is_installed("python3") {
        on_a_healthy_cluster(&[Language::Python], &PAUSED_BY_DEFAULT);
    }
}

#[test]
#[ignore = "external"]
fn waiters_outlast_the_loss_of_the_majority_in_python() {
    if is_installed("python3") {
        in_an_outage(&[Language::Python], &[1, 2]);
    }
}
