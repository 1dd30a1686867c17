//! The entries that concern no single lock: for the driver, and for reads and watches.
//!
//! Every entry that has a time first does what became due, so none acts on a lease whose validity has passed.

use std::sync::Arc;
use std::time::Duration;

use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::{ClusterId, ShardId};
use leasehold_protocol::request::Request;

use super::state::Core;
use crate::clock::BootTime;
use crate::core::call::{self, CallRequest};
use crate::core::cell::{HoldCell, LossCause};
use crate::core::event::Event;
use crate::core::ids::{CallId, WatchId};
use crate::core::latency::Latency;
use crate::core::lease::LeaseReport;
use crate::core::owner::Tag;
use crate::core::transport::{ConnId, Greeting, Output, StreamState, Transport};
use crate::core::watch::{Begin, Item, Target, Watch};
use crate::credentials::Credentials;
use crate::error::Failure;

/// Driving.
impl Core {
    /// Starts a call of a user, which fails if the client has broken down.
    #[inline]
    pub(super) fn admit(&mut self, now: BootTime) -> Result<(), Failure> {
        self.tick(now);
        if self.is_broken { Err(Self::failure()) } else { Ok(()) }
    }

    /// Discards everything, because a panic has left the state in disorder. Returns the holds, which
    /// are lost. All later requests are refused.
    pub(crate) fn break_down(&mut self) -> Vec<Arc<HoldCell>> {
        let ids = self.ops.ids(|op| op.cell().is_some());
        let lost: Vec<_> = ids.iter().filter_map(|id| self.ops[id].cell().cloned()).collect();
        for cell in &lost {
            cell.lose(LossCause::ClientFailed);
        }
        let mut empty = Self::new(self.cx.timing, Credentials::default(), Vec::new(), 0);
        (empty.is_broken, empty.cx.last_id, empty.cx.now) = (true, self.cx.last_id, self.cx.now);
        *self = empty;
        lost
    }

    /// Returns the error of a client that has broken down.
    pub(crate) fn failure() -> Failure {
        let text = "this client has failed and holds nothing any more; make a new one";
        Failure::new(ErrorCode::INTERNAL, text)
    }

    /// Returns when `tick` must be called at the latest.
    pub(crate) fn next_deadline(&mut self) -> Option<BootTime> {
        self.deadline_before(BootTime::NEVER)
    }

    /// Like `next_deadline`, but cheaper: `None` if that is not before `limit`.
    pub(crate) fn deadline_before(&mut self, limit: BootTime) -> Option<BootTime> {
        self.drain();
        self.earliest_timer(BootTime(limit.0.checked_sub(1)?))
    }

    /// Returns whether a late `tick` could delay the report of a loss. Otherwise every hold has a
    /// timer at least half its TTL before its end.
    pub(crate) fn is_end_near(&self) -> bool {
        self.leases.is_end_near(self.cx.now)
    }

    /// Shortens a wait in proportion to the shortest TTL.
    pub(crate) fn scaled(&self, wait: Duration) -> Duration {
        self.cx.transport.scaled(wait)
    }

    pub(crate) fn poll_output(&mut self) -> Option<Output> {
        self.drain();
        self.cx.transport.poll_output()
    }

    pub(crate) fn poll_event(&mut self) -> Option<Event> {
        self.drain();
        self.cx.events.pop_front()
    }

    pub(crate) fn events_len(&mut self) -> usize {
        self.drain();
        self.cx.events.len()
    }

    /// Returns whether nothing is in flight.
    pub(crate) fn is_idle(&self) -> bool {
        self.cx.transport.exchanges().is_empty()
    }

    /// Returns the number of acknowledged renewals, for the client's metrics.
    pub(crate) const fn renewals_total(&self) -> u64 {
        self.leases.renewals_total()
    }

    pub(crate) const fn renewal_latency(&self) -> Latency {
        self.leases.renewal_latency()
    }

    /// Collects the beginnings and ends of leases from now on, for a process guard.
    pub(crate) fn begin_lease_reports(&mut self) {
        self.leases.begin_reports();
    }

    pub(crate) fn take_lease_reports(&mut self) -> Vec<LeaseReport> {
        self.leases.take_reports()
    }
}

/// The cluster, and the driver's byte streams.
impl Core {
    /// Restricts the client to the cluster with this name or id. Call it first.
    pub(crate) fn expect_cluster(&mut self, cluster: &str) {
        self.cx.transport.expect_cluster(cluster);
    }

    /// See `Config::resuming`. Call it before `connect`.
    pub(crate) const fn set_resuming(&mut self, is_resuming: bool) {
        self.cx.transport.is_resuming = is_resuming;
    }

    /// Sets what the client calls itself at the nodes. Call it before `connect`.
    pub(crate) fn set_label(&mut self, label: &str) {
        self.cx.transport.set_label(label);
    }

