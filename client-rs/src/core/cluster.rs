//! Decides which cluster the client belongs to.
//!
//! A client configured with a cluster's name or id uses no other cluster. Any other client keeps to
//! the first cluster that answers. Because that is a guess, it asks every configured endpoint while
//! it connects, and fails to connect if one belongs to another cluster. Otherwise two clients with
//! the same endpoints could hold the same lock in two clusters. If an address later turns out to
//! belong to another cluster, it is ignored.
//!
//! There is one exception: a *successor*, which began with a quarantine after a restore or the loss
//! of all data, has the cluster's name but a new id. A client that was configured with the name
//! changes to it once its leases in the old cluster are over. Until then, it sees an outage.

use std::time::Duration;

use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::{ClusterId, NodeId, Revision};
use leasehold_protocol::outcome::Outcome;
use leasehold_protocol::reply::{OutcomeReply, RESTORED, Reply, ServerHello};
use leasehold_protocol::request::Request;

use super::conn::Lane;
use super::exchange::{Owner, State};
use super::{CallId, CallRequest, ConnId, Core, Event, Timer};
use crate::clock::BootTime;
use crate::error::Failure;

/// Once one node has answered, how long to wait for the other endpoints to name their cluster.
const OTHERS_WAIT: Duration = Duration::from_millis(100);

/// How long the client looks for a node of its cluster, after a successor has answered, before it
/// changes to the successor.
pub(super) const GONE_AFTER: Duration = Duration::from_secs(10);

/// State while the client connects and any of its endpoints may belong to another cluster.
#[derive(Debug)]
pub(super) struct Connecting {
    call: CallId,
    /// A node has answered. Only the other endpoints are pending.
    answered: bool,
}

impl Core {
    /// Restricts the client to the cluster with this name or id. Call it first.
    pub(crate) fn expect_cluster(&mut self, cluster: &str) {
        self.expected = Some(cluster.to_owned());
    }

    /// Connects to the cluster. `Event::Answered` follows when a node has answered.
    pub(crate) fn connect(&mut self, now: BootTime) -> Result<CallId, Failure> {
        let (request, timeout) = (Request::Ping, self.timing.call);
        let call = self.call(now, CallRequest { shard: None, request, timeout })?;
        self.connecting = Some(Connecting { call, answered: false });
        for target in self.router.unconnected() {
            self.connect_to(target, Lane::Bulk);
        }
        Ok(call)
    }

    /// Delays the answer to `connect` until all endpoints have answered, or for a short time.
    /// Returns false for an error or if `answered` is another call.
    pub(super) fn hold_back(&mut self, answered: CallId, is_ok: bool) -> bool {
        let Some(connecting) = self.connecting.as_mut().filter(|it| it.call == answered) else {
            return false;
        };
        if !is_ok {
            self.connecting = None;
            return false;
        }
        connecting.answered = true;
        let wait = if self.expected.is_some() { Duration::ZERO } else { OTHERS_WAIT };
        self.timers.set(Timer::Connecting, self.now.after(wait));
        self.finish_connecting();
        true
    }

    /// Called when a node is connected. If `connect` still waits for another connection, its
    /// request is sent on this one.
    pub(super) fn node_connected(&mut self) {
        let Some(Connecting { call, answered: false }) = self.connecting else {
            return self.finish_connecting();
        };
        let parked = self.exchanges.ids(|exchange| {
            *exchange.owner() == Owner::Call(call) && matches!(exchange.state, State::Parked(_))
        });
        for id in parked {
            self.dispatch(id, None);
        }
    }

    /// Answers `connect` if no endpoint is pending.
    pub(super) fn finish_connecting(&mut self) {
        if self.connecting.is_some() && !self.router.is_connecting() {
            self.connecting_due();
        }
    }

    /// The time for the other endpoints is over.
    pub(super) fn connecting_due(&mut self) {
        let Some(Connecting { call, .. }) = self.connecting.take_if(|it| it.answered) else {
            return;
        };
        self.timers.cancel(Timer::Connecting);
        self.events.push_back(Event::Answered { call, result: Ok(Reply::Pong) });
        for conn in self.router.surplus() {
            self.close_conn(conn, &Failure::unreachable("no longer needed"));
        }
    }

