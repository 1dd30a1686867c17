//! The connection to one peer for one class: live, being made, or waiting for the next attempt.
//!
//! A separate task makes the connection, so that a caller that gives up early does not cancel the
//! attempt. After a failure there is a pause before the next attempt, longer each time; meanwhile
//! callers get the last error at once. If an answer is due but nothing at all is received, a timer
//! closes the connection. So the waiting callers learn of the failure soon, even if no further
//! request is sent.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use leasehold_protocol::ids::NodeId;
use leasehold_protocol::peer::{self, PeerRefusal};
use leasehold_protocol::{codec, frame};
use openraft::AsyncRuntime;
use rand::Rng;

use super::dial::NotReached;
use super::handshake::{self, Dial, Wire};
use super::identity::Class;
use super::link::{self, Connection, Inbox, Outbox};
use super::{HandshakeError, PeerError, Peers, Rejection};
use crate::env::channels::Notify;
use crate::env::{Clock, Env, MESSAGES_PER_TURN, MonoTime, Net, give_way};

/// How long callers wait for a name of which no address is known. A later answer serves the next
/// attempt.
pub(super) const LOOK_UP_WAIT: Duration = Duration::from_secs(1);
/// Pause after the first failure; doubles up to `BACK_OFF_LONGEST`.
const BACK_OFF_FIRST: Duration = Duration::from_millis(20);
const BACK_OFF_LONGEST: Duration = Duration::from_secs(1);
/// Time after which a connection is given up if an answer is due and nothing at all was received,
/// not even the answer to the ping that is sent after half that time.
pub(super) const SILENCE_MAX: Duration = Duration::from_secs(1);
/// Interval between these checks while an answer is due.
const WATCH_EVERY: Duration = Duration::from_millis(250);

#[derive(Default)]
pub(super) struct Lane {
    state: RefCell<State>,
    changed: Notify,
    failures: Cell<u32>,
    connects: Cell<u64>,
    /// Of the last attempt, and how many attempts in a row have ended so.
    rejection: Cell<(Option<Rejection>, u32)>,
    /// Whether the log's line about the present failure named a refusal; `None` if there is no line.
    logged_refusal: Cell<Option<bool>>,
    pub(super) closed_at: Cell<Option<MonoTime>>,
}

#[derive(Default)]
enum State {
    #[default]
    Idle,
    Connecting,
    Live(Rc<Connection>),
    Waiting {
        until: MonoTime,
        reason: String,
    },
}

impl Lane {
    pub(super) fn connects(&self) -> u64 {
        self.connects.get()
    }

    /// A single attempt does not count, because a node that stops also breaks off its handshakes.
    pub(super) fn rejection(&self) -> Option<Rejection> {
        let (rejection, times) = self.rejection.get();
        rejection.filter(|_| times > 1)
    }

    pub(super) fn attempted(&self, rejection: Option<Rejection>) {
        let (last, times) = self.rejection.get();
        self.rejection
            .set((rejection, if rejection == last { times.saturating_add(1) } else { 1 }));
    }

    pub(super) fn is_live(&self) -> bool {
        matches!(&*self.state.borrow(), State::Live(link) if !link.outbox.is_closed())
    }

    pub(super) fn close(&self) {
        if let State::Live(connection) = &*self.state.borrow() {
            connection.fail_all();
        }
        if !matches!(*self.state.borrow(), State::Connecting) {
            self.state.replace(State::Idle);
        }
        self.failures.set(0);
    }

    /// Ends the pause, because the peer was reached on another connection.
    pub(super) fn heard(&self) {
        if matches!(*self.state.borrow(), State::Waiting { .. }) {
            self.state.replace(State::Idle);
            self.failures.set(0);
        }
    }

    fn live(&self) -> Option<Rc<Connection>> {
        let state = self.state.borrow();
        let State::Live(connection) = &*state else { return None };
        let connection = connection.clone();
        drop(state);
        if connection.outbox.is_closed() {
            self.state.replace(State::Idle);
            return None;
        }
        Some(connection)
    }

    /// Returns whether to connect now, or the last error while the lane waits for the next attempt.
    fn may_connect(&self, now: MonoTime) -> Result<bool, PeerError> {
        match &*self.state.borrow() {
            State::Idle => Ok(true),
            State::Connecting | State::Live(_) => Ok(false),
            State::Waiting { until, .. } if *until <= now => Ok(true),
            State::Waiting { reason, .. } => Err(PeerError::Unreachable(reason.clone())),
        }
    }

    fn failed(&self, now: MonoTime, jitter: f64, reason: String) {
        let doublings = self.failures.get().min(16);
        self.failures.set(self.failures.get() + 1);
        let wait = BACK_OFF_FIRST.saturating_mul(1 << doublings).min(BACK_OFF_LONGEST);
        let until = now.after(wait.mul_f64(0.5 + jitter / 2.0));
        self.state.replace(State::Waiting { until, reason });
        self.changed.notify_all();
    }

    fn connected(&self, connection: Rc<Connection>) {
        self.failures.set(0);
        self.state.replace(State::Live(connection));
        self.changed.notify_all();
    }
}

impl<E: Env> Peers<E> {
    pub(super) fn lane(&self, node: NodeId, class: Class) -> Rc<Lane> {
        self.lanes.borrow_mut().entry((node, class)).or_default().clone()
    }

