//! Watches of this shard: opens them in the hub, and runs the task that drives the hub. `freshness`
//! decides whether this node may report that it is up to date.

use std::collections::BTreeSet;
use std::rc::Rc;

use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::{NodeId, Revision};
use leasehold_protocol::peer::special::{PROBE, URGENT_PROBE};
use openraft::AsyncRuntime;

use super::Shard;
use super::freshness::{ASK_EVERY, RESYNCS_LEN, RESYNCS_PAUSE};
use crate::env::{Clock, Env, give_way};
use crate::reply::ReplyTo;
use crate::watch::{Start, Target, WatchName};

impl<E: Env> Shard<E> {
    /// Opens a watch, which sends its events to `to`.
    pub fn watch(self: &Rc<Self>, name: WatchName, target: Target, start: Start, to: &ReplyTo) {
        if self.is_stopping() {
            return to.error(ErrorCode::SHUTTING_DOWN, self.leader());
        }
        let ahead = match start {
            Start::After(revision) if revision > self.hub.borrow().head() => Some(revision),
            _ => None,
        };
        let opened = self.hub.borrow_mut().open(name, target, start, to.clone());
        if let Err(code) = opened {
            return to.error(code, NodeId(0));
        }
        self.watchers_due.notify_one();
        self.watched.notify_one();
        self.freshness.watch_opened.notify_one();
        if let Some(revision) = ahead {
            let shard = Rc::clone(self);
            let _detached = E::Rt::spawn(async move { shard.check_ahead(name, revision).await });
        }
    }

    /// Checks a position that is not applied here: either this node lags, or no node has ever
    /// reported that position.
    async fn check_ahead(&self, name: WatchName, position: Revision) {
        while self.hub.borrow().has(name) && self.hub.borrow().head() < position {
            match self.present_revision(PROBE).await {
                Ok(present) if present < position => {
                    return self.hub.borrow_mut().refuse(name, ErrorCode::CURSOR_FROM_FUTURE);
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
            self.freshness.watch_opened.notified().await;
            let names = self.hub.borrow_mut().take_unconfirmed();
            if names.is_empty() {
                continue;
            }
            if let Some(present) = self.reach_present().await {
                self.hub.borrow_mut().confirm(names, present);
                self.watchers_due.notify_one();
            } else {
                self.send_watchers_away(names).await;
            }
        }
    }

    /// Returns the leader's present revision, if this node has applied it in time.
    async fn reach_present(&self) -> Option<Revision> {
        let present = self.present_revision(URGENT_PROBE).await.ok()?;
        self.await_revision(present, self.clock.now().after(self.unsure_max())).await;
        (self.hub.borrow().head() >= present).then_some(present)
    }

    /// Refuses watches, a few at a time. Their clients resume them at another node.
    pub(super) async fn send_watchers_away(&self, names: BTreeSet<WatchName>) {
        for (index, name) in names.into_iter().enumerate() {
            self.hub.borrow_mut().refuse(name, ErrorCode::NOT_READY);
            if (index + 1).is_multiple_of(RESYNCS_LEN) {
                E::Rt::sleep(RESYNCS_PAUSE).await;
            }
        }
    }

    /// Ends a watch.
    pub fn unwatch(&self, name: WatchName) {
        self.hub.borrow_mut().close(name);
    }

    /// Returns the number of watches of this shard on this node.
    pub fn watches_len(&self) -> usize {
        self.hub.borrow().len()
    }

    /// Returns the number of past events kept for watches, and their bytes.
    pub fn history_len(&self) -> (usize, usize) {
        self.hub.borrow().history_len()
    }

    /// Sends events to watchers as long as the shard lives. Runs as one task.
    pub async fn run_watches(self: Rc<Self>) {
        loop {
            self.watchers_due.notified().await;
            while self.hub.borrow_mut().turn(&self.state.borrow(), self.clock.now()) {
                give_way::<E>().await;
            }
        }
    }
}
