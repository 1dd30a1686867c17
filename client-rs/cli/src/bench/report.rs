//! What `bench` has measured, as text and as JSON.

use std::collections::BTreeMap;
use std::time::Duration;

use hdrhistogram::Histogram;
use serde_json::json;

use crate::exit::CliError;
use crate::output::{Style, say, say_styled};

/// Leasehold's targets for the median and the 99th percentile.
const P50_TARGET_US: u64 = 5_000;
const P99_TARGET_US: u64 = 20_000;
/// A longer time is recorded as this one: two days, which is more than a run can last.
const LONGEST_US: u64 = 2 * 24 * 3_600 * 1_000_000;

/// Times are in microseconds.
pub(super) struct Report {
    since_due: Histogram<u64>,
    /// The same acquires, from the call of the library to the arrival of the grant.
    since_call: Histogram<u64>,
    pings: Histogram<u64>,
    errors: BTreeMap<String, u64>,
}

fn ms(micros: u64) -> String {
    format!("{:.2} ms", micros as f64 / 1e3)
}

impl Report {
    pub(super) fn new() -> Self {
        let empty = || Histogram::new_with_max(LONGEST_US, 3).expect("constant bounds");
        Self { since_due: empty(), since_call: empty(), pings: empty(), errors: BTreeMap::new() }
    }

    pub(super) fn acquired(&mut self, since_due: Duration, since_call: Duration) {
        self.since_due.saturating_record(since_due.as_micros() as u64);
        self.since_call.saturating_record(since_call.as_micros() as u64);
    }

    pub(super) fn pinged(&mut self, took: Duration) {
        self.pings.saturating_record(took.as_micros() as u64);
    }

    pub(super) fn failed(&mut self, error: &str) {
        *self.errors.entry(error.to_owned()).or_default() += 1;
    }

    pub(super) fn progress(&self) -> String {
        let (count, errors) = (self.since_due.len(), self.errors.values().sum::<u64>());
        format!(
            "{count} acquires, {errors} errors, p50 {}",
            ms(self.since_due.value_at_quantile(0.5))
        )
    }

    /// Divides the median into the round trip, the commit, and the wait in this process.
    fn parts(&self) -> [u64; 3] {
        let whole = self.since_due.value_at_quantile(0.5);
        let answered = self.since_call.value_at_quantile(0.5).min(whole);
        let round_trip = self.pings.value_at_quantile(0.5).min(answered);
        [round_trip, answered - round_trip, whole - answered]
    }

    pub(super) fn print(&self, prefix: &str, rate: u32, json: bool) -> Result<(), CliError> {
        let count = self.since_due.len();
        let [p50, p99, max] = [0.5, 0.99, 1.0].map(|it| self.since_due.value_at_quantile(it));
        let is_complete = count > 0 && self.errors.is_empty();
        let (p50_met, p99_met) =
            (is_complete && p50 < P50_TARGET_US, is_complete && p99 < P99_TARGET_US);
        let parts @ [round_trip, commit, client] = self.parts();
        if json {
            let object = json!({
                "prefix": prefix, "rate": rate, "acquires": count, "errors": self.errors,
                "p50_us": p50, "p99_us": p99, "max_us": max,
                "round_trip_us": round_trip, "commit_us": commit, "client_us": client,
                "p50_met": p50_met, "p99_met": p99_met,
            });
            return say(&object.to_string());
        }
        say(&format!("{count} acquires below {prefix} at {rate} operations per second"))?;
        for (error, count) in &self.errors {
            say_styled(Style::Red, &format!("{count} failed: {error}"))?;
        }
        if count == 0 {
            return Ok(());
        }
        let judge = |name: &str, time: u64, target_us: u64, is_met: bool| {
            let (style, verdict) =
                if is_met { (Style::Green, "met") } else { (Style::Yellow, "missed") };
            say_styled(
                style,
                &format!(
                    "{name:<12}{:>11}  target of {} ms {verdict}",
                    ms(time),
                    target_us / 1_000
                ),
            )
        };
        judge("p50", p50, P50_TARGET_US, p50_met)?;
        for (name, part) in ["round trip", "commit", "client"].into_iter().zip(parts) {
            say(&format!(
                "  {name:<10}{:>11}  {:.0} %",
                ms(part),
                100.0 * part as f64 / p50 as f64
            ))?;
        }
        judge("p99", p99, P99_TARGET_US, p99_met)?;
        say(&format!("{:<12}{:>11}", "worst", ms(max)))
    }
}
