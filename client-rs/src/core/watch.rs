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

use super::context::{Context, Timer};
use super::event::Event;
use super::ids::WatchId;
use super::owner::Owner;
use super::transport::{Answer, ExchangeId};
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

/// The feeds of one target, and what the user has not taken yet.
#[derive(Debug)]
pub(crate) struct Watch {
    id: WatchId,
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

/// The watches of a client.
#[derive(Debug, Default)]
pub(crate) struct Watches {
    table: BTreeMap<WatchId, Watch>,
    /// How many of them are for kept locks.
    kept: usize,
}

impl Watches {
    pub(crate) fn get(&self, id: WatchId) -> Option<&Watch> {
        self.table.get(&id)
    }

    pub(crate) fn get_mut(&mut self, id: WatchId) -> Option<&mut Watch> {
        self.table.get_mut(&id)
    }

    #[cfg(test)]
    pub(crate) fn is_empty(&self) -> bool {
        self.table.is_empty()
    }

    pub(crate) fn begin(
        &mut self,
        cx: &mut Context,
        target: Target,
        begin: &Begin,
    ) -> Result<WatchId, Failure> {
        let is_kept = *begin == Begin::Kept;
        let (max, what) = if is_kept { (KEPT_MAX, "kept keys") } else { (WATCHES_MAX, "watches") };
        let alike = if is_kept { self.kept } else { self.table.len() - self.kept };
        if alike >= max {
            let text = format!("this client has {max} {what} already");
            return Err(Failure::new(ErrorCode::WATCHES_FULL, text));
        }
        let mut feeds = BTreeMap::new();
        for shard in shards_of(cx, &target)? {
            feeds.insert(shard, Feed::new(first_position(cx, shard, begin)?, cx.now));
        }
        let id = WatchId(cx.fresh_id());
        let mut watch = Watch {
            id,
            target,
            is_kept,
            feeds,
            queue: VecDeque::new(),
            queue_bytes: 0,
            paused: None,
            told_no_quorum: false,
            failed: None,
        };
        watch.start_feeds(cx);
        cx.timers.set(Timer::Watch(id), cx.now.after(SILENT_MAX));
        self.table.insert(id, watch);
        self.kept += usize::from(is_kept);
        Ok(id)
    }

    /// Ends a watch, also at its nodes.
    pub(crate) fn end(&mut self, cx: &mut Context, id: WatchId) {
        let Some(mut watch) = self.table.remove(&id) else { return };
        watch.stop_feeds(cx);
        self.kept -= usize::from(watch.is_kept);
        cx.timers.cancel(Timer::Watch(id));
    }

    /// Makes all watches continue with the state of a new cluster, as after a gap. No item with a
    /// position in the old cluster is left to take.
    pub(crate) fn forget_positions(&mut self, cx: &mut Context) {
        for watch in self.table.values_mut() {
            watch.queue.retain(|item| matches!(item, Item::NoQuorum | Item::Quorum));
            watch.queue_bytes = watch.queue.iter().map(Item::bytes).sum();
            for feed in watch.feeds.values_mut() {
                (feed.from, feed.skipped, feed.cuts) = (WatchFrom::State, None, 0);
            }
            // Otherwise only the taking of an item resumes a watch whose queue was full.
            if watch.paused.is_some() {
                watch.resume(cx);
            }
        }
    }
}

fn shards_of(cx: &Context, target: &Target) -> Result<Vec<ShardId>, Failure> {
    if !target.prefix {
        check_key(&target.key).map_err(Failure::of)?;
        return Ok(vec![cx.shard_of(&target.key)?]);
    }
    check_key_bound(&target.key).map_err(Failure::of)?;
    match cx.transport.shards() {
        0 => Err(Failure::of(ErrorCode::UNREACHABLE)),
        shards => Ok((0..shards).map(ShardId).collect()),
    }
}

fn first_position(cx: &Context, shard: ShardId, begin: &Begin) -> Result<WatchFrom, Failure> {
    Ok(match begin {
        Begin::Now => WatchFrom::Now,
        Begin::State | Begin::Kept => WatchFrom::State,
        Begin::Cursor(cursor) => {
            let at = cursor.position(cx.transport.cluster(), shard).map_err(Failure::of)?;
            WatchFrom::Cursor { cursor: cursor_at(cx, shard, at) }
        }
    })
}

fn cursor_at(cx: &Context, shard: ShardId, at: Revision) -> Vec<u8> {
    Cursor::of(cx.transport.cluster(), shard, at).encode()
}

impl Watch {
    pub(crate) fn shards(&self) -> Vec<ShardId> {
        self.feeds.keys().copied().collect()
    }

