//! A load through a client library, as a tokio program with one task for each cycle in progress.
//!
//! The library under test is behind `Locker`, so that every system gets the same loop, clock and
//! record. The tasks share nothing but their connections.

use std::io;
use std::ops::Range;
use std::time::Duration;

use tokio::runtime::Builder;

use super::pace::{self, Schedule};
use super::{Mode, Outcome, Plan, Record, sleeper};
use crate::stats::Errors;
use crate::usage::Used;
use leasehold_harness::clock::now_ns;

/// Number of errors of one kind after which a task ends, because the run measures only errors.
const ERRORS_MAX: u64 = 1_000;
/// The open loop has so many tasks that each begins a cycle about this often. A cycle that
/// takes longer delays the task's next one, whose latency still counts from the time it was due.
pub(crate) const PERIOD: Duration = Duration::from_millis(100);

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

/// The threads of the runtime.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Threads {
    /// What `#[tokio::main]` starts.
    PerCore,
    /// Only the calling one.
    One,
}

/// What one task measured.
#[derive(Debug, Default)]
struct Samples {
    /// The recorded part of the run.
    recorded_ns: Range<u64>,
    acquire_ns: Vec<u64>,
    release_ns: Vec<u64>,
    errors: Errors,
    unfinished: u64,
}

impl Samples {
    /// Records an answer in the recorded part. Its request may be older: with one key for all, a wait
    /// can be longer than the run. Returns false if the task should end.
    fn note<T>(&mut self, since_ns: u64, acquire: bool, answer: &Result<T, String>) -> bool {
        let now = now_ns();
        match answer {
            Ok(_) if self.recorded_ns.contains(&now) => {
                let latencies = if acquire { &mut self.acquire_ns } else { &mut self.release_ns };
                latencies.push(now.saturating_sub(since_ns));
            }
            Ok(_) => {}
            Err(name) => {
                let count = self.errors.entry(name.clone()).or_insert(0);
                *count += 1;
                return *count < ERRORS_MAX && now < self.recorded_ns.end;
            }
        }
        now < self.recorded_ns.end
    }

    fn add_to(self, record: &mut Record) {
        self.acquire_ns.into_iter().for_each(|ns| record.acquire.record(ns));
        self.release_ns.into_iter().for_each(|ns| record.release.record(ns));
        for (name, count) in self.errors {
            *record.errors.entry(name).or_insert(0) += count;
        }
    }
}

/// Runs a plan. `connect` makes one connection. `nodes` are the servers' processes, the leader's
/// first.
pub fn run<L: Locker>(
    plan: Plan,
    keys: Keys,
    threads: Threads,
    nodes: &[u32],
    connect: impl AsyncFn() -> Result<L, String>,
) -> io::Result<Outcome> {
    run_with_period(plan, PERIOD, keys, threads, nodes, connect)
}

/// The same for a service whose cycles may take longer than `PERIOD`.
pub(crate) fn run_with_period<L: Locker>(
    plan: Plan,
    period: Duration,
    keys: Keys,
    threads: Threads,
    nodes: &[u32],
    connect: impl AsyncFn() -> Result<L, String>,
) -> io::Result<Outcome> {
    let mut runtime = match threads {
        Threads::PerCore => Builder::new_multi_thread(),
        Threads::One => Builder::new_current_thread(),
    };
    runtime.enable_all().build()?.block_on(async {
        let mut lockers = Vec::with_capacity(plan.connections);
        for _ in 0..plan.connections {
            lockers.push(connect().await.map_err(io::Error::other)?);
        }
        let cycles = cycles(plan, period, keys, &lockers).await.map_err(io::Error::other)?;
        let outcome = measure(plan, nodes, cycles).await?;
        for locker in lockers {
            locker.close().await.map_err(io::Error::other)?;
        }
        Ok(outcome)
    })
}

