//! What a crowd has seen. All times are those of the boot-time clock, which the processes of a machine share.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use rustix::time::{ClockId, clock_gettime};
use serde::{Deserialize, Serialize};
use tokio::sync::SetOnce;

use crate::Kept;

/// A turn whose timed request was answered.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Sample {
    /// The number of the task.
    pub task: usize,
    /// When the turn was due.
    pub due_ns: u64,
    /// When the answer came.
    pub done_ns: u64,
}

/// What has happened since the work began.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Report {
    /// In the order of the answers.
    pub answered: Vec<Sample>,
    /// When each turn was due that still has no answer.
    pub waiting_ns: Vec<u64>,
    /// The time and the text of each error.
    pub failed: Vec<(u64, String)>,
    /// How many of the kept locks were lost.
    pub lost: u64,
    /// Those that were lost before the work began.
    pub lost_at_start: u64,
    /// The number of confirmed renewals.
    pub renewals: u64,
    /// Those of the whole process, if it counts them.
    pub allocations: u64,
}

/// Collects the report.
#[derive(Default)]
pub struct Record {
    state: Mutex<State>,
    pub(crate) began_ns: SetOnce<u64>,
}

#[derive(Default)]
pub(crate) struct State {
    pub(crate) report: Report,
    pub(crate) kept: Vec<Kept>,
    /// For each task, when its unanswered turn was due, or 0.
    pub(crate) due_ns: Vec<Arc<AtomicU64>>,
    /// Each client's count of renewals.
    pub(crate) renewals: Vec<Box<dyn Fn() -> u64 + Send>>,
    renewals_before: u64,
}

pub(crate) fn now_ns() -> u64 {
    let now = clock_gettime(ClockId::Boottime);
    now.tv_sec as u64 * 1_000_000_000 + now.tv_nsec as u64
}

impl Record {
    pub(crate) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn fail(&self, text: String) {
        self.state().report.failed.push((now_ns(), text));
    }

    /// Lets the tasks begin.
    pub fn begin(&self) {
        self.began_ns.set(now_ns()).expect("it begins once");
        let mut state = self.state();
        state.report.lost_at_start = state.kept.extract_if(.., |is_lost| is_lost()).count() as u64;
        state.renewals_before = state.renewals.iter().map(|count| count()).sum();
    }

    /// Returns what has happened since then.
    pub fn report(&self) -> Report {
        let mut state = self.state();
        let due_ns = state.due_ns.iter().map(|due_ns| due_ns.load(Ordering::Relaxed));
        let renewals: u64 = state.renewals.iter().map(|count| count()).sum();
        Report {
            waiting_ns: due_ns.filter(|due_ns| *due_ns != 0).collect(),
            lost: state.kept.iter().filter(|is_lost| is_lost()).count() as u64,
            renewals: renewals - state.renewals_before,
            ..std::mem::take(&mut state.report)
        }
    }
}
