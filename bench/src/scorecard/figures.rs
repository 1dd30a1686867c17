//! The figures of one run, and the differences that count as worse.

use std::ops::Range;
use std::time::Duration;

use leasehold_workload::{Report, Step};

use crate::figures::{answers, ms};
use crate::run::{Role, Run};

/// A program has recovered while it gets this share of its rate before the event.
const RECOVERED_SHARE: f64 = 0.5;
const SLICE: Duration = Duration::from_millis(50);
/// Rates are averaged over this many slices, because a slow link delivers answers in waves.
const SLICES_PER_PERIOD: u64 = 2;

/// The values of `FIGURES` in one run.
pub(super) type Values = [f64; FIGURES.len()];

#[derive(Debug)]
pub(super) struct Figure {
    pub(super) name: &'static str,
    pub(super) of: fn(&Run) -> f64,
    /// The factor by which two runs of one version usually differ at most.
    pub(super) tolerance: f64,
    /// The difference that never matters, whatever the factor.
    slack: f64,
}

const fn figure(name: &'static str, tolerance: f64, slack: f64, of: fn(&Run) -> f64) -> Figure {
    Figure { name, of, tolerance, slack }
}

/// Only for the first is a higher value better.
pub(super) const FIGURES: [Figure; 7] = [
    figure("locks/s", 1.2, 0.0, |run| {
        let locks: f64 = both(run).iter().map(|report| answers(report, &run.whole_ns())).sum();
        locks * 1e9 / (run.after_ns.end - run.steady_ns.start) as f64
    }),
    figure("p50, ms", 1.5, 1.0, |run| run.due_in(both(run)[0], &run.whole_ns()).p50_us / 1e3),
    figure("p99, ms", 2.0, 10.0, |run| run.due_in(both(run)[0], &run.whole_ns()).p99_us / 1e3),
    figure("recovery, ms", 1.5, 300.0, recovery_ms),
    figure("errors", 2.0, 0.0, |run| {
        let failed = run.reports.iter().flat_map(|(_, report)| &report.failed);
        failed.filter(|(at_ns, _)| run.whole_ns().contains(at_ns)).count() as f64
    }),
    // The start of hundreds of clients at once is not what is measured.
    figure("lost locks", 2.0, 0.0, |run| both(run).iter().map(|report| report.lost as f64).sum()),
    figure("administrator, ms", 2.0, 300.0, |run| ms(run.administrator.expect("it is measured"))),
];

/// Returns the values of a version that could not run the scenario.
pub(super) fn failed() -> Values {
    std::array::from_fn(|index| if index == 0 { 0.0 } else { f64::INFINITY })
}

/// Returns whether one of the figures is worse in `new` by more than the factor.
pub(super) fn is_worse(index: usize, new: &Values, old: &Values, factor: f64) -> bool {
    let (new, old) = (new[index], old[index]);
    if index == 0 { new < old / factor } else { (new - FIGURES[index].slack) / factor > old }
}

/// Returns the reports of the light user and of the crowd.
fn both(run: &Run) -> [&Report; 2] {
    [Role::User, Role::Busy].map(|role| run.report(role).expect("it runs"))
}

fn recovery_ms(run: &Run) -> f64 {
    let times = both(run).map(|report| ms(time_to_recover(report, &run.steady_ns, &run.after_ns)));
    // A large close lasts as long as its one call.
    let is_close = run.case.crowd(Role::Visitor).is_some_and(|it| it.step == Step::Close);
    let close = run.report(Role::Visitor).filter(|_| is_close);
    let close_ms = close.map_or(0.0, |report| run.due_in(report, &run.after_ns).max_us / 1e3);
    times.into_iter().fold(close_ms, f64::max)
}

/// Adds up the slow periods. The end of the last one would depend on a single hiccup.
fn time_to_recover(report: &Report, before_ns: &Range<u64>, after_ns: &Range<u64>) -> Duration {
    let rate = |period_ns: &Range<u64>| {
        answers(report, period_ns) / (period_ns.end - period_ns.start) as f64
    };
    let (slice_ns, enough) = (SLICE.as_nanos() as u64, RECOVERED_SHARE * rate(before_ns));
    let period_ns = SLICES_PER_PERIOD * slice_ns;
    let starts_ns = (after_ns.start..=after_ns.end - period_ns).step_by(slice_ns as usize);
    let is_slow = |start_ns: &u64| rate(&(*start_ns..start_ns + period_ns)) < enough;
    SLICE * starts_ns.filter(is_slow).count() as u32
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
