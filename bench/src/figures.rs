//! The figures of a run, each as one function. NaN stands for one that was not measured.

use std::ops::Range;
use std::time::Duration;

use leasehold_workload::{Pace, Report, Step};

use crate::page::Spread;
use crate::run::{Meter, Role, Run};
use crate::stats::{Latencies, Summary};

/// The latency of a request that has failed, so that failing quickly does not look fast.
const FAILED_NS: u64 = 15_000_000_000;
/// The share of an open loop's turns that must have begun.
const SERVED_MIN: f64 = 0.97;

/// A column of a table.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Figure {
    pub(crate) heading: &'static str,
    pub(crate) of: fn(&Run) -> f64,
    pub(crate) over_rounds: Over,
    pub(crate) meters: &'static [Meter],
    /// The highest value that Leasehold may have.
    pub(crate) goal: Option<f64>,
}

/// What a table shows of the rounds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Over {
    Median,
    /// The median, with the lowest and the highest.
    Range,
    Sum,
    Lowest,
    Worst,
}

impl Figure {
    pub(crate) const fn new(heading: &'static str, over_rounds: Over, of: fn(&Run) -> f64) -> Self {
        Self { heading, of, over_rounds, meters: &[], goal: None }
    }

    pub(crate) const fn needs(self, meters: &'static [Meter]) -> Self {
        Self { meters, ..self }
    }

    pub(crate) const fn at_most(self, goal: f64) -> Self {
        Self { goal: Some(goal), ..self }
    }

    /// Returns the values of the rounds, unless most of them have none.
    pub(crate) fn spread(rounds: &[f64]) -> Option<Spread> {
        let known = || rounds.iter().copied().filter(|value| !value.is_nan());
        (2 * known().count() > rounds.len()).then(|| Spread::of(known()))
    }

    pub(crate) fn combined(&self, rounds: &[f64]) -> f64 {
        Self::spread(rounds).map_or(f64::NAN, |spread| match self.over_rounds {
            Over::Median | Over::Range => spread.median,
            Over::Sum => rounds.iter().filter(|value| !value.is_nan()).sum(),
            Over::Lowest => spread.min,
            Over::Worst => spread.max,
        })
    }
}

/// Hand-overs if all compete for one key, and otherwise operations.
pub(crate) const RATE: Figure = Figure::new("operations/s", Over::Range, |run| {
    let is_queue = matches!(run.case.crowds[0].1.step, Step::Queue(_));
    run.operations() / run.case.steady.as_secs_f64() / if is_queue { 2.0 } else { 1.0 }
});
pub(crate) const P50: Figure =
    Figure::new("p50, ms", Over::Range, |run| run.steady_ms(|it| it.p50_us));
pub(crate) const P99: Figure =
    Figure::new("p99, ms", Over::Range, |run| run.steady_ms(|it| it.p99_us));
pub(crate) const WORST: Figure =
    Figure::new("worst, ms", Over::Worst, |run| run.steady_ms(|it| it.max_us));
pub(crate) const LEADER: Figure = Figure::new("leader, µs", Over::Median, |run| run.cpu_us(0));
pub(crate) const FOLLOWER: Figure = Figure::new("follower, µs", Over::Median, |run| run.cpu_us(1));
pub(crate) const CLIENT: Figure = Figure::new("client, µs", Over::Median, |run| run.cpu_us(2));
pub(crate) const STEAL: Figure = Figure::new("steal, %", Over::Worst, |run| {
    run.steady.used.steal_ns as f64 / 1e7 / run.steady.seconds
});
pub(crate) const SLEEPER: Figure =
    Figure::new("sleeper's p99, ms", Over::Median, |run| known(run.sleeper_p99_us) / 1e3);
pub(crate) const STALL: Figure =
    Figure::new("host's longest stall, ms", Over::Worst, |run| ms(run.stall))
        .needs(&[Meter::Stalls]);
pub(crate) const ELECTIONS: Figure =
    Figure::new("elections", Over::Sum, |run| known(run.elections.map(|count| count as f64)))
        .needs(&[Meter::Elections]);
/// Those of a busy neighbour are its own affair.
pub(crate) const ERRORS: Figure = Figure::new("errors", Over::Sum, |run| {
    let counted = run.reports.iter().filter(|(role, _)| !run.case.is_neighbour(*role));
    let own = run.own.iter().flat_map(|outcome| outcome.errors.values());
    counted.map(|(_, report)| report.failed.len() as u64).chain(own.copied()).sum::<u64>() as f64
})
.at_most(0.0);
pub(crate) const LOST: Figure = Figure::new("lost locks", Over::Sum, |run| {
    run.reports.iter().map(|(_, it)| (it.lost + it.lost_at_start) as f64).sum()
})
.at_most(0.0);

pub(crate) fn known(figure: Option<f64>) -> f64 {
    figure.unwrap_or(f64::NAN)
}

pub(crate) fn ms(time: Duration) -> f64 {
    time.as_secs_f64() * 1e3
}

/// Returns how many answers came in a period.
pub(crate) fn answers(report: &Report, period_ns: &Range<u64>) -> f64 {
    let before = |ns| report.answered.partition_point(|sample| sample.done_ns < ns);
    (before(period_ns.end) - before(period_ns.start)) as f64
}

