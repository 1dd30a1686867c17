//! The watches of a shard, and the events that wait to be sent to each of them.
//!
//! `applied` only appends to the history and to the lists of the matching targets. `turn` sends, a
//! bounded slice at a time, so that neither many watches nor a long catch-up blocks the core.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use leasehold_core::{Change, State};
use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::{NodeId, Revision, ShardId};
use leasehold_protocol::limits::WATCHES_MAX;
use leasehold_protocol::reply::{KeyInfo, Reply};
use leasehold_protocol::watch::{WatchEnd, WatchEndReason, WatchEvents, WatchNotice, WatchState};

use super::history::History;
use super::index::{Index, Target};
use super::sizes::Sizes;
use super::stored::{cost, to_wire, wire_len};
use super::views::Views;
use crate::env::MonoTime;
use crate::reply::ReplyTo;

/// Maximum number of watches that are sent to in one turn.
const SENDS_PER_TURN: usize = 64;
/// Approximate number of bytes after which a turn ends.
const BYTES_PER_TURN: usize = 256 * 1024;
/// Number of ticks after which an idle watch is sent the position again.
const PROGRESS_TICKS: u64 = 20;

/// Identifies a watch within its node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct WatchName {
    /// The core of its connection.
    pub core: usize,
    /// The id that this core has chosen for the watch.
    pub id: u64,
}

/// Where a watch starts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Start {
    /// At the last applied revision.
    Now,
    /// With the present state, once the shard has confirmed that this node is up to date.
    State,
    /// After a revision, which may not be applied yet.
    After(Revision),
    /// With the page that follows this key in the state at this revision.
    Page(Revision, Vec<u8>),
}

struct Watch {
    to: ReplyTo,
    target: Target,
    /// `Some` until the watch has begun. Until then it is not in the index, and gets its events
    /// from the history.
    start: Option<Start>,
    /// The last position that was sent, or the one from which the watch starts.
    sent: Revision,
    /// A snapshot has passed its position.
    behind: bool,
    /// Whether the watch itself is in `queue`, or gets there by `confirm`.
    queued: bool,
    /// The content of the last notice that was sent.
    notified: Option<bool>,
}

/// What is to be sent.
enum Due {
    /// Something for one watch: its first answer, a notice or a position.
    Watch(WatchName),
    /// New events of a target. `Some` once some watches have them: the last of those, and the last
    /// revision when the first of them was served.
    Target(Target, Option<(WatchName, Revision)>),
}

/// See the module.
pub struct Hub {
    shard: ShardId,
    sizes: Sizes,
    history: History,
    index: Index,
    views: Views,
    watches: BTreeMap<WatchName, Watch>,
    queue: VecDeque<Due>,
    /// Watches from `Start::State` that the shard has not taken for confirmation yet.
    unconfirmed: BTreeSet<WatchName>,
    /// The revision that the shard has confirmed last.
    confirmed: Revision,
    /// Whether this node is up to date; `None` until that is known.
    quorum: Option<bool>,
}

impl Hub {
    /// Creates the hub for a state that has just been opened.
    pub fn new(state: &State, sizes: Sizes) -> Self {
        Self {
            shard: state.shard(),
            sizes,
            history: History::new(sizes.history, state.revision()),
            index: Index::default(),
            views: Views::new(sizes.views),
            watches: BTreeMap::new(),
            queue: VecDeque::new(),
            unconfirmed: BTreeSet::new(),
            confirmed: Revision(0),
            quorum: None,
        }
    }

    /// Returns the number of watches.
    pub fn len(&self) -> usize {
        self.watches.len()
    }

    /// Returns whether there is no watch.
    pub fn is_empty(&self) -> bool {
        self.watches.is_empty()
    }

    /// Returns whether there is no watch, and no client is between two pages of a state.
    pub fn is_quiet(&self) -> bool {
        self.watches.is_empty() && self.views.is_empty()
    }

