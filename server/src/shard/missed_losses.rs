//! Fetches the losses that this node has missed from its peers, after a start or a snapshot.
//!
//! The question is a `History` request with a special value. Followers answer it too, because the leader may be the
//! node that knows least.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::history::{HistoryPosition, HistoryRequest};
use leasehold_protocol::ids::{NodeId, Revision};
use leasehold_protocol::limits::PAGE_LEN_MAX;
use leasehold_protocol::peer::special::{PROBE, RECALL};
use leasehold_protocol::reply::Reply;
use leasehold_protocol::request::Request;
use openraft::AsyncRuntime;

use super::freshness::ASK_EVERY;
use super::{Shard, TIMEOUT_MS_DEFAULT};
use crate::env::Env;
use crate::env::channels::Notify;
use crate::reply::ReplyTo;
use crate::watch::Recalled;

/// How often a peer is asked. One that stays away has probably lost its memory as well.
const ATTEMPTS: u32 = 10;
/// Pause before a peer is asked again.
const PAUSE: Duration = Duration::from_millis(500);

pub(super) const fn is_recall(request: &Request) -> bool {
    matches!(request, Request::History(HistoryRequest { within_ms: RECALL, .. }))
}

/// Raised when a snapshot has left a gap in the past.
#[derive(Default)]
pub(super) struct Gaps(Notify);

impl Gaps {
    pub(super) fn note(&self) {
        self.0.notify_all();
    }
}

impl<E: Env> Shard<E> {
    /// Fills the gaps in the losses as long as the shard lives. Runs as one task.
    pub async fn run_recall(self: Rc<Self>) {
        loop {
            let version = self.gaps.0.version();
            self.recall().await;
            self.gaps.0.since(version).await;
        }
    }

    async fn recall(&self) {
        let mut done = BTreeSet::from([self.peers.node()]);
        for _ in 0..ATTEMPTS {
            self.catch_up().await;
            for node in self.group.members().into_keys() {
                if !done.contains(&node) && self.recall_from(node).await.is_some() {
                    done.insert(node);
                }
            }
            if self.group.members().keys().all(|node| done.contains(node)) {
                return;
            }
            E::Rt::sleep(PAUSE).await;
        }
    }

    /// Waits until this node has applied what it has missed. It hears by itself why later leases end.
    async fn catch_up(&self) {
        let present = loop {
            match self.present_revision(PROBE).await {
                Ok(present) => break present,
                Err(_) => E::Rt::sleep(ASK_EVERY).await,
            }
        };
        while self.watches.hub().head() < present {
            E::Rt::sleep(ASK_EVERY).await;
        }
    }

    async fn recall_from(&self, node: NodeId) -> Option<()> {
        let mut recalled = Recalled::until(self.watches.hub().head());
        let mut before = Some(recalled.end());
        while before.is_some() {
            let request = Request::History(HistoryRequest {
                shard: self.id,
                prefix: true,
                key: Vec::new(),
                within_ms: RECALL,
                losses_only: true,
                before,
                limit: PAGE_LEN_MAX,
                timeout_ms: TIMEOUT_MS_DEFAULT,
            });
            let answer =
                self.ask(node, &request, self.own_terms(), Self::timeout(TIMEOUT_MS_DEFAULT)).await;
            let Ok(Reply::History(page)) = answer else { return None };
            before = page.next;
            recalled.add(page);
        }
        self.past.borrow_mut().adopt(recalled);
        Some(())
    }

    /// Answers a peer from this node's memory, if it has all that the peer asks for.
    pub(super) fn answer_recall(self: &Rc<Self>, request: Request, to: ReplyTo) {
        let next = Revision(self.watches.hub().head().0 + 1);
        let known = self.past.borrow().gap()..=HistoryPosition { revision: next, index: 0 };
        let Request::History(HistoryRequest { before: Some(before), .. }) = request else {
            return to.error(ErrorCode::MALFORMED, NodeId(0));
        };
        let Some(room) = self.room().filter(|_| known.contains(&before)) else {
            return to.error(ErrorCode::BUSY, NodeId(0));
        };
        let shard = Rc::clone(self);
        let _detached = E::Rt::spawn(async move {
            shard.answer_in_turn(&request, &to, true).await;
            drop(room);
        });
    }
}
