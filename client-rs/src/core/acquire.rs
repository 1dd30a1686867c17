//! One acquire, from the call to the report of a hold or of its failure.
//!
//! A grant is reported at once if its version follows directly on the known one and the session's
//! lease is still valid: then the hold cannot have ended, however long ago it was granted
//! (docs/contributing/LEASES.md, "A grant after a wait"). Any other grant is reported when a
//! renewal has shown that it is current, unless it is to be detached (`handover`).
//!
//! An acquire whose wait is over, or whose caller no longer waits, is cancelled under the number
//! that it reserved for that. If the lock was granted all the same, it is released.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use leasehold_protocol::command::{Level, OwnLease};
use leasehold_protocol::error::{ErrorClass, ErrorCode};
use leasehold_protocol::ids::{HoldSetVersion, Number, Secret, ShardId, Token};
use leasehold_protocol::limits::TTL_MS_MAX;
use leasehold_protocol::outcome::{Grant, Outcome};
use leasehold_protocol::reply::{OutcomeReply, Reply};
use leasehold_protocol::request::Request;
use leasehold_protocol::shard::{check_key, check_value};

use super::acquisition::Timeline;
use super::cell::{HoldCell, LossCause};
use super::change::Change;
use super::exchange::{Owner, as_request};
use super::handover::NO_SESSION;
use super::interrupted::LeaseEnd;
use super::lease::{Lease, refusal_of};
use super::options::{Further, Options};
use super::patience::LAST_ANSWER;
use super::release::drift;
use super::requeue::Aside;
use super::roll_call::RollCall;
use super::settle::{Adoption, OWN_GRANT, Versions};
use super::{
    Core, Event, ExchangeId, Held, HoldChange, Key, LeaseKey, OPS_MAX, OpId, SessionId, Timer,
};
use crate::clock::BootTime;
use crate::error::{Failure, unexpected_reply};

/// The lease of an acquire that has none yet.
pub(super) const NO_LEASE: LeaseKey = LeaseKey(0);

/// How long an acquire waits in the queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Wait {
    /// Do not wait.
    Try,
    /// Wait for this long.
    For(Duration),
    /// Wait as long as the session's lease lives, once the cluster has queued the request.
    Unlimited,
}

/// A user's request for a lock.
#[derive(Clone, Debug)]
pub(crate) struct AcquireRequest {
    pub(crate) session: SessionId,
    pub(crate) key: Key,
    /// Further keys of the same shard: all are granted in one step, or none.
    pub(crate) more: Vec<Further>,
    pub(crate) value: Vec<u8>,
    pub(crate) wait: Wait,
    /// TTL, in milliseconds, and secret of a lease of the hold's own.
    pub(crate) own: Option<(u64, Secret)>,
    pub(crate) options: Options,
}

/// A cancel that was sent or is about to be.
#[derive(Clone, Copy, Debug)]
pub(super) struct Cancel {
    pub(super) exchange: ExchangeId,
    /// See `Command::Cancel`. Fixed when the cancel is first sent.
    pub(super) release_if_granted: bool,
}

/// A release that was sent or is about to be.
#[derive(Clone, Copy, Debug)]
pub(super) struct Release {
    /// `None` while it is held back.
    pub(super) exchange: Option<ExchangeId>,
    /// Whether a caller waits for its outcome.
    pub(super) awaited: bool,
    /// Whether it names the acquire instead of the token, which an earlier change may have replaced.
    pub(super) by_acquire: bool,
    /// When its caller stops waiting.
    pub(super) awaited_until: BootTime,
    /// The end of the hold's validity when it was given up. The hold may expire after that without harm.
    pub(super) valid_until: BootTime,
}

/// See the module.
#[derive(Debug)]
pub(crate) struct Op {
    /// `NO_SESSION` if another client acquired it and handed it over.
    pub(super) session: SessionId,
    /// The session's lease, whose numbers it uses.
    pub(super) lease: LeaseKey,
    pub(super) own: Option<OwnLease>,
    /// The hold's own lease, once granted.
    pub(super) own_lease: Option<LeaseKey>,
    pub(super) key: Key,
    pub(super) more: Vec<Further>,
    pub(super) value: Vec<u8>,
    pub(super) options: Options,
    pub(super) wait: Wait,
    /// Nothing was sent for it before this time.
    pub(super) begun: BootTime,
    pub(super) timeline: Timeline,
    pub(super) wait_until: BootTime,
    pub(super) deadline: BootTime,
    /// `None` until it is sent.
    pub(super) number: Option<Number>,
    pub(super) exchange: Option<ExchangeId>,
    pub(super) cancel: Option<Cancel>,
    /// While it pauses (`leftover`): when it is sent again.
    pub(super) again_at: Option<BootTime>,
    /// When it first met a leftover.
    pub(super) refused_at: Option<BootTime>,
    /// The key in whose line it waits.
    pub(super) waits_for: Option<Key>,
    pub(super) aside: Aside,
    /// The number under which it was last answered with `queued`.
    pub(super) queued_as: Option<Number>,
    pub(super) roll_call: RollCall,
    /// Whether its only attempt found its lease dead, so that it cannot have been granted.
    found_lease_dead: bool,
    /// How often it was moved to a new lease after its own had turned out dead.
    moves: u32,
    /// Whether its wait is over.
    timed: bool,
    /// The acquire was refused for lack of room while another copy was under way. The refusal is
    /// reported only after a cancel has shown that the other copy was not granted.
    refusal: Option<Failure>,
    /// Whether no caller waits for its outcome any more.
    pub(super) abandoned: bool,
    pub(super) grant: Option<Grant>,
    /// Set when the hold is reported to its caller.
    pub(super) cell: Option<Arc<HoldCell>>,
    pub(super) release: Option<Release>,
    /// The key stays taken until then: the end of a minimum hold, or of a lock-delay (`interrupted`).
    pub(super) kept_until: BootTime,
    /// What it requires of its lease, once it was given up (`interrupted`).
    pub(super) end: LeaseEnd,
    /// The requested changes that are not completed, in order. Only the first may have been sent.
    pub(super) changes: VecDeque<Change>,
}

