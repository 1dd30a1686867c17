//! One request from its first send to its final answer: where it is, how often it was tried, and
//! what a failed attempt means.
//!
//! A failed attempt (connection lost, no answer, an error of class *retryable* or *unknown*) is
//! repeated under the same number after a jittered pause, at another node if there is one, until an
//! answer arrives or the deadline passes. A *hedged* request may be under way to several nodes at
//! once (`probe`).
//!
//! Invariants:
//! - The first final answer to any copy ends the exchange.
//! - Any other answer (`queued`, a retryable error) affects only its own copy.
//! - Unwanted effects of a copy are undone: a second lease is closed, and a grant that follows a
//!   refusal for lack of room is cancelled.

use std::time::Duration;

use leasehold_protocol::command::Command;
use leasehold_protocol::conn::RequestError;
use leasehold_protocol::error::{ErrorClass, ErrorCode};
use leasehold_protocol::ids::{LeaseId, NodeId, Number, Secret, ShardId};
use leasehold_protocol::outcome::{Grant, Outcome};
use leasehold_protocol::reply::{ErrorReply, LeaderHint, OutcomeReply, Reply};
use leasehold_protocol::request::{CommandRequest, Request};

use super::acquire::NO_LEASE;
use super::conn::{InFlight, Lane};
use super::interrupted::LeaseEnd;
use super::member::UnclearChange;
use super::outage::{Retry, keeps_out};
use super::renew::risk_of;
use super::rng::Backoff;
use super::route::Choice;
use super::{
    BatchId, Call, CallId, ConnId, Core, Event, ExchangeId, LeaseKey, OpId, Timer, WatchId,
};
use crate::clock::BootTime;
use crate::error::Failure;

/// How long a request waits for a connection that is being set up before it also tries another one,
/// as a multiple of the patience for an answer.
const PARKED_MAX: u32 = 4;
/// Number of leader hints that are followed at once; after that, a redirected request pauses
/// between attempts.
const REDIRECTS_MAX: u32 = 2;
/// Failed attempts after which a renewal connects to a further node.
const RENEWAL_FAILURES_MAX: u32 = 4;
/// The same if an attempt may take less than `SHORT_PATIENCE`, because the TTL is short.
const HASTY_RENEWAL_FAILURES_MAX: u32 = 2;
const SHORT_PATIENCE: Duration = Duration::from_millis(500);
/// Longest pause of a renewal after the loss of a node. A grant may wait for the renewal.
const RENEWAL_PAUSE_MAX: Duration = Duration::from_millis(500);
/// Failed attempts, about a second of them, after which the pauses grow.
const QUICK_RETRIES: u32 = 16;

/// The owner of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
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
    Call(CallId),
    Watch(WatchId, ShardId),
}