    /// Returns the next item; `None` until the next `Event::Watched`.
    pub(crate) fn take_item(&mut self, cx: &mut Context) -> Option<Result<Item, Failure>> {
        let Some(item) = self.queue.pop_front() else {
            return self.failed.clone().map(Err);
        };
        self.queue_bytes -= item.bytes();
        let has_room = self.paused.is_some_and(|since| {
            let is_due = since.after(RESUME_AFTER) <= cx.now;
            self.queue_bytes < if is_due { QUEUE_BYTES_MAX } else { QUEUE_BYTES_MAX / 2 }
        });
        if has_room {
            self.resume(cx);
        }
        Some(Ok(item))
    }

    fn resume(&mut self, cx: &mut Context) {
        if self.failed.is_none() {
            self.paused = None;
            self.start_feeds(cx);
        }
    }

    fn start_feeds(&mut self, cx: &mut Context) {
        for (shard, feed) in self.feeds.iter_mut().filter(|(_, feed)| feed.exchange.is_none()) {
            feed.exchange = Some(cx.submit(Owner::Watch(self.id, *shard), *shard));
            feed.interrupt(cx.now);
        }
    }

    fn stop_feeds(&mut self, cx: &mut Context) {
        for feed in self.feeds.values_mut() {
            // Nothing is requested from here on, so neither silence nor a part of a step counts.
            (feed.silent_since, feed.partial) = (None, Vec::new());
            if let Some(exchange) = feed.exchange.take() {
                cx.transport.cancel_stream(exchange);
            }
        }
    }

    fn feed(&mut self, shard: ShardId) -> &mut Feed {
        self.feeds.get_mut(&shard).expect("only a feed starts an exchange for its shard")
    }

    /// Returns whether a node has served this feed before.
    pub(crate) fn has_begun(&self, shard: ShardId) -> bool {
        self.feeds[&shard].has_begun
    }

    /// Handles the refusal of a feed's attempt, or the loss of its connection.
    pub(crate) fn interrupted(&mut self, now: BootTime, shard: ShardId) {
        self.feed(shard).interrupt(now);
    }

    pub(crate) fn request(&self, shard: ShardId) -> Request {
        let Target { prefix, key } = self.target.clone();
        Request::Watch(WatchRequest { shard, prefix, key, from: self.feeds[&shard].from.clone() })
    }

    /// Handles a reply that is not an error.
    pub(crate) fn take_reply(
        &mut self,
        cx: &mut Context,
        shard: ShardId,
        answer: Answer,
        reply: Reply,
    ) {
        if let Reply::WatchState(state) = &reply
            && self.rejects_state(cx, shard, state)
        {
            cx.transport.cancel_stream(answer.id);
            return self.move_feed(cx, shard, answer);
        }
        let feed = self.feed(shard);
        if !matches!(reply, Reply::WatchEnd(_) | Reply::WatchEvents(WatchEvents { more: true, .. }))
        {
            feed.silent_since = None;
        }
        feed.has_begun = true;
        match reply {
            Reply::WatchEvents(events) => self.take_events(cx, shard, events),
            Reply::WatchState(state) => self.take_state(cx, shard, state),
            Reply::WatchNotice(notice) => self.take_notice(cx, shard, answer, notice),
            Reply::WatchEnd(end) => self.take_end(cx, shard, answer, end),
            _ => {
                self.fail(cx, Failure::new(ErrorCode::MALFORMED, "the reply does not fit a watch"))
            }
        }
        if self.paused.is_none() && self.queue_bytes > QUEUE_BYTES_MAX {
            self.paused = Some(cx.now);
            self.stop_feeds(cx);
        }
    }

    fn take_events(&mut self, cx: &mut Context, shard: ShardId, frame: WatchEvents) {
        let feed = self.feed(shard);
        feed.partial.extend(frame.events);
        if frame.more {
            return;
        }
        let events = std::mem::take(&mut feed.partial);
        feed.from = WatchFrom::Cursor { cursor: cursor_at(cx, shard, frame.revision) };
        feed.cuts = 0;
        let last = events.last().map(|event| event.revision);
        for change in by_revision(events) {
            let revision = change[0].revision;
            self.push_item(cx, Item::Change { shard, revision, events: change });
        }
        if last != Some(frame.revision) {
            self.push_item(cx, Item::Progress { shard, revision: frame.revision });
        }
    }