    /// Returns the live connection, which is made first if necessary.
    pub(super) async fn connection(
        self: &Rc<Self>,
        node: NodeId,
        class: Class,
    ) -> Result<Rc<Connection>, PeerError> {
        let lane = self.lane(node, class);
        loop {
            if let Some(connection) = lane.live() {
                return Ok(connection);
            }
            if lane.may_connect(self.clock.now())? {
                let addr = self.address(node);
                let addr = addr.ok_or(PeerError::UnknownNode)?;
                lane.state.replace(State::Connecting);
                lane.connects.set(lane.connects.get() + 1);
                drop(E::Rt::spawn(self.clone().connect(lane.clone(), node, class, addr)));
            }
            let version = lane.changed.version();
            lane.changed.since(version).await;
        }
    }

    /// Makes a connection and then reads from it. Runs as a task of its own.
    async fn connect(self: Rc<Self>, lane: Rc<Lane>, node: NodeId, class: Class, addr: String) {
        let (reason, is_refusal) = match self.dial(node, class, &addr, LOOK_UP_WAIT).await {
            Ok((connection, inbox)) => {
                self.meet(&connection.info.identity);
                if lane.logged_refusal.take().is_some() {
                    tracing::info!(peer = node.0, lane = class.name(), "reached again");
                }
                lane.attempted(None);
                lane.connected(connection.clone());
                let answers = read_answers(&connection, inbox);
                E::Rt::select2(answers, self.watch(&connection)).await;
                connection.fail_all();
                lane.closed_at.set(Some(self.clock.now()));
                if class == Class::Heartbeat {
                    self.link_closed.notify_one();
                }
                return;
            }
            Err(NotReached { reason, errors, .. }) => {
                for error in &errors {
                    self.report(node, error);
                }
                lane.attempted(errors.iter().find_map(Rejection::of));
                (format!("{addr}: {reason}"), errors.iter().any(HandshakeError::is_refusal))
            }
        };
        // Logged only once until the peer is reached again, unless a later attempt finds the cause.
        let is_refusal = lane.rejection.get().0.is_some() || is_refusal;
        if lane.logged_refusal.get() < Some(is_refusal) {
            lane.logged_refusal.set(Some(is_refusal));
            tracing::warn!(peer = node.0, lane = class.name(), "not reached: {reason}");
        }
        let jitter = E::Rt::thread_rng().next_u32();
        lane.failed(self.clock.now(), f64::from(jitter) / f64::from(u32::MAX), reason);
    }

    /// Connects to `addr`, which is not a name, and where only `node` is accepted. Changes nothing
    /// before its last wait, so it may be dropped.
    pub(super) async fn open(
        &self,
        node: NodeId,
        class: Class,
        addr: &str,
        me: &super::Identity,
    ) -> Result<(Rc<Connection>, Inbox<E>), HandshakeError> {
        let (mut reader, mut writer) = self.net.connect(addr).await?;
        let challenge = Self::challenge();
        let mut wire = Wire::new(&mut reader, &mut writer);
        let dial = Dial { me, to: node, class, shard: self.shard, challenge };
        let info = handshake::dial(&mut wire, dial, &|other| self.judge(other)).await?;
        let decoder = std::mem::replace(&mut wire.decoder, frame::Decoder::new(0));
        if me.cluster != self.identity.borrow().cluster {
            return Err(HandshakeError::Broken("this node joined a cluster meanwhile".to_owned()));
        }
        let outbox = Rc::new(Outbox::default());
        outbox.heard_at(self.clock.now());
        let now = self.clock.now();
        let added = self.connected.borrow_mut().add(&info.identity, outbox.clone(), now);
        added.map_err(|copied| self.refuse_copy(&info.identity, copied).of(info.node()))?;
        let connection = Connection::new(info, outbox.clone());
        let dropped = connection.clone();
        let dropped = move |id| dropped.answered(id, Err(PeerError::Superseded));
        drop(E::Rt::spawn(link::write_loop::<E>(outbox, writer, dropped)));
        Ok((connection, Inbox::new(reader, self.clock.clone(), decoder)))
    }

    /// Pings a silent peer that owes an answer, and returns if nothing is received even then.
    async fn watch(&self, connection: &Connection) {
        loop {
            connection.answer_due().await;
            let before = self.clock.now();
            E::doze(WATCH_EVERY).await;
            let now = self.clock.now();
            if now.since(before) > 2 * WATCH_EVERY {
                // This node itself was paused: what arrived meanwhile must be read before the peer
                // is judged.
                continue;
            }
            match connection.silent_since().map(|at| now.since(at)) {
                Some(silence) if silence > SILENCE_MAX => return,
                Some(silence) if silence > SILENCE_MAX / 2 => connection.outbox.ping(),
                _ => {}
            }
        }
    }
}

/// Passes answers to the waiting requests until the connection ends.
pub(super) async fn read_answers<E: Env>(connection: &Connection, mut inbox: Inbox<E>) {
    loop {
        let mut handled: usize = 0;
        while let Some(frame) = match inbox.decoder.next() {
            Ok(frame) => frame,
            Err(error) => {
                let peer = connection.info.node().0;
                tracing::warn!(peer, "peer connection closed: {error}");
                return;
            }
        } {
            match frame.kind {
                peer::REPLY => connection.answered(frame.id.0, Ok(frame.body.to_vec())),
                peer::ERROR => connection.answered(frame.id.0, Err(refused(frame.body))),
                peer::PING => connection.outbox.pong(frame.id.0),
                _ => return,
            }
            handled += 1;
            if handled.is_multiple_of(MESSAGES_PER_TURN) {
                give_way::<E>().await;
            }
        }
        if !inbox.read(&connection.outbox).await {
            return;
        }
    }
}

fn refused(body: &[u8]) -> PeerError {
    match codec::decode::<PeerRefusal>(body) {
        Ok(PeerRefusal { code, message }) => PeerError::Refused { code, message },
        Err(_) => PeerError::Malformed,
    }
}