impl Op {
    /// Returns the hold-set version of its lease from which on it is one of the lease's holds.
    pub(super) fn granted_at(&self) -> HoldSetVersion {
        match (&self.grant, self.own) {
            (Some(grant), None) => grant.version_after,
            _ => OWN_GRANT,
        }
    }

    /// Returns whether it does not wait.
    pub(super) fn tries_once(&self) -> bool {
        self.wait == Wait::Try
    }

    /// Whether its wait has run out.
    pub(super) fn has_waited_enough(&self) -> bool {
        self.timed
    }

    /// Whether its grant must be given back. A key that was free counts even if the answer takes longer than a short limit.
    fn is_too_late(&self, now: BootTime) -> bool {
        let overtime = if self.queued_as.is_some() { Duration::ZERO } else { LAST_ANSWER };
        now.since(self.wait_until) > overtime
    }

    /// Whether a cancel or a release of it is under way.
    pub(super) fn is_leaving(&self) -> bool {
        self.cancel.is_some() || self.release.is_some()
    }

    /// Whether it was granted, and its caller has not given it up.
    pub(super) const fn is_holding(&self) -> bool {
        self.grant.is_some() && self.release.is_none() && !self.abandoned
    }

    /// All its keys.
    pub(super) fn keys(&self) -> impl Iterator<Item = &Key> {
        std::iter::once(&self.key).chain(self.more.iter().map(|further| &further.key))
    }

    /// The token of one of its keys, if granted.
    pub(super) fn token_of(&self, key: &Key) -> Option<Token> {
        self.keys().zip(self.tokens()).find(|(of, _)| *of == key).map(|(_, token)| token)
    }

    /// The tokens of all its keys, once granted: they follow each other.
    pub(super) fn tokens(&self) -> impl Iterator<Item = Token> + use<> {
        let first = self.grant.as_ref().map(|grant| grant.token.0);
        let count = self.more.len() as u64;
        first.into_iter().flat_map(move |first| (first..=first + count).map(Token))
    }

    /// The lease that holds it.
    pub(super) fn held_by(&self) -> Option<LeaseKey> {
        self.grant?;
        self.own_lease.or(Some(self.lease))
    }

    /// Whether it was in use at a close, and so stays held although its loss was reported (`lingering`).
    pub(super) fn outlasts_close(&self) -> bool {
        self.cell.as_ref().is_some_and(|cell| cell.has_outlasted_close())
    }

    /// Returns why it is lost, if a reader has seen that by the clock.
    pub(super) fn loss(&self) -> Option<LossCause> {
        self.cell.as_ref()?.lost()
    }

    /// Limits its validity to `until`. Returns its cell if it was not limited before.
    pub(super) fn cap(&self, until: BootTime) -> Option<&Arc<HoldCell>> {
        let cell = self.cell.as_ref()?;
        let first = !cell.is_capped();
        cell.cap(until);
        first.then_some(cell)
    }
}

impl Core {
    /// Starts an acquire; `Event::Acquired` follows, unless it is abandoned before that.
    pub(crate) fn acquire(
        &mut self,
        now: BootTime,
        request: AcquireRequest,
    ) -> Result<OpId, Failure> {
        self.admit(now)?;
        let own = check_request(&request)?;
        let shard = self.shard_of(&request.key)?;
        for further in &request.more {
            if self.shard_of(&further.key)? != shard {
                let text = "keys of several shards cannot be acquired at once: give them a common tag in braces, as in {orders}/1 and {orders}/2";
                return Err(Failure::new(ErrorCode::WRONG_SHARD, text));
            }
        }
        let open = self.sessions.get(&request.session).is_some_and(|session| !session.closing);
        if !open {
            return Err(Failure::new(ErrorCode::LEASE_DEAD, "the session was closed"));
        }
        if self.ops.len() >= OPS_MAX {
            let text = format!("this client has {OPS_MAX} acquires and holds already");
            return Err(Failure::new(ErrorCode::BUSY, text));
        }
        let id = OpId(self.fresh());
        let mut op = Box::new(self.new_op(request, own));
        op.session = self.session_for(&op, shard);
        let session = op.session;
        self.ops.insert(id, op);
        self.enter_line(session, shard, id);
        // The driver asks at once whether all nodes refuse the client.
        self.drain();
        Ok(id)
    }

