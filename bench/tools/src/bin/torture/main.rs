//! `torture` runs real clusters, first of three and then of five nodes, under load from the Rust
//! library, the command line and clients that speak the bare protocol. Meanwhile nodes are killed,
//! stopped and frozen, hosts vanish, links are cut, members are replaced, backups are made,
//! leaders are moved and nodes fall sick. All checkers judge what the clients observed.
//!
//! Exits with 1 if a guarantee was violated, and with 2 if the run proves nothing: some kind of
//! fault or effect did not occur, or the network could not be created.

use std::process::ExitCode;
use std::time::Duration;

use clap::Parser;
use leasehold_check::Verdict;
use leasehold_harness::random;
use leasehold_harness::sickness::Sickness;

mod commands;
mod harm;
mod operator;
mod run;

#[derive(Parser)]
#[command(about = "Runs real Leasehold clusters under faults. Needs root and ip")]
struct Cli {
    /// Total duration, such as 90s or 15m. The run takes longer if not every fault has occurred by then.
    #[arg(long, default_value = "15m", value_parser = time)]
    time: Duration,
    /// Repeats the faults of an earlier run, but not their exact timing.
    #[arg(long)]
    seed: Option<u64>,
    /// Use the timers of fast failover, and add clients with a TTL of 250 ms.
    #[arg(long)]
    fast_failover: bool,
}

fn time(text: &str) -> Result<Duration, String> {
    let (number, unit) = text.split_at(text.len().saturating_sub(1));
    let seconds = match unit {
        "s" => 1,
        "m" => 60,
        "h" => 3_600,
        _ => return Err("needs a unit: 90s, 15m or 1h".to_owned()),
    };
    let number: u32 = number.parse().map_err(|_| "is not a whole number and a unit".to_owned())?;
    Ok(Duration::from_secs(u64::from(number) * seconds))
}

fn main() -> ExitCode {
    let cli = Cli::parse();
    let seed = cli.seed.unwrap_or_else(|| u64::from(u32::from_le_bytes(random::bytes())));
    println!("seed {seed}");
    let mut sicknesses = Sickness::ALL.to_vec();
    sicknesses.retain(|sickness| {
        let skip = |error: &_| println!("skipped: {}: {error}", sickness.name());
        sickness.probe().inspect_err(skip).is_ok()
    });
    let mut worst = Verdict::Ok;
    for nodes in [3, 5] {
        match run::run(nodes, cli.time / 2, seed, &sicknesses, cli.fast_failover) {
            Ok(verdict) => worst = worst.max(verdict),
            Err(error) => {
                println!("{nodes} nodes: the run could not be completed: {error}");
                worst = worst.max(Verdict::Invalid);
            }
        }
    }
    println!("seed {seed}: {worst:?}");
    match worst {
        Verdict::Ok => ExitCode::SUCCESS,
        Verdict::Violation => ExitCode::from(1),
        Verdict::Invalid => ExitCode::from(2),
    }
}