impl Owner {
    /// Whether the request ends a hold or a wait of this client.
    pub(super) const fn gives_back(&self) -> bool {
        matches!(self, Self::Close { .. } | Self::Cancel(_) | Self::Release(_))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum State {
    /// Waits for its timer.
    Resting,
    /// Waits for this connection to be set up.
    Parked(ConnId),
    /// Sent, no answer yet.
    Sent(ConnId),
    /// Answered `queued`; the final answer comes on the same connection.
    Queued(ConnId),
}

/// See the module.
#[derive(Debug)]
pub(crate) struct Exchange {
    owner: Owner,
    pub(super) shard: Option<ShardId>,
    pub(super) lane: Lane,
    deadline: BootTime,
    /// Whether another node may get a copy while this one has not answered.
    pub(super) hedged: bool,
    /// How long one attempt waits for its answer; `None` is the default. Only renewals have it.
    patience: Option<Duration>,
    /// Number of times that it was sent.
    attempts: u32,
    failures: u32,
    redirects: u32,
    /// Whether an attempt may have had an effect that is not known.
    pub(super) uncertain: bool,
    pub(super) last: Option<Failure>,
    pub(super) state: State,
    pub(super) last_sent: BootTime,
    first_sent: BootTime,
    /// When the current attempt is given up.
    attempt_ends: BootTime,
    /// The results that the last attempt acknowledged, and their lease.
    acks: Option<(LeaseKey, Vec<Number>)>,
    /// The address that the next attempt avoids if it can.
    avoid: Option<usize>,
}

impl Exchange {
    pub(super) const fn new(
        owner: Owner,
        shard: Option<ShardId>,
        lane: Lane,
        deadline: BootTime,
    ) -> Self {
        let hedged = !matches!(owner, Owner::Call(_) | Owner::Watch(..));
        Self {
            owner,
            shard,
            lane,
            deadline,
            hedged,
            patience: None,
            attempts: 0,
            failures: 0,
            redirects: 0,
            uncertain: false,
            last: None,
            state: State::Resting,
            last_sent: BootTime(0),
            first_sent: BootTime::NEVER,
            attempt_ends: BootTime(0),
            acks: None,
            avoid: None,
        }
    }

    pub(super) const fn avoiding(mut self, avoid: Option<usize>) -> Self {
        self.avoid = avoid;
        self
    }

    /// Sets whether the request may be sent twice, which is safe only for some calls.
    pub(super) const fn hedged(mut self, hedged: bool) -> Self {
        self.hedged = hedged;
        self
    }

    /// Records that a node did not answer, unless another node has said something about the
    /// cluster, which is more helpful.
    pub(super) fn note_silence(&mut self, why: &Failure) {
        let helps =
            |last: &Failure| matches!(last.code, ErrorCode::NO_QUORUM | ErrorCode::NOT_READY);
        if !self.last.as_ref().is_some_and(helps) {
            self.last = Some(why.clone());
        }
    }

    pub(super) const fn owner(&self) -> &Owner {
        &self.owner
    }

    /// Returns whether an answer on `conn` to what was sent at `sent_at` belongs to the last
    /// attempt.
    pub(super) fn is_present(&self, conn: ConnId, sent_at: BootTime) -> bool {
        let waits = matches!(self.state, State::Sent(at) | State::Queued(at) if at == conn);
        waits && sent_at == self.last_sent
    }

    /// Records that the last attempt was answered and that further answers follow.
    pub(super) const fn settle_in(&mut self, conn: ConnId) {
        self.state = State::Queued(conn);
        self.failures = 0;
        self.redirects = 0;
    }

    pub(super) const fn patience(mut self, patience: Duration) -> Self {
        self.patience = Some(patience);
        self
    }

    /// Returns whether the last answer was a refusal, after which the request is sent again.
    pub(super) fn is_refused(&self) -> bool {
        let is_under_way = matches!(self.state, State::Sent(_) | State::Queued(_));
        !is_under_way
            && self.last.as_ref().is_some_and(|last| last.class() == ErrorClass::Retryable)
    }

    /// Returns the error if no further answer arrives.
    fn verdict(&self) -> Failure {
        let open = self.uncertain || matches!(self.state, State::Sent(_) | State::Queued(_));
        match (&self.last, open) {
            (Some(last), false) => last.clone(),
            (Some(last), true) => {
                let text = format!("{} The last answer was {last}", ErrorCode::DEADLINE.text());
                Failure::new(ErrorCode::DEADLINE, text)
            }
            (None, true) => Failure::of(ErrorCode::DEADLINE),
            (None, false) => Failure::of(ErrorCode::UNREACHABLE),
        }
    }
}

impl Core {
    pub(super) fn start(&mut self, exchange: Exchange) -> ExchangeId {
        let id = self.enter_exchange(exchange);
        self.begin_exchange(id);
        id
    }

    /// Adds an exchange that is started later.
    pub(super) fn enter_exchange(&mut self, exchange: Exchange) -> ExchangeId {
        let id = ExchangeId(self.fresh());
        self.exchanges.insert(id, exchange);
        id
    }

    pub(super) fn begin_exchange(&mut self, id: ExchangeId) {
        self.dispatch(id, None);
    }

    /// Forgets an exchange without an answer.
    pub(super) fn kill(&mut self, id: Option<ExchangeId>) {
        if let Some(id) = id
            && let Some(exchange) = self.exchanges.remove(&id)
        {
            self.put_back_acks(exchange.acks);
            self.timers.cancel(Timer::Exchange(id));
        }
    }

    /// Ensures that any lease is closed that outstanding copies of this request still open.
    pub(super) fn orphan(&mut self, id: Option<ExchangeId>, shard: ShardId, secret: Secret) {
        let Some(id) = id else { return };
        self.kill(Some(id));
        if self.router.awaits(id) {
            let deadline = self.now.after(self.timing.call);
            let owner = Owner::Orphan { shard, secret };
            let orphan = Exchange::new(owner, Some(shard), Lane::Bulk, deadline);
            self.exchanges.insert(id, orphan);
            self.set_state(id, State::Resting, deadline);
        }
    }

    /// Handles the answer to a request for a lease that was no longer needed.
    fn orphan_answered(&mut self, id: ExchangeId, shard: ShardId, secret: Secret, reply: &Reply) {
        if let Reply::Outcome(OutcomeReply {
            outcome: Outcome::Opened { lease, .. } | Outcome::Granted(Grant { lease, .. }),
            ..
        }) = *reply
        {
            self.start_close(shard, lease, secret, NO_LEASE, self.now.after(self.timing.call));
        }
        if !self.router.awaits(id) {
            self.kill(Some(id));
        }
    }

    /// Returns the error for this exchange if it ended now.
    pub(super) fn verdict(&self, id: Option<ExchangeId>) -> Failure {
        id.and_then(|id| self.exchanges.get(&id))
            .map_or_else(|| Failure::of(ErrorCode::UNREACHABLE), Exchange::verdict)
    }

    /// Sends the request, or determines what it must wait for.
    pub(super) fn dispatch(&mut self, id: ExchangeId, avoid: Option<usize>) {
        let mut exchange = self.exchanges.get(&id);
        if let Some(&Exchange { owner: Owner::Acquire(op), attempts: 1.., .. }) = exchange {
            self.end_refused_wait(op);
            exchange = self.exchanges.get(&id);
        }
        let Some(exchange) = exchange else { return };
        if self.now >= exchange.deadline {
            let verdict = exchange.verdict();
            return self.finish(id, Err(verdict), self.now);
        }
        if let Owner::Close { key, .. } = exchange.owner
            && self.must_close_later(key)
        {
            return self.defer_close(key, id);
        }
        // Requests about a live lease continue for as long as it may live. An acquire that was
        // never sent has no effect to wait for.
        let may_end = match exchange.owner {
            Owner::Call(_) | Owner::Open(_) | Owner::Watch(..) => true,
            Owner::Acquire(_) => exchange.attempts == 0,
            _ => false,
        };
        if may_end && let Some(refusal) = self.router.all_refused(self.now) {
            let refusal = refusal.clone();
            return self.finish(id, Err(refusal), self.now);
        }
        let (shard, lane) = (exchange.shard, exchange.lane);
        let choice = self.router.choose(shard, lane, avoid, self.now, &mut self.rng);
        // Any connected node passes a request on to the leader. So a renewal does not wait for a
        // better connection, and other requests wait for only one.
        let renews = matches!(exchange.owner, Owner::Renew(_));
        let in_vain = avoid.is_some() && matches!(exchange.state, State::Parked(_));
        let may_wait = lane == Lane::Watch || !renews && !in_vain;
        let ready = if may_wait { None } else { self.router.best_ready(shard, avoid, self.now) };
        match (choice, ready) {
            (Choice::Use(conn), _) => {
                if let Some(target) = self.router.lacks(conn, lane, self.now) {
                    self.connect_for_later(target, lane);
                }
                self.send(id, conn);
            }
            (Choice::Connect(target), Some(ready)) => {
                let has_only_suspects =
                    shard.is_some_and(|shard| self.router.is_suspect(shard, ready, self.now));
                if has_only_suspects {
                    self.defers_conns_until = self.defers_conns_until.min(self.now);
                }
                self.connect_for_later(target, lane);
                self.send(id, ready);
            }
            (Choice::Park(_), Some(ready)) => self.send(id, ready),
            (Choice::Park(conn), None) => self.park(id, conn),
            (Choice::Connect(target), None) => {
                let conn = self.connect_to(target, lane);
                self.park(id, conn);
            }
            (Choice::Rest(at), _) if at > self.now => {
                self.note_refusal(id);
                self.set_state(id, State::Resting, at);
            }
            (Choice::Rest(_), _) => {
                let text = "all connections have as many requests open as they may";
                self.not_sent(id, Failure::new(ErrorCode::BUSY, text));
            }
        }
    }

    fn park(&mut self, id: ExchangeId, conn: ConnId) {
        self.router.conn(conn).expect("just chosen").parked.insert(id);
        let patience = self.pace.patience() * PARKED_MAX;
        self.set_state(id, State::Parked(conn), self.now.after(patience));
    }

    /// Sets the state and the timer, which never runs past the deadline.
    pub(super) fn set_state(&mut self, id: ExchangeId, state: State, at: BootTime) {
        let exchange = self.exchanges.get_mut(&id).expect("the caller looked it up");
        exchange.state = state;
        let at = at.min(exchange.deadline);
        self.timers.set(Timer::Exchange(id), at);
    }

    pub(super) fn send(&mut self, id: ExchangeId, conn: ConnId) {
        let exchange = self.exchanges.get_mut(&id).expect("the caller looked it up");
        let acks = exchange.acks.take();
        let patience = exchange.patience.unwrap_or(self.timing.attempt).min(self.timing.attempt);
        let left = exchange.deadline.since(self.now);
        let timeout_ms = patience.min(left).as_millis().clamp(1, u128::from(u32::MAX)) as u32;
        let owner = exchange.owner.clone();
        self.put_back_acks(acks);
        let Some(request) = self.build(&owner, timeout_ms) else {
            return self.kill(Some(id));
        };
        let what = InFlight::Exchange { exchange: id, sent_at: self.now, answered: false };
        let sent = self.put_out(conn, &request, what);
        let acks = self.acks_of(&owner, request);
        let exchange = self.exchanges.get_mut(&id).expect("looked up above");
        exchange.acks = acks;
        match sent {
            Ok(()) => {}
            // The request is too large for a frame, and a retry would not change that.
            Err(RequestError::Encode(error)) => {
                let text = format!("the request is too large: {error}");
                let why = Failure::new(ErrorCode::FRAME_TOO_LARGE, text);
                return self.finish(id, Err(why), self.now);
            }
            Err(error) => {
                let why = Failure::new(ErrorCode::BUSY, error.to_string());
                return self.not_sent(id, why);
            }
        }
        exchange.attempts += 1;
        exchange.last_sent = self.now;
        exchange.first_sent = exchange.first_sent.min(self.now);
        if let Owner::Acquire(op) = owner
            && let Some(op) = self.ops.get_mut(&op)
        {
            op.timeline.sends += 1;
        }
        // The node answers an error within `timeout_ms`; its answer gets some time to travel.
        let grace = patience / 4;
        exchange.attempt_ends = self.now.after(patience + grace);
        let mut due = exchange.attempt_ends;
        if exchange.hedged {
            // A renewal has time, and the probes of many clients would delay the renewals of all.
            let spares = exchange.patience.is_some() && self.now < self.crowded_until;
            let least = if spares { patience / 2 } else { Duration::ZERO };
            due = due.min(self.now.after(self.pace.patience().max(least)));
        }
        exchange.state = State::Sent(conn);
        self.timers.set(Timer::Exchange(id), due.min(exchange.deadline));
    }

    /// Schedules another try after no connection had room for the request.
    fn not_sent(&mut self, id: ExchangeId, why: Failure) {
        let exchange = self.exchanges.get_mut(&id).expect("the caller looked it up");
        exchange.failures += 1;
        exchange.last = Some(why);
        let failures = exchange.failures;
        let pause = self.retry_pause(failures);
        self.set_state(id, State::Resting, self.now.after(pause));
    }

    /// Returns the request of an owner in its present form; `None` if it is not needed any more.
    fn build(&mut self, owner: &Owner, timeout_ms: u32) -> Option<Request> {
        match owner {
            Owner::Open(lease) => self.build_open(*lease, timeout_ms),
            Owner::Acquire(op) => self.build_acquire(*op, timeout_ms),
            Owner::Cancel(op) => self.build_cancel(*op, timeout_ms),
            Owner::Release(op) => self.build_release(*op, timeout_ms),
            Owner::Change(op) => self.build_change(*op, timeout_ms),
            Owner::Renew(batch) => self.build_renew(*batch, timeout_ms),
            Owner::Holds(lease) => self.build_holds(*lease, timeout_ms),
            // These are not sent again.
            Owner::Orphan { .. } => None,
            Owner::Close { shard, lease, secret, end, .. } if *end != LeaseEnd::Close => {
                let abandon = self.build_abandon((*shard, *lease, *secret), *end, timeout_ms);
                Some(Request::Abandon(abandon))
            }
            Owner::Close { shard, lease, secret, .. } => {
                let command = Command::Close { lease: *lease, secret: *secret };
                Some(as_request(*shard, timeout_ms, command))
            }
            Owner::Call(call) => match self.calls.get(call)? {
                Call::Request(request) => Some(with_timeout(request, timeout_ms)),
                Call::UnclearChange(_) => Some(UnclearChange::request(timeout_ms)),
                Call::Renew { .. } | Call::Change { .. } => None,
            },
            Owner::Watch(watch, shard) => self.build_watch(*watch, *shard),
        }
    }

    /// Takes a sent request apart, and returns the results that it acknowledges.
    fn acks_of(&mut self, owner: &Owner, request: Request) -> Option<(LeaseKey, Vec<Number>)> {
        let (Owner::Acquire(op) | Owner::Cancel(op) | Owner::Release(op) | Owner::Change(op)) =
            owner
        else {
            return None;
        };
        let Request::Command(CommandRequest { mut command, .. }) = request else { return None };
        self.spare_key.recover(&mut command);
        let acks = command.into_caller()?.acks;
        (!acks.is_empty()).then(|| (self.ops[op].lease, acks))
    }

    /// Lets other commands carry the acknowledgements of an attempt that was not confirmed.
    fn put_back_acks(&mut self, acks: Option<(LeaseKey, Vec<Number>)>) {
        if let Some((lease, acks)) = acks
            && let Some(lease) = self.leases.get_mut(&lease)
        {
            lease.numbers.put_back(acks);
        }
    }

    /// Handles the timer of an exchange.
    pub(super) fn exchange_due(&mut self, id: ExchangeId) {
        let Some(exchange) = self.exchanges.get_mut(&id) else { return };
        if self.now >= exchange.deadline {
            let verdict = exchange.verdict();
            return self.finish(id, Err(verdict), self.now);
        }
        match exchange.state {
            State::Resting => {
                let avoid = exchange.avoid.take();
                self.dispatch(id, avoid);
            }
            State::Parked(conn) => {
                let avoid = self.router.target_of(conn);
                self.dispatch(id, avoid);
            }
            State::Sent(conn) if self.now < exchange.attempt_ends => {
                // The next check comes after the same time again, because the node may fail after
                // this one.
                let waited = self.now.since(exchange.last_sent);
                let due = self.now.after(waited).min(exchange.attempt_ends);
                self.timers.set(Timer::Exchange(id), due.min(exchange.deadline));
                if let Some(shard) = exchange.shard {
                    self.check_node(shard, conn);
                }
            }
            State::Sent(conn) => {
                let watched =
                    matches!(exchange.owner, Owner::Watch(..)).then_some(exchange.last_sent);
                match watched.and_then(|sent_at| self.backlog_ends(conn, sent_at)) {
                    Some(end) => self.timers.set(Timer::Exchange(id), end),
                    None => self.unanswered(id, conn),
                }
            }
            State::Queued(_) => {}
        }
    }

    /// Asks again for the outcome of an acquire that was answered `queued` before `before` and no
    /// longer waits.
    pub(super) fn send_wait_again(&mut self, id: ExchangeId, before: BootTime) {
        let Some(exchange) = self.exchanges.get_mut(&id) else { return };
        if matches!(exchange.state, State::Queued(_)) && exchange.last_sent < before {
            exchange.uncertain = true;
            self.dispatch(id, None);
        }
    }

    /// An attempt got no answer in time, although the node should have answered an error by now.
    fn unanswered(&mut self, id: ExchangeId, conn: ConnId) {
        let message = format!("{}: no answer in time", self.router.addr_of(conn));
        let why = Failure::unreachable(message);
        let avoid = self.router.target_of(conn);
        let exchange = self.exchanges.get_mut(&id).expect("the caller looked it up");
        exchange.uncertain = true;
        exchange.failures += 1;
        exchange.note_silence(&why);
        if let Some(shard) = exchange.shard {
            self.router.forget_leader(shard);
        }
        self.note_risk(id, why.code);
        self.defer_conns();
        self.dispatch(id, avoid);
    }

    pub(super) fn exchange_answered(
        &mut self,
        conn: ConnId,
        id: ExchangeId,
        sent_at: BootTime,
        reply: Reply,
    ) {
        let Some(exchange) = self.exchanges.get(&id) else { return };
        if let Owner::Orphan { shard, secret } = exchange.owner {
            return self.orphan_answered(id, shard, secret, &reply);
        }
        match (&exchange.owner, &reply) {
            (Owner::Acquire(op) | Owner::Cancel(op), _) => {
                if let Some(op) = self.ops.get_mut(op) {
                    op.timeline.node = self.router.node_of(conn);
                }
            }
            (Owner::Renew(_), Reply::Renewed(_)) => {
                self.renewal_latency.record(self.now.since(exchange.first_sent));
            }
            _ => {}
        }
        if let Some(shard) = exchange.shard {
            self.take_hint(conn, shard, &reply);
        }
        let is_retried = match &reply {
            Reply::Error(ErrorReply { code, .. })
            | Reply::Outcome(OutcomeReply { outcome: Outcome::Refused { code, .. }, .. }) => {
                self.retries(id, *code)
            }
            _ => false,
        };
        let Some(exchange) = self.exchanges.get_mut(&id) else { return };
        // The cluster has executed or refused the command, and taken its acknowledgements.
        if matches!(reply, Reply::Outcome(_)) && exchange.last_sent == sent_at {
            exchange.acks = None;
        }
        if matches!(exchange.owner, Owner::Watch(..)) && !matches!(reply, Reply::Error(_)) {
            return self.watch_told(conn, id, sent_at, reply);
        }
        match reply {
            // A later attempt was made since, so the error of an earlier one does not matter.
            Reply::Error(_) if is_retried && sent_at != exchange.last_sent => {}
            Reply::Error(error) => self.attempt_failed(conn, id, error),
            Reply::Outcome(OutcomeReply { outcome: Outcome::Queued { .. }, .. }) => {
                let Owner::Acquire(op) = exchange.owner else { return };
                // The final outcome comes where the acquire was sent last.
                if sent_at == exchange.last_sent && exchange.state == State::Sent(conn) {
                    exchange.settle_in(conn);
                    self.timers.cancel(Timer::Exchange(id));
                }
                self.acquire_queued(op);
            }
            Reply::Outcome(OutcomeReply { outcome: Outcome::Refused { code, .. }, .. })
                if is_retried =>
            {
                let error = ErrorReply {
                    code,
                    message: code.text().to_owned(),
                    leader: NodeId(0),
                    retry_after_ms: 0,
                };
                self.attempt_failed(conn, id, error);
            }
            reply => self.finish(id, Ok(reply), sent_at),
        }
    }

    /// Learns from a reply who leads the shard.
    pub(super) fn take_hint(&mut self, conn: ConnId, shard: ShardId, reply: &Reply) {
        let answering = self.router.node_of(conn).unwrap_or(NodeId(0));
        let leader = match reply {
            Reply::Outcome(reply) if reply.leader == NodeId(0) => answering,
            Reply::Outcome(reply) => reply.leader,
            Reply::Renewed(reply) if reply.leader == NodeId(0) => answering,
            Reply::Renewed(reply) => reply.leader,
            Reply::Error(error)
                if matches!(error.code, ErrorCode::NOT_LEADER | ErrorCode::NO_QUORUM) =>
            {
                // A node that cannot answer is not the leader, even if it believes so.
                self.router.not_led_by(shard, answering);
                if error.leader == answering { NodeId(0) } else { error.leader }
            }
            Reply::Error(error) => error.leader,
            _ => return,
        };
        if leader != NodeId(0) {
            self.router.hint(&LeaderHint { shard, leader });
        }
    }

    /// Returns whether the exchange goes on after this error. A watch that has begun waits for room,
    /// because it is promised to survive the loss of its node.
    fn retries(&self, id: ExchangeId, code: ErrorCode) -> bool {
        match Retry::after(code) {
            Retry::Always => true,
            Retry::IfPatient => {
                let is_patient = |op: &OpId| self.ops.get(op).is_some_and(|op| op.is_patient());
                self.resumes_feed(id) || self.acquires_behind(id).iter().any(is_patient)
            }
            Retry::Never => false,
        }
    }

    /// Handles an error: ends the exchange or schedules another attempt.
    fn attempt_failed(&mut self, conn: ConnId, id: ExchangeId, error: ErrorReply) {
        let why = self.credentials.explain(Failure::new(error.code, error.message));
        let answering = self.router.node_of(conn);
        if !self.retries(id, error.code) || self.denies_side_session(id, error.code) {
            return self.finish(id, Err(why), self.now);
        }
        let exchange = self.exchanges.get_mut(&id).expect("the caller looked it up");
        exchange.uncertain |= error.code.class() == ErrorClass::Unknown;
        let target = self.router.target_of(conn);
        let renewal = exchange.patience;
        // A renewal does not wait for a connection, so for it only connected nodes count.
        let another = target.is_some_and(|target| match renewal {
            Some(_) => self.router.next_ready(target, target).is_some(),
            None => self.router.has_other(target),
        });
        let elsewhere = error.leader != NodeId(0) && Some(error.leader) != answering
            || error.code == ErrorCode::NO_QUORUM && another;
        let at_once = elsewhere && exchange.redirects < REDIRECTS_MAX
            || error.code == ErrorCode::RESYNC && exchange.failures == 0;
        exchange.redirects += u32::from(elsewhere);
        exchange.failures += 1;
        let failures = exchange.failures;
        let code = why.code;
        // The final attempt has little time. That it ran out says less than why a transfer was refused.
        let is_explained =
            exchange.last.as_ref().is_some_and(|last| last.code == ErrorCode::UNREACHABLE);
        if !(code == ErrorCode::DEADLINE
            && is_explained
            && matches!(exchange.owner, Owner::Call(..)))
        {
            exchange.last = Some(why.clone());
        }
        let shard = exchange.shard;
        if let Owner::Watch(watch, shard) = exchange.owner {
            self.feed_detached(watch, shard);
        }
        self.note_risk(id, code);
        if let (ErrorCode::NO_QUORUM, Some(shard), Some(target)) = (code, shard, target) {
            self.router.distrust(shard, target, self.now);
        }
        if code == ErrorCode::NODE_REMOVED {
            // Its hello has named the other nodes.
            self.close_conn(conn, &why);
            self.router.retire(target, self.now);
        }
        // All nodes that are connected may have lost the majority, unless this one has a new leader.
        let has_new_leader = code == ErrorCode::OUTCOME_UNKNOWN && error.leader != NodeId(0);
        let is_hasty = !has_new_leader && renewal.is_some_and(|patience| patience < SHORT_PATIENCE);
        let most = if is_hasty { HASTY_RENEWAL_FAILURES_MAX } else { RENEWAL_FAILURES_MAX };
        if let (Some(_), Some(target)) = (renewal, target)
            && failures >= most
        {
            let start = self.router.any_target(&mut self.rng);
            if let Some(further) = self.router.next_unconnected(start, target, self.now) {
                self.connect_to(further, Lane::Lease);
            }
        }
        let avoid = target.filter(|_| another_may_answer(code));
        if at_once {
            return self.dispatch(id, avoid);
        }
        if let Some(exchange) = self.exchanges.get_mut(&id) {
            exchange.avoid = avoid;
        }
        let pause = match renewal {
            // It has time, and the cluster is probably electing a leader.
            Some(patience) if self.now < self.crowded_until => {
                let longest = (patience / 2).min(RENEWAL_PAUSE_MAX);
                self.rng.between(longest / 2, longest)
            }
            Some(patience) => self.retry_pause(failures).min(patience / 4),
            None => self.retry_pause(failures),
        };
        let pause = pause.max(Duration::from_millis(u64::from(error.retry_after_ms)));
        if let (ErrorCode::QUOTA_REACHED, Some(shard)) = (code, shard) {
            self.quota_reached(shard);
        }
        if keeps_out(code) {
            self.acquire_kept_out(id, pause);
        }
        self.set_state(id, State::Resting, self.now.after(pause));
        if let Some(&Owner::Change(op)) = self.exchanges.get(&id).map(Exchange::owner)
            && self.ops.get(&op).is_some_and(|op| op.release.is_some())
        {
            return self.end_refused_change(op);
        }
        if Retry::after(code) == Retry::IfPatient {
            return self.fail_impatient(id, &why);
        }
        // A quota may have room again at once.
        if code == ErrorCode::QUARANTINED && self.is_kept_out(Some(id)) && self.tries_once(id) {
            self.finish(id, Err(why), self.now);
        }
    }

    /// Handles a cluster that is alive but grants this client nothing yet: an acquire without a time
    /// limit continues.
    fn acquire_kept_out(&mut self, id: ExchangeId, pause: Duration) {
        for op in self.acquires_behind(id) {
            self.wait_out(op, pause);
        }
    }

    /// Fails the acquires that wait for the same lease as a patient one, but are not patient.
    fn fail_impatient(&mut self, id: ExchangeId, why: &Failure) {
        for op in self.acquires_behind(id) {
            if self.ops.get(&op).is_some_and(|op| !op.is_patient()) {
                self.finish_op(op, why.clone());
            }
        }
    }

    /// Returns the acquires that wait for this exchange.
    fn acquires_behind(&self, id: ExchangeId) -> Vec<OpId> {
        match self.exchanges.get(&id).map(Exchange::owner) {
            Some(Owner::Acquire(op)) => vec![*op],
            Some(Owner::Open(lease)) => {
                self.leases.get(lease).into_iter().flat_map(|lease| lease.pending.clone()).collect()
            }
            _ => Vec::new(),
        }
    }

    /// Returns whether this is an acquire that does not wait.
    fn tries_once(&self, id: ExchangeId) -> bool {
        matches!(self.exchanges[&id].owner, Owner::Acquire(op) if self.ops[&op].tries_once())
    }

    /// Returns whether it was refused because this client is granted nothing yet, and cannot have had
    /// any other outcome.
    pub(super) fn is_kept_out(&self, id: Option<ExchangeId>) -> bool {
        keeps_out(self.verdict(id).code)
    }

    /// Returns the pause after a failed attempt. It is short while the cluster may just be electing
    /// a leader, and long once that has taken too long.
    pub(super) fn retry_pause(&mut self, failures: u32) -> Duration {
        let quick = Backoff { first: Duration::from_millis(8), longest: Duration::from_millis(80) };
        let slow = Backoff { first: Duration::from_millis(80), longest: Duration::from_secs(1) };
        match failures.checked_sub(QUICK_RETRIES) {
            None | Some(0) => quick.pause(failures, &mut self.rng),
            Some(further) => slow.pause(further, &mut self.rng),
        }
    }

    /// Ends an exchange and informs its owner.
    pub(super) fn finish(
        &mut self,
        id: ExchangeId,
        result: Result<Reply, Failure>,
        sent_at: BootTime,
    ) {
        let exchange = self.exchanges.remove(&id).expect("the caller looked it up");
        self.put_back_acks(exchange.acks);
        self.timers.cancel(Timer::Exchange(id));
        let retried = exchange.attempts > 1;
        let in_doubt = exchange.uncertain.then_some(exchange.deadline);
        // A lease that older nodes cannot abandon or shorten is closed or expires instead.
        if let (true, Err(failure)) = (exchange.owner.gives_back(), &result)
            && failure.code != ErrorCode::UNKNOWN_KIND
        {
            self.unconfirmed.get_or_insert_with(|| failure.clone());
        }
        match exchange.owner {
            Owner::Open(lease) => {
                if let (true, Some(opened)) = (retried, self.leases.get(&lease)) {
                    let (shard, secret) = (opened.shard, opened.secret);
                    self.orphan(Some(id), shard, secret);
                }
                self.open_answered(lease, result, sent_at);
            }
            Owner::Orphan { .. } => {}
            Owner::Acquire(op) => {
                let is_open = in_doubt.is_some();
                self.acquire_answered(op, retried, is_open, result);
            }
            Owner::Cancel(op) => self.cancel_answered(op, result),
            Owner::Release(op) => self.release_answered(op, retried, result),
            Owner::Change(op) => self.change_answered(op, retried, result),
            Owner::Renew(batch) => self.renew_answered(batch, result, sent_at),
            Owner::Holds(lease) => self.holds_answered(lease, result, sent_at),
            Owner::Close { shard, lease, secret, key, end: LeaseEnd::AbandonOrClose }
                if result
                    .as_ref()
                    .is_err_and(|failure| failure.code == ErrorCode::UNKNOWN_KIND) =>
            {
                self.start_close(shard, lease, secret, key, self.now.after(self.timing.call));
            }
            Owner::Close { shard, lease, key, .. } => {
                if result.is_ok() {
                    self.report_lease(shard, lease, None);
                }
                self.close_answered(key, result);
            }
            Owner::Call(call) => self.call_answered(call, retried, in_doubt, result),
            Owner::Watch(watch, shard) => self.watch_answered(watch, shard, result),
        }
    }

    /// `in_doubt` is the deadline, if some attempt may have had an effect that is not known.
    fn call_answered(
        &mut self,
        call: CallId,
        retried: bool,
        in_doubt: Option<BootTime>,
        result: Result<Reply, Failure>,
    ) {
        match self.calls.remove(&call) {
            Some(Call::Request(request)) => {
                let unclear = in_doubt.zip(UnclearChange::of(&request, &result));
                if let Some((deadline, unclear)) = unclear {
                    return self.look_it_up(call, unclear, deadline);
                }
                let result =
                    if retried { result.map(|reply| reread(&request, reply)) } else { result };
                if self.hold_back(call, result.is_ok()) {
                    return;
                }
                self.events.push_back(Event::Answered { call, result });
            }
            Some(Call::UnclearChange(unclear)) => self.looked_up(call, unclear, &result),
            Some(Call::Renew { .. } | Call::Change { .. }) | None => {}
        }
    }

    /// Records refused credentials as the reason for a delay, whichever node has failed last.
    pub(super) fn note_refusal(&mut self, id: ExchangeId) {
        if let Some(refusal) = self.router.credential_refusal()
            && let Some(exchange) = self.exchanges.get_mut(&id)
        {
            exchange.last = Some(refusal.clone());
            self.note_risk(id, refusal.code);
        }
    }

    /// Remembers on the leases of a failed renewal why they are at risk.
    pub(super) fn note_risk(&self, id: ExchangeId, code: ErrorCode) {
        if let Some(Exchange { owner: Owner::Renew(batch), .. }) = self.exchanges.get(&id)
            && let Some(batch) = self.batches.get(batch)
        {
            batch.set_cause(risk_of(code));
        }
    }
}

pub(super) const fn as_request(shard: ShardId, timeout_ms: u32, command: Command) -> Request {
    Request::Command(CommandRequest { shard, timeout_ms, command })
}

/// Returns whether the next attempt should go to another node: this one has lost track of a wait,
/// has not joined the cluster yet, is about to stop, or has no room for a watch.
fn another_may_answer(code: ErrorCode) -> bool {
    matches!(
        code,
        ErrorCode::RESYNC
            | ErrorCode::NOT_READY
            | ErrorCode::SHUTTING_DOWN
            | ErrorCode::WATCHES_FULL
    )
}

/// Corrects the reply to a repeated command that ends a hold and has no number. If the hold is over,
/// the attempt whose reply was lost has ended it, or something else has. Either way the request has
/// succeeded.
fn reread(request: &Request, reply: Reply) -> Reply {
    let (
        Request::Command(CommandRequest { command, .. }),
        &Reply::Outcome(OutcomeReply { outcome: Outcome::Refused { code, revision, .. }, leader }),
    ) = (request, &reply)
    else {
        return reply;
    };
    let outcome = match (command, code) {
        (&Command::ForceRelease { token, .. }, ErrorCode::NOT_OWNER) => {
            Outcome::Forced { token, passed_on: true, revision }
        }
        (Command::ReleaseOwn { .. } | Command::Close { .. }, ErrorCode::LEASE_DEAD) => {
            Outcome::Closed { revision }
        }
        _ => return reply,
    };
    Reply::Outcome(OutcomeReply { outcome, leader })
}

/// Returns a call's request with the remaining time for this attempt.
fn with_timeout(request: &Request, timeout_ms: u32) -> Request {
    let mut request = request.clone();
    match &mut request {
        Request::Command(body) => body.timeout_ms = timeout_ms,
        Request::Renew(body) => body.timeout_ms = timeout_ms,
        Request::Get(body) => body.timeout_ms = timeout_ms,
        Request::List(body) => body.timeout_ms = timeout_ms,
        Request::Sessions(body) => body.timeout_ms = timeout_ms,
        Request::Holds(body) => body.timeout_ms = timeout_ms,
        Request::Claim(body) => body.timeout_ms = timeout_ms,
        Request::Abandon(body) => body.timeout_ms = timeout_ms,
        Request::Shorten(body) => body.timeout_ms = timeout_ms,
        Request::AbandonLater(body) => body.abandon.timeout_ms = timeout_ms,
        Request::History(body) => body.timeout_ms = timeout_ms,
        Request::Waiters(body) => body.timeout_ms = timeout_ms,
        Request::Cause(body) => body.timeout_ms = timeout_ms,
        Request::Backup(body) => body.timeout_ms = timeout_ms,
        Request::Status(body) => body.timeout_ms = timeout_ms,
        Request::Transfer(body) => body.timeout_ms = timeout_ms,
        Request::Members(body) => body.timeout_ms = timeout_ms,
        Request::MemberChange(body) => body.timeout_ms = timeout_ms,
        Request::GroupStep(body) => body.timeout_ms = timeout_ms,
        Request::Access(body) => body.timeout_ms = timeout_ms,
        Request::Hello(_)
        | Request::Ping
        | Request::Challenge
        | Request::Proved(_)
        | Request::Watch(_)
        | Request::Unwatch(_)
        | Request::Health
        | Request::WhoAmI => {}
    }
    request
}
