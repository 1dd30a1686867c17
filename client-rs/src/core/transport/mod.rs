//! The transport: it takes a request to a node that can answer, and brings the answer back.
//!
//! It owns the nodes, the connections, the requests and their timers. It knows no lock, lease, session or
//! watch: a request has a `Class`, which says how to treat it, and a tag that only its owner understands.
//! An *exchange* is one request from `submit` to its final answer, with all its attempts.
//!
//! The transport never calls its owner, so starting a request cannot finish it. Input only leaves work
//! behind, and `poll_event` does that work until it has something to report.
//!
//! Invariants:
//! - The owner handles each event before it polls again. So no event is out of date, and a cancelled
//!   exchange is never reported.
//! - The owner polls until nothing is left before the time moves on. So a request's send time is that of
//!   the input which caused it.

mod actions;
mod answers;
mod backlog;
mod cluster;
mod conn;
mod connect;
mod conns;
mod detector;
mod dispatch;
mod event;
mod exchange;
mod exchanges;
mod first_attempts;
mod keepalive;
mod nodes;
mod retry;
mod rotation;
mod route;
mod stream;
#[cfg(test)]
mod tests;
mod window;

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use leasehold_protocol::ids::{ClusterId, NodeId};
use leasehold_protocol::reply::Reply;

use self::backlog::{Queue, QueueKey};
use self::cluster::Connecting;
#[cfg(test)]
pub(crate) use self::cluster::GONE_AFTER;
pub(crate) use self::conn::StreamState;
pub(crate) use self::connect::Greeting;
use self::conns::Conns;
use self::detector::{Detector, Urgency};
pub(crate) use self::event::{Answer, Event, Finished, Refusal, Slot, Successor};
use self::exchange::State;
pub(crate) use self::exchange::{Class, Exchange};
use self::exchanges::Exchanges;
use self::first_attempts::FirstAttempt;
use self::nodes::Nodes;
pub(crate) use self::nodes::TARGETS_MAX;
pub(crate) use self::retry::{Retry, keeps_out};
use crate::clock::BootTime;
use crate::core::id_table::{Id, IdTable, ids};
use crate::core::rng::{Jitter, Rng};
use crate::core::timers::Timers;
use crate::credentials::Credentials;
use crate::error::{ErrorCode, Failure};

/// A timer that runs later than this shows that the process was paused.
const PAUSED_AFTER: Duration = Duration::from_millis(200);

ids! {
    /// A connection.
    ConnId
    /// See the module.
    ExchangeId
}

/// Time-outs.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Timing {
    pub(crate) connect: Duration,
    pub(crate) attempt: Duration,
    pub(crate) call: Duration,
}

/// What the driver must do.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Output {
    /// Open a byte stream to this address, then call `conn_up`, or `conn_down` if it fails.
    Connect { conn: ConnId, addr: String },
    /// Call `take_output` and write the result.
    Write { conn: ConnId },
    /// Call `conn_stuck` if TCP is retransmitting on this stream, or if that cannot be found out.
    Inspect { conn: ConnId },
    /// Close the stream. Nothing more follows for this connection.
    Close { conn: ConnId },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum Timer {
    Exchange(ExchangeId),
    Hurry(ExchangeId),
    Conn(ConnId),
    Detector,
    Retired,
    Connecting,
}

impl Id for Timer {
    /// The tests ask for the next deadline after every reply, and that bounded search would dominate.
    #[cfg(test)]
    const COUNTS_AS_STEP: bool = false;

    #[inline]
    fn number(self) -> u64 {
        match self {
            Self::Exchange(ExchangeId(id)) | Self::Conn(ConnId(id)) => id,
            // Its exchange has a timer too.
            Self::Hurry(ExchangeId(id)) => id + 1,
            Self::Detector | Self::Retired | Self::Connecting => 0,
        }
    }
}

