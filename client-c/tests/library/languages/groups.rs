//! Workers of a group in all languages but Go. They store numbered records in a fenced store, while
//! they join, leave, freeze and are killed. `LEASEHOLD_LONG=1` runs that for five minutes.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle, sleep};
use std::time::Duration;

use leasehold_harness::bare::{scaled, until_within};
use leasehold_harness::clock::{Deadline, now_ns};
use leasehold_harness::cluster::{Cluster, PATIENCE, Spec};
use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};

use super::driver::{Call, Driver, ENDED, Language, REPLY_LIMIT};
use super::scene::{SHORT_TTL, Scene, one_node};

const PARTITIONS: usize = 256;
const TTL: Duration = Duration::from_secs(3);
const LANGUAGES: [Language; 4] = [Language::Rust, Language::C, Language::Python, Language::Java];

#[test]
#[ignore = "external"]
fn a_worker_that_starts_in_an_outage_joins_afterwards() {
    let mut scene = Scene::new(one_node());
    scene.drivers.retain(|driver| LANGUAGES.contains(&driver.language));
    let clients: Vec<_> = scene.drivers.iter().map(|it| scene.connect(it, SHORT_TTL, "")).collect();
    scene.servers.cluster.kill(1).unwrap();
    let join =
        |it: &Call| it.ask_about("join", &format!("{:?}", it.driver.language), "partitions=1");
    let workers: Vec<_> = clients.iter().map(join).collect();
    // Longer than the call timeout.
    sleep(Duration::from_secs(12));
    scene.servers.cluster.revive(1).unwrap();
    for worker in workers {
        worker.assert_pending();
        let partition = worker.ask("next");
        partition.number();
        assert!(partition.ask("check").number() > 0, "{partition}");
    }
}

#[derive(Default)]
struct Partition {
    fence: u64,
    records: Vec<usize>,
    /// The worker and time of the last record.
    last: (usize, u64),
    /// By token: from when until when the library called the hold valid.
    valid: BTreeMap<u64, (u64, u64)>,
}

impl Partition {
    fn admits(&mut self, token: u64) -> bool {
        self.fence = self.fence.max(token);
        self.fence == token
    }
}

type Store = [Mutex<Partition>; PARTITIONS];

/// Stores records until the library or the store ends the work, and then releases the partition.
fn work(place: usize, hold: &Call, store: &Store) {
    let (token, number) = (hold.number(), hold.reply().split_once(' ').expect("a number").1);
    let partition = || store[number.parse::<usize>().expect("a number")].lock().expect("sound");
    let stopping = hold.ask("work");
    let mut record =
        Some(partition()).and_then(|mut it| it.admits(token).then(|| it.records.len()));
    while let Some(next) = record {
        let (now, check) = (now_ns(), hold.ask("check"));
        if ["lost", ENDED].contains(&check.reply()) {
            break;
        }
        let mut partition = partition();
        let (_, until) = partition.valid.entry(token).or_insert((now, now));
        *until = (now + check.number()).max(*until);
        if !partition.admits(token) {
            break;
        }
        partition.records.push(next);
        partition.last = (place, now_ns());
        drop(partition);
        record = stopping.reply_within(Duration::from_millis(500)).is_none().then_some(next + 1);
    }
    partition().valid.entry(token).and_modify(|(_, until)| *until = now_ns().min(*until));
    hold.ask("release").reply();
}

struct Worker {
    membership: Arc<Call>,
    thread: JoinHandle<()>,
}

impl Worker {
    fn start(driver: &Arc<Driver>, endpoints: &str, place: usize, store: Arc<Store>) -> Self {
        Self::with(driver, endpoints, place, store, &format!("partitions={PARTITIONS}"))
    }

    fn with(
        driver: &Arc<Driver>,
        endpoints: &str,
        place: usize,
        store: Arc<Store>,
        options: &str,
    ) -> Self {
        let client = driver.connect(endpoints, TTL, "");
        client.gives(&["ok"]);
        let membership = Arc::new(client.ask_about("join", "stream", options));
        let worker = Arc::clone(&membership);
        let thread = thread::spawn(move || {
            let holds = std::iter::repeat_with(|| worker.ask("next"));
            thread::scope(|scope| {
                for hold in holds.take_while(|it| it.reply_within(Duration::MAX) != Some(ENDED)) {
                    let store = &store;
                    scope.spawn(move || work(place, &hold, store));
                }
            });
        });
        Self { membership, thread }
    }

    fn kill(self) {
        self.membership.driver.kill();
        self.thread.join().expect("the library gave only expected replies");
    }
}

/// Waits until every worker, and so every language, stores records in its share of the partitions.
fn await_equal_shares(store: &[Mutex<Partition>], workers: usize) {
    let since = now_ns();
    until_within(REPLY_LIMIT, "equal shares", || {
        let mut shares = vec![0; workers];
        let latest = store.iter().map(|it| it.lock().expect("sound").last);
        latest.filter(|(_, at)| *at > since).for_each(|(place, _)| shares[place] += 1);
        let is_even = shares.iter().all(|share| *share >= store.len() / workers);
        is_even && shares.iter().sum::<usize>() == store.len()
    });
}

