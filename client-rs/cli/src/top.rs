//! `top [PREFIX]`: the keys with the longest queues and the most grants, or the busiest clients, live on a terminal.

mod clients;
mod rates;

use std::process::ExitCode;
use std::time::Duration;

use leasehold::Client;
use leasehold::keys::KeyState;
use tokio::time::{Instant, sleep};

use super::exit::CliError;
use super::get::age;
use super::listing::{JsonArray, Scope, summary};
use super::ls::table;
use super::options::{Options, time};
use super::output::{Screen, Table};
use super::say;

/// Number of keys per request.
const PAGE_LEN: usize = 1000;

#[derive(clap::ValueEnum, Clone, Copy, Debug, PartialEq, Eq)]
enum Ranking {
    Waiters,
    Rate,
    Client,
}

#[derive(clap::Args, Debug)]
pub(super) struct Args {
    /// Show only keys with this prefix
    #[arg(default_value = "")]
    prefix: String,
    /// Show only one ranking: keys by waiters (the default with `--json`), keys by grants per second, or
    /// clients by requests per second
    #[arg(long, value_name = "RANKING")]
    by: Option<Ranking>,
    /// Maximum number of keys or clients to show
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u32).range(1..))]
    limit: u32,
    /// Time between updates
    #[arg(long, value_name = "TIME", default_value = "2s", value_parser = time)]
    every: Duration,
    /// Print one update and exit, which is the default without a terminal
    #[arg(long)]
    once: bool,
}

pub(super) async fn run(options: &Options, args: Args) -> Result<ExitCode, CliError> {
    let is_by_client = args.by == Some(Ranking::Client);
    if is_by_client && !args.prefix.is_empty() {
        let why = "--by client counts the requests for all keys, so it takes no prefix";
        return Err(CliError::Usage(why.to_owned()));
    }
    let client = options.connect().await?;
    if options.json && is_by_client {
        say(&clients::json(&clients::busiest(&client, args.limit as usize).await?).to_string())?;
        return Ok(ExitCode::SUCCESS);
    }
    let scope = Scope::of(&client, &args.prefix).await;
    if options.json && args.by == Some(Ranking::Rate) {
        say(&rates::json(&rates::busiest(&client, &scope, &args).await?).to_string())?;
        return Ok(ExitCode::SUCCESS);
    }
    if options.json {
        let mut array = JsonArray::default();
        array.print(&look(&client, &scope, &args, true).await?.longest)?;
        array.end()?;
        return Ok(ExitCode::SUCCESS);
    }
    let (mut summary, mut tables) = update(&client, &scope, &args).await?;
    let Some(screen) = Screen::new().filter(|_| !args.once) else {
        say(&summary)?;
        for (index, table) in tables.iter().enumerate() {
            if index > 0 {
                say("")?;
            }
            table.print()?;
        }
        return Ok(ExitCode::SUCCESS);
    };
    let mut began = Instant::now();
    loop {
        screen.show(&summary, &tables)?;
        // However long an update takes, the nodes get a rest.
        sleep(args.every.saturating_sub(began.elapsed()).max(args.every / 2)).await;
        began = Instant::now();
        match update(&client, &Scope::of(&client, &args.prefix).await, &args).await {
            Ok(now) => (summary, tables) = now,
            // What was seen last stays.
            Err(error) => summary = error.to_string(),
        }
    }
}

/// Returns the summary, and the rankings that are wanted and not empty.
async fn update(
    client: &Client,
    scope: &Scope,
    args: &Args,
) -> Result<(String, Vec<Table>), CliError> {
    if args.by == Some(Ranking::Client) {
        let load = clients::busiest(client, args.limit as usize).await?;
        return Ok((clients::summary(&load), vec![clients::table(&load)]));
    }
    let busiest = match args.by {
        Some(Ranking::Waiters) => Ok(Vec::new()),
        _ => rates::busiest(client, scope, args).await,
    };
    let Seen { mut summary, longest } = look(client, scope, args, false).await?;
    let mut tables = Vec::new();
    if args.by != Some(Ranking::Rate) && !longest.is_empty() {
        tables.push(table(&longest));
    }
    match busiest {
        Ok(busiest) => tables.extend((!busiest.is_empty()).then(|| rates::table(&busiest))),
        Err(error) => summary = format!("{summary}; rates unknown ({})", error.code().name()),
    }
    Ok((summary, tables))
}

/// What one look at all keys has found.
struct Seen {
    summary: String,
    /// The keys with the longest queues, the longest first.
    longest: Vec<KeyState>,
}

/// Reads the state of one node. That costs the leader nothing, and works without a majority.
async fn look(
    client: &Client,
    scope: &Scope,
    args: &Args,
    in_full: bool,
) -> Result<Seen, CliError> {
    let (mut held, mut waiting, mut staleness) = (0, 0, String::new());
    let mut longest = Vec::new();
    let mut after = String::new();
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
