//! Watches: one *feed* per shard, each an exchange without an end of its own, merged into one queue
//! of items for the user (G6).
//!
//! A feed knows its position: everything up to it is in the queue or was taken. If the connection
//! or the node fails, or the node ends the watch, the feed resumes from its position, at another
//! node if necessary. Invariants:
//! - Only replies to a feed's current attempt count; an earlier attempt is ended at its node.
//! - Items of a shard ascend in revision; one revision is one item.
//! - The queue is bounded: if the user does not take items, the feeds end at their nodes and resume
//!   when there is room. Changes that the nodes no longer remember then are announced as a gap.
//! - A step that repeatedly arrives only in part is announced as a gap too. A slow link can cut
//!   it off.

use std::collections::{BTreeMap, VecDeque};
use std::mem::size_of;
use std::time::Duration;

use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::event::EventKind;
use leasehold_protocol::ids::{Revision, ShardId};
use leasehold_protocol::reply::{Holder, KeyInfo, Reply};
use leasehold_protocol::request::Request;
use leasehold_protocol::shard::{check_key, check_key_bound};
use leasehold_protocol::watch::{
    Cursor, WatchEnd, WatchEndReason, WatchEvent, WatchEvents, WatchFrom, WatchNotice,
    WatchRequest, WatchState,
};

use super::exchange::Owner;
use super::transport::Answer;
use super::{Core, Event, ExchangeId, Timer, WatchId};
use crate::clock::BootTime;
use crate::error::Failure;

/// Maximum number of watches of one client.
pub(crate) const WATCHES_MAX: usize = 1024;
/// Maximum number of further watches, for the keys of kept locks.
const KEPT_MAX: usize = 2048;
/// Approximate size of the queued items, in bytes, above which the feeds are ended.
const QUEUE_BYTES_MAX: usize = 4 * 1024 * 1024;
/// Time without progress at any node after which the user receives `NoQuorum`.
const SILENT_MAX: Duration = Duration::from_secs(5);
/// Number of attempts that may end within the same step before a feed asks for a state instead.
const CUTS_MAX: u32 = 3;
/// Time after which stopped feeds resume as soon as the queue has any room. A node forgets a state
/// whose next page is not requested for 10 s, and a slow user would start over forever.
const RESUME_AFTER: Duration = Duration::from_secs(1);

/// What to watch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Target {
    pub(crate) prefix: bool,
    pub(crate) key: Vec<u8>,
}

/// Where to begin.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Begin {
    Now,
    State,
    /// Like `State`, for the key of a kept lock. Such watches have a limit of their own.
    Kept,
    Cursor(Cursor),
}

/// An item of a watch, as the user receives it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Item {
    Change { shard: ShardId, revision: Revision, events: Vec<WatchEvent> },
    State { shard: ShardId, revision: Revision, keys: Vec<KeyInfo>, first: bool, last: bool },
    Progress { shard: ShardId, revision: Revision },
    NoQuorum,
    Quorum,
}

impl Item {
    /// Returns the approximate memory use of the item.
    fn bytes(&self) -> usize {
        let carried = match self {
            Self::Change { events, .. } => events.iter().map(event_bytes).sum(),
            Self::State { keys, .. } => keys.iter().map(info_bytes).sum(),
            _ => 0,
        };
        size_of::<Self>() + carried
    }
}

fn event_bytes(event: &WatchEvent) -> usize {
    let changed = match &event.kind {
        EventKind::ValueChanged { value, .. } => value.len(),
        _ => 0,
    };
    let key = event.kind.key().map_or(0, <[u8]>::len);
    size_of::<WatchEvent>() + 64 + key + changed + event.value.len() + event.label.len()
}

/// Returns the approximate memory use of a key.
pub(crate) fn info_bytes(info: &KeyInfo) -> usize {
    let holder = |holder: &Holder| {
        let asked = holder.asked.as_ref().map_or(0, |asked| asked.who.len() + asked.why.len());
        size_of::<Holder>() + holder.label.len() + holder.value.len() + holder.slots.len() + asked
    };
    let holders: usize = info.holders.iter().map(holder).sum();
    let waiters: usize = info.waiters.iter().map(|it| size_of_val(it) + it.label.len()).sum();
    size_of::<KeyInfo>() + 64 + info.key.len() + holders + waiters + size_of_val(&*info.delays)
}

