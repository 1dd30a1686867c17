//! Connections: bytes in and out, the handshake, and what happens to the requests of a lost connection.
//!
//! The protocol state (`ClientConn`) matches replies to requests and keeps an idle connection open.

use std::time::Duration;

use leasehold_dial::LARGE_PACKETS_HINT;
use leasehold_protocol::conn::{ClientConn, ClientEvent, CloseReason, RequestError};
use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::RequestId;
use leasehold_protocol::reply::{FAST_FAILOVER, Reply, ServerHello};
use leasehold_protocol::request::Request;

use super::conn::{Conn, InFlight, Lane, Role, StreamState};
use super::detector::Detector;
use super::exchange::State;
use super::nodes::Target;
use super::route::Choice;
use super::{ConnId, Event, Output, Task, Timer, Transport, retry};
use crate::clock::BootTime;
use crate::credentials::Credentials;
use crate::error::{Failure, Hindrance};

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
    /// Records the progress of a driver that has more to do before `conn_up` or `conn_greeted`.
    pub(crate) fn conn_reached(&mut self, conn: ConnId, state: StreamState) {
        if let Some(link) = self.conns.get_mut(conn) {
            link.stream = state;
        }
    }

    /// Starts the handshake, because the byte stream is open.
    pub(crate) fn conn_up(&mut self, conn: ConnId) {
        let wire = self.new_wire(self.now, &self.credentials);
        let Some(link) = self.conns.get_mut(conn) else {
            return self.outputs.push_back(Output::Close { conn });
        };
        link.quiet_since(self.now);
        link.stream = StreamState::Open;
        link.wire = Some(wire);
        self.wants_write(conn);
    }

    /// Returns the protocol state of a new connection, whose output is the hello.
    pub(crate) fn new_wire(&self, now: BootTime, credentials: &Credentials) -> ClientConn {
        let wire = ClientConn::new(self.cluster_to_name(), credentials.token.clone(), now.0);
        let mut wire = wire.expect("the token's length was checked");
        wire.prove(&credentials.secret);
        wire.introduce(&self.label);
        wire
    }

    /// Sets the name under which nodes count the requests of later connections.
    pub(crate) fn set_label(&mut self, label: &str) {
        label.clone_into(&mut self.label);
    }

    /// Returns the time limit for setting up a connection, which from now on the driver enforces:
    /// it does not count look-ups. The driver must call `conn_greeted` or `conn_down`.
    pub(crate) fn hand_over_connect_limit(&mut self, conn: ConnId) -> Duration {
        self.timers.cancel(Timer::Conn(conn));
        self.timing.connect
    }

    /// Like `conn_up`, for a stream on which the hello is already answered.
    pub(crate) fn conn_greeted(&mut self, conn: ConnId, greeting: Greeting) {
        let Some(link) = self.conns.get_mut(conn) else {
            return self.outputs.push_back(Output::Close { conn });
        };
        link.quiet_since(greeting.sent_at);
        link.stream = StreamState::Open;
        link.wire = Some(greeting.wire);
        link.greeting = Some(Box::new(greeting.answer));
        self.reading = Some(conn);
    }

    /// Whether any node is connected.
    pub(crate) fn is_connected(&self) -> bool {
        self.conns.has_ready()
    }

    /// Why the last connection to this address ended, in a text that names the address.
    pub(crate) fn last_failure(&self, addr: &str) -> Option<&Failure> {
        self.detector.why_down(self.nodes.find(addr)?)
    }

    /// Handles the failure or the end of the byte stream.
    pub(crate) fn conn_down(&mut self, conn: ConnId, why: &Failure) {
        let message = format!("{}: {}", self.addr_of(conn), why.message);
        if self.conns.get(conn).is_some_and(|link| link.is_ready) {
            self.signal(Detector::sense_crash);
        }
        self.lose_conn(conn, &Failure::new(why.code, message));
    }

    /// Handles received bytes.
    pub(crate) fn feed(&mut self, conn: ConnId, bytes: &[u8]) {
        let Some(link) = self.conns.get_mut(conn) else { return };
        // A large frame on a slow link is no silence.
        if link.lane == Lane::Stream && link.is_ready {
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
        let Some(link) = self.conns.get_mut(conn) else { return Vec::new() };
        link.writing = false;
        link.wire.as_mut().map_or_else(Vec::new, |wire| wire.take_output(spare))
    }

    /// Asks the driver to fetch the output, unless it has been asked already.
    fn wants_write(&mut self, conn: ConnId) {
        if self.conns.get_mut(conn).is_some_and(Conn::starts_writing) {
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
        let link = &mut self.conns[conn];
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
            self.end_reading(conn);
            return None;
        };
        match event {
            ClientEvent::Hello(hello) => return self.take_hello(conn, hello),
            ClientEvent::Reply { id, reply } => return self.take_reply(conn, id, reply),
            ClientEvent::News(hello) => {
                self.conns[conn].last_heard = self.now;
                self.learn_members(&hello);
            }
            // No request waits for it.
            ClientEvent::Unmatched { .. } => self.conns[conn].last_heard = self.now,
            ClientEvent::Closed(reason) => {
                let text = format!("{}: {reason}", self.addr_of(conn));
                self.close_conn(conn, &Failure::new(code_of(&reason), text));
            }
        }
        None
    }

    fn end_reading(&mut self, conn: ConnId) {
        self.reading = None;
        let Some(link) = self.conns.get_mut(conn) else { return };
        let has_completed_frame = link.last_heard == self.now;
        if !has_completed_frame {
            link.last_fragment = Some(self.now);
        }
        if link.starts_writing() {
            self.outputs.push_back(Output::Write { conn });
        }
    }

    #[inline]
    fn next_event(&mut self, conn: ConnId) -> Option<ClientEvent> {
        let link = self.conns.get_mut(conn)?;
        match link.greeting.take() {
            Some(greeting) => Some(*greeting),
            None => link.wire.as_mut()?.poll_event(),
        }
    }

    fn learn_members(&mut self, hello: &ServerHello) {
        for added in self.nodes.learn_members(&hello.nodes, |target| self.conns.has_any_to(target))
        {
            self.detector.forget(added);
        }
    }

    /// Returns the address of a connection, for messages.
    pub(super) fn addr_of(&self, conn: ConnId) -> &str {
        self.conns.get(conn).map_or("?", |conn| self.nodes.addr(conn.target))
    }

    pub(super) fn unreachable(&self, conn: ConnId, why: &str) -> Failure {
        Failure::unreachable(format!("{}: {why}", self.addr_of(conn)))
    }

    #[inline]
    fn take_reply(&mut self, conn: ConnId, id: RequestId, reply: Reply) -> Option<Event<T>> {
        let link = &mut self.conns[conn];
        link.last_heard = self.now;
        // A client with nothing but streams has no other answers to learn from.
        if let (Lane::Stream, Reply::Pong, Some(sent)) = (link.lane, &reply, link.pinged) {
            self.detector.rtt.learn(self.now.since(sent), self.now);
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
        let Some(mut link) = self.conns.remove(conn) else { return };
        let why = &with_hindrance(why, link.stream);
        self.signal(|detector, context| detector.disconnected(context, &link, why));
        link.parked.extend(link.open_exchanges());
        for id in link.parked {
            let soon = retry::pause(1, &mut self.rng);
            let Some(exchange) = self.exchanges.get_mut(id) else { continue };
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
                        self.detector.rtt.scaled_for_news(Duration::from_millis(60)),
                    )
                }
                _ => continue,
            };
            exchange.note_silence(why);
            self.tasks.push_back((id, Task::Interrupt(why.code)));
            self.note_credential_refusal(id);
            self.note_obstacle(id);
            self.set_state(id, State::Resting, self.now.after(pause));
        }
        self.finish_connecting();
    }

    pub(super) fn close_conn(&mut self, conn: ConnId, why: &Failure) {
        self.outputs.push_back(Output::Close { conn });
        self.lose_conn(conn, why);
    }

    /// Sets the timer of a ready connection, for the detector and for the protocol's own deadline.
    pub(super) fn arm_conn(&mut self, conn: ConnId) {
        let link = &self.conns[conn];
        let of_protocol = link
            .wire
            .as_ref()
            .and_then(ClientConn::next_deadline)
            .map_or(BootTime::NEVER, BootTime);
        self.timers
            .set(Timer::Conn(conn), of_protocol.min(self.detector.next_check(link, self.now)));
    }

    pub(super) fn conn_due(&mut self, conn: ConnId) {
        self.signal(|detector, context| detector.check_conn(context, conn));
        if let Some(wire) = self.conns[conn].wire.as_mut() {
            wire.tick(self.now.0);
        }
        self.reading = Some(conn);
        self.arm_conn(conn);
    }

    /// Returns the primary connection of an address and a lane, and opens it if there is none.
    pub(super) fn connect_to(&mut self, target: Target, lane: Lane) -> ConnId {
        match self.conns.primary(target, lane) {
            Some(conn) => conn.id,
            None => self.open_conn(target, lane, Role::Primary),
        }
    }

    pub(super) fn open_conn(&mut self, target: Target, lane: Lane, role: Role) -> ConnId {
        let conn = self.enter_conn(target, lane, role);
        self.outputs.push_back(Output::Connect { conn, addr: self.nodes.addr(target).to_owned() });
        conn
    }

    /// Adds a connection that is being set up.
    pub(super) fn enter_conn(&mut self, target: Target, lane: Lane, role: Role) -> ConnId {
        let conn = ConnId(self.fresh());
        self.conns.insert(Conn::new(conn, target, lane, role, self.now));
        self.timers.set(Timer::Conn(conn), self.now.after(self.timing.connect));
        conn
    }

    /// Completes the handshake if the node belongs to the right cluster.
    fn take_hello(&mut self, conn: ConnId, hello: ServerHello) -> Option<Event<T>> {
        let link = &mut self.conns[conn];
        self.detector.rtt.learn(self.now.since(link.last_heard), self.now);
        self.check_cluster(conn, hello)
    }

    /// Begins to use a connection.
    pub(super) fn welcome(&mut self, conn: ConnId, hello: &ServerHello) {
        let link = &mut self.conns[conn];
        link.last_heard = self.now;
        link.is_ready = true;
        let parked = std::mem::take(&mut link.parked);
        self.nodes.learn_cluster(link.target, hello);
        self.learn_members(hello);
        self.detector.rtt.is_cluster_fast = hello.features & FAST_FAILOVER != 0;
        if self.conns[conn].role == Role::Rival {
            self.promote(conn);
        }
        self.send_urgent(conn);
        self.signal(|detector, context| detector.connected(context, conn));
        self.arm_conn(conn);
        for id in parked {
            let exchange = self.exchanges.get(id);
            let Some(exchange) = exchange.filter(|exchange| exchange.state == State::Parked(conn))
            else {
                continue;
            };
            // The request has waited already, so another node is used only if it is connected. A stream
            // stays, because the other connection may be the very one that it has left.
            match self.route(exchange).choose(0) {
                Choice::Use(better) if exchange.class.lane() != Lane::Stream => {
                    self.send_soon(id, better);
                }
                _ => self.send_soon(id, conn),
            }
        }
        self.node_connected();
    }
}

/// Adds what kept a connection in this state from a node that runs.
fn with_hindrance(why: &Failure, stream: StreamState) -> Failure {
    let mut why = why.clone();
    why.hindrance = match why.code {
        ErrorCode::UNREACHABLE if stream == StreamState::Encrypting => {
            why.message = format!("{}; {LARGE_PACKETS_HINT}", why.message);
            Some(Hindrance::LargePackets)
        }
        ErrorCode::TOO_MANY_CONNECTIONS => Some(Hindrance::FullNode),
        ErrorCode::QUOTA_REACHED => Some(Hindrance::ConnectionQuota),
        _ => None,
    };
    why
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