    /// Connects to the cluster. `Event::Answered` follows when a node has answered.
    pub(crate) fn connect(&mut self, now: BootTime) -> Result<CallId, Failure> {
        self.admit(now)?;
        let ping =
            CallRequest { shard: None, request: Request::Ping, timeout: self.cx.timing.call };
        let (call, exchange) = call::start(&mut self.cx, ping)?;
        // The ping goes first, to a random endpoint, so that clients spread over the nodes.
        self.drain();
        self.cx.transport.ask_all_endpoints(exchange);
        Ok(call)
    }

    /// Whether `conn_greeted` would keep the connection.
    pub(crate) fn would_accept(&self, greeting: &Greeting) -> bool {
        self.cx.transport.would_accept(greeting, || self.may_leave_cluster())
    }

    /// Returns the number of shards; 0 until a node has answered.
    pub(crate) const fn shards(&self) -> u32 {
        self.cx.transport.shards()
    }

    /// Returns the cluster, once a node has answered.
    pub(crate) const fn cluster(&self) -> ClusterId {
        self.cx.transport.cluster()
    }

    /// For questions about the cluster and the connections.
    pub(crate) const fn transport(&self) -> &Transport<Tag> {
        &self.cx.transport
    }

    #[inline]
    fn pass<R>(&mut self, now: BootTime, input: impl FnOnce(&mut Transport<Tag>) -> R) -> R {
        self.tick(now);
        let result = input(&mut self.cx.transport);
        self.drain();
        result
    }

    pub(crate) fn conn_reached(&mut self, conn: ConnId, state: StreamState) {
        self.cx.transport.conn_reached(conn, state);
    }

    pub(crate) fn conn_up(&mut self, now: BootTime, conn: ConnId) {
        self.pass(now, |transport| transport.conn_up(conn));
    }

    pub(crate) fn conn_greeted(&mut self, now: BootTime, conn: ConnId, greeting: Greeting) {
        self.pass(now, |transport| transport.conn_greeted(conn, greeting));
    }

    pub(crate) fn conn_down(&mut self, now: BootTime, conn: ConnId, why: &Failure) {
        self.pass(now, |transport| transport.conn_down(conn, why));
    }

    pub(crate) fn conn_stuck(&mut self, now: BootTime) {
        self.pass(now, Transport::conn_stuck);
    }

    pub(crate) fn feed(&mut self, now: BootTime, conn: ConnId, bytes: &[u8]) {
        self.pass(now, |transport| transport.feed(conn, bytes));
    }

    pub(crate) fn credentials_changed(&mut self, now: BootTime, credentials: Credentials) {
        self.pass(now, |transport| transport.credentials_changed(credentials));
    }

    pub(crate) fn replace_conn(&mut self, now: BootTime, old: ConnId) -> Option<ConnId> {
        self.pass(now, |transport| transport.replace_conn(old))
    }

    pub(crate) fn take_output(&mut self, conn: ConnId, spare: Vec<u8>) -> Vec<u8> {
        self.cx.transport.take_output(conn, spare)
    }

    pub(crate) fn hand_over_connect_limit(&mut self, conn: ConnId) -> Duration {
        self.cx.transport.hand_over_connect_limit(conn)
    }
}

/// Reads, operators' requests and watches.
impl Core {
    /// Starts a read or an operator's request; `Event::Answered` follows.
    pub(crate) fn call(&mut self, now: BootTime, call: CallRequest) -> Result<CallId, Failure> {
        self.admit(now)?;
        call::start(&mut self.cx, call).map(|(id, _)| id)
    }

    /// Forgets a call for which nobody waits any more. Its exchange ends by itself.
    pub(crate) fn forget_call(&mut self, call: CallId) {
        self.cx.calls.remove(&call);
    }

    /// Begins a watch; `Event::Watched` reports that items are available.
    pub(crate) fn watch(
        &mut self,
        now: BootTime,
        target: Target,
        begin: &Begin,
    ) -> Result<WatchId, Failure> {
        self.admit(now)?;
        self.watches.begin(&mut self.cx, target, begin)
    }

    pub(crate) fn watched_shards(&self, id: WatchId) -> Vec<ShardId> {
        self.watches.get(id).map_or_default(Watch::shards)
    }

    /// Returns the next item; `None` until the next `Event::Watched`.
    pub(crate) fn take_item(
        &mut self,
        now: BootTime,
        id: WatchId,
    ) -> Option<Result<Item, Failure>> {
        if let Err(failure) = self.admit(now) {
            return Some(Err(failure));
        }
        self.watches.get_mut(id)?.take_item(&mut self.cx)
    }

    pub(crate) fn unwatch(&mut self, now: BootTime, id: WatchId) {
        self.tick(now);
        self.watches.end(&mut self.cx, id);
    }
}
