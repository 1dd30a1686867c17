//! Alternating rounds of a measurement of holders, each on a new cluster.

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use clap::value_parser;
use leasehold_harness::cluster::Spec;
use leasehold_harness::process;
use serde::Serialize;

use crate::compare::{Running, System};
use crate::page::Spread;

/// The systems to measure, and how often.
#[derive(Clone, Debug, clap::Args)]
pub struct Rounds {
    /// The systems to measure: Leasehold's `library`, `epoll` or `polling`, and `etcd`. `neighbours` also takes `encrypted`.
    #[arg(long, value_enum, value_delimiter = ',', default_value = "library,etcd")]
    pub systems: Vec<System>,
    /// Add a row like `library` for another build of the nodes: the `leaseholdd` in this directory.
    #[arg(long, value_name = "DIR")]
    pub baseline: Option<PathBuf>,
    /// Number of rounds; each measures all systems.
    #[arg(long = "rounds", default_value_t = 3, value_parser = value_parser!(u16).range(1..))]
    count: u16,
}

/// The outcomes of one system's rounds.
#[derive(Clone, Debug, Serialize)]
pub struct Series<T> {
    /// The system.
    pub system: System,
    /// One for each round.
    pub outcomes: Vec<T>,
}

impl<T> Series<T> {
    pub(crate) fn spread(&self, figure: impl Fn(&T) -> f64) -> Spread {
        Spread::of(self.outcomes.iter().map(figure))
    }

    /// Returns the sum of a count over all rounds.
    pub fn total(&self, count: impl Fn(&T) -> u64) -> u64 {
        self.outcomes.iter().map(count).sum()
    }
}

impl Rounds {
    /// Measures each system. Leasehold has fast failover if `ttl` needs that.
    pub(crate) fn run<T: std::fmt::Debug>(
        &self,
        ttl: Duration,
        measure: impl Fn(System, &dyn Running) -> io::Result<T>,
    ) -> io::Result<Vec<Series<T>>> {
        process::raise_open_files()?;
        let is_short = ttl < Duration::from_secs(1);
        let spec = if is_short { Spec::with_fast_failover() } else { Spec::with_default_timings() };
        let mut all: Vec<_> =
            self.systems.iter().map(|&system| Series { system, outcomes: Vec::new() }).collect();
        for round in 0..self.count {
            for index in (0..all.len()).cycle().skip(round.into()).take(all.len()) {
                let Series { system, outcomes } = &mut all[index];
                eprintln!("round {} of {}: {}", round + 1, self.count, system.name());
                let running = system.start(spec.clone(), self.baseline.as_deref(), None)?;
                let outcome = measure(*system, &*running)?;
                eprintln!("    {outcome:.1?}");
                outcomes.push(outcome);
            }
        }
        Ok(all)
    }
}
