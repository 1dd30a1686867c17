//! Watching what happens to a key, to the keys with a prefix, or to all keys.

use std::collections::BTreeMap;
use std::fmt;
use std::pin::Pin;
use std::str::FromStr;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use futures_core::Stream;
use leasehold_protocol::ids::{ClusterId, Revision, ShardId};
use leasehold_protocol::reply::KeyInfo;
use leasehold_protocol::watch::Cursor as Positions;

pub use leasehold_protocol::event::{EndReason, EventKind};
pub use leasehold_protocol::outcome::{Grant, Outcome};
pub use leasehold_protocol::watch::WatchEvent;

use crate::client::ClientInner;
use crate::core::WatchId;
use crate::core::watch::{Begin, Item, Target};
use crate::engine::signal::Signal;
use crate::error::{Error, Failure};
use crate::stream::impl_next;

/// What to watch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WatchTarget(pub(crate) Target);

impl WatchTarget {
    /// One key.
    pub fn key(key: impl Into<Vec<u8>>) -> Self {
        Self(Target { prefix: false, key: key.into() })
    }

    /// All keys with this prefix, in all shards.
    pub fn prefix(prefix: impl Into<Vec<u8>>) -> Self {
        Self(Target { prefix: true, key: prefix.into() })
    }

    /// All keys.
    pub fn everything() -> Self {
        Self::prefix("")
    }
}

/// A position in a cluster's changes, from which a watch can resume: later, on another machine, in
/// another process. Its bytes and its text are opaque and safe to store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cursor(pub(crate) Positions);

impl Cursor {
    /// Reads the result of `to_bytes`.
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, Error> {
        Ok(Self(Positions::decode(bytes)?))
    }

    /// Returns the cursor's bytes, at most 791.
    pub fn to_bytes(&self) -> Vec<u8> {
        self.0.encode()
    }
}

impl FromStr for Cursor {
    type Err = Error;

    /// Reads the result of `to_string`.
    fn from_str(text: &str) -> Result<Self, Error> {
        Ok(Self(Positions::parse(text)?))
    }
}

impl fmt::Display for Cursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// Where to begin.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WatchFrom {
    /// With changes from now on, including all that are acknowledged after the first item arrived.
    Now,
    /// With the present state (`WatchItem::State`), followed by later changes. The state includes every
    /// change that was acknowledged before the watch began, so it arrives only while there is a quorum.
    State,
    /// After a position. If the changes since then are no longer remembered, with the present
    /// state.
    Cursor(Cursor),
}

/// An item that a watch reports.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum WatchItem {
    /// One change, with all its watched events. They carry the reason, the token and the label.
    Change {
        /// The shard.
        shard: ShardId,
        /// The shard's revision, which increases from item to item of a shard.
        revision: Revision,
        /// The events, at least one.
        events: Vec<WatchEvent>,
    },
    /// One page of a shard's state, because it was requested, or because of a **gap**: the changes
    /// since the last item of this shard are no longer remembered, or one of them is too large to
    /// send. The pages of one state are in the order of their keys; a watched key that is in none
    /// of them is vacant.
    ///
    /// A gap also follows when the client changes to a new cluster of its name, whose revisions may
    /// be lower.
    State {
        /// The shard.
        shard: ShardId,
        /// The revision of the state; changes after it follow.
        revision: Revision,
        /// Watched keys that are held or waited for.
        keys: Vec<KeyInfo>,
        /// Whether this is the first page: everything known about this shard before is void.
        first: bool,
        /// Whether this is the last page.
        last: bool,
    },
    /// There were no other changes up to this revision.
    Progress {
        /// The shard.
        shard: ShardId,
        /// The revision.
        revision: Revision,
    },
    /// Items may be delayed from here on, possibly for long: no node that serves this watch knows
    /// whether it is up to date.
    NoQuorum,
    /// Up to date again. If there was a gap, a `State` has announced it.
    Quorum,
}

impl From<Item> for WatchItem {
    fn from(item: Item) -> Self {
        match item {
            Item::Change { shard, revision, events } => Self::Change { shard, revision, events },
            Item::State { shard, revision, keys, first, last } => {
                Self::State { shard, revision, keys, first, last }
            }
            Item::Progress { shard, revision } => Self::Progress { shard, revision },
            Item::NoQuorum => Self::NoQuorum,
            Item::Quorum => Self::Quorum,
        }
    }
}