    pub(super) fn new_op(&self, request: AcquireRequest, own: Option<OwnLease>) -> Op {
        let wait = match request.wait {
            // Longer than the protocol can express.
            Wait::For(wait) if wait.as_millis() >= u128::from(u32::MAX) => Wait::Unlimited,
            wait => wait,
        };
        let (wait_until, deadline) = match wait {
            // Without a limit: until it is known to wait.
            Wait::Try | Wait::Unlimited => (BootTime::NEVER, self.now.after(self.timing.call)),
            Wait::For(wait) => {
                let until = self.now.after(wait);
                (until, until.after(self.timing.call))
            }
        };
        Op {
            session: request.session,
            lease: NO_LEASE,
            own,
            own_lease: None,
            key: request.key,
            more: request.more,
            value: request.value,
            options: request.options,
            wait,
            begun: self.now,
            timeline: Timeline::new(self.now),
            wait_until,
            deadline,
            number: None,
            exchange: None,
            cancel: None,
            again_at: None,
            refused_at: None,
            waits_for: None,
            aside: Aside::NEVER,
            queued_as: None,
            roll_call: RollCall::NONE,
            found_lease_dead: false,
            moves: 0,
            timed: false,
            refusal: None,
            abandoned: false,
            grant: None,
            cell: None,
            release: None,
            kept_until: BootTime(0),
            end: LeaseEnd::Close,
            changes: VecDeque::new(),
        }
    }

    /// A hold that another client was granted.
    pub(super) fn taken_op(
        &self,
        request: AcquireRequest,
        own: OwnLease,
        (number, grant): (Number, Grant),
    ) -> Op {
        let op = self.new_op(request, Some(own));
        Op { number: Some(number), grant: Some(grant), ..op }
    }

    /// Assigns an op to its session's lease and lines it up.
    pub(super) fn enter_line(&mut self, session: SessionId, shard: ShardId, id: OpId) {
        let key = self.lease_for(session, shard);
        self.leases.get_mut(&key).expect("just found or made").pending.insert(id);
        let op = self.ops.get_mut(&id).expect("the caller made it");
        // A leftover concerns only the lease that the acquire had before.
        (op.lease, op.again_at, op.refused_at) = (key, None, None);
        op.waits_for = None;
        self.line_up(id);
        self.arm_op(id);
        self.pooled_op_entered(id);
    }

    /// Sends an acquire whose turn has come, as soon as its lease is open and has room for it.
    pub(super) fn try_send(&mut self, id: OpId) {
        let key = self.ops[&id].lease;
        let lease = self.leases.get_mut(&key).expect("a pending op has a lease");
        let is_open = lease.id.is_some() && lease.evicted_at.is_none();
        let number = is_open.then(|| lease.numbers.take()).flatten();
        let Some(number) = number else { return lease.unsent.push_back(id) };
        let shard = lease.shard;
        let exchange = self.submit(Owner::Acquire(id), shard, BootTime::NEVER);
        let op = self.ops.get_mut(&id).expect("looked up above");
        op.number = Some(number);
        op.exchange = Some(exchange);
        op.refusal = None;
        self.pooled_op_changed(id);
    }

    /// Sends what had to wait for the lease or for room in its window.
    pub(super) fn send_unsent(&mut self, key: LeaseKey) {
        while let Some(lease) = self.leases.get_mut(&key)
            && lease.id.is_some()
            && let Some(id) = lease.unsent.pop_front()
        {
            let waits = |op: &Op| op.lease == key && op.number.is_none();
            if !self.ops.get(&id).is_some_and(|op| waits(op)) {
                continue;
            }
            self.try_send(id);
            let lease = self.leases.get_mut(&key).expect("nothing ended it");
            if lease.unsent.back() == Some(&id) {
                // No room: it goes back to where it was.
                lease.unsent.rotate_right(1);
                return;
            }
        }
    }

    /// Sets an op's timer: to the end of its wait or, if that has passed, to its deadline.
    pub(super) fn arm_op(&mut self, id: OpId) {
        let Some(op) = self.ops.get(&id) else { return };
        let at = if op.timed {
            op.deadline
        } else if op.is_patient() {
            op.wait_until
        } else {
            op.wait_until.min(op.deadline)
        };
        let at = at.min(op.aside.check_at);
        self.timers.set(Timer::Op(id), op.again_at.map_or(at, |again_at| again_at.min(at)));
    }

    pub(super) fn build_acquire(&mut self, id: OpId, ms: u32) -> Option<Request> {
        let op = self.ops.get(&id)?;
        let wait_ms = self.wait_ms(op.wait);
        let lease = self.leases.get_mut(&op.lease)?;
        let caller = lease.caller(op.number?)?;
        let key = self.spare_key.copy(&op.key);
        let command = op.options.command(caller, (key, &op.more), op.own, &op.value, wait_ms);
        Some(as_request(lease.shard, ms, command))
    }

