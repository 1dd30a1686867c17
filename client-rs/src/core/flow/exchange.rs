//! Where the lock logic meets the transport: the one loop that takes the transport's events to their owners, and the
//! timers of both.
//!
//! Invariant: unwanted effects of a request's copies are undone. A second lease is closed, and a grant
//! that follows a refusal for lack of room is cancelled.

use std::time::Duration;

use leasehold_protocol::command::Command;
use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::{NodeId, Revision, Secret, ShardId};
use leasehold_protocol::outcome::{Grant, Outcome};
use leasehold_protocol::reply::{OutcomeReply, Reply};
use leasehold_protocol::request::{CommandRequest, Request};
use leasehold_protocol::work::Unfinished;

use super::state::Core;
use crate::clock::BootTime;
use crate::core::call;
use crate::core::ids::{NO_LEASE, OpId};
use crate::core::lease::{Lease, risk_of};
use crate::core::op::{IfGranted, is_roll_call};
use crate::core::owner::{Acks, LeaseAddress, LeaseEnd, Owner, Tag, as_request, outcome_of};
use crate::core::transport::{
    Answer, Event, Exchange, Finished, Refusal, Retry, Slot, Successor, keeps_out,
};

impl Core {
    /// Runs the timers that are due.
    #[inline]
    pub(crate) fn tick(&mut self, now: BootTime) {
        self.drain();
        self.cx.now = self.cx.now.max(now);
        self.cx.transport.set_time(self.cx.now);
        if self.earliest_timer(self.cx.now).is_some() {
            self.run_timers();
        }
    }

    /// Runs the lock logic's timers first, so that an end of validity comes before anything that might
    /// extend it.
    fn run_timers(&mut self) {
        while self.earliest_timer(self.cx.now).is_some() {
            match self.cx.timers.pop_due(self.cx.now) {
                Some((_, timer)) => self.timer_due(timer),
                None => self.cx.transport.handle_timeout(),
            }
            self.drain();
        }
    }

    /// Returns the time of the earliest timer of both layers, unless that is after `limit`.
    #[inline]
    pub(super) fn earliest_timer(&mut self, limit: BootTime) -> Option<BootTime> {
        let of_transport = self.cx.transport.next_deadline(limit);
        self.cx.timers.next(of_transport.unwrap_or(limit)).or(of_transport)
    }

    /// Lets the transport do all its work. Only the core's entries call this, so no handler runs
    /// inside another.
    #[inline]
    pub(super) fn drain(&mut self) {
        if self.cx.transport.has_work() {
            self.handle_events();
        }
    }

    fn handle_events(&mut self) {
        while let Some(event) = self.cx.transport.poll_event() {
            match event {
                Event::ReadyToSend(slot) => self.send(slot),
                Event::Progress { answer, reply } => self.progressed(answer, reply),
                Event::AttemptFailed(refusal) => self.attempt_failed(*refusal),
                Event::Interrupted { id, cause } => {
                    self.interrupted(self.cx.transport.exchanges()[id].tag().owner, cause);
                }
                Event::Finished(finished) => self.finished(finished),
                Event::Replaced(successor) => self.cluster_replaced(&successor),
            }
        }
    }

    fn send(&mut self, mut slot: Slot) {
        let tag = self.cx.transport.tag_mut(slot.id);
        let owner = tag.owner;
        self.leases.put_back(tag.acks.take());
        if let Owner::Close { key, .. } = owner {
            let in_order = self.leases.order_close(&mut self.cx, &self.ops, key, slot);
            let Some(in_order) = in_order else { return };
            slot = in_order;
        }
        if let Owner::Acquire(id) = owner
            && let Some(op) = self.ops.get_mut(&id)
            && let Err(too_late) = op.check_time_left(&mut self.cx)
        {
            return self.cx.transport.finish_soon(slot.id, Err(too_late));
        }
        let Some(request) = self.build(owner, slot.timeout_ms) else {
            return self.leases.withdraw(&mut self.cx, Some(slot.id));
        };
        let was_sent = self.cx.transport.send(slot, &request);
        if let Some(acks) = self.acks_of(owner, request) {
            self.cx.transport.tag_mut(slot.id).acks = Some(acks);
        }
        if was_sent && let Owner::Acquire(id) = owner {
            self.ops[&id].note_sent();
        }
    }