    /// Returns the number of past events that are kept, and their bytes.
    pub fn history_len(&self) -> (usize, usize) {
        (self.history.len(), self.history.bytes())
    }

    /// Takes the events up to the revision `head`. Returns whether there is something new to send.
    pub fn applied(&mut self, head: Revision, events: impl IntoIterator<Item = Change>) -> bool {
        let before = self.queue.len();
        for event in events {
            let Some(key) = event.what.key() else { continue };
            if !self.watches.is_empty() {
                self.index.push(key, &event, self.sizes.pending, |target| {
                    self.queue.push_back(Due::Target(target, None));
                });
            }
            self.history.push(event);
        }
        self.history.advance(head);
        self.queue.len() > before
    }

    /// Handles a snapshot that replaced the state: there are no events for what happened meanwhile.
    /// Watches whose position the snapshot has passed end, and their clients start again with a
    /// state.
    pub fn installed(&mut self, state: &State) {
        self.views.clear();
        self.history.reset(state.revision());
        for (name, watch) in &mut self.watches {
            if watch.start.is_none() && watch.sent < state.revision() {
                watch.behind = true;
                if !std::mem::replace(&mut watch.queued, true) {
                    self.queue.push_back(Due::Watch(*name));
                }
            }
        }
    }

    /// Adds a watch; its first answer is sent in a later turn.
    pub fn open(
        &mut self,
        name: WatchName,
        target: Target,
        start: Start,
        to: ReplyTo,
    ) -> Result<(), ErrorCode> {
        if self.watches.len() >= WATCHES_MAX {
            return Err(ErrorCode::WATCHES_FULL);
        }
        if start == Start::State {
            self.unconfirmed.insert(name);
        } else {
            self.queue.push_back(Due::Watch(name));
        }
        let watch = Watch {
            to,
            target,
            start: Some(start),
            sent: Revision(0),
            behind: false,
            queued: true,
            notified: None,
        };
        let replaced = self.watches.insert(name, watch);
        assert!(replaced.is_none(), "a watch's name is its own");
        Ok(())
    }

    /// Takes the new watches that begin with a state. Each must be confirmed or refused.
    pub fn take_unconfirmed(&mut self) -> BTreeSet<WatchName> {
        std::mem::take(&mut self.unconfirmed)
    }

    /// Lets watches begin. The leader had the revision `present` after they were opened.
    pub fn confirm(&mut self, names: BTreeSet<WatchName>, present: Revision) {
        assert!(self.head() >= present, "a first state has every acknowledged change");
        self.confirmed = present;
        self.queue.extend(names.into_iter().map(Due::Watch));
    }

    /// Returns the names of all watches.
    pub fn names(&self) -> BTreeSet<WatchName> {
        self.watches.keys().copied().collect()
    }

    /// Returns whether the watch still exists.
    pub fn has(&self, name: WatchName) -> bool {
        self.watches.contains_key(&name)
    }

    /// Returns the last revision applied on this node.
    pub fn head(&self) -> Revision {
        self.history.head()
    }

    /// Ends a watch, if it still exists, because its client no longer needs it.
    pub fn close(&mut self, name: WatchName) {
        self.end(name, WatchEndReason::Cancelled);
    }

    /// Ends a watch, if it still exists, with an error.
    pub fn refuse(&mut self, name: WatchName, code: ErrorCode) {
        if let Some(watch) = self.take(name) {
            watch.to.error(code, NodeId(0));
        }
    }

    fn end(&mut self, name: WatchName, reason: WatchEndReason) {
        if let Some(watch) = self.take(name) {
            watch.to.send(&Reply::WatchEnd(WatchEnd { shard: self.shard, reason }));
        }
    }

    fn take(&mut self, name: WatchName) -> Option<Watch> {
        let watch = self.watches.remove(&name)?;
        self.unconfirmed.remove(&name);
        if watch.start.is_none() {
            self.index.remove(&watch.target, name);
        }
        if self.watches.is_empty() {
            self.quorum = None;
            self.queue.clear();
        }
        Some(watch)
    }

