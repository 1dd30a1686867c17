//! `Op`, and the questions that others may ask of it.

use std::sync::Arc;

use leasehold_protocol::command::OwnLease;
use leasehold_protocol::ids::{HoldSetVersion, NodeId, Number, ShardId, Token};
use leasehold_protocol::outcome::Grant;

use super::phase::Phase;
use super::waiting::{Ticket, Waiting};
use crate::clock::BootTime;
use crate::core::cell::{HoldCell, LossCause};
use crate::core::context::{Context, Timer};
use crate::core::event::Event;
use crate::core::id_table::IdTable;
use crate::core::ids::{LeaseKey, NO_LEASE, NO_SESSION, OpId, SessionId};
use crate::core::key::Key;
use crate::core::options::{AcquireRequest, Further, Options, Patience, Wait};
use crate::core::transport::ExchangeId;
use crate::error::Failure;

/// The version of a hold's own lease after the grant that made it.
pub(crate) const OWN_GRANT: HoldSetVersion = HoldSetVersion(1);

/// The ops of a client. They are boxed, because there may be many.
pub(crate) type Ops = IdTable<OpId, Box<Op>>;

/// One acquire, and the hold that it leads to.
#[derive(Debug)]
pub(crate) struct Op {
    pub(super) id: OpId,
    pub(super) key: Key,
    pub(super) more: Vec<Further>,
    pub(super) value: Vec<u8>,
    pub(super) options: Options,
    /// The lease of its own that it asks for.
    pub(super) own: Option<OwnLease>,
    pub(super) session: SessionId,
    /// The session's lease, whose numbers it uses.
    pub(super) lease: LeaseKey,
    pub(super) shard: ShardId,
    pub(super) wait: Waiting,
    pub(super) phase: Phase,
}

impl Op {
    /// Creates an op without a lease. `own` is the checked form of the request's.
    #[inline]
    pub(crate) fn new(
        cx: &Context,
        id: OpId,
        request: AcquireRequest,
        own: Option<OwnLease>,
        shard: ShardId,
    ) -> Box<Self> {
        let AcquireRequest { session, key, more, value, wait, options, .. } = request;
        Box::new(Self {
            id,
            key,
            more,
            value,
            options,
            own,
            session,
            lease: NO_LEASE,
            shard,
            wait: Waiting::new(cx, wait),
            phase: Phase::Unassigned,
        })
    }

    /// Sets its timer to the first thing that its wait must do.
    pub(super) fn arm(&self, cx: &mut Context) {
        let wait = &self.wait;
        let end = if wait.has_expired {
            wait.deadline
        } else if self.is_patient() {
            wait.until
        } else {
            wait.until.min(wait.deadline)
        };
        let pause_end =
            if let Phase::Pausing { until } = self.phase { until } else { BootTime::NEVER };
        cx.timers.set(Timer::Op(self.id), end.min(wait.requeue.check_at).min(pause_end));
    }

    pub(super) fn report_failure(&self, cx: &mut Context, failure: Failure) {
        cx.events.push_back(Event::Acquired { op: self.id, result: Err(failure) });
    }

    pub(crate) const fn note_sent(&mut self) {
        self.wait.timeline.sends += 1;
    }

    pub(crate) const fn note_answer_of(&mut self, node: Option<NodeId>) {
        self.wait.timeline.node = node;
    }
}

/// What it asks for.
impl Op {
    pub(crate) const fn id(&self) -> OpId {
        self.id
    }

    /// Returns the first of its keys, in the order of the request.
    pub(crate) const fn key(&self) -> &Key {
        &self.key
    }

    pub(crate) fn keys(&self) -> impl Iterator<Item = &Key> {
        std::iter::once(&self.key).chain(self.more.iter().map(|further| &further.key))
    }

    pub(crate) const fn has_several_keys(&self) -> bool {
        !self.more.is_empty()
    }

    /// Returns the first of its keys in byte order.
    #[inline]
    pub(crate) fn lowest_key(&self) -> &Key {
        let further = self.more.iter().map(|further| &further.key);
        further
            .fold(&self.key, |lowest, key| if key.bytes() < lowest.bytes() { key } else { lowest })
    }

    pub(crate) const fn options(&self) -> &Options {
        &self.options
    }

    pub(crate) const fn own(&self) -> Option<&OwnLease> {
        self.own.as_ref()
    }

    pub(crate) const fn session(&self) -> SessionId {
        self.session
    }

    /// Returns its session's lease; `NO_LEASE` while it restarts, and if it was taken over.
    pub(crate) const fn lease(&self) -> LeaseKey {
        self.lease
    }

    pub(crate) const fn shard(&self) -> ShardId {
        self.shard
    }

    /// Whether another client has acquired it, and handed it over.
    pub(crate) fn was_taken_over(&self) -> bool {
        self.session == NO_SESSION
    }

    /// Whether its session's lease will be detached with it.
    pub(crate) const fn takes_its_lease(&self) -> bool {
        self.options.detached && self.own.is_none()
    }
}

/// Its wait.
impl Op {
    /// Whether it does not wait.
    pub(crate) const fn tries_once(&self) -> bool {
        matches!(self.wait.limit, Wait::Try)
    }