async fn measure<L: Locker>(
    plan: Plan,
    nodes: &[u32],
    cycles: Vec<(L, Vec<String>)>,
) -> io::Result<Outcome> {
    let start_ns = now_ns();
    let from_ns = start_ns + plan.warm_up_ms * 1_000_000;
    let end_ns = from_ns + plan.run_ms * 1_000_000;
    let (schedules, sleeper) = match plan.mode {
        Mode::Open { ops_per_s } => (
            pace::start(start_ns..end_ns, ops_per_s / 2.0, cycles.len()),
            Some(sleeper::start(from_ns..end_ns, ops_per_s / 2.0)),
        ),
        Mode::Closed { .. } => (Vec::new(), None),
    };
    let mut schedules = schedules.into_iter();
    let start =
        |(locker, keys)| tokio::spawn(repeat(locker, keys, from_ns..end_ns, schedules.next()));
    let tasks: Vec<_> = cycles.into_iter().map(start).collect();
    tokio::time::sleep(time_until(from_ns)).await;
    let before = Used::own(nodes)?;
    tokio::time::sleep(time_until(end_ns)).await;
    let used = Used::own(nodes)? - before;
    let (mut record, mut unfinished) = (Record::new(from_ns), 0);
    for task in tasks {
        let samples = task.await.map_err(io::Error::other)?;
        unfinished += samples.unfinished;
        samples.add_to(&mut record);
    }
    let sleeper = sleeper.map(|thread| thread.join().expect("it does not panic"));
    Ok(Outcome { sleeper, ..Outcome::new(plan, record, unfinished, used) })
}

/// Returns the owner and the keys of each task. Neighbours are on different connections.
async fn cycles<L: Locker>(
    plan: Plan,
    period: Duration,
    keys: Keys,
    lockers: &[L],
) -> Result<Vec<(L, Vec<String>)>, String> {
    let in_flight = match plan.mode {
        Mode::Closed { in_flight } => in_flight,
        Mode::Open { ops_per_s } => {
            (ops_per_s / 2.0 * period.as_secs_f64() / lockers.len() as f64).ceil() as usize
        }
    };
    let mut cycles = Vec::with_capacity(lockers.len() * in_flight);
    for cycle in 0..in_flight {
        for (connection, locker) in lockers.iter().enumerate() {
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

async fn repeat<L: Locker>(
    locker: L,
    keys: Vec<String>,
    recorded_ns: Range<u64>,
    mut schedule: Option<Schedule>,
) -> Samples {
    let mut samples = Samples { recorded_ns, ..Samples::default() };
    for key in keys.iter().cycle() {
        let since_ns = match &mut schedule {
            Some(schedule) => schedule.recv().await,
            None => Some(now_ns()),
        };
        let Some(since_ns) = since_ns else { break };
        let answer = locker.acquire(key).await;
        let mut goes_on = samples.note(since_ns, true, &answer);
        samples.unfinished += u64::from(!goes_on);
        if let Ok(hold) = answer {
            let since_ns = now_ns();
            let answer = locker.release(hold).await;
            goes_on &= samples.note(since_ns, false, &answer);
        }
        if !goes_on {
            break;
        }
    }
    while let Some(schedule) = &mut schedule
        && schedule.recv().await.is_some()
    {
        samples.unfinished += 1;
    }
    samples
}

pub(crate) fn time_until(ns: u64) -> Duration {
    Duration::from_nanos(ns.saturating_sub(now_ns()))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A service that takes this long for each acquire.
    #[derive(Clone)]
    struct Slow(Duration);

    impl Locker for Slow {
        type Hold = ();

        async fn acquire(&self, _: &str) -> Result<(), String> {
            tokio::time::sleep(self.0).await;
            Ok(())
        }

        async fn release(&self, (): ()) -> Result<(), String> {
            Ok(())
        }

        async fn rival(&self) -> Result<Self, String> {
            Ok(self.clone())
        }
    }

    #[test]
    fn the_open_loop_accounts_for_every_acquire_that_was_due() {
        let plan = Plan {
            mode: Mode::Open { ops_per_s: 400.0 },
            connections: 2,
            keys: 0,
            ttl_ms: 0,
            value_len: 0,
            warm_up_ms: 0,
            run_ms: 1_000,
        };
        let connect = async || Ok(Slow(Duration::from_millis(300)));
        let outcome = run(plan, Keys::Distinct, Threads::PerCore, &[], connect).expect("it runs");
        assert_eq!(outcome.acquire.count + outcome.unfinished, 200, "{outcome:?}");
        assert_eq!(outcome.sleeper.map(|late| late.count), Some(200));
        // Each of the 20 tasks finishes three cycles at most. Its second one is 200 ms late.
        assert!(outcome.acquire.count <= 60, "{outcome:?}");
        assert!(outcome.acquire.count <= 20 || outcome.acquire.max_us > 499e3, "{outcome:?}");
    }
}
