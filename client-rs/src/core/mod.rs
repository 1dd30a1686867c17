//! The client without sockets, clock or threads: sessions and their leases, acquires, retries,
//! routing, and the arithmetic of validity.
//!
//! It is driven from outside. The driver calls one of the entries with the present time (a user's
//! request, `conn_up`, `conn_down`, `feed`, `tick`), then empties `poll_output` and `poll_event`,
//! and calls `tick` again at `next_deadline`. Every entry first does what became due, so no entry
//! acts on a lease whose validity has passed.
//!
//! It has two layers. The `transport` takes requests to the nodes. All other modules are the lock logic,
//! which submits requests, and hears of them again in one loop (`exchange`). That loop runs when the driver
//! polls, and at the latest before the next entry.
//!
//! Terms: an *exchange* is one request with all its attempts; an *op* is one acquire and the hold it leads
//! to (`acquire`, `release`); a *lease* is what is renewed (`lease`, `renew`); a *call* is a read or an
//! operator's request (`call`).
//!
//! Invariants:
//! - The validity of a lease is only ever extended from the send time of the very request that was
//!   acknowledged, and only while the hold-set version is the one this client knows (G1).
//! - A retry of a numbered command carries the same number and the same body (G5).
//! - A lease that was given up is never renewed again, and each of its holds is lost once.
//! - Everything kept here is bounded: exchanges by ops and calls, those by `OPS_MAX` and
//!   `CALLS_MAX`, sessions by `SESSIONS_MAX`; past them a request is answered `busy` at once.

mod acquire;
mod acquisition;
mod batch;
mod call;
mod cell;
mod change;
mod closing;
mod cluster;
mod driver;
mod exchange;
mod handover;
mod held_keys;
mod id_table;
mod interrupted;
mod key;
mod latency;
mod lease;
pub(crate) mod lease_state;
mod leftover;
mod limit;
mod line;
mod lingering;
mod member;
mod numbers;
mod options;
mod overload;
mod patience;
pub(crate) mod place;
mod pool;
mod progress;
mod release;
mod renew;
mod reports;
mod requeue;
mod rng;
mod roll_call;
mod session;
mod settle;
mod side_session;
mod table;
#[cfg(test)]
mod tests;
mod timers;
mod transport;
pub(crate) mod watch;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::{ClusterId, LeaseId, ShardId};
use leasehold_protocol::reply::Reply;
use leasehold_protocol::shard::shard_of;

use self::acquire::Op;
pub(crate) use self::acquire::{AcquireRequest, Wait};
pub use self::acquisition::Acquisition;
use self::batch::RenewalBatch;
use self::call::Call;
pub(crate) use self::call::CallRequest;
pub(crate) use self::cell::{HoldCell, Work};
pub use self::cell::{HoldState, LossCause, RiskCause};
pub(crate) use self::change::Intent;
use self::exchange::Tag;
pub(crate) use self::handover::Passed;
use self::held_keys::HeldKeys;
pub(crate) use self::id_table::IdTable;
use self::id_table::{Id, ids};
pub(crate) use self::key::Key;
use self::key::SpareKey;
pub use self::latency::Latency;
use self::lease::Leases;
pub(crate) use self::options::{Further, Options, check_limit};
pub(crate) use self::patience::{LAST_ANSWER, Patience};
pub(crate) use self::pool::PoolKind;
use self::pool::Pools;
pub(crate) use self::reports::LeaseReport;
use self::session::Session;
use self::table::Table;
use self::timers::Timers;
pub(crate) use self::transport::{ConnId, Greeting, Output, StreamState, TARGETS_MAX, Timing};
use self::transport::{ExchangeId, Transport};
use crate::clock::BootTime;
use crate::credentials::Credentials;
use crate::error::Failure;

/// Maximum number of acquires and holds of one client.
pub(crate) const OPS_MAX: usize = 256 * 1024;
/// Maximum number of reads and operator's requests of one client that are open at the same time.
pub(crate) const CALLS_MAX: usize = 16 * 1024;
/// Maximum number of sessions of one client.
pub(crate) const SESSIONS_MAX: usize = 64 * 1024;

ids! {
    /// A session.
    SessionId
    /// An acquire and its hold.
    OpId
    /// A lease as this client knows it, from before the cluster gave it an id.
    LeaseKey
    /// Leases that are renewed together.
    BatchId
    /// Sessions of a pool that can replace each other.
    ClassId
    /// See the module.
    CallId
    /// A watch.
    WatchId
}

