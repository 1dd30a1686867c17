//! The figures of one run, and the differences that count as worse.

use std::fmt;
use std::ops::Range;
use std::time::Duration;

use leasehold_workload::Report;
use serde::Serialize;

use crate::figures::{answers, ms};
use crate::page::number;
use crate::run::{Role, Run};

/// A program has recovered while it gets this share of its rate before the event.
const RECOVERED_SHARE: f64 = 0.5;
const SLICE: Duration = Duration::from_millis(50);
/// Rates are averaged over this many slices, because a slow link delivers answers in waves.
const SLICES_PER_PERIOD: u64 = 2;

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

    pub(super) fn of(run: &Run) -> Self {
        let [light, crowd] =
            [Role::User, Role::Busy].map(|role| run.report(role).expect("it runs"));
        let (whole_ns, seconds) =
            (run.whole_ns(), (run.after_ns.end - run.steady_ns.start) as f64 / 1e9);
        let recovery = |report| time_to_recover(report, &run.steady_ns, &run.after_ns);
        // A large close lasts as long as its one call.
        let closer = run
            .report(Role::Visitor)
            .filter(|_| run.case.crowd(Role::Visitor).is_some_and(|it| it.clients == 1));
        let close_ms = closer.map_or(0.0, |report| run.due_in(report, &run.after_ns).max_us / 1e3);
        let (summary, failed) =
            (run.due_in(light, &whole_ns), run.reports.iter().flat_map(|(_, it)| &it.failed));
        Self {
            rate: (answers(light, &whole_ns) + answers(crowd, &whole_ns)) / seconds,
            p50_ms: summary.p50_us / 1e3,
            p99_ms: summary.p99_us / 1e3,
            recovery_ms: ms(recovery(light).max(recovery(crowd))).max(close_ms),
            errors: failed.filter(|(at_ns, _)| whole_ns.contains(at_ns)).count() as f64,
            // The start of hundreds of clients at once is not what is measured.
            lost: (light.lost + crowd.lost) as f64,
            admin_ms: ms(run.administrator.expect("it is measured")),
        }
    }
}

/// Adds up the slow periods. The end of the last one would depend on a single hiccup.
fn time_to_recover(report: &Report, before_ns: &Range<u64>, after_ns: &Range<u64>) -> Duration {
    let rate = |period_ns: &Range<u64>| {
        answers(report, period_ns) / (period_ns.end - period_ns.start) as f64
    };
    let (slice_ns, enough) = (SLICE.as_nanos() as u64, RECOVERED_SHARE * rate(before_ns));
    let period_ns = SLICES_PER_PERIOD * slice_ns;
    let starts_ns = (after_ns.start..=after_ns.end - period_ns).step_by(slice_ns as usize);
    SLICE
        * starts_ns.filter(|start_ns| rate(&(*start_ns..start_ns + period_ns)) < enough).count()
            as u32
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
    use leasehold_workload::Sample;

    use super::*;

    #[test]
    fn the_time_to_recover_is_that_of_the_slow_periods_after_the_event() {
        let cases: [(&str, &[usize], u32); 5] = [
            ("steady", &[9, 9, 9, 9, 9, 9, 9, 9], 0),
            ("in waves", &[18, 0, 18, 0, 18, 0, 18, 0], 0),
            ("an outage", &[9, 9, 0, 0, 0, 20, 9, 9], 2),
            ("below half of the rate for good", &[9, 9, 4, 4, 4, 4, 4, 4], 5),
            ("nothing since the event", &[9, 9], 5),
        ];
        for (name, served, slices) in cases {
            let at = |slice| slice * SLICE.as_nanos() as u64;
            let in_slice = |(slice, count): (u64, &usize)| {
                vec![Sample { task: 0, due_ns: 0, done_ns: at(slice) }; *count]
            };
            let report = Report {
                answered: (0..).zip(served).flat_map(in_slice).collect(),
                ..Report::default()
            };
            assert_eq!(
                time_to_recover(&report, &(0..at(2)), &(at(2)..at(8))),
                slices * SLICE,
                "{name}"
            );
        }
    }
}
