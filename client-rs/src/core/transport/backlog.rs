//! Where requests wait for room: a FIFO queue for each shard and class, so that no class waits behind another.
//!
//! A request needs a *permit* from its queue's `window`, and keeps it through failovers until its first
//! answer. So only a window of requests has timers and retries, however many wait. A request that is
//! refused for load keeps its permit during its pause, which slows the whole queue. One that waits for
//! something else, such as a lock, gives its permit back.
//!
//! Requests that were answered `queued` still take up ids of their connection. When they fill it, further
//! requests get an *overflow* connection to the same node.
//!
//! Invariant: while requests wait in a queue, others have its permits, whose return moves the queue.
//!
//! With a timer for each waiting request, 50,000 tasks would keep a client busy with timers. And if acquires
//! could use all 16,384 requests of a connection, releases and renewals would wait behind them. An overflow
//! connection counts towards a `connections` quota.

use std::collections::BTreeMap;
use std::time::Duration;

use leasehold_protocol::error::{ErrorClass, ErrorCode};
use leasehold_protocol::ids::ShardId;

use super::conn::{Conn, Role};
use super::exchange::{Class, Exchange, State};
use super::window::Window;
use super::{ConnId, ExchangeId, Transport, keeps_out, retry};
use crate::clock::BootTime;
use crate::core::limit::Limit;
use crate::error::Failure;

/// The most blocking requests in flight while control requests wait for room. Those end what these
/// begin, so they must not fall behind.
const YIELDING_WINDOW: usize = 32;

/// A shard and a class, in one number because each request compares it many times.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct QueueKey(u64);

impl QueueKey {
    #[inline]
    pub(super) fn new(shard: Option<ShardId>, class: Class) -> Self {
        Self(shard.map_or(0, |shard| (u64::from(shard.0) + 1) << 8)).with_class(class)
    }

    const fn with_class(self, class: Class) -> Self {
        Self(self.0 & !0xff | class as u64)
    }

    fn has_class(self, class: Class) -> bool {
        self == self.with_class(class)
    }
}

/// A place in a queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Ticket(u64);

#[derive(Debug)]
pub(super) struct Queue {
    window: Window,
    permits_taken: usize,
    waiting: BTreeMap<Ticket, ExchangeId>,
    /// When a working cluster last answered one of its requests.
    moved_at: BootTime,
    /// Why its requests fail, unless one has succeeded since.
    obstacle: Option<Failure>,
}

impl Queue {
    const fn new() -> Self {
        Self {
            window: Window::new(),
            permits_taken: 0,
            waiting: BTreeMap::new(),
            moved_at: BootTime(0),
            obstacle: None,
        }
    }

    fn has_room(&self) -> bool {
        self.permits_taken < Limit::Window.of(self.window.size())
    }
}

impl<T> Transport<T> {
    /// Returns whether a request may be sent. Otherwise it waits in its queue.
    #[inline]
    pub(super) fn admit(&mut self, id: ExchangeId) -> bool {
        let exchange = self.exchanges.get_mut(id).expect("the exchange is open");
        if exchange.has_permit || !exchange.class.needs_permit() {
            return true;
        }
        let queue = self.queues.entry(exchange.queue()).or_insert_with(Queue::new);
        if queue.has_room() && queue.waiting.is_empty() {
            queue.permits_taken += 1;
            exchange.has_permit = true;
            return true;
        }
        self.enqueue(id);
        false
    }

    fn enqueue(&mut self, id: ExchangeId) {
        let exchange = &self.exchanges[id];
        let key = exchange.queue();
        // A request that has only lost its node keeps its first place. One that was refused goes to the
        // end, or enough of those would starve the others.
        let ticket = Ticket(if exchange.failures == 0 { id.0 } else { self.fresh() });
        self.set_state(id, State::Backlogged(ticket), BootTime::NEVER);
        self.queue_mut(key).waiting.insert(ticket, id);
    }

    #[inline]
    fn queue_mut(&mut self, key: QueueKey) -> &mut Queue {
        self.queues.get_mut(&key).expect("its first request has made it")
    }

    /// Gives up the place of an exchange that was in this state, if it had one.
    #[inline]
    pub(super) fn leave_queue(&mut self, key: QueueKey, state: State) {
        if let State::Backlogged(ticket) = state {
            self.queue_mut(key).waiting.remove(&ticket);
        }
    }

    pub(super) fn return_permit(&mut self, id: ExchangeId) {
        let exchange = self.exchange_mut(id);
        if exchange.has_permit {
            exchange.has_permit = false;
            let key = exchange.queue();
            self.pass_permit_on(key);
        }
    }

    /// Takes a permit back, and starts as many requests as have room now.
    #[inline]
    pub(super) fn pass_permit_on(&mut self, key: QueueKey) {
        let queue = self.queue_mut(key);
        queue.permits_taken -= 1;
        if !queue.waiting.is_empty() {
            self.admit_waiting(key);
        }
    }

