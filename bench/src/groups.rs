//! Partition groups: for how long a partition has no owner when it moves, and how many move.
//!
//! Each worker has a client of its own. A partition is without an owner from the end of one worker's
//! work to the start of the next one's.

use std::collections::BTreeMap;
use std::io;
use std::process::{Command, Stdio};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use leasehold::group::Partition;
use leasehold::{Client, Error};
use leasehold_harness::bare::own_status;
use leasehold_harness::clock::{Deadline, now_ns};
use leasehold_harness::cluster::{Cluster, PATIENCE, Spec};
use leasehold_harness::process::{Process, raise_open_files};
use serde::Serialize;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio::time::sleep;

use crate::stats::{Latencies, Summary};

/// The TTL of all workers.
pub const TTL: Duration = Duration::from_secs(3);
const SMALL: (&str, u32) = ("small", 256);
const LARGE: (&str, u32) = ("large", 1_024);

/// What was measured.
#[derive(Clone, Debug, Serialize)]
pub struct Outcome {
    /// Times without an owner when a ninth worker joins or leaves a group of 256 partitions.
    pub orderly: Summary,
    /// The most partitions that one of these joins moved.
    pub moved_max: usize,
    /// Times from `kill -9` of a ninth worker until all partitions have an owner.
    pub crash: Summary,
    /// Log entries during three TTLs without a change.
    pub steady_entries: u64,
    /// Times until 1,024 partitions are balanced after a join to 100 workers.
    pub large_join: Summary,
}

/// Measures on a new cluster. A fifth of the rounds also have a crash.
pub fn run(spec: Spec, rounds: u32) -> io::Result<Outcome> {
    raise_open_files()?;
    let cluster = Cluster::start(spec)?;
    let leader = cluster.wait_leader(0, PATIENCE)?;
    let status = || own_status(&cluster, leader).ok_or_else(|| io::Error::other("no status"));
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
        let mut group = Workers::start(&cluster, SMALL, 8).await?;
        let before = status()?.last_index;
        sleep(3 * TTL).await;
        let steady_entries = status()?.last_index - before;

        group.board().gaps = Latencies::default();
        let mut moved_max = 0;
        for _ in 0..rounds {
            group.board().starts = 0;
            group.join().await?;
            moved_max = moved_max.max(group.board().starts);
            group.leave().await?;
        }
        let orderly = group.board().gaps.summary();

        let mut crash = Latencies::default();
        for _ in 0..rounds.div_ceil(5) {
            crash.record(group.crash().await?);
        }
        drop(group);

        let mut group = Workers::start(&cluster, LARGE, 100).await?;
        let mut large_join = Latencies::default();
        for _ in 0..rounds {
            large_join.record(group.join().await?);
            group.leave().await?;
        }
        let (crash, large_join) = (crash.summary(), large_join.summary());
        Ok(Outcome { orderly, moved_max, crash, steady_entries, large_join })
    })
}

/// Works in the small group until the process is killed.
pub fn work_until_killed(endpoints: &str) -> io::Result<()> {
    let working = async {
        let group = Client::connect(endpoints).await?.group(SMALL.0, SMALL.1).ttl(TTL);
        group.run_until(std::future::pending(), |it| work(it, 0, Arc::default())).await
    };
    tokio::runtime::Runtime::new()?.block_on(working).map_err(io::Error::other)
}

/// What the workers of this process do.
#[derive(Default)]
struct Board {
    owners: BTreeMap<u32, usize>,
    stopped_ns: BTreeMap<u32, u64>,
    gaps: Latencies,
    starts: usize,
    changed_ns: u64,
}

impl Board {
    /// Whether so many workers have partitions, in shares that differ by at most one.
    fn is_balanced(&self, workers: usize) -> bool {
        let mut shares = BTreeMap::<usize, usize>::new();
        for worker in self.owners.values() {
            *shares.entry(*worker).or_default() += 1;
        }
        let least = self.owners.len() / workers;
        shares.len() == workers && shares.values().all(|it| (least..=least + 1).contains(it))
    }
}