/// What the driver must report to the user.
#[derive(Debug)]
pub(crate) enum Event {
    /// An acquire ended.
    Acquired { op: OpId, result: Result<Held, Failure> },
    /// A switch-over asks whether the program of a waiting acquire runs: see `answer_roll_call`.
    RollCall { op: OpId },
    /// A reported hold has changed. If it has several keys, this names the first.
    Hold {
        #[cfg_attr(
            not(any(test, feature = "sans-io")),
            expect(dead_code, reason = "a guard looks at its cell instead")
        )]
        op: OpId,
        key: Key,
        cell: Arc<HoldCell>,
        change: HoldChange,
    },
    /// A release for which a caller waits has ended.
    Released { op: OpId, result: Result<(), Failure> },
    /// A requested renewal has ended.
    Renewed { call: CallId, result: Result<(), Failure> },
    /// A change of a hold has ended. The hold's cell has the present state.
    Changed { call: CallId, result: Result<(), Failure> },
    /// A call ended.
    Answered { call: CallId, result: Result<Reply, Failure> },
    /// A watch has something to take.
    Watched { watch: WatchId },
    /// The closing of a session is complete.
    Closed { session: SessionId, result: Result<(), Failure> },
}

/// A grant that is current.
#[derive(Clone, Debug)]
pub(crate) struct Held {
    pub(crate) cell: Arc<HoldCell>,
}

/// How a hold changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum HoldChange {
    /// Renewals are overdue, or its end is decided.
    AtRisk,
    /// Renewed again.
    Safe,
    /// Lost.
    Lost(LossCause),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum Timer {
    // Leases first: at one instant an end of validity comes before anything that might extend it.
    Lease(LeaseKey),
    Batch(BatchId),
    Op(OpId),
    Session(SessionId),
    Class(ClassId),
    Call(CallId),
    Watch(WatchId),
}

impl Id for Timer {
    /// The tests ask for the next deadline after every reply, and that bounded search would dominate.
    #[cfg(test)]
    const COUNTS_AS_STEP: bool = false;

    #[inline]
    fn number(self) -> u64 {
        match self {
            Self::Lease(LeaseKey(id))
            | Self::Batch(BatchId(id))
            | Self::Op(OpId(id))
            | Self::Session(SessionId(id))
            | Self::Class(ClassId(id))
            | Self::Call(CallId(id))
            | Self::Watch(WatchId(id)) => id,
        }
    }
}

/// See the module.
#[derive(Debug)]
pub(crate) struct Core {
    timing: Timing,
    transport: Transport<Tag>,
    now: BootTime,
    timers: Timers<Timer>,
    /// The latest end of validity of the holds that have been at risk.
    risk_until: BootTime,
    sessions: IdTable<SessionId, Session>,
    pools: Pools,
    /// By parent.
    side_sessions: BTreeMap<SessionId, side_session::SideSessions>,
    held_keys: HeldKeys,
    leases: Leases,
    /// The lingering leases for which a close still waits, with the ops that it waits for.
    lingering: BTreeMap<LeaseKey, BTreeSet<OpId>>,
    batches: IdTable<BatchId, RenewalBatch>,
    /// Boxed, because a client may have many.
    ops: IdTable<OpId, Box<Op>>,
    /// Acquires whose wait has ended while they waited for room. Some may have left since.
    overtime: VecDeque<OpId>,
    calls: IdTable<CallId, Call>,
    watches: BTreeMap<WatchId, watch::Watch>,
    /// How many of the watches are for kept locks.
    kept_watches: usize,
    /// Batches without a renewal in flight, by shard and the time of their next renewal.
    renewals: BTreeMap<(ShardId, BootTime), BatchId>,
    /// Lines in which an acquire may have its turn.
    turns: VecDeque<(LeaseKey, Key)>,
    spare_key: SpareKey,
    /// See `take_unconfirmed`.
    unconfirmed: Option<Failure>,
    /// What a process guard has not been sent yet; `None` without one.
    lease_reports: Option<Vec<LeaseReport>>,
    /// What interrupted the work under its holds, for people.
    interruption: String,
    /// Renewals that were acknowledged.
    renewals_total: u64,
    pub(crate) renewal_latency: Latency,
    last_id: u64,
    /// See `break_down`.
    broken: bool,
    events: VecDeque<Event>,
}

impl Core {
    pub(crate) fn new(
        timing: Timing,
        credentials: Credentials,
        endpoints: Vec<String>,
        seed: u64,
    ) -> Self {
        Self {
            timing,
            transport: Transport::new(timing, credentials, endpoints, seed),
            now: BootTime(0),
            timers: Timers::new(),
            risk_until: BootTime(0),
            sessions: IdTable::new(),
            pools: Pools::new(),
            side_sessions: BTreeMap::new(),
            held_keys: HeldKeys::default(),
            leases: Leases::new(),
            lingering: BTreeMap::new(),
            batches: IdTable::new(),
            ops: IdTable::new(),
            overtime: VecDeque::new(),
            calls: IdTable::new(),
            watches: BTreeMap::new(),
            kept_watches: 0,
            renewals: BTreeMap::new(),
            turns: VecDeque::new(),
            spare_key: SpareKey::default(),
            unconfirmed: None,
            lease_reports: None,
            interruption: leasehold_protocol::request::CAUSE_INTERRUPTED.to_owned(),
            renewals_total: 0,
            renewal_latency: Latency::default(),
            last_id: 0,
            broken: false,
            events: VecDeque::new(),
        }
    }

    /// Runs the timers that are due.
    #[inline]
    pub(crate) fn tick(&mut self, now: BootTime) {
        self.drain();
        self.now = self.now.max(now);
        self.transport.set_time(self.now);
        if self.earliest_timer(self.now).is_some() {
            self.run_timers();
        }
    }

