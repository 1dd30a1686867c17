//! A node that runs on an old image of its data directory.
//!
//! A leader notices it when the node denies having entries that it has acknowledged (`followers`),
//! and tells it. The node then withdraws: it neither sends nor answers Raft's messages, and so behaves
//! like one that is cut off. It still reports its status, and learns of its removal.

use std::rc::Rc;

use leasehold_protocol::peer;

use super::{Connection, Peers};
use crate::env::Env;

impl<E: Env> Peers<E> {
    /// Withdraws this core from Raft for as long as the process lives.
    pub fn withdraw(&self) {
        self.rolled_back.notify_all();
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
}
