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

use leasehold_protocol::conn::ClientEvent;
use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::ClusterId;
use leasehold_protocol::reply::{RESTORED, Reply, ServerHello};

use super::conn::{Lane, StreamState};
use super::exchange::State;
use super::{ConnId, Event, ExchangeId, Greeting, Successor, Timer, Transport};
use crate::error::Failure;

/// Once one node has answered, how long to wait for the other endpoints to name their cluster.
const OTHERS_WAIT: Duration = Duration::from_millis(100);

/// How long the client looks for a node of its cluster, after a successor has answered, before it
/// changes to the successor.
pub(crate) const GONE_AFTER: Duration = Duration::from_secs(10);

/// State while the client connects and any of its endpoints may belong to another cluster.
#[derive(Debug)]
pub(super) struct Connecting {
    /// Its end tells the owner that the client is connected.
    pub(super) ping: ExchangeId,
    /// A node has answered. Only the other endpoints are pending.
    answered: bool,
}

impl<T> Transport<T> {
    /// Restricts the client to the cluster with this name or id. Call it first.
    pub(crate) fn expect_cluster(&mut self, cluster: &str) {
        self.expected = Some(cluster.to_owned());
    }

    /// Connects to every endpoint. The exchange of this ping fails if they belong to several clusters.
    ///
    /// If the cluster is named, the one endpoint that has the ping is enough. A further one is asked only if its host
    /// is silent. A slow handshake mostly means that many clients start at once, and more handshakes would add to that.
    pub(crate) fn ask_all_endpoints(&mut self, ping: ExchangeId) {
        if !self.exchanges.contains(ping) {
            return;
        }
        self.connecting = Some(Connecting { ping, answered: false });
        if self.expected.is_some() {
            self.timers.set(Timer::Connecting, self.now.after(self.detector.rtt.hedge_delay()));
            return;
        }
        for target in self.nodes.targets() {
            if self.detector.connects_from(target) <= self.now {
                self.connect_to(target, Lane::Bulk);
            }
        }
    }

    /// Delays the answer to the ping until all endpoints have answered, or for a short time.
    pub(super) fn await_other_endpoints(&mut self) {
        let connecting = self.connecting.as_mut().expect("its ping was answered");
        connecting.answered = true;
        let ping = connecting.ping;
        self.exchange_mut(ping).state = State::Resting;
        self.timers.cancel(Timer::Exchange(ping));
        let wait = if self.expected.is_some() { Duration::ZERO } else { OTHERS_WAIT };
        self.timers.set(Timer::Connecting, self.now.after(wait));
        self.finish_connecting();
    }

    /// Called when a node is connected. If `connect` still waits for another connection, its
    /// request is sent on this one.
    pub(super) fn node_connected(&mut self) {
        let Some(Connecting { ping, answered: false }) = self.connecting else {
            return self.finish_connecting();
        };
        if matches!(self.exchanges[ping].state, State::Parked(_)) {
            self.dispatch_soon(ping);
        }
    }

    /// Answers `connect` if no endpoint is pending.
    pub(super) fn finish_connecting(&mut self) {
        if self.connecting.is_some() && self.conns.all().all(|conn| conn.is_ready) {
            self.stop_awaiting_others();
        }
    }

    /// The time for the first endpoint is over, or that for the others.
    pub(super) fn connecting_due(&mut self) {
        if !matches!(self.connecting, Some(Connecting { answered: false, .. })) {
            self.stop_awaiting_others();
            return;
        }
        let silent = self.conns.all().find(|conn| conn.stream == StreamState::Dialing);
        if let Some(target) = silent.map(|conn| conn.target) {
            self.signal(|detector, context| detector.needs_further_node(context, target));
        }
    }

    fn stop_awaiting_others(&mut self) {
        let Some(Connecting { ping, .. }) =
            self.connecting.take_if(|connecting| connecting.answered)
        else {
            return;
        };
        self.timers.cancel(Timer::Connecting);
        self.finish_soon(ping, Ok(Reply::Pong));
        for conn in self.surplus() {
            self.close_conn(conn, &Failure::unreachable("no longer needed"));
        }
    }

    /// Returns the idle connections beyond the first two, except those to leaders.
    fn surplus(&self) -> Vec<ConnId> {
        let mut ready: Vec<_> = self.conns.all().filter(|conn| conn.is_ready).collect();
        ready.sort_by_key(|conn| !self.nodes.leads_any(conn.target));
        let unused = ready
            .into_iter()
            .skip(2)
            .filter(|conn| conn.is_idle() && !self.nodes.leads_any(conn.target));
        unused.map(|conn| conn.id).collect()
    }