/// A running watch: a stream of items. Dropping it ends it, also at the nodes.
///
/// It survives the loss of connections and nodes: it resumes at another node from its last
/// position, without losing or repeating items, as long as a node remembers the changes since then;
/// otherwise it reports a `WatchItem::State`. If items are not taken, only a limited number is
/// queued, and the watch resumes in the same way later. It goes on until it is dropped or an error
/// ends it; the error is the last item.
#[derive(Debug)]
#[must_use = "dropping a watch ends it"]
pub struct Watch {
    client: Arc<ClientInner>,
    id: WatchId,
    ready: Arc<Signal>,
    /// Whether the core had no item when it was last asked. It is asked again only after a signal.
    is_drained: bool,
    cluster: ClusterId,
    /// The shards of the watch, each with the last revision that was taken.
    taken: BTreeMap<ShardId, Option<Revision>>,
    failed: bool,
}

impl Watch {
    pub(crate) fn begin(
        client: &Arc<ClientInner>,
        target: WatchTarget,
        from: WatchFrom,
    ) -> Result<Self, Error> {
        let begin = match from {
            WatchFrom::Now => Begin::Now,
            WatchFrom::State => Begin::State,
            WatchFrom::Cursor(cursor) => Begin::Cursor(cursor.0),
        };
        Self::open(client, target, &begin)
    }

    /// Watches a key for its holder, from the present state on.
    pub(crate) fn of_kept_key(client: &Arc<ClientInner>, key: Vec<u8>) -> Result<Self, Error> {
        Self::open(client, WatchTarget::key(key), &Begin::Kept)
    }

    pub(crate) const fn id(&self) -> WatchId {
        self.id
    }

    fn open(client: &Arc<ClientInner>, target: WatchTarget, begin: &Begin) -> Result<Self, Error> {
        let (id, ready, cluster, shards) = client.engine.enter(|inner, now| {
            let id = inner.core.watch(now, target.0, begin)?;
            let (cluster, shards) = (inner.core.cluster(), inner.core.watched_shards(id));
            Ok::<_, Failure>((id, inner.await_watch(id), cluster, shards))
        })?;
        let position = |shard: &ShardId| match begin {
            Begin::Cursor(cursor) => cursor.positions.get(shard).copied(),
            _ => None,
        };
        let taken = shards.into_iter().map(|shard| (shard, position(&shard))).collect();
        let client = Arc::clone(client);
        Ok(Self { client, id, ready, is_drained: false, cluster, taken, failed: false })
    }

    /// Returns the next item if it has arrived. An error is left for `next`.
    pub(crate) fn next_at_hand(&mut self) -> Option<WatchItem> {
        let (taken, cluster) = self
            .client
            .engine
            .enter(|inner, now| (inner.core.take_item(now, self.id), inner.core.cluster()));
        Some(self.took(taken?.ok()?, cluster))
    }

    fn took(&mut self, item: Item, cluster: ClusterId) -> WatchItem {
        if std::mem::replace(&mut self.cluster, cluster) != cluster {
            self.taken.values_mut().for_each(|position| *position = None);
        }
        match &item {
            Item::Change { shard, revision, .. } | Item::Progress { shard, revision } => {
                self.taken.insert(*shard, Some(*revision));
            }
            Item::State { shard, revision, last, .. } => {
                // A watch cannot resume from within a state.
                self.taken.insert(*shard, last.then_some(*revision));
            }
            Item::NoQuorum | Item::Quorum => {}
        }
        item.into()
    }

    /// Returns the position after all items that were taken; `None` until each shard has reported a
    /// position, and between the pages of a state.
    pub fn cursor(&self) -> Option<Cursor> {
        let positions: Option<BTreeMap<_, _>> =
            self.taken.iter().map(|(shard, at)| Some((*shard, (*at)?))).collect();
        Some(Cursor(Positions { cluster: self.cluster, positions: positions? }))
    }
}

impl Stream for Watch {
    type Item = Result<WatchItem, Error>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        while !self.failed {
            if self.is_drained {
                ready!(self.ready.poll_take(context));
                self.is_drained = false;
            }
            let (taken, cluster) = self
                .client
                .engine
                .enter(|inner, now| (inner.take_item(now, self.id), inner.core.cluster()));
            match taken {
                Some(Ok(item)) => return Poll::Ready(Some(Ok(self.took(item, cluster)))),
                Some(Err(failure)) => {
                    self.failed = true;
                    return Poll::Ready(Some(Err(failure.into())));
                }
                None => self.is_drained = true,
            }
        }
        Poll::Ready(None)
    }
}
impl_next!(Watch, Result<WatchItem, Error>);

impl Drop for Watch {
    fn drop(&mut self) {
        drop(self.client.engine.enter(|inner, now| {
            inner.core.unwatch(now, self.id);
            inner.forget_watch(self.id)
        }));
    }
}