    /// Returns the wait limit for the server. It is later than ours, and the same in each retry.
    fn wait_ms(&self, wait: Wait) -> u32 {
        match wait {
            Wait::Try => 0,
            Wait::Unlimited => u32::MAX,
            Wait::For(wait) => {
                let backstop = (wait + self.timing.call).as_millis();
                u32::try_from(backstop).unwrap_or(u32::MAX).clamp(1, u32::MAX - 1)
            }
        }
    }

    /// Handles the end of a wait, or the deadline of an acquire or a release.
    pub(super) fn op_due(&mut self, id: OpId) {
        let Some(op) = self.ops.get(&id) else { return };
        if op.release.is_some() {
            return self.release_due(id);
        }
        if op.lease == NO_LEASE && op.session != NO_SESSION {
            return self.start_again(id);
        }
        if op.aside.check_at <= self.now {
            return self.aside_due(id);
        }
        if self.end_pause(id) {
            return;
        }
        let op = &self.ops[&id];
        if op.again_at.is_some() {
            return self.finish_op(id, Failure::of(ErrorCode::TIMED_OUT));
        }
        if op.is_patient() {
            return self.limit_due(id);
        }
        let is_open = self.leases.get(&op.lease).is_some_and(|lease| lease.id.is_some());
        if op.wait == Wait::Unlimited && is_open && self.waits_in_line(id) {
            // The lease has been opened since the acquire was added.
            return self.line_up(id);
        }
        if self.outwaits_backlog(id) {
            return;
        }
        let op = &self.ops[&id];
        let opening = self.leases.get(&op.lease).and_then(|lease| lease.opening);
        if self.now >= op.deadline || self.is_kept_out(op.exchange.or(opening)) {
            let verdict = self.acquire_verdict(id);
            self.give_up(id, Some(verdict));
            return;
        }
        self.end_wait(id);
    }

    /// Ends the wait of an acquire whose time is over. Its outcome is awaited until its deadline.
    pub(super) fn end_wait(&mut self, id: OpId) {
        self.ops.get_mut(&id).expect("the caller looked it up").timed = true;
        self.arm_op(id);
        self.note_overtime(id);
        if self.is_unsent(id) {
            // It gets one attempt, and is cancelled if that is queued or refused.
        } else if self.ops[&id].number.is_some() {
            self.start_cancel(id, false);
        } else if self.waits_in_line(id) {
            self.line_up(id);
        } else if self.ops[&id].queued_as.is_some() {
            // It has left the queue, and was not sent again yet.
            self.finish_op(id, Failure::of(ErrorCode::TIMED_OUT));
        }
    }

    /// Returns the error for an acquire without an outcome in time.
    pub(super) fn acquire_verdict(&self, id: OpId) -> Failure {
        let op = &self.ops[&id];
        if op.number.is_some() {
            return match (op.exchange, self.transport.all_refused()) {
                // Every attempt was refused, so it was not applied.
                (exchange @ Some(_), _) => self.verdict(exchange),
                // No node accepts the renewal of a hold that is being taken over.
                (None, Some(refusal)) if op.session == NO_SESSION => refusal.clone(),
                (None, _) => Failure::of(ErrorCode::DEADLINE),
            };
        }
        let lease = self.leases.get(&op.lease);
        let opening = lease.and_then(|lease| lease.opening);
        if opening.is_some() {
            return self.verdict(opening);
        }
        let text = if self.waits_in_line(id) {
            "an earlier release or cancel of this key has no answer yet"
        } else {
            "the session has too many requests open"
        };
        Failure::new(ErrorCode::BUSY, text)
    }

    /// Returns whether an acquire is under way or holds its lock.
    pub(crate) fn has_op(&self, id: OpId) -> bool {
        self.ops.contains_key(&id)
    }

    /// Cancels an acquire whose caller has dropped the future.
    pub(crate) fn abandon(&mut self, now: BootTime, id: OpId) {
        self.tick(now);
        self.give_up(id, None);
    }

    /// Ends an acquire for its caller, and undoes in the cluster what may have been done.
    pub(super) fn give_up(&mut self, id: OpId, verdict: Option<Failure>) {
        let Some(op) = self.ops.get_mut(&id) else { return };
        if let Some(failure) = verdict {
            self.events.push_back(Event::Acquired { op: id, result: Err(failure) });
        }
        op.abandoned = true;
        self.timers.cancel(Timer::Op(id));
        // A hold that was taken over and not confirmed yet still belongs to the other client, so it
        // is not released.
        if op.number.is_none() || op.session == NO_SESSION {
            return self.remove_op(id);
        }
        if op.grant.is_some() {
            return self.start_release(id, false);
        }
        if op.cancel.is_none() && self.is_unsent(id) {
            return self.withdraw_unsent(id);
        }
        self.start_cancel(id, true);
    }