/// One shard of a watch.
#[derive(Debug)]
struct Feed {
    exchange: Option<ExchangeId>,
    /// Position from which the next attempt begins.
    from: WatchFrom,
    /// Events of a revision that continues in the next frame, and the events before them.
    partial: Vec<WatchEvent>,
    /// Number of attempts that ended within a step since the position last advanced.
    cuts: u32,
    /// The step that was given up, until a state that includes the step begins.
    skipped: Option<Revision>,
    /// Time since which no attempt has made progress; `None` once the current one has.
    silent_since: Option<BootTime>,
    /// Whether items may be delayed, because a node reported that or because no node replies.
    uncertain: bool,
    /// Whether a node has ever served it.
    has_begun: bool,
}

impl Feed {
    const fn new(from: WatchFrom, now: BootTime) -> Self {
        Self {
            exchange: None,
            from,
            partial: Vec::new(),
            cuts: 0,
            skipped: None,
            silent_since: Some(now),
            uncertain: false,
            has_begun: false,
        }
    }

    /// Discards what the last attempt has left incomplete.
    fn interrupt(&mut self, now: BootTime) {
        self.silent_since.get_or_insert(now);
        let Some(event) = std::mem::take(&mut self.partial).pop() else { return };
        self.cuts += 1;
        if self.cuts >= CUTS_MAX {
            (self.from, self.skipped, self.cuts) = (WatchFrom::State, Some(event.revision), 0);
        }
    }
}

/// See the module.
#[derive(Debug)]
pub(crate) struct Watch {
    target: Target,
    /// See `Begin::Kept`.
    is_kept: bool,
    feeds: BTreeMap<ShardId, Feed>,
    queue: VecDeque<Item>,
    queue_bytes: usize,
    /// Since when the feeds are stopped because the queue was full.
    paused: Option<BootTime>,
    /// Whether the last notice to the user was `NoQuorum`.
    told_no_quorum: bool,
    failed: Option<Failure>,
}

impl Core {
    /// Begins a watch; `Event::Watched` reports that items are available.
    pub(crate) fn watch(
        &mut self,
        now: BootTime,
        target: Target,
        begin: &Begin,
    ) -> Result<WatchId, Failure> {
        self.admit(now)?;
        let is_kept = *begin == Begin::Kept;
        let (max, what) = if is_kept { (KEPT_MAX, "kept keys") } else { (WATCHES_MAX, "watches") };
        let alike =
            if is_kept { self.kept_watches } else { self.watches.len() - self.kept_watches };
        if alike >= max {
            let text = format!("this client has {max} {what} already");
            return Err(Failure::new(ErrorCode::WATCHES_FULL, text));
        }
        let shards = if target.prefix {
            check_key_bound(&target.key).map_err(Failure::of)?;
            (0..self.shards()).map(ShardId).collect()
        } else {
            check_key(&target.key).map_err(Failure::of)?;
            vec![self.shard_of(&target.key)?]
        };
        if shards.is_empty() {
            return Err(Failure::of(ErrorCode::UNREACHABLE));
        }
        let mut feeds = BTreeMap::new();
        for shard in shards {
            feeds.insert(shard, Feed::new(self.first_from(shard, begin)?, self.now));
        }
        let id = WatchId(self.fresh());
        let (queue, queue_bytes, failed) = (VecDeque::new(), 0, None);
        let (paused, told_no_quorum) = (None, false);
        self.watches.insert(
            id,
            Watch { target, is_kept, feeds, queue, queue_bytes, paused, told_no_quorum, failed },
        );
        self.kept_watches += usize::from(is_kept);
        self.start_feeds(id);
        self.timers.set(Timer::Watch(id), self.now.after(SILENT_MAX));
        Ok(id)
    }

    /// Makes all watches continue with the state of a new cluster, as after a gap. No item with a
    /// position in the old cluster is left to take.
    pub(super) fn forget_positions(&mut self) {
        for watch in self.watches.values_mut() {
            watch.queue.retain(|item| matches!(item, Item::NoQuorum | Item::Quorum));
            watch.queue_bytes = watch.queue.iter().map(Item::bytes).sum();
            for feed in watch.feeds.values_mut() {
                (feed.from, feed.skipped, feed.cuts) = (WatchFrom::State, None, 0);
            }
        }
        // Otherwise only the taking of an item resumes a watch whose queue was full.
        let paused = self.watches.iter_mut().filter(|(_, watch)| watch.failed.is_none());
        let paused = paused.filter_map(|(id, watch)| watch.paused.take().map(|_| *id));
        for id in paused.collect::<Vec<_>>() {
            self.start_feeds(id);
        }
    }

