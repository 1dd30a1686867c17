//! Connections: bytes in and out, the handshake, silence, and what happens to the requests of a
//! lost connection.
//!
//! The protocol state (`ClientConn`) matches replies to requests and keeps an idle connection open.
//! This module adds what it cannot know: a connection that has open requests and is silent for
//! seconds must be probed and given up long before it counts as idle.

use std::time::Duration;

use leasehold_protocol::conn::{ClientConn, ClientEvent, CloseReason, RequestError};
use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::RequestId;
use leasehold_protocol::reply::{FAST_FAILOVER, Reply, ServerHello};
use leasehold_protocol::request::Request;

use super::conn::{Conn, InFlight, Lane};
use super::exchange::State;
use super::route::Choice;
use super::{ConnId, Event, Output, Task, Timer, Transport, retry};
use crate::clock::BootTime;
use crate::config::Credentials;
use crate::error::Failure;

/// How long a client keeps only one connected node before it connects to a second one.
const SPARE_AFTER: Duration = Duration::from_secs(1);

/// A handshake that the driver has made itself, to choose among the addresses of a name.
pub(crate) struct Greeting {
    /// From `Transport::new_wire`.
    pub(crate) wire: ClientConn,
    pub(crate) sent_at: BootTime,
    /// The first event of `wire`.
    pub(crate) answer: ClientEvent,
}

impl Greeting {
    /// Why the node has not answered with its hello.
    pub(crate) fn failure(&self) -> Option<Failure> {
        let ClientEvent::Closed(reason) = &self.answer else { return None };
        Some(Failure::new(code_of(reason), reason.to_string()))
    }
}

impl<T> Transport<T> {
    /// Starts the handshake, because the byte stream is open.
    pub(crate) fn conn_up(&mut self, conn: ConnId) {
        let wire = self.new_wire(self.now, &self.credentials);
        let Some(link) = self.router.conn(conn) else {
            return self.outputs.push_back(Output::Close { conn });
        };
        link.quiet_since(self.now);
        link.wire = Some(wire);
        self.wants_write(conn);
    }

    /// Returns the protocol state of a new connection, whose output is the hello.
    pub(crate) fn new_wire(&self, now: BootTime, credentials: &Credentials) -> ClientConn {
        let wire = ClientConn::new(self.cluster_to_name(), credentials.token.clone(), now.0);
        let mut wire = wire.expect("the token's length was checked");
        wire.prove(&credentials.secret);
        wire
    }

    /// Returns the time limit for setting up a connection, which from now on the driver enforces:
    /// it does not count look-ups. The driver must call `conn_greeted` or `conn_down`.
    pub(crate) fn hand_over_connect_limit(&mut self, conn: ConnId) -> Duration {
        self.timers.cancel(Timer::Conn(conn));
        self.timing.connect
    }

    /// Like `conn_up`, for a stream on which the hello is already answered.
    pub(crate) fn conn_greeted(&mut self, conn: ConnId, greeting: Greeting) {
        let Some(link) = self.router.conn(conn) else {
            return self.outputs.push_back(Output::Close { conn });
        };
        link.quiet_since(greeting.sent_at);
        link.wire = Some(greeting.wire);
        link.greeting = Some(Box::new(greeting.answer));
        self.reading = Some(conn);
    }

    /// Whether any node is connected.
    pub(crate) fn is_connected(&self) -> bool {
        self.router.is_connected()
    }

    /// Why the last connection to this address ended, in a text that names the address.
    pub(crate) fn last_failure(&self, addr: &str) -> Option<&str> {
        self.router.last_failure(addr)
    }

    /// Handles the failure or the end of the byte stream.
    pub(crate) fn conn_down(&mut self, conn: ConnId, why: &Failure) {
        let message = format!("{}: {}", self.router.addr_of(conn), why.message);
        if self.router.conn(conn).is_some_and(|link| link.is_ready()) {
            self.crowded_until = self.end_of_crowd();
        }
        self.lose_conn(conn, &Failure::new(why.code, message));
    }

