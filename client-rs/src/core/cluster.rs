//! The lock logic's part in connecting to a cluster, and in following its successor. The transport's module
//! of this name has the rules.

use leasehold_protocol::ids::{NodeId, Revision};
use leasehold_protocol::outcome::Outcome;
use leasehold_protocol::reply::{OutcomeReply, Reply};
use leasehold_protocol::request::Request;

use super::exchange::Owner;
use super::transport::Successor;
use super::{CallId, CallRequest, Core, Greeting};
use crate::clock::BootTime;
use crate::error::Failure;

impl Core {
    /// Restricts the client to the cluster with this name or id. Call it first.
    pub(crate) fn expect_cluster(&mut self, cluster: &str) {
        self.transport.expect_cluster(cluster);
    }

    /// See `Config::resuming`. Call it before `connect`.
    pub(crate) const fn set_resuming(&mut self, is_resuming: bool) {
        self.transport.is_resuming = is_resuming;
    }

    /// Sets what the client calls itself at the nodes. Call it before `connect`.
    pub(crate) fn set_label(&mut self, label: &str) {
        self.transport.set_label(label);
    }

    /// Connects to the cluster. `Event::Answered` follows when a node has answered.
    pub(crate) fn connect(&mut self, now: BootTime) -> Result<CallId, Failure> {
        self.admit(now)?;
        let (call, ping) = self.start_call(CallRequest {
            shard: None,
            request: Request::Ping,
            timeout: self.timing.call,
        })?;
        // The ping goes first, to a random endpoint, so that clients spread over the nodes.
        self.drain();
        self.transport.ask_all_endpoints(ping);
        Ok(call)
    }

    /// Whether `conn_greeted` would keep the connection.
    pub(crate) fn would_accept(&self, greeting: &Greeting) -> bool {
        self.transport.would_accept(greeting, || self.may_leave_cluster())
    }

    /// The client must not follow while it may hold a lock in the old cluster.
    fn may_leave_cluster(&self) -> bool {
        !self.leases.any(|lease| lease.id.is_some() && lease.closing.is_none())
    }

    pub(super) fn cluster_replaced(&mut self, successor: &Successor) {
        if !self.may_leave_cluster() {
            return self.transport.decline(successor);
        }
        // The successor may give a session the same lease id again, and the secret stays the same.
        // A late close would then end the new lease under its holders (G1).
        let exchanges = self.transport.exchanges();
        for id in exchanges.ids(|exchange| matches!(exchange.tag().owner, Owner::Close { .. })) {
            let outcome = Outcome::Closed { revision: Revision(0) };
            let closed = Reply::Outcome(OutcomeReply { outcome, leader: NodeId(0) });
            let finished = self.transport.finish(id, Ok(closed));
            self.finished(finished);
        }
        self.transport.follow(successor);
        self.forget_positions();
    }
}