#[test]
#[ignore = "external"]
fn workers_share_a_stream_through_faults() {
    let drivers: Vec<_> = LANGUAGES.repeat(2).into_iter().filter_map(Driver::start).collect();
    let mut cluster = Cluster::start(Spec::with_default_timings()).unwrap();
    let store: Arc<Store> = Arc::new(std::array::from_fn(|_| Mutex::default()));
    let endpoints = cluster.endpoint_list();
    let start = |(place, driver)| Worker::start(&driver, &endpoints, place, Arc::clone(&store));
    let mut workers: Vec<Worker> = drivers.into_iter().enumerate().map(start).collect();
    await_equal_shares(&*store, workers.len());

    let (mut random, mut faults) = (SmallRng::seed_from_u64(scaled(1, now_ns())), 0);
    let deadline = Deadline::after(Duration::from_secs(scaled(0, 300)));
    while faults < 4 || !deadline.passed() {
        // Four faults reach every language, and twelve bring every fault to every language.
        let place = (faults + 1) % workers.len();
        let membership = Arc::clone(&workers[place].membership);
        membership.assert_pending();
        let mut paused = None;
        match faults % 3 {
            0 => drop(membership.ask("cancel")),
            1 => membership.driver.kill(),
            _ => paused = Some(membership.driver.pause()),
        }
        let leader = scaled(faults % 2 == 1, random.random())
            .then(|| cluster.wait_leader(0, PATIENCE).unwrap());
        leader.inspect(|id| cluster.kill(*id).unwrap());
        // Shorter or longer than the TTL.
        sleep(Duration::from_millis(random.random_range(500..4_500)));
        leader.inspect(|id| cluster.spawn(*id).unwrap());
        if paused.is_none() {
            membership.gives(&[if faults % 3 == 0 { "ok" } else { ENDED }]);
            let successor = start((place, Driver::start(membership.driver.language).unwrap()));
            std::mem::replace(&mut workers[place], successor).kill();
        }
        drop(paused);
        sleep(Duration::from_millis(random.random_range(0..1_000)));
        faults += 1;
    }
    await_equal_shares(&*store, workers.len());
    workers.into_iter().for_each(Worker::kill);

    let holds = count_holds(&store);
    println!("{faults} faults, {holds} holds");
    assert!(holds > PARTITIONS, "no partition has moved");
}

#[test]
#[ignore = "external"]
fn a_group_grows_in_a_rolling_deployment_through_crashes() {
    let drivers: Vec<_> = LANGUAGES.into_iter().filter_map(Driver::start).collect();
    let mut cluster = Cluster::start(Spec::with_default_timings()).unwrap();
    let store: Arc<Store> = Arc::new(std::array::from_fn(|_| Mutex::default()));
    let (endpoints, len) = (cluster.endpoint_list(), drivers.len());
    let start = |driver: &Arc<Driver>, place, options| {
        Worker::with(driver, &endpoints, place, Arc::clone(&store), options)
    };
    let old =
        drivers.iter().enumerate().map(|(place, driver)| start(driver, place, "partitions=12"));
    let (mut old, mut new) = (old.collect::<Vec<_>>(), Vec::new());
    await_equal_shares(&store[..12], len);
    let last = old.pop().unwrap();
    for (place, worker) in old.into_iter().enumerate() {
        let language = worker.membership.driver.language;
        if place == 0 {
            let leader = cluster.wait_leader(0, PATIENCE).unwrap();
            cluster.kill(leader).unwrap();
        } else {
            worker.membership.ask("cancel").reply();
            worker.membership.gives(&["ok"]);
        }
        worker.kill();
        new.push(start(&Driver::start(language).unwrap(), place, "partitions=16 independent=1"));
        await_equal_shares(&store[..12], len);
    }
    assert!(
        store[12..].iter().all(|it| it.lock().unwrap().valid.is_empty()),
        "it has grown too early"
    );

    // Only the partitions of the last old worker move.
    let (before, language) = (count_holds(&store), last.membership.driver.language);
    last.kill();
    await_equal_shares(&store[..16], len - 1);
    assert_eq!(count_holds(&store) - before, 12 / len + 4);
    new.push(start(&Driver::start(language).unwrap(), len - 1, "partitions=16 independent=1"));
    await_equal_shares(&store[..16], len);
    assert_eq!(count_holds(&store) - before, 12 / len + 4 + 16 / len);
    new.into_iter().for_each(Worker::kill);
    count_holds(&store);
}

/// Also checks that each record is stored once, and that no partition has had two owners.
fn count_holds(store: &Store) -> usize {
    let mut holds = 0;
    for (number, partition) in store.iter().enumerate() {
        let Partition { records, valid, .. } = &*partition.lock().expect("sound");
        assert!(records.iter().copied().eq(0..records.len()), "partition {number}: {records:?}");
        // In the order of the tokens, so this also shows that they rise.
        let times = valid.values().flat_map(|(from, until)| [from, until]);
        assert!(times.is_sorted(), "partition {number} had two owners: {valid:?}");
        holds += valid.len();
    }
    holds
}
