//! Where the lock logic meets the transport: who owns a request, and the one loop that takes the
//! transport's events to those owners.
//!
//! A request is built anew for each attempt, so it carries the acknowledgements of that moment.
//!
//! Invariant: unwanted effects of a request's copies are undone. A second lease is closed, and a grant
//! that follows a refusal for lack of room is cancelled.

use std::time::Duration;

use leasehold_protocol::command::Command;
use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::{LeaseId, Number, Secret, ShardId};
use leasehold_protocol::outcome::{Grant, Outcome};
use leasehold_protocol::reply::{OutcomeReply, Reply};
use leasehold_protocol::request::{CommandRequest, Request};

use super::acquire::NO_LEASE;
use super::interrupted::LeaseEnd;
use super::renew::risk_of;
use super::roll_call::is_roll_call;
use super::transport::{Answer, Class, Event, Exchange, Finished, Refusal, Retry, Slot, keeps_out};
use super::{BatchId, CallId, Core, ExchangeId, LeaseKey, OpId, WatchId};
use crate::clock::BootTime;
use crate::error::Failure;
use leasehold_protocol::work::Unfinished;

/// The owner of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Owner {
    Open(LeaseKey),
    /// Copies of a request for a lease that is no longer needed: the lease of a session, or that of
    /// an acquire that nobody waits for. Any lease that they open is closed.
    Orphan {
        shard: ShardId,
        secret: Secret,
    },
    Acquire(OpId),
    Cancel(OpId),
    Release(OpId),
    Change(OpId),
    Renew(BatchId),
    Holds(LeaseKey),
    Close {
        shard: ShardId,
        lease: LeaseId,
        secret: Secret,
        /// The lease is in the tables only if it is closing.
        key: LeaseKey,
        end: LeaseEnd,
    },
    Call {
        call: CallId,
        is_idempotent: bool,
    },
    Watch(WatchId, ShardId),
}

impl Owner {
    /// Whether the request ends a hold or a wait of this client.
    pub(super) const fn gives_back(&self) -> bool {
        matches!(self, Self::Close { .. } | Self::Cancel(_) | Self::Release(_))
    }

    /// Returns an exchange for its request.
    #[inline]
    pub(super) fn exchange(self, shard: Option<ShardId>, deadline: BootTime) -> Exchange<Tag> {
        let class = match self {
            Self::Call { is_idempotent: false, .. } => Class::Call,
            Self::Call { is_idempotent: true, .. } => Class::Idempotent,
            Self::Open(_) => Class::Setup,
            Self::Holds(_) => Class::Upkeep,
            Self::Acquire(_) => Class::Blocking,
            Self::Change(_) => Class::Update,
            Self::Cancel(_) | Self::Release(_) | Self::Close { .. } => Class::Control,
            Self::Renew(_) => Class::Keepalive,
            Self::Watch(..) => Class::Stream,
            Self::Orphan { .. } => Class::Stray,
        };
        Exchange::new(Tag { owner: self, acks: None }, class, shard, deadline)
    }
}

/// What the lock logic keeps with an exchange.
#[derive(Debug)]
pub(crate) struct Tag {
    pub(super) owner: Owner,
    acks: Option<Acks>,
}

/// The results that an attempt acknowledges.
#[derive(Debug)]
struct Acks {
    lease: LeaseKey,
    numbers: Vec<Number>,
}

impl Core {
    /// Starts a request for a shard. Its owner hears nothing of it before `drain`.
    pub(super) fn submit(
        &mut self,
        owner: Owner,
        shard: ShardId,
        deadline: BootTime,
    ) -> ExchangeId {
        self.transport.submit(owner.exchange(Some(shard), deadline))
    }

    pub(super) fn exchange(&self, id: ExchangeId) -> Option<&Exchange<Tag>> {
        self.transport.exchanges().get(id)
    }

    fn owner_of_exchange(&self, id: ExchangeId) -> Owner {
        self.transport.exchanges()[id].tag().owner
    }

    /// Returns the error for this exchange if it ended now.
    pub(super) fn verdict(&self, id: Option<ExchangeId>) -> Failure {
        id.and_then(|id| self.exchange(id)).map_or_else(
            || Failure::of(ErrorCode::UNREACHABLE),
            |exchange| self.transport.verdict(exchange),
        )
    }