    /// Tells all watches whether this node knows that it is up to date.
    pub fn set_quorum(&mut self, quorum: bool) {
        if self.quorum == Some(quorum) || self.watches.is_empty() {
            return;
        }
        self.quorum = Some(quorum);
        self.queue_all(|_, watch| watch.notified != Some(quorum));
    }

    /// Advances time: sends the position to idle watches, a few at each tick, and drops old views.
    pub fn tick(&mut self, tick: u64, now: MonoTime) {
        self.views.sweep(now);
        let head = self.history.head();
        let turn = tick % PROGRESS_TICKS;
        self.queue_all(|name, watch| name.id % PROGRESS_TICKS == turn && watch.sent < head);
    }

    fn queue_all(&mut self, wanted: impl Fn(&WatchName, &Watch) -> bool) {
        for (name, watch) in &mut self.watches {
            if !watch.queued && wanted(name, watch) {
                watch.queued = true;
                self.queue.push_back(Due::Watch(*name));
            }
        }
    }

    /// Sends what is waiting, as much as fits into one turn; returns whether there is more.
    pub fn turn(&mut self, state: &State, now: MonoTime) -> bool {
        let mut bytes = 0;
        for _ in 0..SENDS_PER_TURN {
            match self.queue.pop_front() {
                None => return false,
                Some(Due::Target(target, served)) => bytes += self.serve_next(target, served),
                Some(Due::Watch(name)) => {
                    // The watch may have ended meanwhile.
                    let Some(watch) = self.watches.get_mut(&name) else { continue };
                    watch.queued = false;
                    if let Some(start) = watch.start.take() {
                        self.begin(name, start, state, now);
                        // This may have walked much of the history, so other tasks run first.
                        break;
                    }
                    bytes += self.send_pending(name);
                }
            }
            if bytes >= BYTES_PER_TURN {
                break;
            }
        }
        !self.queue.is_empty()
    }

    /// Sends the new events of a target to the next of its watches. Returns about how many bytes.
    fn serve_next(&mut self, target: Target, served: Option<(WatchName, Revision)>) -> usize {
        let Some(audience) = self.index.audience(&target) else { return 0 };
        let (last, upto) = match served {
            Some((last, upto)) => (Some(last), upto),
            None => (None, self.history.head()),
        };
        let Some(name) = audience.next(last) else {
            if audience.all_have(upto) {
                self.queue.push_back(Due::Target(target, None));
            }
            return 0;
        };
        let sent = self.watches[&name].sent;
        let has_all = audience.after(sent).is_some_and(<[_]>::is_empty);
        // At the back, each of its watches would wait for all other busy targets.
        self.queue.push_front(Due::Target(target, Some((name, upto))));
        if has_all { 0 } else { self.send_pending(name) }
    }

    /// Sends a watch everything up to the present position. Returns about how many bytes.
    fn send_pending(&mut self, name: WatchName) -> usize {
        let (head, quorum) = (self.history.head(), self.quorum);
        let watch = self.watches.get_mut(&name).expect("the caller looked it up");
        let audience = self.index.audience(&watch.target).expect("it has begun");
        let Some(events) = audience.after(watch.sent).filter(|_| !watch.behind) else {
            self.end(name, WatchEndReason::Continue);
            return 0;
        };
        let bytes = events.iter().map(cost).sum();
        let mut taken = true;
        if head > watch.sent {
            taken = send_events(self.shard, self.sizes, &watch.to, (events, head));
            watch.sent = head;
        }
        if taken && quorum.is_some() && watch.notified != quorum {
            watch.notified = quorum;
            let notice = WatchNotice { shard: self.shard, quorum: quorum == Some(true) };
            taken = watch.to.offer(&Reply::WatchNotice(notice));
        }
        if !taken {
            self.end(name, WatchEndReason::TooSlow);
        }
        bytes
    }