    /// Handles received bytes.
    pub(crate) fn feed(&mut self, conn: ConnId, bytes: &[u8]) {
        let Some(link) = self.router.conn(conn) else { return };
        // A large frame on a slow link is no silence.
        if link.lane == Lane::Stream && link.welcomed {
            link.last_heard = self.now;
        }
        if let Some(wire) = link.wire.as_mut() {
            wire.feed(bytes, self.now.0);
            self.reading = Some(conn);
        }
    }

    /// Returns the bytes to write, which `Output::Write` has announced. `spare` is a buffer to
    /// reuse.
    pub(crate) fn take_output(&mut self, conn: ConnId, spare: Vec<u8>) -> Vec<u8> {
        let Some(link) = self.router.conn(conn) else { return Vec::new() };
        link.writing = false;
        link.wire.as_mut().map_or_else(Vec::new, |wire| wire.take_output(spare))
    }

    /// Asks the driver to fetch the output, unless it has been asked already.
    fn wants_write(&mut self, conn: ConnId) {
        if self.router.conn(conn).is_some_and(Conn::starts_writing) {
            self.outputs.push_back(Output::Write { conn });
        }
    }

    /// Sends a request on a connection that `choose` has found ready.
    pub(super) fn put_out(
        &mut self,
        conn: ConnId,
        request: &Request,
        what: InFlight,
    ) -> Result<(), RequestError> {
        let link = self.router.conn(conn).expect("just chosen");
        let id = link.wire.as_mut().expect("it is ready").request(request)?;
        let was_quiet = link.in_flight.is_empty();
        link.in_flight.insert(id, what);
        if link.starts_writing() {
            self.outputs.push_back(Output::Write { conn });
        }
        if was_quiet {
            link.quiet_since(self.now);
            self.arm_conn(conn);
        }
        Ok(())
    }

    /// Handles the next message of a connection, or ends the reading.
    #[inline]
    pub(super) fn read_next(&mut self, conn: ConnId) -> Option<Event<T>> {
        let Some(event) = self.next_event(conn) else {
            self.reading = None;
            self.wants_write(conn);
            return None;
        };
        match event {
            ClientEvent::Hello(hello) => return self.take_hello(conn, hello),
            ClientEvent::Reply { id, reply } => return self.take_reply(conn, id, reply),
            ClientEvent::News(hello) => {
                self.heard(conn);
                self.router.learn_nodes(&hello.nodes);
            }
            // No request waits for it.
            ClientEvent::Unmatched { .. } => self.heard(conn),
            ClientEvent::Closed(reason) => {
                let text = format!("{}: {reason}", self.router.addr_of(conn));
                self.close_conn(conn, &Failure::new(code_of(&reason), text));
            }
        }
        None
    }

    #[inline]
    fn next_event(&mut self, conn: ConnId) -> Option<ClientEvent> {
        let link = self.router.conn(conn)?;
        match link.greeting.take() {
            Some(greeting) => Some(*greeting),
            None => link.wire.as_mut()?.poll_event(),
        }
    }

    fn heard(&mut self, conn: ConnId) {
        let now = self.now;
        if let Some(link) = self.router.conn(conn) {
            link.last_heard = now;
        }
    }

    #[inline]
    fn take_reply(&mut self, conn: ConnId, id: RequestId, reply: Reply) -> Option<Event<T>> {
        let link = self.router.conn(conn).expect("it has just spoken");
        link.last_heard = self.now;
        // A client that only has streams gets no other answers to learn from.
        if let (Lane::Stream, Reply::Pong, Some(sent)) = (link.lane, &reply, link.pinged) {
            self.rtt.learn(self.now.since(sent));
        }
        let had_waits = link.has_waits();
        let what = link.take_answered(id, reply.is_final());
        // An idle connection needs fewer looks, one with waiting acquires needs more.
        if link.in_flight.is_empty() || link.has_waits() && !had_waits {
            self.arm_conn(conn);
        }
        match what? {
            InFlight::Exchange { exchange, sent_at, answered } => {
                self.take_answer(conn, exchange, sent_at, !answered, reply)
            }
            InFlight::Probe { shard, sent_at } => {
                self.probe_answered(conn, shard, sent_at, &reply);
                None
            }
            InFlight::Ignored => None,
        }
    }