    /// Ends a queued acquire if the nodes refuse the client's credential. The cancel takes effect if
    /// they accept the credential again before the lease expires.
    pub(super) fn end_refused_wait(&mut self, id: OpId) {
        if self
            .ops
            .get(&id)
            .is_some_and(|op| op.queued_as.is_some() && !op.abandoned && op.grant.is_none())
            && let Some(refusal) = self.transport.shut_out().cloned()
        {
            self.give_up(id, Some(refusal));
        }
    }

    /// Records that the cluster has queued it.
    pub(super) fn acquire_queued(&mut self, id: OpId) {
        let Some(op) = self.ops.get_mut(&id) else { return };
        op.queued_as = op.number;
        op.timeline.queued(self.now);
        if op.wait == Wait::Unlimited {
            op.deadline = BootTime::NEVER;
            self.timers.cancel(Timer::Op(id));
        }
        let (key, number, timed) = (op.lease, op.number.expect("it was sent"), op.timed);
        if let Some(lease) = self.leases.get_mut(&key) {
            lease.numbers.queued(number);
        }
        self.send_unsent(key);
        self.plan_aside(id);
        // The wait ran out before the acquire could be sent.
        if timed {
            self.start_cancel(id, false);
        }
    }

    /// Handles a cluster that grants nothing yet. The request is repeated after `pause`. A request
    /// without a time limit waits for as long as that takes.
    pub(super) fn wait_out(&mut self, id: OpId, pause: Duration) {
        let until = self.now.after(pause).after(self.timing.call);
        let Some(op) = self.ops.get_mut(&id) else { return };
        // A queued acquire has no deadline any more.
        if op.wait == Wait::Unlimited && !op.abandoned && op.deadline != BootTime::NEVER {
            op.deadline = until;
            self.arm_op(id);
        }
    }

    /// Handles the answer to an acquire. With `is_open`, another copy of it may still be executed.
    pub(super) fn acquire_answered(
        &mut self,
        id: OpId,
        retried: bool,
        is_open: bool,
        result: Result<Reply, Failure>,
    ) {
        let Some(op) = self.ops.get_mut(&id) else { return };
        op.exchange = None;
        let outcome = match result {
            Ok(Reply::Outcome(OutcomeReply { outcome, .. })) => Ok(outcome),
            Ok(reply) => Err(refusal_of(&reply)),
            Err(failure) => Err(failure),
        };
        let is_cancelled = matches!(
            outcome,
            Ok(Outcome::Cancelled { .. } | Outcome::Refused { code: ErrorCode::CANCELLED, .. })
        );
        // If this client has missed a node's cancel, its own floor makes the cluster forget the acquire.
        let missed_cancel = op.queued_as == op.number
            && matches!(outcome, Ok(Outcome::Refused { code: ErrorCode::NUMBER_BELOW_FLOOR, .. }));
        if (is_cancelled || missed_cancel) && op.cancel.is_none() && op.grant.is_none() {
            return self.queue_again(id);
        }
        let refusal = match &outcome {
            Ok(Outcome::Refused { code, token, .. }) => Some(op.options.refusal(*code, *token)),
            Ok(_) => None,
            Err(failure) => Some(failure.clone()),
        };
        // The cluster does not remember these refusals, so the other copy may still be granted: there was
        // no room, or the permissions or limits have changed.
        let is_forgotten = |refusal: &Failure| {
            let may_have_changed = [
                ErrorCode::PERMISSION_DENIED,
                ErrorCode::TTL_OUT_OF_RANGE,
                ErrorCode::LIMIT_MISMATCH,
            ];
            refusal.class() == ErrorClass::Retryable || may_have_changed.contains(&refusal.code)
        };
        if let Some(refusal) = refusal.filter(|refusal| is_open && is_forgotten(refusal)) {
            op.refusal = Some(refusal);
            return self.start_cancel(id, false);
        }
        self.take_outcome(id, retried, outcome);
    }

    /// Sends an acquire under a new number, because a node has cancelled it in this client's name. Nodes
    /// do that to the waits of a credential that they no longer accept, and of a session that an operator
    /// has ended. A renewal tells these apart.
    fn queue_again(&mut self, id: OpId) {
        let op = self.ops.get_mut(&id).expect("the caller looked it up");
        let (key, number) = (op.lease, op.number.take().expect("it was sent"));
        let lease = self.leases.get_mut(&key).expect("a pending op has a lease");
        lease.numbers.settle(number, true);
        lease.numbers.settle(Number(number.0 + 1), true);
        lease.evicted_at = Some(self.now);
        self.try_send(id);
        self.renew_soon(key);
    }

