//! Watches of this shard: opens them in the hub, and runs the task that drives the hub. `freshness`
//! decides whether this node may report that it is up to date.

use std::cell::{Cell, Ref, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;

use leasehold_core::{Changes, State};
use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::{NodeId, Revision};
use leasehold_protocol::peer::special::{PROBE, URGENT_PROBE};
use openraft::AsyncRuntime;

use super::Shard;
use super::freshness::{ASK_EVERY, RESYNCS_LEN, RESYNCS_PAUSE};
use crate::env::channels::Notify;
use crate::env::{Clock, Env, MonoTime, give_way};
use crate::reply::ReplyTo;
use crate::watch::{Hub, Sizes, Start, Target, WatchName};

/// The hub, and what wakes the tasks that drive it.
pub(super) struct Watches {
    hub: RefCell<Hub>,
    /// Wakes the task that sends events to watchers.
    due: Notify,
    /// Whether there are new events, to be sent after the replies to their commands.
    has_news: Cell<bool>,
    /// Wakes the task that confirms first states.
    opened: Notify,
}

impl Watches {
    pub(super) fn new(state: &State, sizes: Sizes) -> Self {
        let hub = RefCell::new(Hub::new(state, sizes));
        Self { hub, due: Notify::new(), has_news: Cell::new(false), opened: Notify::new() }
    }

    pub(super) fn hub(&self) -> Ref<'_, Hub> {
        self.hub.borrow()
    }

    /// Takes the events up to this revision.
    pub(super) fn applied(&self, revision: Revision, changes: &mut Changes) {
        if self.hub.borrow_mut().applied(revision, changes.list.drain(..)) {
            self.has_news.set(true);
        }
    }

    /// Sends them, now that their commands are answered.
    pub(super) fn answered(&self) {
        if self.has_news.take() {
            self.due.notify_one();
        }
    }

    /// Follows a snapshot.
    pub(super) fn installed(&self, state: &State) {
        self.hub.borrow_mut().installed(state);
        self.due.notify_one();
    }

    pub(super) fn set_quorum(&self, has_quorum: bool) {
        self.hub.borrow_mut().set_quorum(has_quorum);
    }

    /// Lets the watchers hear how current this node is.
    pub(super) fn tick(&self, tick: u64, now: MonoTime) {
        self.hub.borrow_mut().tick(tick, now);
        self.due.notify_one();
    }
}

impl<E: Env> Shard<E> {
    /// Opens a watch, which sends its events to `to`.
    pub fn watch(self: &Rc<Self>, name: WatchName, target: Target, start: Start, to: &ReplyTo) {
        if self.is_stopping() {
            return to.error(ErrorCode::SHUTTING_DOWN, self.leader());
        }
        let ahead = match start {
            Start::After(revision) if revision > self.watches.hub.borrow().head() => Some(revision),
            _ => None,
        };
        let opened = self.watches.hub.borrow_mut().open(name, target, start, to.clone());
        if let Err(code) = opened {
            return to.error(code, NodeId(0));
        }
        self.watches.due.notify_one();
        self.freshness.note_need();
        self.watches.opened.notify_one();
        if let Some(revision) = ahead {
            let shard = Rc::clone(self);
            let _detached = E::Rt::spawn(async move { shard.check_ahead(name, revision).await });
        }
    }

    /// Checks a position that is not applied here: either this node lags, or no node has ever
    /// reported that position.
    async fn check_ahead(&self, name: WatchName, position: Revision) {
        while self.watches.hub.borrow().has(name) && self.watches.hub.borrow().head() < position {
            match self.present_revision(PROBE).await {
                Ok(present) if present < position => {
                    return self
                        .watches
                        .hub
                        .borrow_mut()
                        .refuse(name, ErrorCode::CURSOR_FROM_FUTURE);
                }
                Ok(_) => return,
                Err(_) => E::Rt::sleep(ASK_EVERY).await,
            }
        }
    }

    /// Makes the first state of each watch a linearizable read (G6). All watches that are opened during one
    /// question to the leader share the next. Runs as one task.
    pub async fn run_first_states(self: Rc<Self>) {
        loop {
            self.watches.opened.notified().await;
            let names = self.watches.hub.borrow_mut().take_unconfirmed();
            if names.is_empty() {
                continue;
            }
            if let Some(present) = self.reach_present().await {
                self.watches.hub.borrow_mut().confirm(names, present);
                self.watches.due.notify_one();
            } else {
                self.send_watchers_away(names).await;
            }
        }
    }

    /// Returns the leader's present revision, if this node has applied it in time.
    async fn reach_present(&self) -> Option<Revision> {
        let present = self.present_revision(URGENT_PROBE).await.ok()?;
        self.await_revision(present, self.clock.now().after(self.unsure_max())).await;
        (self.watches.hub.borrow().head() >= present).then_some(present)
    }

    /// Refuses watches, a few at a time. Their clients resume them at another node.
    pub(super) async fn send_watchers_away(&self, names: BTreeSet<WatchName>) {
        for (index, name) in names.into_iter().enumerate() {
            self.watches.hub.borrow_mut().refuse(name, ErrorCode::NOT_READY);
            if (index + 1).is_multiple_of(RESYNCS_LEN) {
                E::Rt::sleep(RESYNCS_PAUSE).await;
            }
        }
    }

    /// Ends a watch.
    pub fn unwatch(&self, name: WatchName) {
        self.watches.hub.borrow_mut().close(name);
    }

    /// Returns the number of watches of this shard on this node.
    pub fn watches_len(&self) -> usize {
        self.watches.hub.borrow().len()
    }

    /// Returns the number of past events kept for watches, and their bytes.
    pub fn history_len(&self) -> (usize, usize) {
        self.watches.hub.borrow().history_len()
    }

    /// Sends events to watchers as long as the shard lives. Runs as one task.
    pub async fn run_watches(self: Rc<Self>) {
        loop {
            self.watches.due.notified().await;
            while self.watches.hub.borrow_mut().turn(&self.state.borrow(), self.clock.now()) {
                give_way::<E>().await;
            }
        }
    }
}