    /// Sends a watch's first answer.
    fn begin(&mut self, name: WatchName, start: Start, state: &State, now: MonoTime) {
        match start {
            Start::Now => self.begin_after(name, self.history.head(), state, now),
            Start::After(revision) => self.begin_after(name, revision, state, now),
            Start::State => {
                // Without room, each newcomer would displace the view that others are reading.
                let least = if self.views.have_room(state) { self.confirmed } else { Revision(0) };
                self.begin_state(name, least, state, now);
            }
            Start::Page(revision, after) => match self.views.at(revision, now) {
                Some(view) => self.send_page(name, &view, &after, state, now),
                // The local state is older than what another node has already reported to the
                // client.
                None if revision > self.history.head() => self.refuse_unbegun(name),
                None => self.begin_state(name, revision, state, now),
            },
        }
    }

    fn begin_after(&mut self, name: WatchName, revision: Revision, state: &State, now: MonoTime) {
        let watch = self.watches.get_mut(&name).expect("the caller looked it up");
        let head = self.history.head();
        if revision > head {
            // This node is behind the one that reported the position. The watch continues from
            // there once this node has caught up.
            watch.sent = revision;
            self.index.insert(&watch.target, name);
            return self.queue_again(name);
        }
        if revision < self.history.floor() {
            return self.begin_state(name, revision, state, now);
        }
        let (found, position) = match replay(&self.history, &watch.target, revision, self.sizes) {
            Replay::Events(found, position) => (found, position),
            Replay::TooLarge(step) => return self.begin_state(name, step, state, now),
        };
        if !send_events(self.shard, self.sizes, &watch.to, (&found, position)) {
            return self.drop_unbegun(name, WatchEndReason::TooSlow);
        }
        if position < head {
            return self.drop_unbegun(name, WatchEndReason::Continue);
        }
        watch.sent = head;
        self.index.insert(&watch.target, name);
        self.queue_again(name);
    }

    /// Queues a watch that has just begun, because a notice may be due.
    fn queue_again(&mut self, name: WatchName) {
        let watch = self.watches.get_mut(&name).expect("it has just begun");
        if self.quorum.is_some() && !std::mem::replace(&mut watch.queued, true) {
            self.queue.push_back(Due::Watch(name));
        }
    }

    /// Ends a watch that is not in the index.
    fn drop_unbegun(&mut self, name: WatchName, reason: WatchEndReason) {
        let watch = self.watches.get_mut(&name).expect("the caller looked it up");
        watch.start = Some(Start::Now);
        self.end(name, reason);
    }

    /// Refuses a watch that another node, or this one later, may be able to serve.
    fn refuse_unbegun(&mut self, name: WatchName) {
        let watch = self.watches.get_mut(&name).expect("the caller looked it up");
        watch.start = Some(Start::Now);
        self.refuse(name, ErrorCode::NOT_READY);
    }

    /// Begins a watch with a state that is not older than `told`.
    fn begin_state(&mut self, name: WatchName, told: Revision, state: &State, now: MonoTime) {
        let watch = self.watches.get_mut(&name).expect("the caller looked it up");
        let (keys, more) = page(state, &watch.target, &[], self.sizes);
        let (keys, more, revision) = if more {
            let view = self.views.begin(state, self.history.floor().max(told), now);
            let (keys, more) = page(&view, &watch.target, &[], self.sizes);
            (keys, more, view.revision())
        } else {
            (keys, more, state.revision())
        };
        let page = WatchState { shard: self.shard, revision, first: true, keys, more };
        self.sent_page(name, page, state, now);
    }

    fn send_page(
        &mut self,
        name: WatchName,
        view: &State,
        after: &[u8],
        state: &State,
        now: MonoTime,
    ) {
        let watch = self.watches.get_mut(&name).expect("the caller looked it up");
        let (keys, more) = page(view, &watch.target, after, self.sizes);
        let revision = view.revision();
        let page = WatchState { shard: self.shard, revision, first: false, keys, more };
        self.sent_page(name, page, state, now);
    }