    /// The cluster to name in a hello. Unknown while it is a guess or may change, so that nodes of
    /// other clusters answer with theirs.
    pub(super) fn cluster_to_name(&self) -> ClusterId {
        let is_open = self.connecting.is_some() || self.selects_by_name();
        if is_open { ClusterId::UNKNOWN } else { self.router.cluster }
    }

    fn selects_by_name(&self) -> bool {
        self.expected.as_ref() == Some(&self.router.cluster_name)
    }

    /// Whether a node has answered, so that the client can tell its cluster from all others.
    pub(crate) fn knows_cluster(&self) -> bool {
        self.router.cluster != ClusterId::UNKNOWN
    }

    /// Whether `check_cluster` would accept this hello.
    pub(super) fn may_use(&self, hello: &ServerHello) -> bool {
        self.unmet_expectation(hello).is_none() && (self.is_own(hello) || self.may_follow(hello))
    }

    fn unmet_expectation(&self, hello: &ServerHello) -> Option<&String> {
        self.expected.as_ref().filter(|expected| {
            **expected != hello.cluster_name
                && !expected.eq_ignore_ascii_case(&hello.cluster.to_string())
        })
    }

    fn is_own(&self, hello: &ServerHello) -> bool {
        !self.knows_cluster()
            || self.router.cluster == hello.cluster && self.router.shards == hello.shards
    }

    /// Whether the client will follow this other cluster of its name, unless its own returns.
    fn is_successor(&self, hello: &ServerHello) -> bool {
        let is_restored = hello.features & RESTORED != 0 && self.router.shards == hello.shards;
        is_restored && self.selects_by_name() && !self.router.has_left(hello.cluster)
    }

    /// The client must not follow while it may hold a lock in the old cluster.
    fn may_follow(&self, hello: &ServerHello) -> bool {
        self.is_successor(hello)
            && !self.leases.any(|lease| lease.id.is_some() && lease.closing.is_none())
            && self.router.replaced_at.is_some_and(|at| self.now.since(at) >= GONE_AFTER)
    }

    /// Ends everything that refers to the old cluster.
    fn leave_cluster(&mut self) {
        // The successor may give a session the same lease id again, and the secret stays the same.
        // A late close would then end the new lease under its holders (G1).
        for id in self.exchanges.ids(|exchange| matches!(exchange.owner(), Owner::Close { .. })) {
            let outcome = Outcome::Closed { revision: Revision(0) };
            self.finish(
                id,
                Ok(Reply::Outcome(OutcomeReply { outcome, leader: NodeId(0) })),
                self.now,
            );
        }
        self.router.leave_cluster();
        self.forget_positions();
    }

    /// Checks that a hello comes from the client's cluster. The error names the other one.
    pub(super) fn check_cluster(
        &mut self,
        conn: ConnId,
        hello: &ServerHello,
    ) -> Result<(), Failure> {
        let theirs = describe(&hello.cluster_name, hello.cluster);
        let addr = self.router.addr_of(conn);
        let foreign = |text: String| Failure::new(ErrorCode::WRONG_CLUSTER, text);
        if let Some(expected) = self.unmet_expectation(hello) {
            return Err(foreign(format!("{addr} belongs to {theirs}, not to {expected:?}")));
        }
        if self.is_own(hello) {
            return Ok(());
        }
        if self.may_follow(hello) {
            self.leave_cluster();
            return Ok(());
        }
        if self.is_successor(hello) && self.connecting.is_none() {
            let text = format!(
                "{addr} belongs to the new {theirs}; the client follows once the old cluster is \
                 gone and its sessions have expired"
            );
            if !self.router.is_connected() {
                self.router.replaced_at.get_or_insert(self.now);
            }
            return Err(Failure::unreachable(text));
        }
        let ours = describe(&self.router.cluster_name, self.router.cluster);
        let Some(Connecting { call, .. }) = self.connecting.take() else {
            return Err(foreign(format!("{addr} belongs to {theirs}, the client to {ours}")));
        };
        let first = &self.router.first_addr;
        let failure = foreign(format!(
            "{first} belongs to {ours}, but {addr} to {theirs}: select one with --cluster, \
             LEASEHOLD_CLUSTER or Config::cluster"
        ));
        self.timers.cancel(Timer::Connecting);
        self.calls.remove(&call);
        self.events.push_back(Event::Answered { call, result: Err(failure.clone()) });
        Err(failure)
    }
}

fn describe(name: &str, id: ClusterId) -> String {
    format!("cluster {name:?} ({id})")
}
