//! A node that runs on an old image of its data directory.
//!
//! A leader notices it when the node denies having entries that it has acknowledged (`followers`),
//! and tells it. The node then withdraws: it neither sends nor answers Raft's messages, and so behaves
//! like one that is cut off. It still reports its status, and learns of its removal.

use std::rc::Rc;

use futures_util::FutureExt;
use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::peer;

use super::{Connection, PeerAnswer, PeerInfo, Peers};
use crate::env::Env;

impl<E: Env> Peers<E> {
    /// Withdraws this core from Raft for as long as the process lives.
    pub fn withdraw(&self) {
        self.rolled_back.raise();
    }

    /// Returns whether this core has withdrawn.
    pub fn is_rolled_back(&self) -> bool {
        self.rolled_back.version() > 0
    }

    /// Resolves when this core has withdrawn.
    pub async fn until_rolled_back(&self) {
        self.rolled_back.since(0).await;
    }

    /// Tells the process that has just denied its entries. If the notice is lost, the next heartbeat
    /// causes another one.
    pub(crate) fn tell_rolled_back(&self, connection: &Rc<Connection>) {
        let _no_answer_needed = self.queue(connection, peer::ROLLED_BACK, None, |_| {});
    }

    /// Answers that notice.
    pub(super) fn told_rolled_back(&self, by: &PeerInfo) -> PeerAnswer {
        // A process that only knows the secret is no leader.
        let is_member = self.book.borrow().get(&by.node()).and_then(|known| known.disk);
        if is_member != Some(by.disk()) {
            return std::future::ready(Err(ErrorCode::FOREIGN_DISK)).boxed_local();
        }
        self.withdraw();
        std::future::ready(Ok(Vec::new())).boxed_local()
    }
}
