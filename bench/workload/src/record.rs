//! Collects the report. Nothing counts that has happened before `begin`.

#![expect(clippy::disallowed_methods, reason = "it measures real time")]

use std::collections::BTreeMap;
use std::sync::{LazyLock, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use leasehold::{Guard, HoldState};
use leasehold_workload::{Report, SLICE};

#[derive(Default)]
struct Record {
    began: Option<Instant>,
    report: Report,
    /// When the timed calls without an answer began, by their numbers.
    unfinished: BTreeMap<u64, Instant>,
    last_call: u64,
    kept: Vec<Guard>,
}

fn record() -> MutexGuard<'static, Record> {
    static RECORD: LazyLock<Mutex<Record>> = LazyLock::new(Mutex::default);
    RECORD.lock().unwrap_or_else(PoisonError::into_inner)
}

fn is_lost(guard: &Guard) -> bool {
    matches!(guard.state(), HoldState::Lost(_))
}

/// Begins the measurement.
pub(crate) fn begin() {
    let mut record = record();
    record.began = Some(Instant::now());
    record.report = Report::default();
    // The start of hundreds of clients at once is not what is measured.
    record.kept.retain(|guard| !is_lost(guard));
}

pub(crate) fn has_begun() -> bool {
    record().began.is_some()
}

/// Keeps a lock until the program ends.
pub(crate) fn keep(guard: Guard) {
    record().kept.push(guard);
}

/// Counts a lock that was taken and released.
pub(crate) fn count_served() {
    let mut record = record();
    let Some(began) = record.began else { return };
    let slice = began.elapsed().div_duration_f64(SLICE) as usize;
    let served = &mut record.report.served;
    served.resize(slice + 1, 0);
    served[slice] += 1;
}

pub(crate) fn count_error() {
    record().report.errors += 1;
}

/// Makes a call, and records how long it takes.
pub(crate) async fn timed<T>(call: impl IntoFuture<Output = T>) -> T {
    let began = Instant::now();
    let number = {
        let mut record = record();
        record.last_call += 1;
        let number = record.last_call;
        record.unfinished.insert(number, began);
        number
    };
    let result = call.await;
    let mut record = record();
    record.unfinished.remove(&number);
    record.report.latencies.push(began.elapsed());
    result
}

/// Returns what has happened since `begin`.
pub(crate) fn report() -> Report {
    let record = record();
    let mut report = record.report.clone();
    report.latencies.extend(record.unfinished.values().map(Instant::elapsed));
    report.lost = record.kept.iter().filter(|guard| is_lost(guard)).count() as u64;
    report
}
