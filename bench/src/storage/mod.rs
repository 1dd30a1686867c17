//! Measures latency on each kind of storage, beside etcd and the limit probe, in alternating rounds.

#![expect(clippy::disallowed_methods, reason = "it measures real time")]

pub(crate) mod disks;
pub mod network_disk;

use std::fmt;
use std::io;
use std::path::PathBuf;
use std::time::Instant;

use clap::value_parser;
use leasehold_harness::cluster::Spec;
use serde::Serialize;

pub use self::disks::{Disks, Kind};
use crate::compare::{Case, System, is_served, least_disturbed};
use crate::load::Outcome;
use crate::page::{Spread, Table, number};
use crate::probe;

/// What to measure, and for how long.
#[derive(Clone, Debug, Serialize, clap::Args)]
pub struct Options {
    /// The kinds of storage. Syncs are counted only beside `memory`.
    #[arg(long, value_enum, value_delimiter = ',', default_value = "memory,1ms,2ms")]
    kinds: Vec<Kind>,
    /// The systems to compare.
    #[arg(long, value_delimiter = ',', default_value = "library,probe,etcd,etcd-lock", value_parser = system)]
    pub systems: Vec<System>,
    /// Add a row like `library` for another build of the nodes: the `leaseholdd` in this directory.
    #[arg(long, value_name = "DIR")]
    pub baseline: Option<PathBuf>,
    /// The loads to run on them, as for `compare`.
    #[arg(long, value_enum, value_delimiter = ',', default_value = "rare,2000,10000,one-key")]
    cases: Vec<Case>,
    /// Number of rounds; each measures all systems on all kinds.
    #[arg(long, default_value_t = 3, value_parser = value_parser!(u16).range(1..))]
    rounds: u16,
    /// Duration of each run, in seconds.
    #[arg(long, default_value_t = 2, value_parser = value_parser!(u64).range(1..))]
    seconds: u64,
    /// Run an open loop up to this many times, until the sleeper beside it is on time.
    #[arg(long, default_value_t = 1)]
    attempts: u8,
}

fn system(name: &str) -> Result<System, String> {
    match clap::ValueEnum::from_str(name, false)? {
        System::ZooKeeper | System::Redis | System::Grpc => {
            Err(format!("{name} cannot use these disks"))
        }
        system => Ok(system),
    }
}

/// etcd's lock service is slower than its transactions, so it runs only the case that needs its queue.
fn runs_on(system: System, case: Case) -> bool {
    system.can_run(case) && (system != System::EtcdLock || case == Case::OneKey)
}

/// One case of one system on one kind of storage, in one round.
#[derive(Clone, Debug, Serialize)]
pub struct Run {
    /// The storage.
    pub kind: Kind,
    /// The system.
    pub system: System,
    /// The load.
    pub case: Case,
    /// What was measured.
    pub outcome: Outcome,
    /// On an average network disk, including the warm-up.
    writes_per_s: Option<f64>,
}

/// The results of all rounds. They are displayed as Markdown.
#[derive(Clone, Debug, Serialize)]
pub struct Results {
    options: Options,
    /// All runs, in their order.
    pub runs: Vec<Run>,
    /// The p50 of a plain `fdatasync` in each round, in milliseconds.
    syncs_ms: Vec<(Kind, f64)>,
}

/// Runs the cases. `spec` is for Leasehold's clusters. Progress goes to standard error.
pub fn run(spec: &Spec, options: Options) -> io::Result<Results> {
    let Options { ref kinds, ref systems, ref cases, ref baseline, rounds, seconds, attempts } =
        options;
    let (mut runs, mut syncs_ms) = (Vec::new(), Vec::new());
    for (round, &kind) in (0..rounds).flat_map(|round| kinds.iter().map(move |kind| (round, kind)))
    {
        let sync = probe::plain_sync(&Disks::new(kind, 1)?.dir(0))?;
        syncs_ms.push((kind, sync.p50_us / 1e3));
        for &system in systems.iter().cycle().skip(round.into()).take(systems.len()) {
            eprintln!("round {} of {rounds}: {}, {}", round + 1, kind.name(), system.name());
            // etcd and the probe always have three nodes.
            let disks = Disks::new(kind, spec.nodes.max(3) as usize)?;
            let running = system.start(spec.clone(), baseline.as_deref(), Some(&disks))?;
            for &case in cases.iter().filter(|case| runs_on(system, **case)) {
                let (began, before) = (Instant::now(), disks.writes()?);
                let load = |keys, plan| least_disturbed(attempts, || running.run(keys, plan));
                let outcome = case.run(load, seconds * 1_000)?;
                let writes = disks.writes()?.zip(before).map(|(after, before)| after - before);
                let writes_per_s = writes.map(|count| count as f64 / began.elapsed().as_secs_f64());
                runs.push(Run { kind, system, case, outcome, writes_per_s });
            }
        }
    }
    Ok(Results { options, runs, syncs_ms })
}

