//! One group of 256 partitions, with workers in four languages that join, leave, freeze and are
//! killed while the cluster's leaders fail. The long form runs for five minutes.
//!
//! The programs in `tests/workers` take the endpoints and the port of a fenced store. They send it
//! lines with a verb, a partition and a token. It answers with the next record's number, or `refused`.
//!
//! - `take`: the work begins.
//! - `put RECORD NOW LEFT`: a record, and the time for which the library says that it may work.
//! - `done NOW`: the work has ended, and the partition will be released.

use std::collections::BTreeMap;
use std::io::{self, BufRead as _, BufReader, Write as _};
use std::net::{TcpListener, TcpStream};
use std::process::Command;
use std::sync::{Arc, Mutex};
use std::thread::{self, sleep};
use std::time::Duration;

use leasehold_harness::bare::{scaled, until};
use leasehold_harness::clock::{Deadline, now_ns};
use leasehold_harness::cluster::{Cluster, PATIENCE, Spec};
use leasehold_harness::languages::java;
use leasehold_harness::process::{Process, tool};
use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};
use rustix::process::Signal;

use crate::support::{Build, build, command, is_installed, package_dir};

const PARTITIONS: usize = 256;
const WORKERS: usize = 8;
const LANGUAGES: [&str; 4] = ["Rust", "C", "Python", "Java"];

#[derive(Default)]
struct Partition {
    fence: u64,
    records: Vec<u64>,
    /// The number of records from each language.
    by_language: [usize; LANGUAGES.len()],
    /// The worker and time of the last record.
    last: (usize, u64),
    /// By token: from when until when the library called the hold valid.
    valid: BTreeMap<u64, (u64, u64)>,
}

impl Partition {
    fn answer(&mut self, worker: usize, verb: &str, token: u64, rest: &[u64]) -> String {
        match (verb, rest) {
            ("put", &[_, now, left]) if left > 0 => {
                let (_, until) = self.valid.entry(token).or_insert((now, now));
                *until = (now + left).max(*until);
            }
            ("done", &[now, ..]) => {
                self.valid.entry(token).and_modify(|(_, until)| *until = now.min(*until));
                return "refused\n".to_owned();
            }
            _ => {}
        }
        if token < self.fence {
            return "refused\n".to_owned();
        }
        self.fence = token;
        if verb == "put" {
            self.records.push(rest[0]);
            self.by_language[worker % LANGUAGES.len()] += 1;
            self.last = (worker, now_ns());
        }
        format!("{}\n", self.records.last().map_or(0, |last| last + 1))
    }
}

type Store = Arc<Mutex<Vec<Partition>>>;

fn serve(mut stream: &TcpStream, worker: usize, store: &Store) -> io::Result<()> {
    for line in BufReader::new(stream).lines() {
        let line = line?;
        let (verb, numbers) = line.split_once(' ').expect("a verb");
        let numbers: Vec<u64> =
            numbers.split(' ').map(|it| it.parse().expect("a number")).collect();
        let partition = usize::try_from(numbers[0]).expect("small");
        let answer =
            store.lock().expect("sound")[partition].answer(worker, verb, numbers[1], &numbers[2..]);
        stream.write_all(answer.as_bytes())?;
    }
    Ok(())
}

/// For each worker, the number of partitions in which it has stored the last record after `since`.
fn shares(store: &Store, since: u64) -> Vec<usize> {
    let mut shares = BTreeMap::<usize, usize>::new();
    for partition in store.lock().expect("sound").iter().filter(|it| it.last.1 > since) {
        *shares.entry(partition.last.0).or_default() += 1;
    }
    shares.into_values().collect()
}

/// Serves one worker and its successors. Returns their port.
fn listen(store: &Store, worker: usize) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let (port, store) = (listener.local_addr().expect("bound").port(), Arc::clone(store));
    thread::spawn(move || {
        for stream in listener.incoming() {
            let store = Arc::clone(&store);
            thread::spawn(move || serve(&stream?, worker, &store));
        }
    });
    port
}