    /// The cluster to name in a hello. Unknown while it is a guess or may change, so that nodes of
    /// other clusters answer with theirs.
    pub(super) fn cluster_to_name(&self) -> ClusterId {
        // Nodes that lack room refuse only a client that connects without naming their cluster.
        let is_open =
            if self.connecting.is_some() { !self.is_resuming } else { self.selects_by_name() };
        if is_open { ClusterId::UNKNOWN } else { self.nodes.cluster }
    }

    fn selects_by_name(&self) -> bool {
        self.expected.as_ref() == Some(&self.nodes.cluster_name)
    }

    /// Whether a node has answered, so that the client can tell its cluster from all others.
    pub(crate) fn knows_cluster(&self) -> bool {
        self.nodes.knows_cluster()
    }

    /// Whether `conn_greeted` would keep the connection. `would_follow` is the answer to `Event::Replaced`.
    pub(crate) fn would_accept(
        &self,
        greeting: &Greeting,
        would_follow: impl FnOnce() -> bool,
    ) -> bool {
        let ClientEvent::Hello(hello) = &greeting.answer else { return false };
        self.unmet_expectation(hello).is_none()
            && (self.is_own(hello) || self.has_replaced(hello) && would_follow())
    }

    fn unmet_expectation(&self, hello: &ServerHello) -> Option<&String> {
        self.expected.as_ref().filter(|expected| {
            **expected != hello.cluster_name
                && !expected.eq_ignore_ascii_case(&hello.cluster.to_string())
        })
    }

    fn is_own(&self, hello: &ServerHello) -> bool {
        !self.knows_cluster()
            || self.nodes.cluster == hello.cluster && self.nodes.shards == hello.shards
    }

    /// Whether the client will follow this other cluster of its name, unless its own returns.
    fn is_successor(&self, hello: &ServerHello) -> bool {
        let is_restored = hello.features & RESTORED != 0 && self.nodes.shards == hello.shards;
        is_restored && self.selects_by_name() && !self.nodes.has_left(hello.cluster)
    }

    fn has_replaced(&self, hello: &ServerHello) -> bool {
        self.is_successor(hello)
            && self.nodes.replaced_at.is_some_and(|at| self.now.since(at) >= GONE_AFTER)
    }

    /// Uses or closes a connection, depending on the cluster in its hello.
    pub(super) fn check_cluster(&mut self, conn: ConnId, hello: ServerHello) -> Option<Event<T>> {
        let is_expected = self.unmet_expectation(&hello).is_none();
        if is_expected && self.is_own(&hello) {
            self.welcome(conn, &hello);
        } else if is_expected && self.has_replaced(&hello) {
            return Some(Event::Replaced(Box::new(Successor { conn, hello })));
        } else {
            self.reject(conn, &hello);
        }
        None
    }

    /// Leaves the client's cluster for its successor.
    pub(crate) fn follow(&mut self, successor: &Successor) {
        self.nodes.leave_cluster();
        self.nodes.targets().for_each(|target| self.detector.forget(target));
        self.welcome(successor.conn, &successor.hello);
    }

    /// Keeps to the old cluster for now.
    pub(crate) fn decline(&mut self, successor: &Successor) {
        self.reject(successor.conn, &successor.hello);
    }

    fn reject(&mut self, conn: ConnId, hello: &ServerHello) {
        let why = self.note_other_cluster(conn, hello);
        self.close_conn(conn, &why);
    }

    /// Records that a node of another cluster has answered, and returns an error that names it.
    fn note_other_cluster(&mut self, conn: ConnId, hello: &ServerHello) -> Failure {
        let theirs = describe(&hello.cluster_name, hello.cluster);
        let addr = self.addr_of(conn).to_owned();
        let foreign = |text: String| Failure::new(ErrorCode::WRONG_CLUSTER, text);
        if let Some(expected) = self.unmet_expectation(hello) {
            return foreign(format!("{addr} belongs to {theirs}, not to {expected:?}"));
        }
        if self.is_successor(hello) && self.connecting.is_none() {
            let text = format!(
                "{addr} belongs to the new {theirs}; the client follows once the old cluster is \
                 gone and its sessions have expired"
            );
            if !self.conns.has_ready() {
                self.nodes.replaced_at.get_or_insert(self.now);
            }
            return Failure::unreachable(text);
        }
        let ours = describe(&self.nodes.cluster_name, self.nodes.cluster);
        let Some(Connecting { ping, .. }) = self.connecting.take() else {
            return foreign(format!("{addr} belongs to {theirs}, the client to {ours}"));
        };
        let first = &self.nodes.first_addr;
        let failure = foreign(format!(
            "{first} belongs to {ours}, but {addr} to {theirs}: select one with --cluster, \
             LEASEHOLD_CLUSTER or Config::cluster"
        ));
        self.timers.cancel(Timer::Connecting);
        self.finish_soon(ping, Err(failure.clone()));
        failure
    }
}

fn describe(name: &str, id: ClusterId) -> String {
    format!("cluster {name:?} ({id})")
}
