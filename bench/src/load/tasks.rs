//! A closed loop through a client library: one task for each cycle in progress, all on one thread.
//!
//! The library under test is behind `Locker`, so that every system gets the same loop, clock and
//! record.

use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use super::{Mode, Outcome, Plan, Record};
use crate::usage::Usage;
use leasehold_harness::clock::now_ns;

/// Number of errors of one kind after which a task ends, because the run measures only errors.
const ERRORS_MAX: u64 = 1_000;

/// An owner of locks in some lock service, as far as the load needs it. Clones are the same owner
/// on the same connection.
pub trait Locker: Clone + Send + Sync + 'static {
    /// A lock that is held.
    type Hold: Send;

    /// Waits for the lock of a key. An error is its name.
    fn acquire(&self, key: &str) -> impl Future<Output = Result<Self::Hold, String>> + Send;

    /// Gives the lock back and waits until the service has confirmed it.
    fn release(&self, hold: Self::Hold) -> impl Future<Output = Result<(), String>> + Send;

    /// Returns another owner on the same connection; the two exclude each other.
    fn rival(&self) -> impl Future<Output = Result<Self, String>> + Send;

    /// Closes the connection. All locks were given back.
    fn close(self) -> impl Future<Output = Result<(), String>> + Send {
        async { Ok(()) }
    }
}

/// Which keys the cycles of a run lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Keys {
    /// Each cycle has its own.
    Distinct,
    /// All compete for one, each cycle as an owner of its own.
    One,
}

/// What the tasks of a run share.
#[derive(Debug)]
struct Shared {
    end_ns: u64,
    record: Mutex<Record>,
}

impl Shared {
    fn record(&self) -> MutexGuard<'_, Record> {
        self.record.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records an answer in the recorded part. Its request may be older: with one key for all, a wait
    /// can be longer than the run. Returns false if the task should end.
    fn note<T>(&self, since_ns: u64, acquire: bool, answer: &Result<T, String>) -> bool {
        let now = now_ns();
        let mut record = self.record();
        match answer {
            Ok(_) if now >= record.from_ns && now < self.end_ns => {
                let latencies = if acquire { &mut record.acquire } else { &mut record.release };
                latencies.record(now - since_ns);
            }
            Ok(_) => {}
            Err(name) => {
                let count = record.errors.entry(name.clone()).or_insert(0);
                *count += 1;
                return *count < ERRORS_MAX && now < self.end_ns;
            }
        }
        now < self.end_ns
    }
}

/// Runs a plan, whose mode must be the closed loop, on a runtime of one thread. `connect` makes one
/// connection.
pub fn run<L: Locker>(
    plan: Plan,
    keys: Keys,
    connect: impl AsyncFn() -> Result<L, String>,
) -> io::Result<Outcome> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        let mut lockers = Vec::with_capacity(plan.connections);
        for _ in 0..plan.connections {
            lockers.push(connect().await.map_err(io::Error::other)?);
        }
        let cycles = cycles(plan, keys, &lockers).await.map_err(io::Error::other)?;
        let outcome = measure(plan, cycles).await?;
        for locker in lockers {
            locker.close().await.map_err(io::Error::other)?;
        }
        Ok(outcome)
    })
}

async fn measure<L: Locker>(plan: Plan, cycles: Vec<(L, Vec<String>)>) -> io::Result<Outcome> {
    let from_ns = now_ns() + plan.warm_up_ms * 1_000_000;
    let end_ns = from_ns + plan.run_ms * 1_000_000;
    let record = Mutex::new(Record::new(from_ns));
    let shared = Arc::new(Shared { end_ns, record });
    let start = |(locker, keys)| tokio::spawn(repeat(locker, keys, Arc::clone(&shared)));
    let tasks: Vec<_> = cycles.into_iter().map(start).collect();
    sleep_until(from_ns).await;
    let before = Usage::own()?;
    sleep_until(end_ns).await;
    let used = Usage::own()? - before;
    for task in tasks {
        task.await.map_err(io::Error::other)?;
    }
    let record = std::mem::take(&mut *shared.record());
    Ok(Outcome::new(plan, record, 0, used))
}

/// Returns the owner and the keys of each cycle.
async fn cycles<L: Locker>(
    plan: Plan,
    keys: Keys,
    lockers: &[L],
) -> Result<Vec<(L, Vec<String>)>, String> {
    let Mode::Closed { in_flight } = plan.mode else { panic!("tasks run closed loops only") };
    let mut cycles = Vec::with_capacity(lockers.len() * in_flight);
    for (connection, locker) in lockers.iter().enumerate() {
        for cycle in 0..in_flight {
            cycles.push(match keys {
                Keys::Distinct => {
                    let numbers = (cycle..plan.keys.max(in_flight)).step_by(in_flight);
                    let name = |key| format!("bench/{connection:03}/{key:06}");
                    (locker.clone(), numbers.map(name).collect())
                }
                Keys::One => (locker.rival().await?, vec!["bench/contended".to_owned()]),
            });
        }
    }
    Ok(cycles)
}

async fn repeat<L: Locker>(locker: L, keys: Vec<String>, shared: Arc<Shared>) {
    for key in keys.iter().cycle() {
        let since_ns = now_ns();
        let answer = locker.acquire(key).await;
        let mut goes_on = shared.note(since_ns, true, &answer);
        if let Ok(hold) = answer {
            let since_ns = now_ns();
            let answer = locker.release(hold).await;
            goes_on &= shared.note(since_ns, false, &answer);
        }
        if !goes_on {
            return;
        }
    }
}

async fn sleep_until(ns: u64) {
    tokio::time::sleep(Duration::from_nanos(ns.saturating_sub(now_ns()))).await;
}