    /// Runs the lock logic's timers first, so that an end of validity comes before anything that might
    /// extend it.
    fn run_timers(&mut self) {
        while self.earliest_timer(self.now).is_some() {
            match self.timers.pop_due(self.now) {
                Some((_, timer)) => self.timer_due(timer),
                None => self.transport.handle_timeout(),
            }
            self.drain();
        }
    }

    fn timer_due(&mut self, timer: Timer) {
        match timer {
            Timer::Lease(lease) => self.lease_due(lease),
            Timer::Batch(batch) => self.batch_due(batch),
            Timer::Op(op) => self.op_due(op),
            Timer::Session(session) => self.session_due(session),
            Timer::Class(class) => self.class_due(class),
            Timer::Call(call) => self.ask_due(call),
            Timer::Watch(watch) => self.watch_due(watch),
        }
    }

    /// Returns the time of the earliest timer of both layers, unless that is after `limit`.
    #[inline]
    fn earliest_timer(&mut self, limit: BootTime) -> Option<BootTime> {
        let of_transport = self.transport.next_deadline(limit);
        self.timers.next(of_transport.unwrap_or(limit)).or(of_transport)
    }

    /// Starts a call of a user, which fails if the client has broken down.
    fn admit(&mut self, now: BootTime) -> Result<(), Failure> {
        self.tick(now);
        if self.broken { Err(Self::failure()) } else { Ok(()) }
    }

    /// Discards everything, because a panic has left the state in disorder. Returns the holds, which
    /// are lost. All later requests are refused.
    pub(crate) fn break_down(&mut self) -> Vec<Arc<HoldCell>> {
        let ids = self.ops.ids(|op| op.cell.is_some());
        let lost: Vec<_> = ids.iter().filter_map(|id| self.ops[id].cell.clone()).collect();
        for cell in &lost {
            cell.lose(LossCause::ClientFailed);
        }
        let empty = Self::new(self.timing, Credentials::default(), Vec::new(), 0);
        *self = Self { broken: true, last_id: self.last_id, now: self.now, ..empty };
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
        self.now < self.risk_until
    }

    /// Shortens a wait in proportion to the shortest TTL.
    pub(crate) fn scaled(&self, wait: Duration) -> Duration {
        self.transport.scaled(wait)
    }

    pub(crate) fn poll_output(&mut self) -> Option<Output> {
        self.drain();
        self.transport.poll_output()
    }

    pub(crate) fn poll_event(&mut self) -> Option<Event> {
        self.drain();
        self.events.pop_front()
    }

    pub(crate) fn events_len(&mut self) -> usize {
        self.drain();
        self.events.len()
    }

    /// Returns the number of shards; 0 until a node has answered.
    pub(crate) const fn shards(&self) -> u32 {
        self.transport.shards()
    }

    /// Returns the number of acknowledged renewals, for the client's metrics.
    pub(crate) const fn renewals_total(&self) -> u64 {
        self.renewals_total
    }

    /// Returns the cluster, once a node has answered.
    pub(crate) const fn cluster(&self) -> ClusterId {
        self.transport.cluster()
    }

    /// Returns whether nothing is in flight.
    pub(crate) fn is_idle(&self) -> bool {
        self.transport.exchanges().is_empty()
    }

    /// Checks that nothing remains, except answers that nobody waits for.
    #[cfg(test)]
    fn assert_empty(&self) {
        assert!(self.ops.is_empty(), "{:?}", self.ops);
        assert!(self.leases.is_empty() && self.lingering.is_empty(), "{:?}", self.leases);
        assert!(self.batches.is_empty(), "{:?}", self.batches);
        assert!(self.sessions.is_empty(), "{:?}", self.sessions);
        assert!(self.pools.is_empty(), "{:?}", self.pools);
        assert!(self.side_sessions.is_empty() && self.held_keys.is_empty());
        assert!(self.is_idle(), "{:?}", self.transport.exchanges());
        assert!(self.watches.is_empty(), "{:?}", self.watches);
        assert!(self.calls.is_empty() && self.renewals.is_empty() && self.turns.is_empty());
    }

    fn fresh(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    /// Returns the shard of a key. Fails until a node has named the number of shards.
    fn shard_of(&self, key: &[u8]) -> Result<ShardId, Failure> {
        match self.transport.shards() {
            0 => Err(Failure::of(ErrorCode::UNREACHABLE)),
            shards => Ok(shard_of(key, shards)),
        }
    }

    /// Returns whether an acquire was neither granted nor ended, as far as this client knows.
    pub(crate) fn is_pending(&self, op: OpId) -> bool {
        self.ops.get(&op).is_some_and(|op| op.grant.is_none())
    }

    /// Returns the lease of an acquire, once it is known.
    pub(crate) fn lease_of(&self, op: OpId) -> Option<LeaseId> {
        let op = self.ops.get(&op)?;
        self.leases.get(&op.held_by().unwrap_or(op.lease))?.id
    }
}
