//! `watch [KEY] [--prefix] [--from PLACE]`: prints changes, one per line, until a signal.

use std::process::ExitCode;

use leasehold::ids::Revision;
use leasehold::watch::{EndReason, EventKind, WatchEvent, WatchFrom, WatchItem, WatchTarget};

use super::exit::CliError;
use super::options::Options;
use super::times::ago;
use super::{hint, json, say};

#[derive(clap::Args, Debug)]
pub(super) struct Args {
    /// Key to watch; by default, all keys
    #[arg(default_value = "", hide_default_value = true)]
    key: String,
    /// Watch all keys that begin with KEY
    #[arg(long)]
    prefix: bool,
    /// Where to begin: `now`, `state` (the present state, then changes), a time such as `10m` or
    /// `2026-01-31T10:15:00Z`, or a cursor that an earlier watch printed with `--json`. Changes carry no
    /// times; `leasehold history` shows when holds began and ended
    #[arg(long, value_name = "PLACE", default_value = "now")]
    from: String,
    /// Exit after this many changes
    #[arg(long, value_name = "N")]
    limit: Option<u64>,
}

pub(super) async fn run(options: &Options, args: Args) -> Result<ExitCode, CliError> {
    let target = if args.prefix || args.key.is_empty() {
        WatchTarget::prefix(args.key)
    } else {
        WatchTarget::key(args.key)
    };
    let (from, mut time) = match (place(&args.from), ago(&args.from)) {
        (Ok(from), _) => (from, None),
        (_, Ok(time)) => (WatchFrom::Now, Some(time)),
        (_, Err(why)) if args.from.contains(':') => {
            return Err(CliError::Usage(format!("--from: {why}")));
        }
        (Err(error), _) => return Err(error.into()),
    };
    let client = options.connect().await?;
    let from = match time {
        Some(time) => WatchFrom::Cursor(client.cursor_at(target.clone(), time).await?),
        None => from,
    };
    let mut watch = client.watch(target, from)?;
    let (mut changes, mut has_gap) = (0, false);
    while args.limit.is_none_or(|limit| changes < limit) {
        let Some(item) = watch.next().await.transpose()? else { break };
        if matches!(item, WatchItem::State { .. }) && time.take().is_some() {
            hint("some changes are forgotten, so the state follows; try `leasehold history`");
        }
        changes += u64::from(matches!(item, WatchItem::Change { .. }));
        match item {
            WatchItem::NoQuorum => has_gap = false,
            WatchItem::State { .. } => has_gap = true,
            _ => {}
        }
        if options.json {
            say(&json::watch_item(&item, watch.cursor().as_ref()).to_string())?;
        } else {
            show(&item, has_gap)?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Parses the position at which a watch begins.
pub(super) fn place(text: &str) -> Result<WatchFrom, leasehold::Error> {
    Ok(match text {
        "now" => WatchFrom::Now,
        "state" => WatchFrom::State,
        cursor => WatchFrom::Cursor(cursor.parse()?),
    })
}

fn show(item: &WatchItem, has_gap: bool) -> Result<(), CliError> {
    match item {
        WatchItem::Change { revision, events, .. } => {
            events.iter().try_for_each(|event| say(&line(*revision, event)))
        }
        WatchItem::State { shard, revision, keys, first, .. } => {
            if *first {
                say(&format!("{revision}  the state of shard {shard}:"))?;
            }
            for info in keys {
                let mut tokens: Vec<_> =
                    info.holders.iter().map(|holder| holder.token.to_string()).collect();
                let more = info.holders_total as usize - tokens.len();
                if more > 0 {
                    tokens.push(format!("{more} more"));
                }
                let waiters = info.waiters_total;
                let held = if tokens.is_empty() { "nobody".to_owned() } else { tokens.join(", ") };
                say(&format!("{revision}  {}  held under {held}, {waiters} wait", info.key))?;
            }
            Ok(())
        }
        WatchItem::NoQuorum => say("no quorum: what follows may be late"),
        WatchItem::Quorum if has_gap => say("quorum again: the state replaces what was missed"),
        WatchItem::Quorum => say("quorum again: nothing was missed"),
        _ => Ok(()),
    }
}

fn line(revision: Revision, event: &WatchEvent) -> String {
    let name = json::event_name(&event.kind);
    let key = event.kind.key();
    let key = String::from_utf8_lossy(key.unwrap_or_default());
    let more = match &event.kind {
        EventKind::Granted { token, lease, .. } => format!(" to lease {lease}, token {token}"),
        EventKind::Ended { token, reason, .. } => format!(" ({}), token {token}", why(reason)),
        EventKind::Queued { lease, .. } | EventKind::WaitEnded { lease, .. } => {
            format!(", lease {lease}")
        }
        EventKind::ValueChanged { value, .. } => {
            format!(" to {:?}", String::from_utf8_lossy(value))
        }
        _ => String::new(),
    };
    let label = if event.label.is_empty() { String::new() } else { format!(" ({})", event.label) };
    format!("{revision}  {key}  {name}{more}{label}")
}

fn why(reason: &EndReason) -> String {
    match reason {
        EndReason::Forced { who, why } => {
            let (who, why) = (String::from_utf8_lossy(who), String::from_utf8_lossy(why));
            format!("forced by {who}: {why}")
        }
        reason => json::reason(reason).0.replace('_', " "),
    }
}
