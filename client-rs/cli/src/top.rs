//! `top [PREFIX]`: the keys with the longest queues, again and again on a terminal.

use std::process::ExitCode;
use std::time::Duration;

use leasehold::Client;
use leasehold::keys::KeyState;

use super::exit::CliError;
use super::get::age;
use super::listing::{JsonArray, Scope, summary};
use super::ls::table;
use super::options::{Options, time};
use super::output::{Screen, Table};
use super::say;

/// Number of keys per request.
const PAGE_LEN: usize = 1000;

#[derive(clap::Args, Debug)]
pub(super) struct Args {
    /// Show only keys with this prefix
    #[arg(default_value = "")]
    prefix: String,
    /// Maximum number of keys to show
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u32).range(1..))]
    limit: u32,
    /// Time between updates
    #[arg(long, value_name = "TIME", default_value = "2s", value_parser = time)]
    every: Duration,
    /// Print one table and exit, which is the default without a terminal
    #[arg(long)]
    once: bool,
}

pub(super) async fn run(options: &Options, args: Args) -> Result<ExitCode, CliError> {
    let client = options.connect().await?;
    let mut seen = look(&client, &args, options.json).await?;
    if options.json {
        let mut array = JsonArray::default();
        array.print(&seen.longest)?;
        array.end()?;
        return Ok(ExitCode::SUCCESS);
    }
    let Some(screen) = Screen::new().filter(|_| !args.once) else {
        say(&seen.summary)?;
        seen.table().map_or(Ok(()), |table| table.print())?;
        return Ok(ExitCode::SUCCESS);
    };
    loop {
        screen.show(&seen.summary, seen.table().as_ref())?;
        tokio::time::sleep(args.every).await;
        match look(&client, &args, false).await {
            Ok(now) => seen = now,
            // What was seen last stays.
            Err(error) => seen.summary = error.to_string(),
        }
    }
}

/// What one look at all keys has found.
struct Seen {
    summary: String,
    /// The keys with the longest queues, the longest first.
    longest: Vec<KeyState>,
}

impl Seen {
    fn table(&self) -> Option<Table> {
        (!self.longest.is_empty()).then(|| table(&self.longest))
    }
}

/// Reads the state of one node. That costs the leader nothing, and works without a majority.
async fn look(client: &Client, args: &Args, in_full: bool) -> Result<Seen, CliError> {
    let (mut held, mut waiting, mut staleness) = (0, 0, String::new());
    let mut longest = Vec::new();
    let mut after = String::new();
    let scope = Scope::of(client, &args.prefix).await;
    loop {
        let (keys, more) = scope.page(client, &after, PAGE_LEN, true).await?;
        let Some(last) = keys.last() else { break };
        after.clone_from(&last.info.key);
        staleness = age(last);
        held += keys.iter().filter(|key| key.info.holders_total > 0).count();
        waiting += keys.iter().map(|key| key.info.waiters_total as usize).sum::<usize>();
        let contended = keys.into_iter().filter(|key| key.info.waiters_total > 0);
        longest.extend(contended.map(|key| if in_full { key } else { summary(key) }));
        longest.sort_by_key(|key| std::cmp::Reverse(key.info.waiters_total));
        longest.truncate(args.limit as usize);
        if !more {
            break;
        }
    }
    let summary = format!("held keys: {held}, waiting: {waiting}{staleness}");
    Ok(Seen { summary, longest })
}
