//! The fields of a line that the reader needs. `docs/operate/access.md#events-of-audited-keys` lists all.

use chrono::DateTime;
use leasehold_protocol::shard::shard_of;
use serde::Deserialize;

use crate::Point;

#[derive(Debug, Deserialize)]
pub(crate) struct Line {
    target: String,
    timestamp: String,
    pub(crate) event: String,
    pub(crate) shard: u32,
    // Lines of 0.11.0 lack these five.
    pub(crate) cluster: Option<String>,
    pub(crate) scope: Option<String>,
    point: Option<String>,
    previous: Option<String>,
    #[serde(default)]
    pub(crate) closed: bool,
    // Of a hold.
    pub(crate) key: Option<String>,
    token: Option<String>,
    mode: Option<String>,
    since: Option<String>,
    // Of a page of a census.
    prefix: Option<String>,
    shards: Option<u32>,
    after_key: Option<String>,
    last_key: Option<String>,
    holds: Option<usize>,
}

/// The part of a census that covers the key in question.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Page {
    prefix: String,
    after_key: Option<String>,
    last_key: Option<String>,
    /// The number of its `held` lines.
    pub(crate) holds: usize,
}

impl Page {
    pub(crate) fn covers(&self, key: &str) -> bool {
        key.starts_with(&self.prefix)
            && self.after_key.as_deref().is_none_or(|after| after < key)
            && self.last_key.as_deref().is_none_or(|last| key <= last)
    }
}

impl Line {
    /// Returns `None` for any other message, and for a torn line.
    pub(crate) fn parse(json: &str) -> Option<Self> {
        serde_json::from_str(json).ok().filter(|line: &Self| line.target == "audit")
    }

    pub(crate) fn at_ms(&self) -> Option<u64> {
        unix_ms(&self.timestamp)
    }

    pub(crate) fn since_ms(&self) -> Option<u64> {
        unix_ms(self.since.as_deref()?)
    }

    pub(crate) fn point(&self) -> Option<Point> {
        Point::parse(self.point.as_deref()?)
    }

    pub(crate) fn previous(&self) -> Option<Point> {
        Point::parse(self.previous.as_deref()?)
    }

    pub(crate) fn token(&self) -> Option<u64> {
        self.token.as_deref()?.parse().ok()
    }

    pub(crate) fn is_exclusive(&self) -> bool {
        self.mode.as_deref() == Some("exclusive")
    }

    pub(crate) fn page_for(&self, key: &str) -> Option<Page> {
        let (after_key, last_key) = (self.after_key.clone(), self.last_key.clone());
        let page = Page { prefix: self.prefix.clone()?, after_key, last_key, holds: self.holds? };
        let shard = shard_of(key.as_bytes(), self.shards.filter(|shards| *shards > 0)?);
        (shard.0 == self.shard && page.covers(key)).then_some(page)
    }
}

fn unix_ms(text: &str) -> Option<u64> {
    DateTime::parse_from_rfc3339(text).ok()?.timestamp_millis().try_into().ok()
}