    fn admit_waiting(&mut self, key: QueueKey) {
        let control = self.queues.get(&key.with_class(Class::Control));
        let yields = key.has_class(Class::Blocking)
            && control.is_some_and(|queue| !queue.waiting.is_empty());
        loop {
            let queue = self.queue_mut(key);
            if !queue.has_room() || yields && queue.permits_taken >= YIELDING_WINDOW {
                return;
            }
            let Some((_, id)) = queue.waiting.pop_first() else { return };
            queue.permits_taken += 1;
            let exchange = self.exchange_mut(id);
            exchange.has_permit = true;
            exchange.state = State::Admitted;
            self.dispatch_soon(id);
        }
    }

    /// Records the first answer to an attempt, if it is no error.
    #[inline]
    pub(super) fn note_progress(&mut self, key: QueueKey, took: Duration) {
        if let Some(queue) = self.queues.get_mut(&key) {
            queue.window.answered(took, !queue.waiting.is_empty());
            queue.moved_at = self.now;
            queue.obstacle = None;
        }
    }

    /// Keeps the last failure of a request, as the reason why those behind it wait.
    pub(super) fn note_obstacle(&mut self, id: ExchangeId) {
        let exchange = &self.exchanges[id];
        let Some(queue) = self.queues.get_mut(&exchange.queue()) else { return };
        // The outcome of a request that was never sent is never unknown.
        if let Some(why) =
            exchange.last_failure().filter(|why| why.class() == ErrorClass::Retryable)
        {
            if keeps_out(why.code) {
                queue.moved_at = self.now;
            }
            queue.obstacle = Some(why.clone());
        }
    }

    /// Slows down the queue of a request that was refused for load.
    pub(super) fn throttle(&mut self, id: ExchangeId, pause: Duration) {
        if let Some(queue) = self.queues.get_mut(&self.exchanges[id].queue()) {
            queue.window.refused();
        }
        self.set_state(id, State::Throttled, self.now.after(pause));
    }

    /// Treats a connection that takes no request like a node that answers `busy`.
    pub(super) fn not_sent(&mut self, id: ExchangeId, why: String) {
        let exchange = self.exchange_mut(id);
        exchange.failures += 1;
        exchange.last_failure = Some(Box::new(Failure::new(ErrorCode::BUSY, why)));
        let pause = retry::pause(exchange.failures, &mut self.rng);
        self.note_obstacle(id);
        self.throttle(id, pause);
    }

    /// Returns a connection with room to the node of `full`, or makes the request wait for one.
    pub(super) fn overflow(&mut self, id: ExchangeId, full: ConnId) -> Option<ConnId> {
        let Conn { target, lane, .. } = self.conns[full];
        let class = self.exchanges[id].class;
        let other =
            self.conns.to(target).find(|conn| conn.role == Role::Overflow && conn.has_room(class));
        match other {
            Some(conn) if conn.is_ready => return Some(conn.id),
            Some(conn) => self.park(id, conn.id),
            None if self.detector.connects_from(target) <= self.now => {
                let conn = self.open_conn(target, lane, Role::Overflow);
                self.park(id, conn);
            }
            None => {
                let why = self.detector.why_down(target).map_or("", |why| &why.message);
                self.not_sent(
                    id,
                    format!("the connection is full, and a further one has failed: {why}"),
                );
            }
        }
        None
    }

    /// Whether any request of this class has a permit.
    pub(crate) fn is_sending(&self, class: Class) -> bool {
        self.queues.iter().any(|(key, queue)| key.has_class(class) && queue.permits_taken > 0)
    }

    /// Returns when a working cluster last answered such a request.
    pub(crate) fn queue_moved_at(&self, shard: ShardId, class: Class) -> BootTime {
        self.queues
            .get(&QueueKey::new(Some(shard), class))
            .map_or(BootTime(0), |queue| queue.moved_at)
    }

    /// Returns the error for such a request whose time has run out in its queue.
    pub(crate) fn queue_failure(&self, shard: ShardId, class: Class) -> Failure {
        let queue = self.queues.get(&QueueKey::new(Some(shard), class));
        queue.and_then(|queue| queue.obstacle.clone()).unwrap_or_else(backlog_failure)
    }

    /// Returns the error for an exchange if no further answer arrives.
    pub(crate) fn verdict(&self, exchange: &Exchange<T>) -> Failure {
        if exchange.attempts > 0 || exchange.last_failure.is_some() {
            return exchange.verdict();
        }
        match self.queues.get(&exchange.queue()).and_then(|queue| queue.obstacle.as_ref()) {
            Some(obstacle) => obstacle.clone(),
            None if exchange.is_backlogged() => backlog_failure(),
            None => exchange.verdict(),
        }
    }
}

/// Returns the error for a request whose time has run out in a queue.
fn backlog_failure() -> Failure {
    Failure::new(
        ErrorCode::BUSY,
        "the request was not sent, because too many earlier ones of this client had no answer yet",
    )
}