    /// The final outcome of an acquire, from its own reply or from its cancel's.
    pub(super) fn take_outcome(
        &mut self,
        id: OpId,
        retried: bool,
        outcome: Result<Outcome, Failure>,
    ) {
        let op = &self.ops[&id];
        if op.grant.is_some() {
            return;
        }
        let (key, number, kept) =
            (op.lease, op.number.expect("it was sent"), retried || op.queued_as.is_some());
        let (timed, options, refusal) = (op.timed, op.options, op.refusal.clone());
        self.leases.get_mut(&key).expect("a pending op has a lease").numbers.settle(number, kept);
        let ended = if timed { ErrorCode::TIMED_OUT } else { ErrorCode::CANCELLED };
        let is_over = timed || self.ops[&id].abandoned || self.ops[&id].cancel.is_some();
        let failure = match outcome {
            Ok(Outcome::Refused { code, .. }) if self.meets_leftover(id, code) => {
                if is_over {
                    Failure::of(ended)
                } else {
                    self.wait_for_leftover(id);
                    return self.send_unsent(key);
                }
            }
            Ok(Outcome::Granted(grant)) => return self.granted(id, grant, kept),
            Ok(
                Outcome::Cancelled { .. }
                | Outcome::Released { .. }
                | Outcome::Changed { .. }
                | Outcome::Refused { code: ErrorCode::CANCELLED, .. },
            ) => refusal.unwrap_or_else(|| Failure::of(ended)),
            Ok(Outcome::TimedOut { .. }) => Failure::of(ErrorCode::TIMED_OUT),
            // A cancel found that the acquire had been granted and that its hold is over already.
            Ok(Outcome::Refused { code: ErrorCode::NOT_QUEUED, .. }) => {
                let text = "the hold had ended before it was confirmed";
                refusal.unwrap_or_else(|| Failure::new(ErrorCode::LEASE_LOST, text))
            }
            // A node's cancel came before this client's own, which followed the refusal.
            Ok(Outcome::Refused { code: code @ ErrorCode::NUMBER_BELOW_FLOOR, token, .. }) => {
                refusal.unwrap_or_else(|| options.refusal(code, token))
            }
            Ok(Outcome::Refused { code, token, .. }) => options.refusal(code, token),
            Ok(_) => unexpected_reply(),
            Err(failure) => failure,
        };
        if failure.code == ErrorCode::LEASE_DEAD {
            self.ops.get_mut(&id).expect("looked up above").found_lease_dead = !kept;
            return self.end_lease(key, LossCause::LeaseDead);
        }
        let op = &self.ops[&id];
        if failure.code == ErrorCode::CANCELLED && op.aside.is_moving && !op.abandoned {
            self.step_aside(id);
        } else if failure.code == ErrorCode::TTL_OUT_OF_RANGE && self.may_outlast_ttl(op) {
            let own = &mut self.restart(id).own;
            *own = own.map(|own| OwnLease { ttl_ms: own.ttl_ms | OwnLease::MIN_HOLD, ..own });
        } else if failure.code != ErrorCode::LEASE_LOST || !self.outlast(id, LossCause::LeaseDead) {
            self.finish_op(id, failure);
        }
        self.send_unsent(key);
    }

    /// Whether a refused minimum hold can be requested again, with the session's TTL as its validity.
    fn may_outlast_ttl(&self, op: &Op) -> bool {
        let longer = self.leases[&op.lease].ttl.as_millis() as u32 + 1..OwnLease::MIN_HOLD;
        op.options.min_hold && !op.abandoned && op.own.is_some_and(|it| longer.contains(&it.ttl_ms))
    }

    /// Handles a grant; `late` if it may have happened a while ago.
    fn granted(&mut self, id: OpId, grant: Grant, late: bool) {
        // The end of a hold that was entered again leaves no trace in the version.
        let entered_again = grant.version_before == grant.version_after;
        let op = self.ops.get_mut(&id).expect("the caller looked it up");
        op.grant = Some(grant);
        self.held_keys.insert(id, op);
        let (key, own, tokens) = (op.lease, op.own, op.tokens());
        let keys = op.keys().count();
        let exchange = op.exchange.take();
        let session = op.session;
        self.withdraw_application(id, session);
        self.kill(exchange);
        self.leases.get_mut(&key).expect("a pending op has a lease").pending.remove(&id);
        let adoption = self.adopt(key, &grant, keys);
        let holder = match own {
            Some(own) => self.make_own_lease(id, own, &grant, self.leases[&key].shard),
            None => key,
        };
        let lease = self.leases.get_mut(&holder).expect("just looked up or made");
        lease.holds.extend(tokens.map(|token| (token, id)));
        lease.verifying.insert(id);
        let valid = self.now < lease.cell.valid_until();
        let op = &self.ops[&id];
        if op.abandoned {
            // The cancel ends with the session's lease, which a hold's own lease may outlive.
            if own.is_none() && op.cancel.is_some_and(|cancel| cancel.release_if_granted) {
                // The cancel releases it, and the caller is not told.
                lease.forget_hold(id, op.tokens());
                lease.verifying.remove(&id);
                lease.releasing.insert(id);
            } else {
                self.start_release(id, false);
            }
        } else if own.is_none()
            && adoption == Adoption::Current
            && valid
            && !(late && entered_again)
        {
            self.report(id);
        } else if !self.report_for_detaching(id) {
            self.renew_soon(holder);
        }
        self.line_moved(id);
        self.call_in_reentrants(id);
        self.send_unsent(key);
        self.resume_close(key);
        self.arm(holder);
    }

