//! The list of keys. All open pages search one snapshot, and each gets only the rows that it shows.
//!
//! Snapshots use stale reads, which work without a quorum. Unlike a watch, their cost does not grow
//! with the cluster's traffic.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use leasehold::keys::KeyInfo;
use leasehold::{Client, Error};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use crate::listing::Scope;

/// Number of keys per read.
const READ_LEN: usize = 8192;
/// A snapshot ends when its rows have reached this size.
const SNAPSHOT_BYTES_MAX: usize = 64 << 20;
/// Maximum number of rows, and of partition groups, in an answer.
const ROWS_MAX: usize = 100;
/// Shortest pause between two snapshots.
const PAUSE_MIN: Duration = Duration::from_secs(1);
/// Longest pause, so that the page recovers soon after a snapshot that an outage has delayed.
const PAUSE_MAX: Duration = Duration::from_secs(5);

#[derive(Deserialize)]
pub(super) struct Search {
    /// Words that must all occur in the key or its labels, in any case.
    text: String,
    order: Order,
    page: usize,
}

#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
enum Order {
    Waiters,
    Oldest,
    Name,
}

#[derive(Serialize)]
struct Row {
    key: String,
    /// The label of the oldest holder.
    label: Option<String>,
    since_ms: Option<u64>,
    holders: u32,
    waiters: u32,
    delays: u32,
    /// The key and all labels, in lower case.
    #[serde(skip)]
    text: String,
}

impl Row {
    fn of(info: &KeyInfo) -> Self {
        let mut words = BTreeSet::from([info.key.as_str()]);
        words.extend(info.holders.iter().map(|holder| holder.label.as_str()));
        words.extend(info.waiters.iter().map(|waiter| waiter.label.as_str()));
        let oldest = info.holders.iter().min_by_key(|holder| holder.since_ms);
        Self {
            key: info.key.clone(),
            label: oldest.map(|holder| holder.label.clone()),
            since_ms: oldest.map(|holder| holder.since_ms),
            holders: info.holders_total,
            waiters: info.waiters_total,
            delays: info.delays_total,
            text: Vec::from_iter(words).join(" ").to_lowercase(),
        }
    }

    fn bytes(&self) -> usize {
        let label = self.label.as_ref().map_or(0, String::len);
        size_of::<Self>() + self.key.len() + label + self.text.len()
    }
}

struct Snapshot {
    /// In the order of their keys.
    rows: Vec<Row>,
    is_truncated: bool,
    begun: Instant,
    /// The greatest age that a node has reported; `None` if a node could not tell.
    lag: Option<Duration>,
}

impl Snapshot {
    async fn read(client: &Client, prefix: &str) -> Result<Self, Error> {
        let scope = Scope::of(client, prefix).await;
        let (begun, mut lag) = (Instant::now(), Some(Duration::ZERO));
        let (mut rows, mut bytes) = (Vec::<Row>::new(), 0);
        loop {
            let after = rows.last().map_or("", |row| row.key.as_str());
            let (keys, more) = scope.page(client, after, READ_LEN, true).await?;
            for read in &keys {
                let row = Row::of(&read.info);
                bytes += row.bytes();
                rows.push(row);
                if read.stale {
                    lag = lag.zip(read.age).map(|(lag, age)| lag.max(age));
                }
            }
            if !more || keys.is_empty() || bytes >= SNAPSHOT_BYTES_MAX {
                return Ok(Self { rows, is_truncated: more, begun, lag });
            }
        }
    }

    fn search(&self, search: &Search) -> Value {
        let text = search.text.to_lowercase();
        let matches = |row: &&Row| text.split_whitespace().all(|word| row.text.contains(word));
        let mut rows: Vec<&Row> = self.rows.iter().filter(matches).collect();
        match search.order {
            Order::Waiters => rows.sort_by_key(|row| Reverse(row.waiters)),
            Order::Oldest => rows.sort_by_key(|row| row.since_ms.unwrap_or(u64::MAX)),
            Order::Name => {}
        }
        let groups =
            rows.iter().filter_map(|row| row.key.rsplit_once(leasehold_protocol::group::INFIX));
        let groups: BTreeSet<&str> = groups.map(|(name, _)| name).collect();
        let pages = rows.len().div_ceil(ROWS_MAX).max(1);
        let page = search.page.min(pages - 1);
        json!({
            "total": self.rows.len(),
            "matches": rows.len(),
            "waiters": rows.iter().map(|row| u64::from(row.waiters)).sum::<u64>(),
            "page": page,
            "pages": pages,
            "rows": rows.chunks(ROWS_MAX).nth(page).unwrap_or_default(),
            "groups": groups.into_iter().take(ROWS_MAX).collect::<Value>(),
            "truncated": self.is_truncated,
            "age_ms": self.lag.map(|lag| (lag + self.begun.elapsed()).as_millis() as u64),
        })
    }
}

pub(super) struct Keys {
    latest: watch::Receiver<Option<Result<Snapshot, Error>>>,
    demand: Rc<Notify>,
}

impl Keys {
    /// Starts the task that takes a new snapshot whenever the last one has been searched.
    pub(super) fn start(client: Client, prefix: String) -> Self {
        let (sender, latest) = watch::channel(None);
        let demand = Rc::new(Notify::new());
        let keys = Self { latest, demand: Rc::clone(&demand) };
        tokio::task::spawn_local(async move {
            loop {
                demand.notified().await;
                let begun = Instant::now();
                sender.send_replace(Some(Snapshot::read(&client, &prefix).await));
                tokio::time::sleep((begun.elapsed() * 4).clamp(PAUSE_MIN, PAUSE_MAX)).await;
            }
        });
        keys
    }

    /// Waits only for the first snapshot.
    pub(super) async fn search(&self, search: &Search) -> Result<Value, Error> {
        self.demand.notify_one();
        let mut receiver = self.latest.clone();
        let latest = receiver.wait_for(Option::is_some).await.expect("the task never ends");
        let snapshot = latest.as_ref().expect("it was awaited").as_ref().map_err(Error::clone)?;
        Ok(snapshot.search(search))
    }
}