/// Work on an exchange that is left to `poll_event`.
#[derive(Debug)]
enum Task {
    /// Finds a connection, unless the exchange has left the state `from` by then.
    Dispatch {
        from: State,
    },
    /// Sends on this connection, with the same condition.
    Send {
        from: State,
        conn: ConnId,
    },
    Interrupt(ErrorCode),
    Finish(Box<Result<Reply, Failure>>),
}

/// See the module. `T` is the type of the tags.
#[derive(Debug)]
pub(crate) struct Transport<T> {
    timing: Timing,
    credentials: Credentials,
    /// What the client calls itself on each connection.
    label: String,
    rng: Rng,
    now: BootTime,
    timers: Timers<Timer>,
    first_attempts: VecDeque<FirstAttempt>,
    /// The name or id of the cluster to use; `None` for the first that answers.
    expected: Option<String>,
    /// See `Config::resuming`.
    pub(crate) is_resuming: bool,
    connecting: Option<Connecting>,
    nodes: Nodes,
    conns: Conns,
    detector: Detector,
    exchanges: Exchanges<T>,
    queues: BTreeMap<QueueKey, Queue>,
    urgencies: IdTable<ExchangeId, Urgency>,
    last_id: u64,
    tasks: VecDeque<(ExchangeId, Task)>,
    /// The connection whose input is not read to its end.
    reading: Option<ConnId>,
    outputs: VecDeque<Output>,
}

impl<T> Transport<T> {
    pub(crate) fn new(
        timing: Timing,
        credentials: Credentials,
        endpoints: Vec<String>,
        seed: u64,
    ) -> Self {
        Self {
            timing,
            credentials,
            label: String::new(),
            rng: Rng::new(seed),
            now: BootTime(0),
            timers: Timers::new(),
            first_attempts: VecDeque::new(),
            expected: None,
            is_resuming: false,
            connecting: None,
            nodes: Nodes::new(endpoints),
            conns: Conns::default(),
            detector: Detector::new(timing),
            exchanges: Exchanges::new(),
            queues: BTreeMap::new(),
            urgencies: IdTable::new(),
            last_id: 0,
            tasks: VecDeque::new(),
            reading: None,
            outputs: VecDeque::new(),
        }
    }

    /// Whether `poll_event` has anything to do.
    #[inline]
    pub(crate) fn has_work(&self) -> bool {
        !self.tasks.is_empty() || self.reading.is_some() || self.detector.has_actions()
    }

    #[inline]
    pub(crate) fn poll_event(&mut self) -> Option<Event<T>> {
        loop {
            while let Some(action) = self.detector.poll_action() {
                self.carry_out(action);
            }
            // All that follows from one reply comes before the next reply.
            let event = match self.tasks.pop_front() {
                Some((id, task)) => self.run_task(id, task),
                None => self.read_next(self.reading?),
            };
            if event.is_some() {
                return event;
            }
        }
    }

    #[inline]
    fn run_task(&mut self, id: ExchangeId, task: Task) -> Option<Event<T>> {
        let state = self.exchanges.get(id)?.state;
        match task {
            Task::Dispatch { from } | Task::Send { from, .. } if from != state => None,
            Task::Dispatch { .. } => self.dispatch(id).map(Event::ReadyToSend),
            Task::Send { conn, .. } => self.dispatch_to(id, conn).map(Event::ReadyToSend),
            Task::Interrupt(cause) => Some(Event::Interrupted { id, cause }),
            Task::Finish(result) => Some(Event::Finished(self.finish(id, *result))),
        }
    }

    pub(crate) fn poll_output(&mut self) -> Option<Output> {
        self.outputs.pop_front()
    }

    /// Moves the time on, and runs no timer.
    #[inline]
    pub(crate) fn set_time(&mut self, now: BootTime) {
        debug_assert!(!self.has_work() && self.now <= now);
        self.now = now;
    }