/// Builds the workers. Returns a function that gives the command for a language.
fn programs() -> impl Fn(&str) -> Command {
    let sources = package_dir().join("tests/workers");
    let in_c = build(&sources.join("worker.c"), Build::CShared);
    let in_java = java::build(&[sources.join("Worker.java")]);
    move |language| match language {
        "Rust" => command(&tool("examples/worker").expect("it is built")),
        "C" => command(&in_c),
        "Java" => in_java.command("Worker"),
        _ => {
            let mut python = command("python3".as_ref());
            python.arg("-B").arg(sources.join("worker.py"));
            python.env("PYTHONPATH", package_dir().join("python"));
            python
        }
    }
}

#[test]
#[ignore = "external"]
fn rust_c_python_and_java_workers_share_a_stream_through_faults() {
    if !(is_installed("python3") && java::installed()) {
        return;
    }
    let program = programs();
    let mut cluster = Cluster::start(Spec::with_default_timings()).unwrap();
    let store: Store = Arc::default();
    store.lock().expect("sound").resize_with(PARTITIONS, Partition::default);
    let ports: Vec<u16> = (0..WORKERS).map(|place| listen(&store, place)).collect();
    let endpoints = cluster.endpoint_list();
    let start = |place: usize| {
        let mut worker = program(LANGUAGES[place % LANGUAGES.len()]);
        worker.args([&endpoints, &ports[place].to_string()]);
        Process::spawn(worker).unwrap()
    };
    // Every worker, and so every language, must store records in its share of the partitions.
    let settle = || {
        let since = now_ns();
        until("equal shares", || shares(&store, since) == [PARTITIONS / WORKERS; WORKERS]);
    };
    let mut workers: Vec<Process> = (0..WORKERS).map(start).collect();
    settle();

    let (mut random, mut faults) = (SmallRng::seed_from_u64(scaled(1, now_ns())), 0);
    let deadline = Deadline::after(Duration::from_secs(scaled(0, 300)));
    while faults < 4 || !deadline.passed() {
        // Four faults reach every language, and twelve send every signal to every language.
        let place = (faults + 1) % WORKERS;
        assert_eq!(workers[place].try_wait().unwrap(), None, "worker {place} has ended by itself");
        let signal = [Signal::TERM, Signal::KILL, Signal::STOP][faults % 3];
        workers[place].signal(signal).unwrap();
        let leader = scaled(faults % 2 == 1, random.random())
            .then(|| cluster.wait_leader(0, PATIENCE).unwrap());
        leader.inspect(|id| cluster.kill(*id).unwrap());
        // Shorter or longer than the TTL.
        sleep(Duration::from_millis(random.random_range(500..4_500)));
        leader.inspect(|id| cluster.spawn(*id).unwrap());
        if signal == Signal::STOP {
            workers[place].signal(Signal::CONT).unwrap();
        } else {
            workers[place].wait(PATIENCE).unwrap();
            workers[place] = start(place);
        }
        sleep(Duration::from_millis(random.random_range(0..1_000)));
        faults += 1;
    }
    settle();

    let (mut records, mut holds) = (0, 0);
    for (number, partition) in store.lock().expect("sound").iter().enumerate() {
        let in_order = partition.records.iter().copied().eq(0..partition.records.len() as u64);
        assert!(in_order, "partition {number}: {:?}", partition.records);
        // In the order of the tokens, so this also shows that they rise.
        let times = partition.valid.values().flat_map(|(from, until)| [from, until]);
        assert!(times.is_sorted(), "partition {number} had two owners: {:?}", partition.valid);
        records += partition.records.len();
        holds += partition.valid.len();
    }
    println!("{faults} faults, {holds} holds, {records} records");
    for (index, language) in LANGUAGES.iter().enumerate() {
        let records: usize = store.lock().unwrap().iter().map(|it| it.by_language[index]).sum();
        println!("{language}: {records} records");
    }
    assert!(holds > PARTITIONS, "no partition has moved");
}