    pub(super) fn make_own_lease(
        &mut self,
        id: OpId,
        own: OwnLease,
        grant: &Grant,
        shard: ShardId,
    ) -> LeaseKey {
        let key = LeaseKey(self.fresh());
        let op = self.ops.get_mut(&id).expect("the caller looked it up");
        op.own_lease = Some(key);
        let ttl = match own.ttl_ms {
            OwnLease::MIN_HOLD.. => self.leases[&op.lease].ttl,
            ttl_ms => Duration::from_millis(ttl_ms.into()),
        };
        let mut lease = Lease::new(shard, None, own.secret, ttl);
        lease.owner = self.leases.get(&op.lease).map_or(NO_SESSION, |requester| requester.owner);
        lease.id = Some(grant.lease);
        lease.is_renewed = op.options.min_hold;
        lease.versions = Versions::of_own_lease();
        lease.kept_until = self.now.after(self.timing.call);
        self.transport.allow_for_ttl(ttl);
        self.leases.insert(key, lease);
        key
    }

    /// Reports a hold, which is current, to its caller.
    pub(super) fn report(&mut self, id: OpId) {
        if self.ops[&id].is_too_late(self.now) {
            return self.give_up(id, Some(Failure::of(ErrorCode::TIMED_OUT)));
        }
        let op = self.ops.get_mut(&id).expect("the caller looked it up");
        let holder = op.held_by().expect("it was granted");
        let grant = op.grant.as_ref().expect("it was granted");
        let granted = (grant.token, grant.floor);
        let lease = self.leases.get_mut(&holder).expect("a hold has a lease");
        lease.verifying.remove(&id);
        let mut cell = HoldCell::new(Arc::clone(&lease.cell), granted, op.options.mode);
        cell.acquisition = op.timeline.end(self.now);
        let cell = Arc::new(cell.with_progress_timeout(op.options.progress_timeout, self.now));
        op.cell = Some(Arc::clone(&cell));
        if let Some(own) = op.own.filter(|_| op.options.min_hold && !op.options.detached) {
            let time = Duration::from_millis((own.ttl_ms & !OwnLease::MIN_HOLD).into());
            op.kept_until = self.now.after(time + drift(time));
        }
        if op.options.progress_timeout.is_some() {
            self.watch_progress(holder, id);
        }
        self.timers.cancel(Timer::Op(id));
        self.events.push_back(Event::Acquired { op: id, result: Ok(Held { cell }) });
        self.pooled_op_changed(id);
        self.arm(holder);
    }

    /// An acquire ends without a hold.
    pub(super) fn finish_op(&mut self, id: OpId, failure: Failure) {
        let Some(op) = self.ops.get(&id) else { return };
        if !op.abandoned {
            self.events.push_back(Event::Acquired { op: id, result: Err(failure) });
        }
        self.remove_op(id);
    }

    /// Handles the loss of a granted hold. Several keys form one hold: if one key is lost, the hold
    /// is lost, and the other keys are released. A hold with its own lease is also released when
    /// the client is closed.
    pub(super) fn lose_hold(&mut self, id: OpId, cause: LossCause) {
        let is_held = |op: &Op| op.grant.is_some() && op.release.is_none();
        if !self.ops.get(&id).is_some_and(|op| is_held(op)) || self.outlast(id, cause) {
            return;
        }
        let end_on_close = self.end_of_hold(&self.ops[&id]);
        let op = self.ops.get_mut(&id).expect("just looked up");
        if let Some(cell) = &op.cell {
            if let Some(cause) = cell.lose(cause).filter(|_| !cell.has_outlasted_close()) {
                let (key, cell) = (op.key.clone(), Arc::clone(cell));
                let change = HoldChange::Lost(cause);
                self.events.push_back(Event::Hold { op: id, key, cell, change });
            }
        } else if !op.abandoned {
            let text = match cause {
                LossCause::Forced => "the hold was ended by an operator before it was confirmed",
                _ => ErrorCode::LEASE_LOST.text(),
            };
            let failure = Failure::new(ErrorCode::LEASE_LOST, text);
            self.events.push_back(Event::Acquired { op: id, result: Err(failure) });
        }
        if cause == LossCause::Forced
            && op.needs_delay()
            && let Some(lease) = op.held_by().and_then(|key| self.leases.get_mut(&key))
        {
            let until = self.now.after(Duration::from_millis(op.options.delay_ms));
            lease.delayed_until = lease.delayed_until.max(until);
        }
        let closed = cause == LossCause::SessionClosed && op.own_lease.is_some();
        if closed || cause == LossCause::Forced && !op.more.is_empty() {
            op.abandoned = true;
            if closed {
                op.end = end_on_close;
            } else if op.needs_delay() {
                op.end = LeaseEnd::Abandon;
            }
            self.timers.cancel(Timer::Op(id));
            return self.start_release(id, false);
        }
        self.remove_op(id);
    }