    /// Returns the shards of a watch.
    pub(crate) fn watched_shards(&self, id: WatchId) -> Vec<ShardId> {
        self.watches.get(&id).map(|watch| watch.feeds.keys().copied().collect()).unwrap_or_default()
    }

    fn first_from(&self, shard: ShardId, begin: &Begin) -> Result<WatchFrom, Failure> {
        Ok(match begin {
            Begin::Now => WatchFrom::Now,
            Begin::State | Begin::Kept => WatchFrom::State,
            Begin::Cursor(cursor) => {
                let at = cursor.position(self.transport.cluster(), shard).map_err(Failure::of)?;
                self.position_after(shard, at)
            }
        })
    }

    fn position_after(&self, shard: ShardId, at: Revision) -> WatchFrom {
        WatchFrom::Cursor { cursor: Cursor::of(self.transport.cluster(), shard, at).encode() }
    }

    /// Ends a watch, also at its nodes.
    pub(crate) fn unwatch(&mut self, now: BootTime, id: WatchId) {
        self.tick(now);
        self.stop_feeds(id);
        self.kept_watches -=
            usize::from(self.watches.remove(&id).is_some_and(|watch| watch.is_kept));
        self.timers.cancel(Timer::Watch(id));
    }

    /// Returns the next item; `None` until the next `Event::Watched`.
    pub(crate) fn take_item(
        &mut self,
        now: BootTime,
        id: WatchId,
    ) -> Option<Result<Item, Failure>> {
        if let Err(failure) = self.admit(now) {
            return Some(Err(failure));
        }
        let watch = self.watches.get_mut(&id)?;
        let Some(item) = watch.queue.pop_front() else {
            return watch.failed.clone().map(Err);
        };
        watch.queue_bytes -= item.bytes();
        let has_room = watch.paused.is_some_and(|since| {
            let is_due = since.after(RESUME_AFTER) <= self.now;
            watch.queue_bytes < if is_due { QUEUE_BYTES_MAX } else { QUEUE_BYTES_MAX / 2 }
        });
        if has_room && watch.failed.is_none() {
            watch.paused = None;
            self.start_feeds(id);
        }
        Some(Ok(item))
    }

    fn start_feeds(&mut self, id: WatchId) {
        let Some(watch) = self.watches.get(&id) else { return };
        let idle = watch.feeds.iter().filter(|(_, feed)| feed.exchange.is_none());
        let idle: Vec<ShardId> = idle.map(|(shard, _)| *shard).collect();
        for shard in idle {
            self.start_feed(id, shard);
        }
    }

    fn start_feed(&mut self, id: WatchId, shard: ShardId) {
        let stream = Owner::Watch(id, shard).exchange(Some(shard), BootTime::NEVER);
        let exchange = self.transport.submit(stream);
        let now = self.now;
        if let Some(feed) = self.feed_of(id, shard) {
            feed.exchange = Some(exchange);
            feed.interrupt(now);
        }
    }

    fn feed_of(&mut self, id: WatchId, shard: ShardId) -> Option<&mut Feed> {
        self.watches.get_mut(&id)?.feeds.get_mut(&shard)
    }

    /// Returns whether a node has served this feed before.
    pub(super) fn resumes_feed(&self, id: WatchId, shard: ShardId) -> bool {
        let feed = self.watches.get(&id).and_then(|watch| watch.feeds.get(&shard));
        feed.is_some_and(|feed| feed.has_begun)
    }

    /// Handles the refusal of a feed's attempt, or the loss of its connection.
    pub(super) fn feed_detached(&mut self, id: WatchId, shard: ShardId) {
        let now = self.now;
        if let Some(feed) = self.feed_of(id, shard) {
            feed.interrupt(now);
        }
    }