impl Results {
    /// Returns the median of a figure, if the load was served in most rounds.
    fn median(
        &self,
        of: (Kind, System, Case),
        figure: impl Fn(&Run) -> Option<f64>,
    ) -> Option<f64> {
        let runs = self.runs.iter().filter(|run| (run.kind, run.system, run.case) == of);
        let served = runs.clone().filter(|run| is_served(&run.outcome)).count();
        let figures: Vec<f64> = runs.map(figure).collect::<Option<_>>()?;
        (2 * served > figures.len()).then(|| Spread::of(figures.into_iter()).median)
    }

    fn p50_ms(&self, of: (Kind, System, Case)) -> Option<f64> {
        self.median(of, |run| Some(run.outcome.acquire.p50_us / 1e3))
    }

    fn sync_ms(&self, kind: Kind) -> f64 {
        Spread::of(self.syncs_ms.iter().filter(|it| it.0 == kind).map(|it| it.1)).median
    }

    /// p50 and p99, or the rate of a closed loop.
    fn speed(&self, of @ (_, _, case): (Kind, System, Case)) -> Option<String> {
        if !case.compares_latency() {
            return self.median(of, |run| Some(case.per_second(&run.outcome))).map(number);
        }
        let p99_ms = self.median(of, |run| Some(run.outcome.acquire.p99_us / 1e3))?;
        Some(format!("{} / {}", number(self.p50_ms(of)?), number(p99_ms)))
    }

    /// How much longer an acquire takes than in memory, in units of a plain sync.
    fn syncs(&self, of @ (kind, system, case): (Kind, System, Case)) -> Option<f64> {
        let longer = self.p50_ms(of)? - self.p50_ms((Kind::Memory, system, case))?;
        Some(longer / self.sync_ms(kind))
    }

    fn row(&self, kind: Kind, system: System) -> Vec<String> {
        let cases = || self.options.cases.iter().map(move |case| (kind, system, *case));
        let writes = cases().filter_map(|of| self.median(of, |run| run.writes_per_s));
        let writes = writes.reduce(f64::max);
        // The syncs of a shared or idle local disk vary too much to count in.
        let counted = cases()
            .filter(|of| writes.is_some() && of.2.compares_latency() && runs_on(system, of.2));
        let syncs: Vec<_> =
            counted.map(|of| self.syncs(of).map_or("–".into(), |it| format!("{it:.1}"))).collect();
        let mut cells = vec![system.name().to_owned()];
        cells.extend(cases().map(|of| self.speed(of).unwrap_or_default()));
        cells.extend([syncs.join(", "), writes.map_or_default(number)]);
        cells
    }
}

impl fmt::Display for Results {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Options { kinds, systems, cases, .. } = &self.options;
        let unit = |case: &Case| if case.compares_latency() { "" } else { ", per second" };
        let cases: Vec<_> = cases.iter().map(|case| [case.name(), unit(case)].concat()).collect();
        let headings =
            ["storage", "p50 / p99 in ms"].into_iter().chain(cases.iter().map(String::as_str));
        let mut table = Table::new(headings.chain(["syncs per acquire", "most writes/s"]));
        for kind in kinds {
            for system in systems {
                table.row(kind.name(), self.row(*kind, *system));
            }
        }
        let sync = |kind: &Kind| format!("{} ms ({})", number(self.sync_ms(*kind)), kind.name());
        let syncs: Vec<_> = kinds.iter().filter(|kind| **kind != Kind::Memory).map(sync).collect();
        writeln!(f, "{table}")?;
        if !syncs.is_empty() {
            writeln!(f, "A plain `fdatasync` takes {}.\n", syncs.join(", "))?;
        }
        writeln!(f, "Versions: {}.", System::versions(systems))
    }
}
