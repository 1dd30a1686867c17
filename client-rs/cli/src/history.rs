//! `history [KEY] [--prefix] [--since TIME] [--until TIME]`: who held a key, when, and how each hold ended.
//!
//! A holder that stops because its lock is about to expire has lost it too. A Rust guard that is merely dropped
//! counts as a loss only if its session ends with a lock-delay.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::process::ExitCode;
use std::time::Duration;

use leasehold::history::{History, PastHold};
use leasehold::keys::{EndReason, Holder};
use leasehold::watch::WatchTarget;
use leasehold::{Client, Error};
use serde_json::{Value, json};

use super::exit::CliError;
use super::json::{put_bytes, put_mode, reason};
use super::listing::Scope;
use super::options::Options;
use super::output::Table;
use super::times::{ago, brief, moment_ms, utc};
use super::{hint, say};

#[derive(clap::Args, Debug)]
pub(super) struct Args {
    /// The key; by default, all keys that this client may read
    #[arg(default_value = "", hide_default_value = true)]
    pub(super) key: String,
    /// Show all keys that begin with KEY
    #[arg(long)]
    pub(super) prefix: bool,
    /// Leave out holds that ended before this time, such as `10m`, `2026-01-31` (in UTC) or `2026-01-31T10:15:00Z`
    #[arg(long, value_name = "TIME", value_parser = ago)]
    pub(super) since: Option<Duration>,
    /// Leave out holds that were granted after this time, or after this day
    #[arg(long, value_name = "TIME", value_parser = moment_ms)]
    pub(super) until: Option<u64>,
    /// Show only holds that expired, were abandoned, or were forced to end
    #[arg(long)]
    pub(super) losses: bool,
    /// Maximum number of past holds, and of present ones
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..))]
    pub(super) limit: u32,
}

/// The past and present holds of some keys.
pub(super) struct Timeline {
    past: History,
    /// The holders with their keys.
    present: Vec<(String, Holder)>,
    /// Whether there are more holders.
    more_present: bool,
}

impl Timeline {
    const fn is_empty(&self) -> bool {
        self.past.holds.is_empty() && self.present.is_empty()
    }
}

pub(super) async fn run(options: &Options, args: Args) -> Result<ExitCode, CliError> {
    let client = options.connect().await?;
    let timeline = ask(&client, &args).await?;
    if options.json { say(&object(&timeline).to_string()) } else { show(&timeline) }?;
    if timeline.is_empty() && !options.json && !args.prefix && !args.key.is_empty() {
        hint("only this very key was searched: add --prefix for all keys that begin with it");
    }
    let since_ms =
        args.since.map(|ago| timeline.past.now_ms.saturating_sub(ago.as_millis() as u64));
    if timeline.is_empty() && since_ms.zip(args.until).is_some_and(|(since, until)| until < since) {
        hint("--until is not later than --since: swap them for the time in between");
    }
    Ok(ExitCode::SUCCESS)
}

/// Reads the present first, so that a hold that ends in between is not missed.
pub(super) async fn ask(client: &Client, args: &Args) -> Result<Timeline, Error> {
    let (key, limit) = (args.key.as_str(), args.limit as usize);
    let scope =
        if args.prefix || key.is_empty() { Some(Scope::of(client, key).await) } else { None };
    let (keys, mut more_present) = match &scope {
        _ if args.losses => (Vec::new(), false),
        Some(scope) => scope.page(client, "", limit, false).await?,
        None => (vec![client.get(key).await?], false),
    };
    let mut past = History::default();
    let targets: Vec<_> = match &scope {
        Some(scope) => scope.watch_targets().collect(),
        None => vec![WatchTarget::key(key)],
    };
    for target in targets {
        let read = client.history(target).since(args.since.unwrap_or(Duration::MAX)).limit(limit);
        let read = match args.until {
            Some(until_ms) => read.until_ms(until_ms),
            None => read,
        };
        let part = if args.losses { read.losses() } else { read }.await?;
        past.now_ms = part.now_ms;
        past.complete_since_ms = past.complete_since_ms.max(part.complete_since_ms);
        past.losses_since_ms = past.losses_since_ms.max(part.losses_since_ms);
        past.more |= part.more;
        past.holds.extend(part.holds);
    }
    // The patterns of an identity may overlap.
    let mut seen = BTreeSet::new();
    past.holds.retain(|hold| seen.insert((hold.key.clone(), hold.token)));
    past.holds.sort_by_key(|hold| Reverse(hold.ended_ms));
    past.more |= past.holds.len() > limit;
    past.holds.truncate(limit);
    let mut present = Vec::new();
    for info in keys.into_iter().map(|read| read.info) {
        more_present |= info.holders_total as usize > info.holders.len();
        present.extend(info.holders.into_iter().map(|holder| (info.key.clone(), holder)));
    }
    present.retain(|(key, holder)| seen.insert((key.clone(), holder.token)));
    present.retain(|(_, holder)| args.until.is_none_or(|until_ms| holder.since_ms <= until_ms));
    present.sort_by_key(|(_, holder)| holder.since_ms);
    more_present |= present.len() > limit;
    present.truncate(limit);
    Ok(Timeline { past, present, more_present })
}