    /// Returns the time of the earliest timer, unless that is after `limit`.
    #[inline]
    pub(crate) fn next_deadline(&mut self, limit: BootTime) -> Option<BootTime> {
        let late_at = self.first_late_at(limit);
        self.timers.next(late_at.unwrap_or(limit)).or(late_at)
    }

    /// Runs the earliest timer that is due.
    pub(crate) fn handle_timeout(&mut self) {
        self.expire_first_attempts();
        let Some((at, timer)) = self.timers.pop_due(self.now) else { return };
        // After a pause of this process, the answers may be waiting unread. So requests get a moment
        // before they are given up.
        let moment = self.scaled(PAUSED_AFTER);
        let was_paused = self.now.since(at) > moment;
        match timer {
            Timer::Exchange(_) | Timer::Conn(_) if was_paused => {
                self.timers.set(timer, self.now.after(moment));
            }
            Timer::Exchange(exchange) => self.exchange_due(exchange),
            Timer::Hurry(keepalive) => self.hurry_due(keepalive),
            Timer::Conn(conn) => self.conn_due(conn),
            Timer::Detector => self.signal(Detector::tick),
            Timer::Retired => self.retired_due(),
            Timer::Connecting => self.connecting_due(),
        }
    }

    pub(crate) const fn exchanges(&self) -> &Exchanges<T> {
        &self.exchanges
    }

    #[inline]
    pub(crate) fn tag_mut(&mut self, id: ExchangeId) -> &mut T {
        &mut self.exchange_mut(id).tag
    }

    #[inline]
    fn exchange_mut(&mut self, id: ExchangeId) -> &mut Exchange<T> {
        self.exchanges.get_mut(id).expect("the exchange is open")
    }

    /// Shortens a wait in proportion to the shortest TTL.
    pub(crate) fn scaled(&self, wait: Duration) -> Duration {
        self.detector.rtt.scaled(wait)
    }

    /// Shortens all waits if a keepalive with this TTL needs that.
    pub(crate) fn allow_for_ttl(&mut self, ttl: Duration) {
        self.signal(|detector, context| detector.allow_for_ttl(ttl, context.now));
    }

    pub(crate) const fn jitter(&mut self) -> Jitter {
        self.rng.jitter()
    }

    /// Returns the number of shards; 0 until a node has answered.
    pub(crate) const fn shards(&self) -> u32 {
        self.nodes.shards
    }

    /// Returns the cluster, once a node has answered.
    pub(crate) const fn cluster(&self) -> ClusterId {
        self.nodes.cluster
    }

    pub(crate) fn cluster_name(&self) -> &str {
        &self.nodes.cluster_name
    }

    /// Returns the members that a node has named last.
    pub(crate) fn members(&self) -> Vec<(NodeId, String)> {
        self.nodes
            .members()
            .iter()
            .map(|member| (member.node, member.client_addr.clone()))
            .collect()
    }

    /// Whether the client would connect to this address.
    #[cfg(feature = "sans-io")]
    pub(crate) fn knows(&self, addr: &str) -> bool {
        self.nodes.find(addr).is_some()
    }

    /// Returns a refusal if every address has just refused the handshake for good.
    pub(crate) fn all_refused(&self) -> Option<&Failure> {
        self.detector.all_refused(&self.nodes, &self.conns, self.now)
    }

    /// Returns the refusal of the client's identity or certificate, if that is why no node is connected.
    pub(crate) fn credential_refusal(&self) -> Option<&Failure> {
        self.detector.credential_refusal(&self.nodes, &self.conns)
    }

    const fn fresh(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }
}

#[cfg(test)]
impl<T> Transport<T> {
    /// From when on it opens connections that it could do without.
    pub(crate) fn calm_at(&self) -> BootTime {
        self.detector.calm_at()
    }

    /// Acts as if some node had just fallen silent.
    pub(crate) fn sense_silence(&mut self) {
        self.signal(Detector::sense_silence);
    }
}
