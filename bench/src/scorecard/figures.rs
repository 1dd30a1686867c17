//! The figures of one run, and the differences that count as worse.

use std::fmt;
use std::ops::Range;
use std::time::Duration;

use leasehold_workload::{Report, SLICE};
use serde::Serialize;

use crate::page::number;
use crate::stats::Latencies;

/// A program has recovered while it gets this share of its rate before the event.
const RECOVERED_SHARE: f64 = 0.5;
/// Rates are averaged over this many slices, because a slow link delivers answers in waves.
const SLICES_PER_PERIOD: usize = 2;

/// What one run has measured.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub(super) struct Figures {
    /// The locks that the crowd and the light user took and released in a second.
    pub(super) rate: f64,
    /// Of the light user's calls.
    pub(super) p50_ms: f64,
    pub(super) p99_ms: f64,
    /// For how long after the event the crowd or the light user had not recovered.
    pub(super) recovery_ms: f64,
    pub(super) errors: f64,
    /// The locks that living holders have lost.
    pub(super) lost: f64,
    /// How long a new client of an administrator needs for its first answer, at the end of the run.
    pub(super) admin_ms: f64,
}

impl Figures {
    /// Of a version that could not run the scenario.
    pub(super) const FAILED: Self = Self {
        rate: 0.0,
        p50_ms: f64::INFINITY,
        p99_ms: f64::INFINITY,
        recovery_ms: f64::INFINITY,
        errors: f64::INFINITY,
        lost: f64::INFINITY,
        admin_ms: f64::INFINITY,
    };

    /// `after` is the time from the event to the end of the run, counted from its start.
    pub(super) fn of(
        light: &Report,
        crowd: &Report,
        after: &Range<Duration>,
        admin: Duration,
    ) -> Self {
        let mut latencies = Latencies::default();
        light.latencies.iter().for_each(|latency| latencies.record(latency.as_nanos() as u64));
        let summary = latencies.summary();
        let served: u64 = light.served.iter().chain(&crowd.served).sum();
        let recovery =
            time_to_recover(&light.served, after).max(time_to_recover(&crowd.served, after));
        Self {
            rate: served as f64 / after.end.as_secs_f64(),
            p50_ms: summary.p50_us / 1e3,
            p99_ms: summary.p99_us / 1e3,
            recovery_ms: recovery.as_millis() as f64,
            errors: (light.errors + crowd.errors) as f64,
            lost: (light.lost + crowd.lost) as f64,
            admin_ms: admin.as_secs_f64() * 1e3,
        }
    }

    /// Adds the report of a program that belongs to the event. The event lasts as long as its timed call.
    pub(super) fn add_visitor(&mut self, visitor: &Report) {
        self.errors += visitor.errors as f64;
        let longest_call = visitor.latencies.iter().max().copied().unwrap_or_default();
        self.recovery_ms = self.recovery_ms.max(longest_call.as_millis() as f64);
    }
}

/// Adds up the slow periods. The end of the last one would depend on a single hiccup.
fn time_to_recover(served: &[u64], after: &Range<Duration>) -> Duration {
    let slice_at = |time: Duration| time.div_duration_f64(SLICE) as usize;
    let mean = |slices: Range<usize>| {
        let sum: u64 = served.iter().take(slices.end).skip(slices.start).sum();
        sum as f64 / slices.len() as f64
    };
    let (event, end) = (slice_at(after.start), slice_at(after.end));
    let enough = RECOVERED_SHARE * mean(0..event);
    let is_slow = |first: &usize| mean(*first..first + SLICES_PER_PERIOD) < enough;
    SLICE * (event..=end - SLICES_PER_PERIOD).filter(is_slow).count() as u32
}

impl fmt::Display for Figures {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let cell = |figure: Figure| format!("{} {:>6}", figure.name(), number(figure.of(self)));
        f.write_str(&Figure::ALL.map(cell).join(" | "))
    }
}

/// Names one of the `Figures`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Figure {
    Rate,
    P50,
    P99,
    Recovery,
    Errors,
    Lost,
    Admin,
}

impl Figure {
    pub(super) const ALL: [Self; 7] =
        [Self::Rate, Self::P50, Self::P99, Self::Recovery, Self::Errors, Self::Lost, Self::Admin];

    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Rate => "locks/s",
            Self::P50 => "p50, ms",
            Self::P99 => "p99, ms",
            Self::Recovery => "recovery, ms",
            Self::Errors => "errors",
            Self::Lost => "lost locks",
            Self::Admin => "administrator, ms",
        }
    }

    pub(super) const fn of(self, figures: &Figures) -> f64 {
        match self {
            Self::Rate => figures.rate,
            Self::P50 => figures.p50_ms,
            Self::P99 => figures.p99_ms,
            Self::Recovery => figures.recovery_ms,
            Self::Errors => figures.errors,
            Self::Lost => figures.lost,
            Self::Admin => figures.admin_ms,
        }
    }

    /// Returns the factor by which two runs of one version usually differ at most.
    pub(super) const fn tolerance(self) -> f64 {
        match self {
            Self::Rate => 1.2,
            Self::P50 | Self::Recovery => 1.5,
            Self::P99 | Self::Errors | Self::Lost | Self::Admin => 2.0,
        }
    }

    /// Returns the difference that never matters, whatever the factor.
    const fn slack(self) -> f64 {
        match self {
            Self::Rate | Self::Errors | Self::Lost => 0.0,
            Self::P50 => 1.0,
            Self::P99 => 10.0,
            Self::Recovery | Self::Admin => 300.0,
        }
    }

    /// Returns whether this figure is worse in `new` by more than the factor.
    pub(super) fn is_worse(self, new: &Figures, old: &Figures, factor: f64) -> bool {
        let (new, old) = (self.of(new), self.of(old));
        if self == Self::Rate { new < old / factor } else { (new - self.slack()) / factor > old }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_time_to_recover_is_that_of_the_slow_periods_after_the_event() {
        let cases: [(&str, &[u64], u32); 5] = [
            ("steady", &[9, 9, 9, 9, 9, 9, 9, 9], 0),
            ("in waves", &[18, 0, 18, 0, 18, 0, 18, 0], 0),
            ("an outage", &[9, 9, 0, 0, 0, 20, 9, 9], 2),
            ("below half of the rate for good", &[9, 9, 4, 4, 4, 4, 4, 4], 5),
            ("nothing since the event", &[9, 9], 5),
        ];
        for (name, served, slices) in cases {
            assert_eq!(time_to_recover(served, &(2 * SLICE..8 * SLICE)), slices * SLICE, "{name}");
        }
    }
}