    fn stop_feeds(&mut self, id: WatchId) {
        let Some(watch) = self.watches.get_mut(&id) else { return };
        let feeds = watch.feeds.values_mut();
        // Nothing is requested from here on, so neither silence nor a part of a step counts.
        let stopped = feeds.map(|feed| {
            (feed.silent_since, feed.partial) = (None, Vec::new());
            feed.exchange.take()
        });
        let running: Vec<ExchangeId> = stopped.flatten().collect();
        for exchange in running {
            self.transport.cancel_stream(exchange);
        }
    }

    pub(super) fn build_watch(&self, id: WatchId, shard: ShardId) -> Option<Request> {
        let watch = self.watches.get(&id)?;
        let from = watch.feeds.get(&shard)?.from.clone();
        let Target { prefix, key } = watch.target.clone();
        Some(Request::Watch(WatchRequest { shard, prefix, key, from }))
    }

    /// Handles a reply that is not an error.
    pub(super) fn watch_told(&mut self, id: WatchId, shard: ShardId, answer: Answer, reply: Reply) {
        if let Reply::WatchState(state) = &reply
            && self.rejects_state(id, shard, state)
        {
            self.transport.cancel_stream(answer.id);
            return self.rest_feed(id, shard, answer);
        }
        if let Some(feed) = self.feed_of(id, shard) {
            if !matches!(
                reply,
                Reply::WatchEnd(_) | Reply::WatchEvents(WatchEvents { more: true, .. })
            ) {
                feed.silent_since = None;
            }
            feed.has_begun = true;
        }
        match reply {
            Reply::WatchEvents(events) => self.take_events(id, shard, events),
            Reply::WatchState(state) => self.take_state(id, shard, state),
            Reply::WatchNotice(notice) => self.take_notice(id, shard, answer, notice),
            Reply::WatchEnd(end) => self.take_end(id, shard, answer, end),
            _ => {
                let text = "the reply does not fit a watch";
                self.watch_failed(id, Failure::new(ErrorCode::MALFORMED, text));
            }
        }
        self.pause_if_full(id);
    }

    fn take_events(&mut self, id: WatchId, shard: ShardId, told: WatchEvents) {
        let from = self.position_after(shard, told.revision);
        let Some(feed) = self.feed_of(id, shard) else { return };
        feed.partial.extend(told.events);
        if told.more {
            return;
        }
        let events = std::mem::take(&mut feed.partial);
        (feed.from, feed.cuts) = (from, 0);
        let last = events.last().map(|event| event.revision);
        for change in by_revision(events) {
            let revision = change[0].revision;
            self.push_item(id, Item::Change { shard, revision, events: change });
        }
        if last != Some(told.revision) {
            self.push_item(id, Item::Progress { shard, revision: told.revision });
        }
    }

    /// Returns whether a page cannot replace a skipped step, and if so changes the feed's request.
    ///
    /// `State` may be answered with an older state that other readers share. `Page` begins a state
    /// that is new enough, unless the node has one at exactly that revision, which `State` then finds.
    fn rejects_state(&mut self, id: WatchId, shard: ShardId, state: &WatchState) -> bool {
        let Some(watch) = self.watches.get_mut(&id) else { return false };
        let Some(feed) = watch.feeds.get_mut(&shard) else { return false };
        feed.skipped.take_if(|step| state.first && state.revision >= *step);
        let Some(step) = feed.skipped else { return false };
        feed.from = if state.first {
            let cursor = Cursor::of(self.transport.cluster(), shard, step).encode();
            WatchFrom::Page { cursor, after: watch.target.key.clone() }
        } else {
            WatchFrom::State
        };
        true
    }

    fn take_state(&mut self, id: WatchId, shard: ShardId, state: WatchState) {
        let WatchState { revision, first, keys, more, .. } = state;
        let cursor = Cursor::of(self.transport.cluster(), shard, revision).encode();
        let Some(feed) = self.feed_of(id, shard) else { return };
        feed.from = match keys.last() {
            Some(last) if more => WatchFrom::Page { cursor, after: last.key.clone().into_bytes() },
            _ => WatchFrom::Cursor { cursor },
        };
        self.push_item(id, Item::State { shard, revision, keys, first, last: !more });
    }

    fn take_notice(&mut self, id: WatchId, shard: ShardId, answer: Answer, notice: WatchNotice) {
        let Some(feed) = self.feed_of(id, shard) else { return };
        feed.uncertain = !notice.quorum;
        if !notice.quorum
            && let Some(exchange) = feed.exchange.take()
        {
            self.transport.cancel_stream(exchange);
            self.rest_feed(id, shard, answer);
        }
        self.tell_quorum(id);
    }