    /// Returns the request of an owner in its present form; `None` if it is not needed any more.
    fn build(&mut self, owner: Owner, timeout_ms: u32) -> Option<Request> {
        let Self { cx, ops, leases, watches, .. } = self;
        match owner {
            Owner::Acquire(op) => leases.acquire_request(cx, ops.get(&op)?, timeout_ms),
            Owner::Cancel(op) => leases.cancel_request(ops.get(&op)?, timeout_ms),
            Owner::Release(op) => leases.release_request(cx, ops.get(&op)?, timeout_ms),
            Owner::Change(op) => leases.change_request(ops.get(&op)?, timeout_ms),
            Owner::Open(lease) => Some(leases.get(lease)?.open_request(timeout_ms)),
            Owner::Renew(batch) => leases.renew_request(batch, timeout_ms),
            Owner::Holds(lease) => leases.get(lease)?.holds_request(timeout_ms),
            // These are not sent again.
            Owner::Orphan { .. } => None,
            Owner::Close {
                address: LeaseAddress { shard, lease, secret },
                end: LeaseEnd::Close,
                ..
            } => Some(as_request(shard, timeout_ms, Command::Close { lease, secret })),
            Owner::Close { address, end, .. } => {
                Some(Request::Abandon(cx.abandon_request(address, end, timeout_ms)))
            }
            Owner::Call { call, .. } => call::request(cx, call, timeout_ms),
            Owner::Watch(watch, shard) => Some(watches.get(watch)?.request(shard)),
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
        self.cx.spare_key.recover(&mut command);
        let mut numbers = command.into_caller()?.acks;
        numbers.pop_if(|last| Unfinished::of(*last).is_some());
        (!numbers.is_empty()).then(|| Acks { lease: self.ops[&op].lease(), numbers })
    }

    /// Records an answer after which its exchange goes on, and returns the owner.
    fn note_answer(&mut self, answer: Answer, reply: &Reply) -> Owner {
        let tag = self.cx.transport.tag_mut(answer.id);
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
            op.note_answer_of(answer.node);
        }
    }

    fn progressed(&mut self, answer: Answer, reply: Reply) {
        match self.note_answer(answer, &reply) {
            Owner::Acquire(op) => self.acquire_queued(op),
            Owner::Watch(watch, shard) => {
                if let Some(watch) = self.watches.get_mut(watch) {
                    watch.take_reply(&mut self.cx, shard, answer, reply);
                }
            }
            Owner::Orphan { shard, secret } => self.orphan_answered(shard, secret, &reply),
            _ => {}
        }
    }

    /// Closes the lease that a request has brought about when nobody needed it any more.
    fn orphan_answered(&mut self, shard: ShardId, secret: Secret, reply: &Reply) {
        if let Reply::Outcome(OutcomeReply {
            outcome: Outcome::Opened { lease, .. } | Outcome::Granted(Grant { lease, .. }),
            ..
        }) = *reply
        {
            let address = LeaseAddress { shard, lease, secret };
            let close = Owner::Close { address, key: NO_LEASE, end: LeaseEnd::Close };
            self.cx.submit_until(close, shard, self.cx.call_deadline());
        }
    }

    /// Handles the end of an attempt after which another follows.
    fn interrupted(&mut self, owner: Owner, cause: ErrorCode) {
        match owner {
            // The nodes refuse the client's credential. The cancel takes effect if they accept it again before the
            // lease expires.
            Owner::Acquire(id) => {
                if self.ops.get(&id).is_some_and(|op| op.has_queued() && !op.is_abandoned())
                    && let Some(refusal) = self.cx.transport.shut_out().cloned()
                {
                    self.give_up(id, Some(refusal));
                }
            }
            Owner::Watch(watch, shard) => {
                if let Some(watch) = self.watches.get_mut(watch) {
                    watch.interrupted(self.cx.now, shard);
                }
            }
            Owner::Renew(batch) => self.leases.set_risk_cause(batch, risk_of(cause)),
            _ => {}
        }
    }