async fn work(partition: Partition, worker: usize, board: Arc<Mutex<Board>>) -> Result<(), Error> {
    let number = partition.number();
    {
        let mut board = board.lock().expect("nothing panics");
        let now = now_ns();
        if let Some(stopped) = board.stopped_ns.remove(&number) {
            board.gaps.record(now - stopped);
        }
        board.owners.insert(number, worker);
        board.starts += 1;
        board.changed_ns = now;
    }
    partition.stopping().await;
    let mut board = board.lock().expect("nothing panics");
    board.owners.remove(&number);
    board.changed_ns = now_ns();
    board.stopped_ns.insert(number, now_ns());
    Ok(())
}

/// What makes a worker leave when it is dropped, and the worker's task.
type Running = (oneshot::Sender<()>, JoinHandle<Result<(), Error>>);

struct Workers {
    endpoints: String,
    group: (&'static str, u32),
    board: Arc<Mutex<Board>>,
    running: Vec<Running>,
}

impl Workers {
    async fn start(
        cluster: &Cluster,
        group: (&'static str, u32),
        count: usize,
    ) -> io::Result<Self> {
        let endpoints = cluster.endpoint_list();
        let mut workers = Self { endpoints, group, board: Arc::default(), running: Vec::new() };
        for _ in 0..count {
            workers.add().await?;
        }
        workers.settled(0).await?;
        Ok(workers)
    }

    fn board(&self) -> MutexGuard<'_, Board> {
        self.board.lock().expect("nothing panics")
    }

    async fn add(&mut self) -> io::Result<()> {
        let client = Client::connect(&self.endpoints).await.map_err(io::Error::other)?;
        let group = client.group(self.group.0, self.group.1).ttl(TTL);
        let ((stay, leave), worker) = (oneshot::channel(), self.running.len());
        let (stop, board) = (async { drop(leave.await) }, Arc::clone(&self.board));
        let running = group.run_until(stop, move |it| work(it, worker, Arc::clone(&board)));
        self.running.push((stay, tokio::spawn(running)));
        Ok(())
    }

    /// Adds a worker, and returns the nanoseconds until the group was balanced.
    async fn join(&mut self) -> io::Result<u64> {
        let begun = now_ns();
        self.add().await?;
        Ok(self.settled(0).await? - begun)
    }

    async fn leave(&mut self) -> io::Result<()> {
        let (stay, task) = self.running.pop().expect("one has joined");
        drop(stay);
        task.await?.map_err(io::Error::other)?;
        self.settled(0).await.map(drop)
    }

    /// Lets another process join, kills it, and returns the nanoseconds until the group was balanced.
    async fn crash(&self) -> io::Result<u64> {
        let mut command = Command::new(std::env::current_exe()?);
        command.args(["worker", &self.endpoints]).stdin(Stdio::null());
        let mut process = Process::spawn(command)?;
        self.settled(self.group.1 as usize / (self.running.len() + 1)).await?;
        let killed = now_ns();
        process.kill()?;
        Ok(self.settled(0).await? - killed)
    }

    /// Waits until the workers here share all partitions but `elsewhere`, and nothing has moved for
    /// 100 ms. Returns the time of the last move.
    async fn settled(&self, elsewhere: usize) -> io::Result<u64> {
        let deadline = Deadline::after(PATIENCE);
        while !deadline.passed() {
            sleep(Duration::from_millis(20)).await;
            let board = self.board();
            if board.owners.len() + elsewhere == self.group.1 as usize
                && board.is_balanced(self.running.len())
                && now_ns() - board.changed_ns > 100_000_000
            {
                return Ok(board.changed_ns);
            }
        }
        Err(io::Error::other(format!("the group {} did not settle", self.group.0)))
    }
}