    /// Drops a connection and repeats its open requests elsewhere.
    fn lose_conn(&mut self, conn: ConnId, why: &Failure) {
        self.timers.cancel(Timer::Conn(conn));
        for id in self.router.drop_conn(conn, why, self.now, &mut self.rng) {
            let soon = retry::pause(1, &mut self.rng);
            let Some(exchange) = self.exchanges.get_mut(&id) else { continue };
            let pause = match exchange.state {
                State::Parked(at) if at == conn => Duration::ZERO,
                State::Sent(at) if at == conn => {
                    exchange.is_uncertain = true;
                    soon
                }
                // Many acquires may wait on one node, so they are repeated at slightly different
                // times.
                State::Queued(at) if at == conn => {
                    exchange.is_uncertain = true;
                    self.rng.between(
                        Duration::ZERO,
                        self.rtt.scaled_for_news(Duration::from_millis(60)),
                    )
                }
                _ => continue,
            };
            exchange.note_silence(why);
            self.tasks.push_back((id, Task::Interrupt(why.code)));
            self.note_credential_refusal(id);
            self.set_state(id, State::Resting, self.now.after(pause));
        }
        self.plan_spare();
        self.finish_connecting();
    }

    pub(super) fn close_conn(&mut self, conn: ConnId, why: &Failure) {
        self.outputs.push_back(Output::Close { conn });
        self.lose_conn(conn, why);
    }

    /// Sets a connection's timer: with open requests, to the time at which silence becomes
    /// suspicious; otherwise to the protocol's own deadline.
    fn arm_conn(&mut self, conn: ConnId) {
        let (attempt, hedge_delay) = (self.timing.attempt, self.rtt.hedge_delay());
        let Some(link) = self.router.conn(conn) else { return };
        let wire = link.wire.as_ref().and_then(ClientConn::next_deadline);
        let mut at = wire.map_or(BootTime::NEVER, BootTime);
        if !link.in_flight.is_empty() {
            at = at.min(match link.unanswered_ping() {
                Some(sent) if self.now < sent.after(hedge_delay) => sent.after(hedge_delay),
                // A search for another node may have been under way, and have ignored this one.
                Some(sent) if link.has_waits() => {
                    self.now.after(self.now.since(sent)).min(sent.after(attempt))
                }
                Some(sent) => sent.after(attempt),
                None => link.ping_at(&self.rtt, attempt),
            });
        }
        self.timers.set(Timer::Conn(conn), at);
    }

    /// Handles a connection's timer: the set-up took too long, the connection is silent for too
    /// long, or a ping is due.
    pub(super) fn conn_due(&mut self, conn: ConnId) {
        let (now, attempt, hedge_delay) = (self.now, self.timing.attempt, self.rtt.hedge_delay());
        let Some(link) = self.router.conn(conn) else { return };
        if !link.is_ready() {
            let message = format!("{}: no handshake in time", self.router.addr_of(conn));
            return self.close_conn(conn, &Failure::unreachable(message));
        }
        let (open, has_waits) = (!link.in_flight.is_empty(), link.has_waits());
        match link.unanswered_ping().map(|sent| now.since(sent)) {
            Some(silence) if open && silence >= attempt => {
                let message = format!("{}: the connection is silent", self.router.addr_of(conn));
                return self.close_conn(conn, &Failure::unreachable(message));
            }
            Some(silence) if has_waits && silence >= hedge_delay => self.check_waits(conn),
            None if open && now >= link.ping_at(&self.rtt, attempt) => {
                link.pinged = Some(now);
                // If there is no room for a ping, the open requests will show whether the node is
                // alive.
                let _ = self.put_out(conn, &Request::Ping, InFlight::Ignored);
            }
            _ => {}
        }
        if let Some(wire) = self.router.conn(conn).and_then(|link| link.wire.as_mut()) {
            wire.tick(now.0);
        }
        self.reading = Some(conn);
        self.arm_conn(conn);
    }

    /// Opens a connection.
    pub(super) fn connect_to(&mut self, target: usize, lane: Lane) -> ConnId {
        let (conn, addr) = self.enter_conn(target, lane);
        self.outputs.push_back(Output::Connect { conn, addr });
        conn
    }