    fn attempt_failed(&mut self, refusal: Refusal) {
        let owner = self.note_answer(refusal.answer, &refusal.reply);
        let code = refusal.why.code;
        if let Owner::Acquire(op) = owner
            && is_roll_call(&refusal)
        {
            return self.ops[&op].roll_called(&mut self.cx, &refusal);
        }
        if !self.retries(owner, code) {
            let finished = self.cx.transport.give_up(refusal);
            return self.finished(finished);
        }
        let Some(pause) = self.cx.transport.retry(&refusal) else { return };
        self.interrupted(owner, code);
        if pause.is_zero() {
            // The request is redirected, and the next node may accept it.
            return;
        }
        self.end_overtime(owner, &refusal);
        if let Owner::Change(op) = owner
            && let Some(op) = self.ops.get_mut(&op).filter(|op| op.is_releasing())
        {
            op.end_refused_change(&mut self.cx);
        } else if keeps_out(code) {
            self.kept_out(owner, refusal, pause);
        }
    }

    /// Returns whether a request goes on after this error.
    fn retries(&self, owner: Owner, code: ErrorCode) -> bool {
        let lacks_room = matches!(code, ErrorCode::QUOTA_REACHED | ErrorCode::LEASES_FULL);
        let is_side_lease = |lease: &Lease| self.sharing.sessions.is_side_lease(lease);
        let is_patient = |op: &OpId| self.ops.get(op).is_some_and(|op| op.is_patient());
        match (Retry::after(code), owner) {
            // Waiting for room could take for ever, and its acquires can return to their own session.
            (_, Owner::Open(key))
                if lacks_room && self.leases.get(key).is_some_and(is_side_lease) =>
            {
                false
            }
            (Retry::Always, _) => true,
            // A watch that has begun is promised to survive the loss of its node.
            (Retry::IfPatient, Owner::Watch(watch, shard)) => {
                self.watches.get(watch).is_some_and(|watch| watch.has_begun(shard))
            }
            (Retry::IfPatient, _) => self.acquires_behind(owner).iter().any(is_patient),
            (Retry::Never, _) => false,
        }
    }

    /// Ends the overtime of an acquire that was refused, and after a refusal for load that of all others.
    fn end_overtime(&mut self, owner: Owner, refusal: &Refusal) {
        let refused = Some(refusal.answer.id);
        let holds_up_acquires = matches!(owner, Owner::Acquire(_) | Owner::Open(_))
            && self.cx.exchange(refused).is_some_and(Exchange::is_throttled);
        if let Owner::Acquire(id) = owner
            && self.ops.get(&id).is_some_and(|op| op.is_in_overtime())
        {
            if self.cx.is_kept_out(refused) {
                self.give_up(id, Some(refusal.why.clone()));
            } else {
                self.start_cancel(id, IfGranted::Keep);
            }
        }
        while holds_up_acquires && let Some(id) = self.overtime.pop_front() {
            if self.awaits_room_in_overtime(id) {
                self.give_up(id, Some(refusal.why.clone()));
            }
        }
    }

    /// Handles a cluster that is alive, but grants this client nothing yet. The request is repeated after
    /// `pause`, for those acquires that wait for so long.
    fn kept_out(&mut self, owner: Owner, refusal: Refusal, pause: Duration) {
        let Refusal { answer, why, .. } = refusal;
        if why.code == ErrorCode::QUOTA_REACHED
            && let Some(shard) = self.cx.exchange(Some(answer.id)).and_then(Exchange::leader_of)
        {
            self.lender().quota_reached(shard);
        }
        let needs_patience = Retry::after(why.code) == Retry::IfPatient;
        for id in self.acquires_behind(owner) {
            match self.ops.get_mut(&id) {
                Some(op) if needs_patience && !op.is_patient() => self.fail(id, why.clone()),
                Some(op) => op.kept_out(&mut self.cx, pause),
                None => {}
            }
        }
        // A quota may have room again at once, but a quarantine lasts.
        if why.code == ErrorCode::QUARANTINED
            && self.cx.is_kept_out(Some(answer.id))
            && matches!(owner, Owner::Acquire(op) if self.ops[&op].tries_once())
        {
            self.cx.transport.finish_soon(answer.id, Err(why));
        }
    }