    /// Starts the feed again after a short pause, at another node if there is one.
    fn rest_feed(&mut self, id: WatchId, shard: ShardId, answer: Answer) {
        let stream = Owner::Watch(id, shard).exchange(Some(shard), BootTime::NEVER);
        let exchange = self.transport.submit_elsewhere(stream, answer);
        let now = self.now;
        if let Some(feed) = self.feed_of(id, shard) {
            feed.exchange = Some(exchange);
            feed.interrupt(now);
        }
    }

    fn take_end(&mut self, id: WatchId, shard: ShardId, answer: Answer, end: WatchEnd) {
        let Some(exchange) = self.feed_of(id, shard).and_then(|feed| feed.exchange.take()) else {
            return;
        };
        self.kill(Some(exchange));
        match end.reason {
            WatchEndReason::Continue => self.start_feed(id, shard),
            // Every frame that the node sent before the end has been read.
            WatchEndReason::TooSlow | WatchEndReason::Cancelled => {
                self.rest_feed(id, shard, answer);
            }
        }
    }

    /// Handles the end of a feed's exchange, which only an error causes that a retry would meet
    /// again.
    pub(super) fn watch_answered(
        &mut self,
        id: WatchId,
        shard: ShardId,
        result: Result<Reply, Failure>,
    ) {
        if let Some(feed) = self.feed_of(id, shard) {
            feed.exchange = None;
        }
        if let Err(failure) = result {
            self.watch_failed(id, failure);
        }
    }

    fn watch_failed(&mut self, id: WatchId, failure: Failure) {
        self.stop_feeds(id);
        if let Some(watch) = self.watches.get_mut(&id) {
            watch.failed = Some(failure);
            self.events.push_back(Event::Watched { watch: id });
        }
    }

    fn push_item(&mut self, id: WatchId, item: Item) {
        let Some(watch) = self.watches.get_mut(&id) else { return };
        // A position replaces a previous one that the user has not taken yet.
        if let (Item::Progress { shard, .. }, Some(Item::Progress { shard: other, .. })) =
            (&item, watch.queue.back())
            && shard == other
        {
            watch.queue.pop_back();
            watch.queue_bytes -= item.bytes();
        }
        watch.queue_bytes += item.bytes();
        watch.queue.push_back(item);
        self.events.push_back(Event::Watched { watch: id });
    }

    fn pause_if_full(&mut self, id: WatchId) {
        let Some(watch) = self.watches.get_mut(&id) else { return };
        if watch.paused.is_none() && watch.queue_bytes > QUEUE_BYTES_MAX {
            watch.paused = Some(self.now);
            self.stop_feeds(id);
        }
    }

    fn tell_quorum(&mut self, id: WatchId) {
        let Some(watch) = self.watches.get_mut(&id) else { return };
        let uncertain = watch.feeds.values().any(|feed| feed.uncertain);
        if std::mem::replace(&mut watch.told_no_quorum, uncertain) != uncertain {
            self.push_item(id, if uncertain { Item::NoQuorum } else { Item::Quorum });
        }
    }

    /// Marks feeds as uncertain that have made no progress at any node for `SILENT_MAX`, just like
    /// those whose node reports that it is not up to date.
    pub(super) fn watch_due(&mut self, id: WatchId) {
        let mut next = self.now.after(SILENT_MAX);
        let Some(watch) = self.watches.get_mut(&id) else { return };
        for feed in watch.feeds.values_mut() {
            let Some(end) = feed.silent_since.map(|since| since.after(SILENT_MAX)) else {
                continue;
            };
            if end <= self.now {
                feed.uncertain = true;
            } else {
                next = next.min(end);
            }
        }
        self.tell_quorum(id);
        self.timers.set(Timer::Watch(id), next);
    }
}

/// Groups events by revision; they are in ascending order.
fn by_revision(events: Vec<WatchEvent>) -> Vec<Vec<WatchEvent>> {
    let mut changes: Vec<Vec<WatchEvent>> = Vec::new();
    for event in events {
        match changes.last_mut() {
            Some(change) if change[0].revision == event.revision => change.push(event),
            _ => changes.push(vec![event]),
        }
    }
    changes
}