    /// Sends a page of the state. After the last page, the later events follow; before that, the
    /// client asks for the next page.
    fn sent_page(&mut self, name: WatchName, page: WatchState, state: &State, now: MonoTime) {
        let watch = self.watches.get_mut(&name).expect("the caller looked it up");
        let (more, revision) = (page.more, page.revision);
        if !watch.to.offer(&Reply::WatchState(page)) {
            return self.drop_unbegun(name, WatchEndReason::TooSlow);
        }
        // The history no longer reaches back to this view: if the client asks again, it gets a new
        // state.
        if more || revision < self.history.floor() {
            return self.drop_unbegun(name, WatchEndReason::Continue);
        }
        self.begin_after(name, revision, state, now);
    }
}

/// What follows a position in the history.
enum Replay {
    /// The events of whole revisions, and the position after them.
    Events(Vec<Change>, Revision),
    /// A revision whose events exceed `Sizes::step`.
    TooLarge(Revision),
}

/// Returns as many of a target's past events as one answer takes.
fn replay(history: &History, target: &Target, after: Revision, sizes: Sizes) -> Replay {
    let is_watched = |event: &&Change| event.what.key().is_some_and(|key| target.matches(key));
    let (mut found, mut bytes, mut len) = (Vec::<Change>::new(), 0, 0);
    for event in history.after(after).filter(is_watched) {
        len += wire_len(event);
        let begins_step = found.last().is_some_and(|last| last.revision < event.revision);
        if len > sizes.step() || (begins_step && bytes > sizes.replay) {
            found.truncate(found.partition_point(|earlier| earlier.revision < event.revision));
            return match found.last().map(|last| last.revision) {
                Some(position) => Replay::Events(found, position),
                None => Replay::TooLarge(event.revision),
            };
        }
        bytes += cost(event);
        found.push(event.clone());
    }
    Replay::Events(found, history.head())
}

/// Returns the page of the watched keys that follows `after`, and whether there are more keys.
fn page(state: &State, target: &Target, after: &[u8], sizes: Sizes) -> (Vec<KeyInfo>, bool) {
    match target {
        Target::Prefix(prefix) => state.list(prefix, after, sizes.page),
        Target::Key(key) => {
            let info = state.key_info(key);
            let used =
                !info.holders.is_empty() || info.waiters_total > 0 || !info.delays.is_empty();
            (if used { vec![info] } else { Vec::new() }, false)
        }
    }
}

/// Sends events in frames that end with a complete revision where possible; the last frame carries
/// the position `end`. Returns false if the connection does not accept them.
fn send_events(
    shard: ShardId,
    sizes: Sizes,
    to: &ReplyTo,
    (events, end): (&[Change], Revision),
) -> bool {
    let mut rest = events;
    loop {
        let mut bytes = 0;
        let fits = |event: &&Change| {
            let fits = bytes < sizes.frame;
            bytes += cost(event);
            fits
        };
        let count = rest.iter().take_while(fits).count();
        let count = whole_revisions(rest, count);
        let (now, later) = rest.split_at(count);
        let (revision, more) = match (now.last(), later.first()) {
            (Some(last), Some(next)) if last.revision == next.revision => {
                (Revision(last.revision.0 - 1), true)
            }
            (Some(last), Some(_)) => (last.revision, false),
            _ => (end, false),
        };
        let events = now.iter().map(to_wire).collect();
        let frame = WatchEvents { shard, revision, events, more };
        if !to.offer(&Reply::WatchEvents(frame)) {
            return false;
        }
        rest = later;
        if rest.is_empty() {
            return true;
        }
    }
}

/// Returns how many of the first `count` events to send so that no revision is split. If all of
/// them belong to the revision that continues after them, returns `count`.
fn whole_revisions(events: &[Change], count: usize) -> usize {
    let Some(next) = events.get(count) else { return count };
    match events[..count].partition_point(|event| event.revision < next.revision) {
        0 => count,
        whole => whole,
    }
}

#[cfg(test)]
mod tests;
