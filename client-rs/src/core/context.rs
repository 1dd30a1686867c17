//! What all parts of the core work with: the time, the transport, the timers and the user's events.
//!
//! Nothing here calls back. A request that is submitted, or a timer that is set, reaches its owner only
//! after the present step has ended.

use std::collections::VecDeque;

use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::{Secret, ShardId};
use leasehold_protocol::request::{AbandonRequest, CAUSE_INTERRUPTED, CAUSE_RAN_OUT, Request};
use leasehold_protocol::shard::shard_of;

use super::event::Event;
use super::id_table::{Id, IdTable};
use super::ids::{BatchId, CallId, CohortId, LeaseKey, OpId, SessionId, WatchId};
use super::key::SpareKey;
use super::member::UnclearChange;
use super::owner::{LeaseAddress, LeaseEnd, Owner, Tag};
use super::timers::Timers;
use super::transport::{Exchange, ExchangeId, Timing, Transport, keeps_out};
use crate::clock::BootTime;
use crate::error::Failure;

/// Maximum number of calls of one client that are open at the same time.
pub(crate) const CALLS_MAX: usize = 16 * 1024;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Timer {
    // Leases first: at one instant an end of validity comes before anything that might extend it.
    Lease(LeaseKey),
    Batch(BatchId),
    Op(OpId),
    Session(SessionId),
    Cohort(CohortId),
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
            | Self::Cohort(CohortId(id))
            | Self::Call(CallId(id))
            | Self::Watch(WatchId(id)) => id,
        }
    }
}

/// A request, other than an acquire or a release, for whose result the user waits.
#[derive(Debug)]
pub(crate) enum Call {
    Request(Request),
    /// A change of the membership that is looked up in the table.
    UnclearChange(UnclearChange),
    Renew {
        lease: LeaseKey,
    },
    Change {
        op: OpId,
    },
}

/// The surroundings of every step, which by convention are called `cx`.
#[derive(Debug)]
pub(crate) struct Context {
    pub(crate) now: BootTime,
    pub(crate) timing: Timing,
    pub(crate) transport: Transport<Tag>,
    pub(crate) timers: Timers<Timer>,
    pub(crate) events: VecDeque<Event>,
    pub(crate) calls: IdTable<CallId, Call>,
    pub(crate) spare_key: SpareKey,
    /// What interrupted the work under the client's holds, for people.
    pub(crate) interruption: String,
    pub(crate) last_id: u64,
}

impl Context {
    pub(crate) fn new(timing: Timing, transport: Transport<Tag>) -> Self {
        Self {
            now: BootTime(0),
            timing,
            transport,
            timers: Timers::new(),
            events: VecDeque::new(),
            calls: IdTable::new(),
            spare_key: SpareKey::default(),
            interruption: CAUSE_INTERRUPTED.to_owned(),
            last_id: 0,
        }
    }

    pub(crate) const fn fresh_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    /// Returns the deadline of a call that begins now.
    #[inline]
    pub(crate) fn call_deadline(&self) -> BootTime {
        self.now.after(self.timing.call)
    }

    /// Returns the shard of a key. Fails until a node has named the number of shards.
    #[inline]
    pub(crate) fn shard_of(&self, key: &[u8]) -> Result<ShardId, Failure> {
        match self.transport.shards() {
            0 => Err(Failure::of(ErrorCode::UNREACHABLE)),
            _ => Ok(self.known_shard_of(key)),
        }
    }

    /// Returns the shard of a key for which `shard_of` has succeeded before.
    #[inline]
    pub(crate) fn known_shard_of(&self, key: &[u8]) -> ShardId {
        shard_of(key, self.transport.shards())
    }

    /// Starts a request that is repeated until it is answered or withdrawn.
    #[inline]
    pub(crate) fn submit(&mut self, owner: Owner, shard: ShardId) -> ExchangeId {
        self.submit_until(owner, shard, BootTime::NEVER)
    }

    pub(crate) fn submit_until(
        &mut self,
        owner: Owner,
        shard: ShardId,
        deadline: BootTime,
    ) -> ExchangeId {
        self.transport.submit(owner.exchange(Some(shard), deadline))
    }

    /// Ensures that any lease is closed that copies of a withdrawn request still open.
    pub(crate) fn await_orphans(&mut self, id: ExchangeId, shard: ShardId, secret: Secret) {
        let stray = Owner::Orphan { shard, secret }.exchange(Some(shard), self.call_deadline());
        self.transport.await_copies(id, stray);
    }

    #[inline]
    pub(crate) fn exchange(&self, id: Option<ExchangeId>) -> Option<&Exchange<Tag>> {
        self.transport.exchanges().get(id?)
    }

    /// Returns the error for this exchange if it ended now.
    pub(crate) fn verdict(&self, id: Option<ExchangeId>) -> Failure {
        self.exchange(id).map_or_else(
            || Failure::of(ErrorCode::UNREACHABLE),
            |exchange| self.transport.verdict(exchange),
        )
    }

    /// Returns whether it was refused because this client is granted nothing yet, and cannot have had
    /// any other outcome.
    pub(crate) fn is_kept_out(&self, id: Option<ExchangeId>) -> bool {
        keeps_out(self.verdict(id).code)
    }

    pub(crate) fn has_room_for_call(&self) -> bool {
        self.calls.len() < CALLS_MAX
    }

    /// Registers a renewal or a change, for which its caller waits until the call timeout.
    pub(crate) fn begin_call(&mut self, call: Call) -> CallId {
        let id = CallId(self.fresh_id());
        self.calls.insert(id, call);
        self.timers.set(Timer::Call(id), self.call_deadline());
        id
    }

    /// Forgets a call, and returns whether its caller still waits.
    pub(crate) fn end_call(&mut self, id: CallId) -> bool {
        self.timers.cancel(Timer::Call(id));
        self.calls.remove(&id).is_some()
    }

    pub(crate) fn abandon_request(
        &self,
        LeaseAddress { shard, lease, secret }: LeaseAddress,
        end: LeaseEnd,
        timeout_ms: u32,
    ) -> AbandonRequest {
        let cause = if end == LeaseEnd::RanOut { CAUSE_RAN_OUT } else { &self.interruption };
        AbandonRequest { shard, lease, secret, cause: cause.into(), timeout_ms }
    }
}