    /// Whether only its limit ends its wait.
    pub(crate) fn is_patient(&self) -> bool {
        self.options.patience == Patience::Full && !self.tries_once()
    }

    pub(crate) const fn has_wait_expired(&self) -> bool {
        self.wait.has_expired
    }

    /// Whether no caller waits for its outcome any more.
    pub(crate) const fn is_abandoned(&self) -> bool {
        self.wait.is_abandoned
    }

    /// Whether the cluster has queued it under any number.
    pub(crate) const fn has_queued(&self) -> bool {
        self.wait.queued_as.is_some()
    }

    /// Returns its present number, if the cluster has queued it under that.
    pub(crate) fn queued_as(&self) -> Option<Number> {
        self.wait.queued_as.filter(|number| self.number() == Some(*number))
    }

    /// Nothing was sent for it before this time.
    pub(crate) const fn begun(&self) -> BootTime {
        self.wait.begun
    }

    pub(crate) fn ticket(&self) -> Ticket {
        self.wait.requeue.new_ticket.unwrap_or(Ticket(self.id.0))
    }
}

/// Its phase.
impl Op {
    /// Returns the key at which it waits for another acquire of its session.
    pub(crate) const fn waits_locally_for(&self) -> Option<&Key> {
        match &self.phase {
            Phase::InLocalQueue { key } => Some(key),
            _ => None,
        }
    }

    /// Whether it waits only for its lease to open, or to have room.
    pub(crate) const fn is_ready(&self) -> bool {
        matches!(self.phase, Phase::Ready)
    }

    /// Returns the number of its acquire; `None` until it is sent.
    #[inline]
    pub(crate) fn number(&self) -> Option<Number> {
        let of_hold = || self.phase.hold().map(|hold| hold.number);
        self.phase.attempt().map(|attempt| attempt.number).or_else(of_hold)
    }

    pub(crate) fn is_sent(&self) -> bool {
        self.number().is_some()
    }

    /// Returns the request of its acquire, until that is answered.
    #[inline]
    pub(crate) fn exchange(&self) -> Option<ExchangeId> {
        self.phase.attempt()?.exchange
    }

    pub(crate) const fn is_granted(&self) -> bool {
        self.phase.hold().is_some()
    }

    /// Whether its caller waits to be told of a hold. A grant that is not reported may still be lost.
    pub(crate) const fn is_awaited(&self) -> bool {
        !self.wait.is_abandoned && !matches!(self.phase, Phase::Held(..) | Phase::Releasing(..))
    }

    /// Whether it was granted, and its caller has not given it up.
    pub(crate) const fn is_holding(&self) -> bool {
        matches!(self.phase, Phase::Verifying(_) | Phase::Held(..))
    }

    /// Whether its caller has the lock.
    pub(crate) const fn is_held(&self) -> bool {
        matches!(self.phase, Phase::Held(..))
    }

    pub(crate) const fn is_releasing(&self) -> bool {
        matches!(self.phase, Phase::Releasing(..))
    }

    /// Whether a cancel or a release of it is under way.
    pub(crate) fn is_leaving(&self) -> bool {
        self.is_releasing() || self.phase.cancel().is_some()
    }
}

/// Its hold.
impl Op {
    #[inline]
    pub(crate) fn grant(&self) -> Option<&Grant> {
        self.phase.hold().map(|hold| &hold.grant)
    }

    #[inline]
    pub(crate) fn own_lease(&self) -> Option<LeaseKey> {
        self.phase.hold()?.own_lease
    }

    /// Returns the lease that holds it, or else the one under which it waits.
    #[inline]
    pub(crate) fn holding_lease(&self) -> LeaseKey {
        self.own_lease().unwrap_or(self.lease)
    }

    /// Returns the tokens of all its keys, once granted. They follow each other.
    #[inline]
    pub(crate) fn tokens(&self) -> impl Iterator<Item = Token> + use<> {
        let (first, count) = self.grant().map_or((0, 0), |it| (it.token.0, 1 + self.more.len()));
        (0..count as u64).map(move |index| Token(first + index))
    }

    pub(crate) fn token_of(&self, key: &Key) -> Option<Token> {
        self.keys().zip(self.tokens()).find(|(of, _)| *of == key).map(|(_, token)| token)
    }

    /// Returns the hold-set version of its lease from which on it is one of the lease's holds.
    pub(crate) fn granted_at(&self) -> HoldSetVersion {
        match (self.grant(), self.own) {
            (Some(grant), None) => grant.version_after,
            _ => OWN_GRANT,
        }
    }

    /// Returns what its caller reads; `None` if the caller never got the lock.
    #[inline]
    pub(crate) fn cell(&self) -> Option<&Arc<HoldCell>> {
        self.phase.usage().map(|usage| &usage.cell)
    }

    /// Whether it was in use at a close, and so stays held although its loss was reported.
    pub(crate) fn lingers(&self) -> bool {
        self.cell().is_some_and(|cell| cell.has_outlasted_close())
    }

    /// Returns why it is lost, if a reader has seen that by the clock.
    pub(crate) fn loss(&self) -> Option<LossCause> {
        self.cell()?.lost()
    }
}