    /// Returns whether it was refused because this client is granted nothing yet, and cannot have had
    /// any other outcome.
    pub(super) fn is_kept_out(&self, id: Option<ExchangeId>) -> bool {
        keeps_out(self.verdict(id).code)
    }

    /// Forgets an exchange without an answer.
    #[inline]
    pub(super) fn kill(&mut self, id: Option<ExchangeId>) {
        if let Some(tag) = id.and_then(|id| self.transport.cancel(id)) {
            self.put_back_acks(tag.acks);
        }
    }

    /// Ensures that any lease is closed that outstanding copies of this request still open.
    pub(super) fn orphan(&mut self, id: Option<ExchangeId>, shard: ShardId, secret: Secret) {
        let Some(id) = id else { return };
        self.kill(Some(id));
        let deadline = self.now.after(self.timing.call);
        self.transport
            .await_copies(id, Owner::Orphan { shard, secret }.exchange(Some(shard), deadline));
    }

    /// Lets the transport do all its work. Only the core's entries call this, so no handler runs
    /// inside another.
    #[inline]
    pub(super) fn drain(&mut self) {
        if self.transport.has_work() {
            self.handle_events();
        }
    }

    fn handle_events(&mut self) {
        while let Some(event) = self.transport.poll_event() {
            match event {
                Event::ReadyToSend(slot) => self.send(slot),
                Event::Progress { answer, reply } => self.progressed(answer, reply),
                Event::AttemptFailed(refusal) => self.attempt_failed(*refusal),
                Event::Interrupted { id, cause } => {
                    self.interrupted(self.owner_of_exchange(id), cause);
                }
                Event::Finished(finished) => self.finished(finished),
                Event::Replaced(successor) => self.cluster_replaced(&successor),
            }
        }
    }

    fn send(&mut self, mut slot: Slot) {
        let tag = self.transport.tag_mut(slot.id);
        let owner = tag.owner;
        let unconfirmed = tag.acks.take();
        self.put_back_acks(unconfirmed);
        if let Owner::Close { key, .. } = owner {
            let Some(in_order) = self.order_close(key, slot) else { return };
            slot = in_order;
        }
        if let Owner::Acquire(op) = owner
            && let Err(too_late) = self.check_time_left(op)
        {
            return self.transport.finish_soon(slot.id, Err(too_late));
        }
        let Some(request) = self.build(owner, slot.timeout_ms) else {
            return self.kill(Some(slot.id));
        };
        let was_sent = self.transport.send(slot, &request);
        if let Some(acks) = self.acks_of(owner, request) {
            self.transport.tag_mut(slot.id).acks = Some(acks);
        }
        if was_sent
            && let Owner::Acquire(op) = owner
            && let Some(op) = self.ops.get_mut(&op)
        {
            op.timeline.sends += 1;
        }
    }

    /// Returns the request of an owner in its present form; `None` if it is not needed any more.
    fn build(&mut self, owner: Owner, timeout_ms: u32) -> Option<Request> {
        match owner {
            Owner::Open(lease) => self.build_open(lease, timeout_ms),
            Owner::Acquire(op) => self.build_acquire(op, timeout_ms),
            Owner::Cancel(op) => self.build_cancel(op, timeout_ms),
            Owner::Release(op) => self.build_release(op, timeout_ms),
            Owner::Change(op) => self.build_change(op, timeout_ms),
            Owner::Renew(batch) => self.build_renew(batch, timeout_ms),
            Owner::Holds(lease) => self.build_holds(lease, timeout_ms),
            // These are not sent again.
            Owner::Orphan { .. } => None,
            Owner::Close { shard, lease, secret, end: LeaseEnd::Close, .. } => {
                Some(as_request(shard, timeout_ms, Command::Close { lease, secret }))
            }
            Owner::Close { shard, lease, secret, end, .. } => {
                Some(Request::Abandon(self.build_abandon((shard, lease, secret), end, timeout_ms)))
            }
            Owner::Call { call, .. } => self.build_call(call, timeout_ms),
            Owner::Watch(watch, shard) => self.build_watch(watch, shard),
        }
    }