/// Returns the JSON of `history`. `holds` has the past holds in the order of their ends, and then the
/// present ones, whose `ended_ms` and `reason` are null.
pub(super) fn object(timeline: &Timeline) -> Value {
    let Timeline { past, present, more_present } = timeline;
    let present = present.iter().map(|(key, holder)| {
        let mut object = json!({
            "key": key,
            "lease": holder.lease.0,
            "label": holder.label,
            "token": holder.token.0,
            "since_ms": holder.since_ms,
            "ended_ms": null,
            "reason": null,
            "lost": false,
        });
        put_mode(&mut object, holder.mode);
        object
    });
    json!({
        "now_ms": past.now_ms,
        "complete_since_ms": past.complete_since_ms,
        "losses_since_ms": past.losses_since_ms,
        "more": past.more || *more_present,
        "holds": past.holds.iter().rev().map(past_hold).chain(present).collect::<Vec<_>>(),
    })
}

pub(super) fn past_hold(hold: &PastHold) -> Value {
    let name = if hold.minimum_hold {
        "minimum_hold"
    } else if is_unexplained(hold) {
        "unknown"
    } else {
        reason(&hold.reason).0
    };
    let mut object = json!({
        "key": hold.key,
        "lease": hold.lease.0,
        "label": hold.label,
        "token": hold.token.0,
        "since_ms": hold.since_ms,
        "ended_ms": hold.ended_ms,
        "reason": name,
        "lost": hold.lost,
    });
    put_mode(&mut object, hold.mode);
    if let EndReason::Forced { who, why } = &hold.reason {
        put_bytes(&mut object, "who", who);
        put_bytes(&mut object, "why", why);
    }
    if let Some(cause) = &hold.cause {
        object["crash"] = cause.as_str().into();
    }
    object
}

/// Returns whether the node cannot tell an expiry from a crash or the end of a minimum hold.
pub(super) fn is_unexplained(hold: &PastHold) -> bool {
    hold.reason == EndReason::LeaseExpired && !hold.lost && !hold.minimum_hold
}

/// Says in a few words how a hold ended.
pub(super) fn ending(hold: &PastHold) -> String {
    match &hold.cause {
        Some(cause) => format!("abandoned after {cause}"),
        None if hold.minimum_hold => "its minimum hold ended".to_owned(),
        None if is_unexplained(hold) => "its lease ended for an unknown reason".to_owned(),
        None => hold.reason.to_string(),
    }
}

/// Formats the time between two readings of the cluster's clock.
pub(super) fn between(from_ms: u64, to_ms: u64) -> String {
    brief(Duration::from_millis(to_ms.saturating_sub(from_ms)))
}

fn show(timeline: &Timeline) -> Result<(), CliError> {
    let Timeline { past, present, more_present } = timeline;
    let mut table = Table::new(&["GRANTED", "ENDED", "KEY", "HELD BY", "TOKEN", "FOR", "END"]);
    for hold in past.holds.iter().rev() {
        let PastHold { key, label, token, since_ms, .. } = hold;
        let end = if hold.lost { format!("LOST: {}", ending(hold)) } else { ending(hold) };
        let (lasted, ended) = (between(*since_ms, hold.ended_ms), utc(hold.ended_ms));
        table.row([
            utc(*since_ms),
            ended,
            key.clone(),
            label.clone(),
            token.to_string(),
            lasted,
            end,
        ]);
    }
    for (key, Holder { label, token, since_ms, .. }) in present {
        let (lasted, end) = (between(*since_ms, past.now_ms), "still held".to_owned());
        let ended = "-".to_owned();
        table.row([
            utc(*since_ms),
            ended,
            key.clone(),
            label.clone(),
            token.to_string(),
            lasted,
            end,
        ]);
    }
    if timeline.is_empty() {
        say("No such hold is remembered.")?;
    } else {
        table.print()?;
    }
    let reach = |since_ms| match since_ms {
        0 => "since the cluster began".to_owned(),
        _ => format!("of the last {}", between(since_ms, past.now_ms)),
    };
    let (holds, losses) = (reach(past.complete_since_ms), reach(past.losses_since_ms));
    let losses = if losses == holds { String::new() } else { format!(", and all losses {losses}") };
    say(&format!("The history has all holds {holds}{losses}."))?;
    if past.more {
        hint("earlier holds are not shown: raise --limit, or select fewer, as with --losses");
    }
    if *more_present {
        hint("not all present holders are shown: see `leasehold ls` and `leasehold get`");
    }
    Ok(())
}
