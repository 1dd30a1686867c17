//! An open loop that keeps the latency of every acquire with its time, to show how it changes.
//!
//! Unlike in `tasks`, the number of cycles in progress has no limit: each has a task and a key of
//! its own, so a slow one never delays another.

use std::ops::Range;
use std::time::Duration;

use tokio::time::timeout;

use super::pace;
use super::tasks::Locker;
use crate::stats::{Errors, Latencies, Summary};
use leasehold_harness::clock::now_ns;

/// A request fails if it has no answer for this long.
const ANSWER_LIMIT: Duration = Duration::from_secs(15);

/// What happened to the requests of a run.
#[derive(Debug, Default)]
pub(crate) struct Trace {
    /// When each acquire was due, in rising order, and its latency from then. That of an acquire
    /// that failed is `ANSWER_LIMIT`, so that failing quickly does not look fast.
    pub(crate) acquires_ns: Vec<(u64, u64)>,
    /// Failed acquires and releases.
    pub(crate) errors: Errors,
}

impl Trace {
    /// Summarises the acquires that were due in this period.
    pub(crate) fn summary(&self, due_ns: Range<u64>) -> Summary {
        let index = |ns| self.acquires_ns.partition_point(|(due_ns, _)| *due_ns < ns);
        let mut latencies = Latencies::default();
        for (_, latency_ns) in &self.acquires_ns[index(due_ns.start)..index(due_ns.end)] {
            latencies.record(*latency_ns);
        }
        latencies.summary()
    }
}

/// Sends acquires and releases through the lockers in turn, and waits for all answers.
pub(crate) async fn run<L: Locker>(
    lockers: Vec<L>,
    ops_per_s: f64,
    during_ns: Range<u64>,
) -> Trace {
    let mut schedule = pace::start(during_ns, ops_per_s / 2.0, 1).remove(0);
    let mut cycles = Vec::new();
    while let Some(due_ns) = schedule.recv().await {
        let locker = lockers[cycles.len() % lockers.len()].clone();
        let key = format!("bench/{:08}", cycles.len());
        cycles.push((due_ns, tokio::spawn(cycle(locker, key, due_ns))));
    }
    let mut trace = Trace::default();
    for (due_ns, cycle) in cycles {
        let (latency_ns, result) = cycle.await.expect("a cycle does not panic");
        trace.acquires_ns.push((due_ns, latency_ns));
        if let Err(name) = result {
            *trace.errors.entry(name).or_default() += 1;
        }
    }
    trace
}

/// Returns the latency of the acquire, and the error of the acquire or the release.
async fn cycle<L: Locker>(locker: L, key: String, due_ns: u64) -> (u64, Result<(), String>) {
    match in_time(locker.acquire(&key)).await {
        Ok(hold) => (now_ns().saturating_sub(due_ns), in_time(locker.release(hold)).await),
        Err(name) => (ANSWER_LIMIT.as_nanos() as u64, Err(name)),
    }
}

async fn in_time<T>(request: impl Future<Output = Result<T, String>>) -> Result<T, String> {
    timeout(ANSWER_LIMIT, request).await.unwrap_or_else(|_| Err("no answer".to_owned()))
}