    /// Takes a sent request apart, and returns the results that it acknowledges.
    fn acks_of(&mut self, owner: Owner, request: Request) -> Option<Acks> {
        let (Owner::Acquire(op) | Owner::Cancel(op) | Owner::Release(op) | Owner::Change(op)) =
            owner
        else {
            return None;
        };
        let Request::Command(CommandRequest { mut command, .. }) = request else { return None };
        self.spare_key.recover(&mut command);
        let mut numbers = command.into_caller()?.acks;
        numbers.pop_if(|last| Unfinished::of(*last).is_some());
        (!numbers.is_empty()).then(|| Acks { lease: self.ops[&op].lease, numbers })
    }

    /// Lets other commands carry the acknowledgements of an attempt that was not confirmed.
    #[inline]
    fn put_back_acks(&mut self, acks: Option<Acks>) {
        if let Some(acks) = acks
            && let Some(lease) = self.leases.get_mut(&acks.lease)
        {
            lease.numbers.put_back(acks.numbers);
        }
    }

    /// Records an answer after which its exchange goes on, and returns the owner.
    fn note_answer(&mut self, answer: Answer, reply: &Reply) -> Owner {
        let tag = self.transport.tag_mut(answer.id);
        if confirms_acks(answer, reply) {
            tag.acks = None;
        }
        let owner = tag.owner;
        self.note_node(owner, answer);
        owner
    }

    #[inline]
    fn note_node(&mut self, owner: Owner, answer: Answer) {
        if let Owner::Acquire(op) | Owner::Cancel(op) = owner
            && let Some(op) = self.ops.get_mut(&op)
        {
            op.timeline.node = answer.node;
        }
    }

    fn progressed(&mut self, answer: Answer, reply: Reply) {
        match self.note_answer(answer, &reply) {
            Owner::Acquire(op) => self.acquire_queued(op),
            Owner::Watch(watch, shard) => self.watch_told(watch, shard, answer, reply),
            Owner::Orphan { shard, secret } => self.orphan_answered(shard, secret, &reply),
            _ => {}
        }
    }

    /// Handles the answer to a request for a lease that was no longer needed.
    fn orphan_answered(&mut self, shard: ShardId, secret: Secret, reply: &Reply) {
        if let Reply::Outcome(OutcomeReply {
            outcome: Outcome::Opened { lease, .. } | Outcome::Granted(Grant { lease, .. }),
            ..
        }) = *reply
        {
            self.start_close(shard, lease, secret, NO_LEASE, self.now.after(self.timing.call));
        }
    }

    /// Handles the end of an attempt after which another follows.
    fn interrupted(&mut self, owner: Owner, cause: ErrorCode) {
        match owner {
            Owner::Acquire(op) => self.end_refused_wait(op),
            Owner::Watch(watch, shard) => self.feed_detached(watch, shard),
            Owner::Renew(batch) => {
                if let Some(batch) = self.batches.get(&batch) {
                    batch.set_cause(risk_of(cause));
                }
            }
            _ => {}
        }
    }

    fn attempt_failed(&mut self, refusal: Refusal) {
        let owner = self.note_answer(refusal.answer, &refusal.reply);
        let code = refusal.why.code;
        if let Owner::Acquire(op) = owner
            && is_roll_call(&refusal)
        {
            return self.roll_called(op, &refusal);
        }
        if !self.retries(owner, code) {
            let finished = self.transport.give_up(refusal);
            return self.finished(finished);
        }
        let Some(pause) = self.transport.retry(&refusal) else { return };
        self.interrupted(owner, code);
        if pause.is_zero() {
            // The request is redirected, and the next node may accept it.
            return;
        }
        self.end_overtime(owner, &refusal);
        if let Owner::Change(op) = owner
            && self.ops.get(&op).is_some_and(|op| op.release.is_some())
        {
            self.end_refused_change(op);
        } else if keeps_out(code) {
            self.kept_out(owner, refusal, pause);
        }
    }

    /// Returns whether a request goes on after this error. A watch that has begun waits for room,
    /// because it is promised to survive the loss of its node.
    fn retries(&self, owner: Owner, code: ErrorCode) -> bool {
        let is_patient = |op: &OpId| self.ops.get(op).is_some_and(|op| op.is_patient());
        match (Retry::after(code), owner) {
            (_, Owner::Open(lease)) if self.denies_side_session(lease, code) => false,
            (Retry::Always, _) => true,
            (Retry::IfPatient, Owner::Watch(watch, shard)) => self.resumes_feed(watch, shard),
            (Retry::IfPatient, _) => self.acquires_behind(owner).iter().any(is_patient),
            (Retry::Never, _) => false,
        }
    }