    /// Removes an op from every table.
    pub(super) fn remove_op(&mut self, id: OpId) {
        self.drop_changes(id, true);
        let Some(op) = self.ops.remove(&id) else { return };
        self.held_keys.remove(id, &op);
        self.timers.cancel(Timer::Op(id));
        match op.own {
            // It may have been granted, and the end of the session would not end such a hold.
            Some(own) if op.grant.is_none() => {
                let shard = self.shard_of(&op.key).expect("known since the acquire began");
                self.orphan(op.exchange, shard, own.secret);
            }
            _ => self.kill(op.exchange),
        }
        let cancel = op.cancel.map(|cancel| cancel.exchange);
        let release = op.release.and_then(|release| release.exchange);
        // Their answers are not needed any more. Without this, the floor would wait for them.
        for (exchange, after) in [(cancel, 1), (release, 2)] {
            if !exchange.is_some_and(|id| self.transport.exchanges().contains(id)) {
                continue;
            }
            if let (Some(number), Some(lease)) = (op.number, self.leases.get_mut(&op.lease)) {
                lease.numbers.settle(Number(number.0 + after), true);
            }
            self.kill(exchange);
        }
        for key in [Some(op.lease), op.own_lease].into_iter().flatten() {
            let Some(lease) = self.leases.get_mut(&key) else { continue };
            lease.pending.remove(&id);
            lease.releasing.remove(&id);
            lease.verifying.remove(&id);
            lease.capped.retain(|(_, capped)| *capped != id);
            lease.forget_hold(id, op.tokens());
        }
        self.stop_awaiting(op.lease, id);
        if let Some(own) = op.own_lease {
            self.remove_lease(own);
        }
        self.leave_lines(id, &op);
        self.pooled_op_removed(id, &op);
        self.side_op_removed(id, &op);
        self.forget_if_unused(op.lease);
        self.resume_close(op.lease);
        self.arm(op.lease);
    }

    /// Handles an acquire whose lease has ended. If it was never admitted, it moves once to a new
    /// lease of its session; otherwise it fails. An acquire with a lease of its own also fails once it
    /// was sent: it may have been granted and would then wait for its own hold. Patient acquires
    /// always start again.
    pub(super) fn rehome_or_fail(&mut self, id: OpId, cause: LossCause) {
        if self.outlast(id, cause) {
            return;
        }
        let Some(op) = self.ops.get_mut(&id) else { return };
        let fresh = op.queued_as.is_none() && op.moves == 0 && !op.abandoned && op.cancel.is_none();
        let may_be_held = op.own.is_some() && op.number.is_some() && !op.found_lease_dead;
        let session = self.sessions.get(&op.session).is_some_and(|session| !session.closing);
        if !(fresh && !may_be_held && session && cause != LossCause::SessionClosed) {
            let failure = match (cause, self.transport.credential_refusal()) {
                (LossCause::SessionClosed, _) => {
                    Failure::new(ErrorCode::LEASE_LOST, "the session was closed")
                }
                (LossCause::Expired, Some(refusal)) => refusal.clone(),
                _ => Failure::of(ErrorCode::LEASE_LOST),
            };
            return self.finish_op(id, failure);
        }
        let was_sent = op.number.take().is_some();
        op.moves += u32::from(was_sent);
        if op.wait == Wait::Unlimited && !was_sent {
            op.deadline = self.now.after(self.timing.call);
        }
        let (session, exchange, name) = (op.session, op.exchange.take(), op.key.clone());
        self.kill(exchange);
        let shard = self.shard_of(&name).expect("the shards are known since the acquire began");
        self.enter_line(session, shard, id);
    }
}

fn check_request(request: &AcquireRequest) -> Result<Option<OwnLease>, Failure> {
    check_key(&request.key).map_err(Failure::of)?;
    check_value(&request.value).map_err(Failure::of)?;
    request.options.check(&request.key, &request.more, request.own.is_some())?;
    request.options.check_progress_timeout(request.own.is_some())?;
    let check = if request.options.min_hold { min_hold } else { ttl };
    request.own.map(|(ttl_ms, secret)| Ok(OwnLease { ttl_ms: check(ttl_ms)?, secret })).transpose()
}

/// Returns the `ttl_ms` of a minimum hold. One that is longer than any TTL has its flag from the start.
fn min_hold(time_ms: u64) -> Result<u32, Failure> {
    let time_ms = Level::V3.check_own_ttl_ms(time_ms).map_err(|code| {
        let text = format!("a minimum hold of {time_ms} ms is out of range: it is from the shortest TTL to 24 hours");
        Failure::new(code, text)
    })?;
    Ok(if time_ms > TTL_MS_MAX { time_ms | OwnLease::MIN_HOLD } else { time_ms })
}

/// Checks that some cluster could accept a TTL. The failure names the given value and the range.
pub(super) fn ttl(ttl_ms: u64) -> Result<u32, Failure> {
    Level::V2.check_ttl_ms(ttl_ms).map_err(|code| {
        Failure::new(code, format!("a TTL of {ttl_ms} ms is out of range: {}", code.text()))
    })
}
