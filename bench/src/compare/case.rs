//! The loads that are run on every system.

use std::io;

use serde::{Deserialize, Serialize};

use crate::load::tasks::Keys;
use crate::load::{Mode, Outcome, Plan};

/// The sweep looks for the highest rate at which an acquire's 99th percentile is below this.
const P99_MAX_US: f64 = 20_000.0;
/// The share of the offered rate that must be served. Answers at the run's ends may miss it.
const SERVED_MIN: f64 = 0.97;
/// The ratio of neighbouring rates in the sweep.
const STEP: f64 = 1.25;
/// The most steps that the sweep takes from its first rate.
const STEPS_MAX: usize = 8;

/// A load.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "snake_case")]
pub enum Case {
    /// One cycle in progress.
    #[value(name = "1")]
    Alone,
    /// One cycle every 50 ms, as for an election or a job. Caches and the disk are idle in between.
    Rare,
    /// An open loop on 8 connections, at 2,000 operations per second.
    #[value(name = "2000")]
    Moderate,
    /// An open loop on 8 connections, at 10,000 operations per second.
    #[value(name = "10000")]
    Steady,
    /// 256 cycles on 8 connections.
    #[value(name = "256-on-8")]
    FewConnections,
    /// 256 cycles, each on its own connection.
    #[value(name = "256-on-256")]
    ManyConnections,
    /// 64 owners on 8 connections compete for one key.
    OneKey,
    /// An open loop on 8 connections, at the highest rate with p99 under 20 ms.
    Sweep,
}

impl Case {
    /// The loads of a comparison that names none.
    pub(super) const USUAL: [Self; 5] =
        [Self::Alone, Self::Rare, Self::FewConnections, Self::ManyConnections, Self::OneKey];

    /// Returns the name for tables.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Alone => "1 in flight",
            Self::Rare => "one acquire in 50 ms",
            Self::Moderate => "2,000 operations/s offered",
            Self::Steady => "10,000 operations/s offered",
            Self::FewConnections => "256 on 8 connections",
            Self::ManyConnections => "256 on 256 connections",
            Self::OneKey => "64 clients, one lock",
            Self::Sweep => "highest rate with p99 under 20 ms",
        }
    }

    /// Returns the plan of its closed loop.
    pub const fn plan(self, run_ms: u64) -> Plan {
        let (connections, in_flight) = match self {
            Self::Alone | Self::Rare => (1, 1),
            Self::Moderate | Self::Steady | Self::FewConnections | Self::Sweep => (8, 32),
            Self::ManyConnections => (256, 1),
            Self::OneKey => (8, 8),
        };
        Plan {
            mode: Mode::Closed { in_flight },
            connections,
            // Few, because some systems keep a record of every key that was ever locked.
            keys: 4 * in_flight,
            ttl_ms: 60_000,
            value_len: 0,
            warm_up_ms: 500,
            run_ms,
        }
    }

    pub(crate) fn run(
        self,
        load: impl Fn(Keys, Plan) -> io::Result<Outcome>,
        run_ms: u64,
    ) -> io::Result<Outcome> {
        let plan = self.plan(if self == Self::Rare { run_ms * 2 } else { run_ms });
        let offer =
            |ops_per_s| load(Keys::Distinct, Plan { mode: Mode::Open { ops_per_s }, ..plan });
        match self {
            Self::Rare => offer(40.0),
            Self::Moderate => offer(2_000.0),
            Self::Steady => offer(10_000.0),
            Self::OneKey => load(Keys::One, plan),
            Self::Sweep => {
                let closed = load(Keys::Distinct, self.plan(run_ms / 4))?;
                sweep((closed.ops_per_s / STEP).max(100.0), offer, is_sustained)
            }
            Self::Alone | Self::FewConnections | Self::ManyConnections => {
                load(Keys::Distinct, plan)
            }
        }
    }

    /// Returns whether systems are compared by their p50, and not by their rate.
    pub(crate) const fn compares_latency(self) -> bool {
        matches!(self, Self::Alone | Self::Rare | Self::Moderate | Self::Steady)
    }

    /// Returns operations per second, or hand-overs of one key. A sweep that found no rate has 0.
    pub(crate) fn per_second(self, outcome: &Outcome) -> f64 {
        match self {
            Self::OneKey => outcome.acquire.count as f64 * 1e3 / outcome.plan.run_ms as f64,
            Self::Sweep if !is_sustained(outcome) => 0.0,
            _ => outcome.ops_per_s,
        }
    }
}

/// Returns false if an open loop fell behind. Its latencies then depend on the length of the run.
pub(crate) fn is_served(outcome: &Outcome) -> bool {
    let Mode::Open { ops_per_s: offered } = outcome.plan.mode else { return true };
    outcome.ops_per_s >= SERVED_MIN * offered
}

fn is_sustained(outcome: &Outcome) -> bool {
    outcome.acquire.p99_us < P99_MAX_US && is_served(outcome) && outcome.errors.is_empty()
}

/// Raises the rate while it passes, or lowers it until it does. Returns the outcome of the highest
/// rate that passed, or else of the lowest. Unlike in a bisection, one stall on the way down costs only
/// one step.
fn sweep<T>(
    mut rate: f64,
    offer: impl Fn(f64) -> io::Result<T>,
    passes: impl Fn(&T) -> bool,
) -> io::Result<T> {
    let mut outcome = offer(rate)?;
    let rises = passes(&outcome);
    for _ in 0..STEPS_MAX {
        rate = if rises { rate * STEP } else { rate / STEP };
        let next = offer(rate)?;
        match (rises, passes(&next)) {
            (true, false) => break,
            (false, true) => return Ok(next),
            _ => outcome = next,
        }
    }
    Ok(outcome)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_sweep_ends_at_the_highest_step_that_passes() {
        let found =
            |limit: f64| sweep(1_000.0, Ok, |rate| *rate <= limit).expect("no error") as u64;
        assert_eq!([1_600.0, 1_000.0, 700.0].map(found), [1_562, 1_000, 640]);
        assert_eq!(found(0.0), 167, "the lowest step");
    }
}