    /// Returns the acquires that wait for this owner's request.
    fn acquires_behind(&self, owner: Owner) -> Vec<OpId> {
        match owner {
            Owner::Acquire(op) => vec![op],
            Owner::Open(lease) => self.leases.get(lease).map_or_default(Lease::pending),
            _ => Vec::new(),
        }
    }

    /// Takes the result of an exchange to its owner.
    fn finished(&mut self, finished: Finished<Tag>) {
        let Finished { id, tag, result, answer, was_retried, is_uncertain, .. } = finished;
        let sent_at = answer.map_or(self.cx.now, |answer| answer.sent_at);
        if let Some(answer) = answer {
            self.note_node(tag.owner, answer);
        }
        if !matches!((answer, &result), (Some(answer), Ok(reply)) if confirms_acks(answer, reply)) {
            self.leases.put_back(tag.acks);
        }
        if let Err(failure) = &result
            && tag.owner.gives_back()
        {
            self.unconfirmed.get_or_insert_with(|| failure.clone());
        }
        match tag.owner {
            Owner::Acquire(op) => {
                self.acquire_answered(op, outcome_of(result), was_retried, is_uncertain);
            }
            Owner::Cancel(op) => self.cancel_answered(op, outcome_of(result)),
            Owner::Release(op) => self.release_answered(op, outcome_of(result), was_retried),
            Owner::Change(op) => self.change_answered(op, outcome_of(result), was_retried),
            Owner::Open(key) => {
                if was_retried && let Some(lease) = self.leases.get(key) {
                    lease.await_orphans(&mut self.cx, id);
                }
                self.open_answered(key, result, sent_at);
            }
            Owner::Orphan { shard, secret } => {
                if let Ok(reply) = result {
                    self.orphan_answered(shard, secret, &reply);
                }
            }
            Owner::Renew(batch) => {
                let times = (finished.first_sent, sent_at);
                for renewal in self.leases.batch_answered(&mut self.cx, batch, result, times) {
                    self.renewal_answered(&renewal);
                }
            }
            Owner::Holds(lease) => self.holds_answered(lease, result, sent_at),
            Owner::Close { address, key, .. } => {
                if result.is_ok() {
                    self.leases.report(address.shard, address.lease, None);
                }
                self.close_answered(key, result);
            }
            Owner::Call { call, .. } => {
                let in_doubt = is_uncertain.then_some(finished.deadline);
                call::answered(&mut self.cx, call, was_retried, in_doubt, result);
            }
            Owner::Watch(watch, shard) => {
                if let Some(watch) = self.watches.get_mut(watch) {
                    watch.feed_ended(&mut self.cx, shard, result.err());
                }
            }
        }
    }

    /// The client must not follow a successor while it may hold a lock in the old cluster.
    pub(super) fn may_leave_cluster(&self) -> bool {
        !self.leases.any(|lease| lease.is_open() && lease.close_exchange().is_none())
    }

    /// The transport's module `cluster` has the rules.
    fn cluster_replaced(&mut self, successor: &Successor) {
        if !self.may_leave_cluster() {
            return self.cx.transport.decline(successor);
        }
        // The successor may give a session the same lease id again, and the secret stays the same.
        // A late close would then end the new lease under its holders (G1).
        let exchanges = self.cx.transport.exchanges();
        for id in exchanges.ids(|exchange| matches!(exchange.tag().owner, Owner::Close { .. })) {
            let outcome = Outcome::Closed { revision: Revision(0) };
            let closed = Reply::Outcome(OutcomeReply { outcome, leader: NodeId(0) });
            let finished = self.cx.transport.finish(id, Ok(closed));
            self.finished(finished);
        }
        self.cx.transport.follow(successor);
        self.watches.forget_positions(&mut self.cx);
    }
}

/// Whether the cluster has executed or refused the last attempt, and so taken its acknowledgements.
const fn confirms_acks(answer: Answer, reply: &Reply) -> bool {
    answer.is_to_last_attempt && matches!(reply, Reply::Outcome(_))
}