    /// Returns whether a page cannot replace a skipped step, and if so changes the feed's request.
    ///
    /// `State` may be answered with an older state that other readers share. `Page` begins a state
    /// that is new enough, unless the node has one at exactly that revision, which `State` then finds.
    fn rejects_state(&mut self, cx: &Context, shard: ShardId, state: &WatchState) -> bool {
        let feed = self.feed(shard);
        feed.skipped.take_if(|step| state.first && state.revision >= *step);
        let Some(step) = feed.skipped else { return false };
        self.feed(shard).from = if state.first {
            WatchFrom::Page { cursor: cursor_at(cx, shard, step), after: self.target.key.clone() }
        } else {
            WatchFrom::State
        };
        true
    }

    fn take_state(&mut self, cx: &mut Context, shard: ShardId, state: WatchState) {
        let WatchState { revision, first, keys, more, .. } = state;
        let cursor = cursor_at(cx, shard, revision);
        self.feed(shard).from = match keys.last() {
            Some(last) if more => WatchFrom::Page { cursor, after: last.key.clone().into_bytes() },
            _ => WatchFrom::Cursor { cursor },
        };
        self.push_item(cx, Item::State { shard, revision, keys, first, last: !more });
    }

    fn take_notice(
        &mut self,
        cx: &mut Context,
        shard: ShardId,
        answer: Answer,
        notice: WatchNotice,
    ) {
        let feed = self.feed(shard);
        feed.uncertain = !notice.quorum;
        if !notice.quorum
            && let Some(exchange) = feed.exchange.take()
        {
            cx.transport.cancel_stream(exchange);
            self.move_feed(cx, shard, answer);
        }
        self.report_quorum(cx);
    }

    /// Starts the feed again after a short pause, at another node if there is one.
    fn move_feed(&mut self, cx: &mut Context, shard: ShardId, answer: Answer) {
        let stream = Owner::Watch(self.id, shard).exchange(Some(shard), BootTime::NEVER);
        let feed = self.feed(shard);
        feed.exchange = Some(cx.transport.submit_elsewhere(stream, answer));
        feed.interrupt(cx.now);
    }

    fn take_end(&mut self, cx: &mut Context, shard: ShardId, answer: Answer, end: WatchEnd) {
        let owner = Owner::Watch(self.id, shard);
        let feed = self.feed(shard);
        let Some(exchange) = feed.exchange.take() else { return };
        cx.transport.cancel(exchange);
        match end.reason {
            WatchEndReason::Continue => {
                feed.exchange = Some(cx.submit(owner, shard));
                feed.interrupt(cx.now);
            }
            // Every frame that the node sent before the end has been read.
            WatchEndReason::TooSlow | WatchEndReason::Cancelled => {
                self.move_feed(cx, shard, answer)
            }
        }
    }

    /// Handles the end of a feed's exchange, which only an error causes that a retry would meet
    /// again.
    pub(crate) fn feed_ended(&mut self, cx: &mut Context, shard: ShardId, error: Option<Failure>) {
        self.feed(shard).exchange = None;
        if let Some(failure) = error {
            self.fail(cx, failure);
        }
    }

    fn fail(&mut self, cx: &mut Context, failure: Failure) {
        self.stop_feeds(cx);
        self.failed = Some(failure);
        cx.events.push_back(Event::Watched { watch: self.id });
    }

    fn push_item(&mut self, cx: &mut Context, item: Item) {
        // A position replaces a previous one that the user has not taken yet.
        if let (Item::Progress { shard, .. }, Some(Item::Progress { shard: other, .. })) =
            (&item, self.queue.back())
            && shard == other
        {
            self.queue.pop_back();
            self.queue_bytes -= item.bytes();
        }
        self.queue_bytes += item.bytes();
        self.queue.push_back(item);
        cx.events.push_back(Event::Watched { watch: self.id });
    }

    fn report_quorum(&mut self, cx: &mut Context) {
        let uncertain = self.feeds.values().any(|feed| feed.uncertain);
        if self.told_no_quorum != uncertain {
            self.told_no_quorum = uncertain;
            self.push_item(cx, if uncertain { Item::NoQuorum } else { Item::Quorum });
        }
    }

    /// Marks feeds as uncertain that have made no progress at any node for `SILENT_MAX`, just like
    /// those whose node reports that it is not up to date.
    pub(crate) fn timer_due(&mut self, cx: &mut Context) {
        let mut next = cx.now.after(SILENT_MAX);
        for feed in self.feeds.values_mut() {
            let Some(end) = feed.silent_since.map(|since| since.after(SILENT_MAX)) else {
                continue;
            };
            if end <= cx.now {
                feed.uncertain = true;
            } else {
                next = next.min(end);
            }
        }
        self.report_quorum(cx);
        cx.timers.set(Timer::Watch(self.id), next);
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