impl Run {
    pub(crate) fn report(&self, role: Role) -> Option<&Report> {
        self.reports.iter().find(|(own, _)| *own == role).map(|(_, report)| report)
    }

    pub(crate) fn first(&self) -> &Report {
        &self.reports[0].1
    }

    /// Returns the steady part and the time after the event.
    pub(crate) const fn whole_ns(&self) -> Range<u64> {
        self.steady_ns.start..self.after_ns.end
    }

    /// Summarises the turns that were due in a period. One without an answer counts with its age.
    pub(crate) fn due_in(&self, report: &Report, period_ns: &Range<u64>) -> Summary {
        let answered = report.answered.iter().map(|it| (it.due_ns, it.done_ns));
        let waiting = report.waiting_ns.iter().map(|due_ns| (*due_ns, self.after_ns.end));
        let failed = report.failed.iter().map(|(at_ns, _)| (*at_ns, at_ns + FAILED_NS));
        let turns =
            answered.chain(waiting).chain(failed).filter(|(due_ns, _)| period_ns.contains(due_ns));
        turns
            .map(|(due_ns, done_ns)| done_ns.saturating_sub(due_ns))
            .collect::<Latencies>()
            .summary()
    }

    /// Returns `None` if an open loop fell behind, because the latency of a growing backlog depends on the length of
    /// the run.
    fn steady_latency(&self) -> Option<Summary> {
        let pace = self.case.crowds[0].1.pace;
        let summary = match (&self.own, pace) {
            (Some(outcome), _) => outcome.acquire,
            (None, Pace::Open(_)) => self.due_in(self.first(), &self.steady_ns),
            // With one key for all, a wait can be longer than the run.
            (None, _) => {
                let done =
                    self.first().answered.iter().filter(|it| self.steady_ns.contains(&it.done_ns));
                done.map(|it| it.done_ns.saturating_sub(it.due_ns)).collect::<Latencies>().summary()
            }
        };
        let offered =
            if let Pace::Open(per_s) = pace { per_s * self.case.steady.as_secs_f64() } else { 1.0 };
        (summary.count as f64 >= (SERVED_MIN * offered).floor().max(1.0)).then_some(summary)
    }

    pub(crate) fn steady_ms(&self, us: fn(Summary) -> f64) -> f64 {
        known(self.steady_latency().map(us)) / 1e3
    }

    /// Returns the first crowd's operations in the steady part.
    pub(crate) fn operations(&self) -> f64 {
        let of_crowd =
            || answers(self.first(), &self.steady_ns) * self.case.crowds[0].1.step.operations();
        self.own.as_ref().map_or_else(of_crowd, |outcome| outcome.operations as f64)
    }

    fn cpu_us(&self, part: usize) -> f64 {
        self.steady.used.cpu_ns()[part] as f64 / 1e3 / self.operations()
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use leasehold_workload::{Crowd, Sample};

    use super::*;
    use crate::run::Case;

    const MS: u64 = 1_000_000;

    /// An open loop of 250 acquires a second, with an event after 2 s of 11. Each takes so many milliseconds.
    pub(crate) fn run_with(latency_ms: impl Fn(u64) -> Option<u64>) -> Run {
        let sample = |due_ms| {
            Some(Sample {
                task: 0,
                due_ns: due_ms * MS,
                done_ns: (due_ms + latency_ms(due_ms)?) * MS,
            })
        };
        let mut answered: Vec<_> = (0..11_000).step_by(4).filter_map(sample).collect();
        answered.sort_by_key(|sample| sample.done_ns);
        let crowds = vec![(Role::User, Crowd::of(1).open(500.0, Duration::MAX, Step::LOCK))];
        Run {
            case: Case { crowds, steady: Duration::from_secs(2), ..Case::default() },
            reports: vec![(Role::User, Report { answered, ..Report::default() })],
            steady_ns: 0..2_000 * MS,
            after_ns: 2_000 * MS..11_000 * MS,
            ..Run::default()
        }
    }

    #[test]
    fn an_open_loop_that_falls_behind_has_a_rate_but_no_latency() {
        let served = run_with(|_| Some(3));
        assert_eq!([RATE, P50].map(|figure| (figure.of)(&served).round() as u64), [500, 3]);
        let behind = run_with(|due_ms| (due_ms < 1_800).then_some(3));
        assert_eq!((RATE.of)(&behind).round() as u64, 450);
        assert!((P50.of)(&behind).is_nan());
    }

    #[test]
    fn unanswered_and_failed_requests_count_as_slow() {
        let mut run = run_with(|_| Some(3));
        run.reports[0].1.waiting_ns.push(1_000 * MS);
        assert_eq!(((WORST.of)(&run) / 1e3).round() as u64, 10);
        run.reports[0].1.failed.push((1_000 * MS, "refused".to_owned()));
        assert_eq!(
            [(WORST.of)(&run) / 1e3, (ERRORS.of)(&run)].map(|it| it.round() as u64),
            [15, 1]
        );
    }

    #[test]
    fn a_figure_needs_most_of_its_rounds() {
        assert_eq!(P50.combined(&[1.0, f64::NAN, 3.0]) as u64, 2);
        assert!(P50.combined(&[1.0, f64::NAN]).is_nan());
        assert_eq!([ERRORS, WORST].map(|figure| figure.combined(&[1.0, 5.0, 2.0]) as u64), [8, 5]);
    }
}
