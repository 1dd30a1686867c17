//! The recent past of keys: who held them, when, and how each hold ended.
//!
//! Nodes keep the past in a bounded amount of memory, so every answer says how far back it reaches.
//! Times come from the wall clocks of the nodes. Use them for display, never for mutual exclusion.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::future::IntoFuture;
use std::time::Duration;

use futures_core::future::BoxFuture;
use leasehold_protocol::history::{HistoryPosition, HistoryReply, HistoryRequest};
use leasehold_protocol::ids::{ShardId, Token};
use leasehold_protocol::limits::PAGE_LEN_MAX;
use leasehold_protocol::reply::Reply;
use leasehold_protocol::request::Request;
use leasehold_protocol::shard::{check_key, check_key_bound};
use leasehold_protocol::watch::Cursor as Positions;

pub use leasehold_protocol::history::{PastHold, WaitStart};

use crate::client::Client;
use crate::core::watch::Target;
use crate::error::{Error, unexpected_reply};
use crate::watch::{Cursor, WatchTarget};

/// Holds in an answer unless another limit is set.
const LIMIT: usize = 1000;

/// What the cluster remembers of some keys. Times are in Unix milliseconds.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct History {
    /// The holds that have ended, the latest end first. `Client::get` has the present ones.
    pub holds: Vec<PastHold>,
    /// Whether the limit has cut off earlier holds.
    pub more: bool,
    /// The cluster's time of the answer.
    pub now_ms: u64,
    /// Every hold that ended after this time is remembered; 0 if none was forgotten.
    pub complete_since_ms: u64,
    /// The same for lost holds, which ordinary traffic does not displace.
    pub losses_since_ms: u64,
    /// For a single key: since when its first 256 waiters have waited, as far as that is known.
    pub waits: Vec<WaitStart>,
    /// For a single key: the present holds that were given up, and last until their minimum hold ends.
    pub minimum_holds: Vec<Token>,
}

impl Client {
    /// Reads the holds of a key or a prefix that have ended. Await the result.
    pub fn history(&self, target: WatchTarget) -> ReadHistory {
        let (client, target) = (self.clone(), target.0);
        let (within_ms, until_ms) = (u64::MAX, None);
        ReadHistory { client, target, within_ms, until_ms, losses_only: false, limit: LIMIT }
    }

    /// Returns the position of some time ago, for a watch of `target`. The watch may begin up to a
    /// second earlier. If the changes since then are forgotten, it begins with the present state.
    pub async fn cursor_at(&self, target: WatchTarget, ago: Duration) -> Result<Cursor, Error> {
        let read = self.history(target).since(ago);
        let cluster = self.inner.engine.enter(|inner, _| inner.core.cluster());
        let mut positions = BTreeMap::new();
        for shard in read.shards()? {
            positions.insert(shard, read.page(shard, None, 0).await?.watch_after);
        }
        Ok(Cursor(Positions { cluster, positions }))
    }
}

/// A read of the past.
#[derive(Clone, Debug)]
#[must_use = "a read does nothing until it is awaited"]
pub struct ReadHistory {
    client: Client,
    target: Target,
    within_ms: u64,
    until_ms: Option<u64>,
    losses_only: bool,
    limit: usize,
}

impl ReadHistory {
    /// Reads only holds that ended at most this long ago.
    pub fn since(mut self, ago: Duration) -> Self {
        self.within_ms = ago.as_millis().try_into().unwrap_or(u64::MAX);
        self
    }

    /// Reads only holds that were granted by this time of the cluster, in Unix milliseconds.
    pub const fn until_ms(mut self, unix_ms: u64) -> Self {
        self.until_ms = Some(unix_ms);
        self
    }

    /// Reads only holds that expired, were abandoned, or were forced to end, and those for which the
    /// node cannot tell: see [`PastHold::lost`].
    pub const fn losses(mut self) -> Self {
        self.losses_only = true;
        self
    }

    /// Reads at most this many of the latest holds, and at least one. Default 1000.
    pub fn limit(mut self, limit: usize) -> Self {
        self.limit = limit.max(1);
        self
    }

    fn shards(&self) -> Result<Vec<ShardId>, Error> {
        if self.target.prefix {
            check_key_bound(&self.target.key)?;
            return Ok((0..self.client.shards()).map(ShardId).collect());
        }
        check_key(&self.target.key)?;
        Ok(vec![self.client.shard_of(&self.target.key)])
    }

    async fn run(self) -> Result<History, Error> {
        let mut all = History::default();
        for shard in self.shards()? {
            let (mut before, mut remaining) = (None, self.limit);
            loop {
                // Nodes know no upper bound, so the later holds are read and left out.
                let len = if self.until_ms.is_some() { usize::MAX } else { remaining };
                let mut page = self.page(shard, before, len).await?;
                // An empty page counts too, so that the loop ends whatever a node answers.
                let empty = usize::from(page.holds.is_empty());
                page.holds.retain(|hold| self.until_ms.is_none_or(|until| hold.since_ms <= until));
                remaining = remaining.saturating_sub(page.holds.len() + empty);
                before = page.next;
                all.now_ms = all.now_ms.max(page.now_ms);
                all.complete_since_ms = all.complete_since_ms.max(page.complete_since_ms);
                all.losses_since_ms = all.losses_since_ms.max(page.losses_since_ms);
                (all.waits, all.minimum_holds) = (page.waits, page.minimum_holds);
                all.holds.extend(page.holds);
                if before.is_none() || remaining == 0 {
                    break;
                }
            }
            all.more |= before.is_some() || all.holds.len() > self.limit;
            if self.target.prefix {
                all.holds.sort_by_key(|hold| Reverse(hold.ended_ms));
            }
            all.holds.truncate(self.limit);
        }
        Ok(all)
    }

    async fn page(
        &self,
        shard: ShardId,
        before: Option<HistoryPosition>,
        limit: usize,
    ) -> Result<HistoryReply, Error> {
        let request = HistoryRequest {
            shard,
            prefix: self.target.prefix,
            key: self.target.key.clone(),
            within_ms: self.within_ms,
            losses_only: self.losses_only,
            before,
            limit: limit.min(PAGE_LEN_MAX as usize) as u32,
            timeout_ms: 0,
        };
        match self.client.inner.call(Some(shard), Request::History(request)).await? {
            Reply::History(reply) => Ok(reply),
            _ => Err(unexpected_reply().into()),
        }
    }
}

impl IntoFuture for ReadHistory {
    type Output = Result<History, Error>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.run())
    }
}
