//! `bench`: measures how long an acquire takes on the user's own cluster.

#![expect(clippy::disallowed_methods, reason = "it measures real time")]

mod load;
mod report;

use std::process::ExitCode;
use std::time::Duration;

use leasehold::Client;

use self::load::Load;
use super::exit::CliError;
use super::options::{self, Options};
use super::output::LiveLine;
use super::signals::{self, Signals};
use super::{beside, farewell};

const PROGRESS_EVERY: Duration = Duration::from_millis(500);

#[derive(clap::Args, Debug)]
#[command(
    after_help = "Each acquire is timed from when it was due. The exit code is 0 whether or not \
                        the targets are met."
)]
pub(super) struct Args {
    /// Prefix of the keys [default: bench/, below the first prefix that you may lock]
    prefix: Option<String>,
    /// Operations per second; an acquire and its release count as two
    #[arg(long, default_value_t = 100, value_name = "N")]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=100_000))]
    rate: u32,
    /// How long to measure
    #[arg(long, default_value = "10s", value_name = "TIME", value_parser = duration)]
    duration: Duration,
    /// The most locks at once [default: a twentieth of --rate]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=5_000))]
    locks_max: Option<u32>,
    /// How long the locks last if this process is killed
    #[arg(long, default_value = "5s", value_name = "TIME", value_parser = options::ttl)]
    ttl: Duration,
}

fn duration(text: &str) -> Result<Duration, String> {
    let time = options::time(text)?;
    let is_allowed = !time.is_zero() && time <= Duration::from_hours(24);
    is_allowed.then_some(time).ok_or_else(|| "it must be above 0, and at most 1d".to_owned())
}

pub(super) async fn run(options: &Options, args: Args) -> Result<ExitCode, CliError> {
    let client = options.connect().await?;
    let prefix = match &args.prefix {
        // `trading` means the keys below `trading/`. Any other separator stays as it is.
        Some(prefix) if prefix.ends_with(char::is_alphanumeric) => format!("{prefix}/"),
        Some(prefix) => prefix.clone(),
        None => default_prefix(&client).await?,
    };
    let mut signals = Signals::new()?;
    let load = Load::new(&client, &prefix, &args, options.timeout())?;
    let ended = tokio::select! {
        ended = beside(load.run(), show_progress(&load, args.duration)) => ended.map(|()| None),
        signal = signals.next() => Ok(Some(signal)),
    };
    let report = load.report();
    farewell(client).await;
    let signal = ended?;
    // Output may block, and a further signal must still end the program.
    let (json, rate) = (options.json, args.rate);
    tokio::select! {
        printed = tokio::task::spawn_blocking(move || report.print(&prefix, rate, json)) => {
            printed.expect("it does not panic")?;
        }
        signal = signals.next() => return Ok(signals::ended_by(signal)),
    }
    Ok(signal.map_or(ExitCode::SUCCESS, signals::ended_by))
}

async fn default_prefix(client: &Client) -> Result<String, CliError> {
    let patterns = client.who_am_i().await?.lock;
    let allowed = patterns.iter().find_map(|pattern| pattern.strip_suffix('*'));
    Ok(format!("{}bench/", allowed.unwrap_or_default()))
}

async fn show_progress(load: &Load, duration: Duration) {
    let Some(mut line) = LiveLine::new() else { return };
    let began = std::time::Instant::now();
    loop {
        let left_s = duration.saturating_sub(began.elapsed()).as_secs_f64().ceil();
        line.show(&format!("{left_s} s left: {}", load.progress()));
        tokio::time::sleep(PROGRESS_EVERY).await;
    }
}