    /// Handles a cluster that is alive, but grants this client nothing yet. The request is repeated after
    /// `pause`, for those acquires that wait for so long.
    fn kept_out(&mut self, owner: Owner, refusal: Refusal, pause: Duration) {
        let Refusal { answer, why, .. } = refusal;
        if why.code == ErrorCode::QUOTA_REACHED
            && let Some(shard) = self.exchange(answer.id).and_then(Exchange::leader_of)
        {
            self.quota_reached(shard);
        }
        let needs_patience = Retry::after(why.code) == Retry::IfPatient;
        for id in self.acquires_behind(owner) {
            if needs_patience && self.ops.get(&id).is_some_and(|op| !op.is_patient()) {
                self.finish_op(id, why.clone());
            } else {
                self.wait_out(id, pause);
            }
        }
        // A quota may have room again at once, but a quarantine lasts.
        if why.code == ErrorCode::QUARANTINED
            && self.is_kept_out(Some(answer.id))
            && matches!(owner, Owner::Acquire(op) if self.ops[&op].tries_once())
        {
            self.transport.finish_soon(answer.id, Err(why));
        }
    }

    /// Returns the acquires that wait for this owner's request.
    fn acquires_behind(&self, owner: Owner) -> Vec<OpId> {
        match owner {
            Owner::Acquire(op) => vec![op],
            Owner::Open(lease) => self
                .leases
                .get(&lease)
                .into_iter()
                .flat_map(|lease| lease.pending.clone())
                .collect(),
            _ => Vec::new(),
        }
    }

    /// Takes the result of an exchange to its owner.
    pub(super) fn finished(&mut self, finished: Finished<Tag>) {
        let Finished { id, tag, result, answer, was_retried, is_uncertain, .. } = finished;
        let sent_at = answer.map_or(self.now, |answer| answer.sent_at);
        if let Some(answer) = answer {
            self.note_node(tag.owner, answer);
        }
        if !matches!((answer, &result), (Some(answer), Ok(reply)) if confirms_acks(answer, reply)) {
            self.put_back_acks(tag.acks);
        }
        if let Err(failure) = &result
            && tag.owner.gives_back()
        {
            self.unconfirmed.get_or_insert_with(|| failure.clone());
        }
        match tag.owner {
            Owner::Open(lease) => {
                if was_retried && let Some(opened) = self.leases.get(&lease) {
                    self.orphan(Some(id), opened.shard, opened.secret);
                }
                self.open_answered(lease, result, sent_at);
            }
            Owner::Orphan { shard, secret } => {
                if let Ok(reply) = result {
                    self.orphan_answered(shard, secret, &reply);
                }
            }
            Owner::Acquire(op) => self.acquire_answered(op, was_retried, is_uncertain, result),
            Owner::Cancel(op) => self.cancel_answered(op, result),
            Owner::Release(op) => self.release_answered(op, was_retried, result),
            Owner::Change(op) => self.change_answered(op, was_retried, result),
            Owner::Renew(batch) => {
                if matches!(result, Ok(Reply::Renewed(_))) {
                    self.renewal_latency.record(self.now.since(finished.first_sent));
                }
                self.renew_answered(batch, result, sent_at);
            }
            Owner::Holds(lease) => self.holds_answered(lease, result, sent_at),
            Owner::Close { shard, lease, key, .. } => {
                if result.is_ok() {
                    self.report_lease(shard, lease, None);
                }
                self.close_answered(key, result);
            }
            Owner::Call { call, .. } => {
                self.call_answered(
                    call,
                    was_retried,
                    is_uncertain.then_some(finished.deadline),
                    result,
                );
            }
            Owner::Watch(watch, shard) => self.watch_answered(watch, shard, result),
        }
    }
}

/// Whether the cluster has executed or refused the last attempt, and so taken its acknowledgements.
const fn confirms_acks(answer: Answer, reply: &Reply) -> bool {
    answer.is_to_last_attempt && matches!(reply, Reply::Outcome(_))
}

pub(super) const fn as_request(shard: ShardId, timeout_ms: u32, command: Command) -> Request {
    Request::Command(CommandRequest { shard, timeout_ms, command })
}
