//! `get KEY`.

use std::process::ExitCode;
use std::time::Duration;

use leasehold::ids::LeaseId;
use leasehold::keys::{KeyInfo, KeyState, WaiterDetails};
use leasehold::lock::Mode;
use leasehold::{Client, Error};

use super::exit::CliError;
use super::options::Options;
use super::output::Table;
use super::times::{brief, lasted};
use super::{json, say};

#[derive(clap::Args, Debug)]
pub(super) struct Args {
    /// The key
    key: String,
    /// Continue after the holder with this lease, for a key with more than 256 holders
    #[arg(long, value_name = "LEASE", default_value_t = 0)]
    holders_after: u64,
    /// Read the contacted node's own state, which may be stale, and show its maximum age
    #[arg(long)]
    stale: bool,
}

pub(super) async fn run(options: &Options, args: Args) -> Result<ExitCode, CliError> {
    let client = options.connect().await?;
    let read = client.get(args.key).holders_after(LeaseId(args.holders_after));
    let read = if args.stale { read.stale() } else { read }.await?;
    let details = details(&client, &read).await?;
    if options.json {
        say(&json::key_with(&read, &details).to_string())?;
    } else {
        show(&read, &details)?;
    }
    Ok(ExitCode::SUCCESS)
}

/// Reads more about a key's waiters, unless the read was stale and so must work without a leader.
pub(super) async fn details(
    client: &Client,
    read: &KeyState,
) -> Result<Vec<Option<WaiterDetails>>, Error> {
    if read.stale { Ok(Vec::new()) } else { client.waiter_details(&read.info).await }
}

/// Prints one key as text.
pub(super) fn show(read: &KeyState, details: &[Option<WaiterDetails>]) -> Result<(), CliError> {
    let info = &read.info;
    say(&format!("{} (shard {}, revision {}{})", info.key, read.shard, read.revision, age(read)))?;
    if info.limit > 0 {
        say(&format!("a semaphore, {} of {} permits are taken", info.taken, info.limit))?;
    }
    for delay in &info.delays {
        let left = delay.remaining_ms.map_or_else(String::new, |ms| format!(" for {}", left(ms)));
        say(&format!("its place under token {} stays taken{left}: a lock-delay", delay.token))?;
    }
    if info.holders_total == 0 {
        say("held by nobody")?;
    } else {
        show_holders(info)?;
    }
    if !info.waiters.is_empty() {
        show_waiters(info)?;
    }
    let waiting = details.iter().flatten().map(|it| (it.lease, &it.value));
    for (lease, value) in info.holders.iter().map(|it| (it.lease, &it.value)).chain(waiting) {
        if !value.is_empty() {
            say(&format!("value of lease {lease}: {}", String::from_utf8_lossy(value)))?;
        }
    }
    Ok(())
}

/// How old a stale read may be; nothing for other reads.
pub(super) fn age(read: &KeyState) -> String {
    match (read.stale, read.age) {
        (false, _) => String::new(),
        (true, Some(age)) => format!(", at most {} ms old", age.as_millis()),
        (true, None) => ", stale, its age is not known".to_owned(),
    }
}

fn left(ms: u32) -> String {
    brief(Duration::from_millis(ms.into()))
}

fn show_holders(info: &KeyInfo) -> Result<(), CliError> {
    let mut table = Table::new(&["HELD BY", "TOKEN", "MODE", "FOR", "LEFT", "LEASE"]);
    for holder in &info.holders {
        let forced = if holder.forced { ", forced" } else { "" };
        let left = holder.remaining_ms.map_or_else(|| "?".to_owned(), left);
        table.row([
            holder.label.clone(),
            holder.token.to_string(),
            mode_text(holder.mode),
            lasted(holder.since_ms),
            format!("{left}{forced}"),
            holder.lease.to_string(),
        ]);
    }
    table.print()?;
    holders_cut(info).map_or(Ok(()), |cut| say(&cut))
}

fn show_waiters(info: &KeyInfo) -> Result<(), CliError> {
    let mut table = Table::new(&["WAITING", "MODE", "LEASE"]);
    for waiter in &info.waiters {
        table.row([waiter.label.clone(), mode_text(waiter.mode), waiter.lease.to_string()]);
    }
    table.print()?;
    match info.waiters_total as usize - info.waiters.len() {
        0 => Ok(()),
        hidden => say(&format!("and {hidden} more wait")),
    }
}

/// Returns a note that the key has more holders than are shown, and how to list them.
fn holders_cut(info: &KeyInfo) -> Option<String> {
    let (shown, total) = (info.holders.len(), info.holders_total);
    let last = info.holders.last().filter(|_| shown < total as usize)?;
    Some(format!("shown are {shown} of {total} holders; the next: --holders-after {}", last.lease))
}

fn mode_text(mode: Mode) -> String {
    match mode.permit_count() {
        Some(1) => "1 permit".to_owned(),
        Some(count) => format!("{count} permits"),
        None => json::mode(mode).to_owned(),
    }
}