    /// Adds a connection that is being set up, and returns also its address.
    pub(super) fn enter_conn(&mut self, target: usize, lane: Lane) -> (ConnId, String) {
        let conn = ConnId(self.fresh());
        let addr = self.router.open(conn, target, lane, self.now);
        self.timers.set(Timer::Conn(conn), self.now.after(self.timing.connect));
        (conn, addr)
    }

    /// Opens a connection for later requests, except soon after the loss of a node.
    pub(super) fn connect_for_later(&mut self, target: usize, lane: Lane) {
        if self.now >= self.crowded_until.max(self.defers_conns_until) {
            self.connect_to(target, lane);
        }
    }

    /// Puts off `connect_for_later`, because a node seems lost. Its other clients notice that at the same
    /// moment, and their handshakes would compete with the renewals that the election has made late.
    pub(super) fn defer_conns(&mut self) {
        // A cluster that stays slow must not keep renewals from their own connection for ever.
        let may_defer_again_at = self.defers_conns_until.after(self.rtt.scaled(SPARE_AFTER));
        if self.now >= may_defer_again_at {
            self.defers_conns_until = self.end_of_crowd();
        }
    }

    fn end_of_crowd(&mut self) -> BootTime {
        let delay = self.rng.between(SPARE_AFTER, 3 * SPARE_AFTER);
        self.now.after(self.rtt.scaled(delay))
    }

    /// Checks a little later whether a second node is connected, in case the first one fails. The
    /// delay spares the nodes a connection from short-lived clients.
    fn plan_spare(&mut self) {
        if self.timers.get(Timer::Spare).is_none() {
            let at = self.now.after(self.rtt.scaled(SPARE_AFTER)).max(self.crowded_until);
            self.timers.set(Timer::Spare, at);
        }
    }

    /// Shortens this client's waits if a lease with this TTL needs that.
    pub(crate) fn allow_for_ttl(&mut self, ttl: Duration) {
        let before = self.rtt.scaled(SPARE_AFTER);
        self.rtt.allow_for(ttl);
        if self.rtt.scaled(SPARE_AFTER) < before {
            self.timers.set(Timer::Spare, self.now);
        }
    }

    pub(super) fn spare_due(&mut self) {
        match self.router.spare(self.now, &mut self.rng) {
            Some((at, _)) if at > self.now => self.timers.set(Timer::Spare, at),
            Some((_, target)) => {
                self.connect_to(target, Lane::Control);
            }
            None => {}
        }
    }

    /// Completes the handshake if the node belongs to the right cluster.
    fn take_hello(&mut self, conn: ConnId, hello: ServerHello) -> Option<Event<T>> {
        let link = self.router.conn(conn).expect("it has just spoken");
        self.rtt.learn(self.now.since(link.last_heard));
        self.check_cluster(conn, hello)
    }

    /// Begins to use a connection.
    pub(super) fn welcome(&mut self, conn: ConnId, hello: &ServerHello) {
        self.router.welcome(conn, hello, self.now);
        self.rtt.is_cluster_fast = hello.features & FAST_FAILOVER != 0;
        self.arm_conn(conn);
        let link = self.router.conn(conn).expect("just welcomed");
        for id in std::mem::take(&mut link.parked) {
            let Some(exchange) = self.exchanges.get(&id) else { continue };
            if exchange.state != State::Parked(conn) {
                continue;
            }
            // Another connection for streams may be the very one that this stream has left.
            if exchange.class.lane() == Lane::Stream {
                self.send_soon(id, conn);
                continue;
            }
            // The request has waited already, so another node is used only if it is connected.
            let (shard, lane) = (exchange.shard, exchange.class.lane());
            match self.router.choose(shard, lane, None, self.now, &mut self.rng) {
                Choice::Use(better) => self.send_soon(id, better),
                Choice::Park(_) | Choice::Connect(_) | Choice::Rest(_) => self.send_soon(id, conn),
            }
        }
        self.join_searches(conn);
        self.plan_spare();
        self.node_connected();
    }
}

/// Returns the code for the end of a connection.
fn code_of(reason: &CloseReason) -> ErrorCode {
    match reason {
        CloseReason::Frame(error) => error.code(),
        CloseReason::Refused { code, .. } => *code,
        CloseReason::RefusedByPeer(error) => error.code,
        _ => ErrorCode::UNREACHABLE,
    }
}
