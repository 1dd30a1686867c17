//! Grants per second, measured with short watches, so that nodes keep no counters for keys.

use std::collections::BTreeMap;
use std::time::Duration;

use leasehold::error::ErrorCode;
use leasehold::watch::{EventKind, Watch, WatchFrom, WatchItem};
use leasehold::{Client, Error};
use serde_json::{Value, json};
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout_at};

use super::Args;
use crate::listing::Scope;
use crate::output::Table;

/// How long a watch may take to begin.
const BEGIN_MAX: Duration = Duration::from_secs(3);
/// How long grants are counted.
const SAMPLE_MAX: Duration = Duration::from_secs(1);
/// A sample ends early when it has this many keys.
const KEYS_MAX: usize = 20_000;

/// How busy a key is.
pub(super) struct Rate {
    key: String,
    per_second: f64,
    /// The label of the latest holder.
    label: String,
}

/// Returns the keys with the most grants, the busiest first.
pub(super) async fn busiest(
    client: &Client,
    scope: &Scope,
    args: &Args,
) -> Result<Vec<Rate>, Error> {
    let mut samples = JoinSet::new();
    for target in scope.watch_targets() {
        samples.spawn(sample(client.watch(target, WatchFrom::Now)?, args.every.min(SAMPLE_MAX)));
    }
    let mut rates = Vec::new();
    for sampled in samples.join_all().await {
        rates.extend(sampled?);
    }
    rates.sort_by(|one, other| one.key.cmp(&other.key));
    rates.dedup_by(|one, other| one.key == other.key);
    rates.sort_by(|one, other| other.per_second.total_cmp(&one.per_second));
    rates.truncate(args.limit as usize);
    Ok(rates)
}

async fn sample(mut watch: Watch, time: Duration) -> Result<Vec<Rate>, Error> {
    let deadline = Instant::now() + BEGIN_MAX;
    while watch.cursor().is_none() {
        next(&mut watch, deadline).await?.ok_or(ErrorCode::DEADLINE)?;
    }
    let (began, mut grants) = (Instant::now(), BTreeMap::<Vec<u8>, (u32, String)>::new());
    while grants.len() < KEYS_MAX {
        let events = match next(&mut watch, began + time).await? {
            Some(WatchItem::Change { events, .. }) => events,
            // A state follows a gap, whose grants are unknown.
            Some(WatchItem::State { .. }) | None => break,
            Some(_) => continue,
        };
        for event in events {
            if let EventKind::Granted { key, .. } = event.kind {
                let seen = grants.entry(key).or_default();
                *seen = (seen.0 + 1, event.label);
            }
        }
    }
    let seconds = began.elapsed().min(time).as_secs_f64();
    let rates = grants.into_iter().map(|(key, (count, label))| Rate {
        key: String::from_utf8_lossy(&key).into_owned(),
        per_second: f64::from(count) / seconds,
        label,
    });
    Ok(rates.collect())
}

/// Returns the next item; `None` after the deadline, even if items are waiting.
async fn next(watch: &mut Watch, deadline: Instant) -> Result<Option<WatchItem>, Error> {
    match timeout_at(deadline, watch.next()).await.ok().flatten().transpose()? {
        Some(WatchItem::NoQuorum) => Err(ErrorCode::NO_QUORUM.into()),
        item => Ok(item.filter(|_| Instant::now() < deadline)),
    }
}

pub(super) fn table(rates: &[Rate]) -> Table {
    let mut table = Table::new(&["KEY", "LAST HELD BY", "GRANTS/S"]);
    for Rate { key, per_second, label } in rates {
        table.row([key.clone(), label.clone(), format!("{per_second:.0}")]);
    }
    table
}

pub(super) fn json(rates: &[Rate]) -> Value {
    let object = |rate: &Rate| {
        let Rate { key, per_second, label } = rate;
        json!({ "key": key, "label": label, "grants_per_second": per_second })
    };
    rates.iter().map(object).collect()
}
