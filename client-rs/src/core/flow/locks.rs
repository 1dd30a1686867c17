//! The entries for sessions and locks.

use std::time::Duration;

use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::{LeaseId, Number, Secret, ShardId};
use leasehold_protocol::request::{ClaimRequest, Request};

use super::state::Core;
use crate::clock::BootTime;
use crate::core::call::CallRequest;
use crate::core::cell::{LossCause, RiskCause};
use crate::core::event::Event;
use crate::core::ids::{CallId, LeaseKey, OpId, SessionId, WatchId};
use crate::core::key::Key;
use crate::core::lease::{Lease, LeaseState};
use crate::core::op::{Intent, Op, Passed};
use crate::core::options::{AcquireRequest, check_ttl};
use crate::core::owner::{LeaseAddress, LeaseEnd};
use crate::core::sharing::PoolKind;
use crate::core::transport::Class;
use crate::error::Failure;
use crate::users::Caller;

/// Maximum number of acquires and holds of one client.
const OPS_MAX: usize = 256 * 1024;

/// What the core knows about a waiting acquire, without asking the cluster.
pub(crate) struct WaitStatus {
    pub(crate) key: Key,
    pub(crate) ttl: Duration,
    /// Identifies its entry in the cluster's queue, if it has one.
    pub(crate) entry: Option<(LeaseId, Number)>,
    pub(crate) risk: Option<RiskCause>,
}

/// Sessions.
impl Core {
    /// Creates a session. Nothing is sent: each of its leases is opened when it is first needed.
    pub(crate) fn open_session(
        &mut self,
        now: BootTime,
        ttl_ms: u64,
        label: String,
        secret: Secret,
    ) -> Result<SessionId, Failure> {
        self.admit(now)?;
        let ttl = Duration::from_millis(check_ttl(ttl_ms)?.into());
        self.sharing.sessions.open(&mut self.cx, ttl, label, secret)
    }

    /// Makes a pool of a session that has not been used.
    pub(crate) fn make_pool(&mut self, id: SessionId, kind: PoolKind) {
        self.sharing.sessions.make_pool(id, kind);
    }

    /// Returns the session under which to make a request: a member if it names a pool.
    pub(crate) fn lend(
        &mut self,
        now: BootTime,
        request: &AcquireRequest,
        label: Option<String>,
    ) -> Result<SessionId, Failure> {
        self.admit(now)?;
        self.lender().lend(request, label)
    }

    pub(crate) fn lease_state(&self, session: SessionId, shard: ShardId) -> LeaseState {
        let key = self.sharing.sessions.lease_in(session, shard);
        key.map_or(LeaseState::Unopened, |key| self.leases[key].state(&self.cx))
    }

    /// Like `close_session_by`, where no guard exists.
    pub(crate) fn close_session(&mut self, now: BootTime, id: SessionId) {
        self.close_session_by(now, id, Caller::Unknown);
    }

    /// Ends a session with everything it holds and waits for, except holds with a lease of their
    /// own, and those that others use (`close`). `Event::Closed` follows, even if the session
    /// is closed already. Its leases are not renewed any more.
    pub(crate) fn close_session_by(&mut self, now: BootTime, id: SessionId, closer: Caller) {
        self.tick(now);
        match self.sharing.sessions.is_close_awaited(id) {
            Some(true) => {}
            Some(false) => self.close_family(id, closer),
            None => {
                let result = if self.is_broken { Err(Self::failure()) } else { Ok(()) };
                self.cx.events.push_back(Event::Closed { session: id, result });
            }
        }
    }

    /// Makes all present holds end as lost in the coming `close_all`.
    pub(crate) fn interrupt_all(&mut self, now: BootTime, cause: &str) {
        self.tick(now);
        cause.clone_into(&mut self.cx.interruption);
        for id in self.ops.ids(|op| op.is_held()) {
            self.ops[&id].require_end(LeaseEnd::Abandon);
        }
    }

    /// Ends all sessions and releases the holds with their own leases. `is_giving_back` is true
    /// until the cluster has confirmed it.
    pub(crate) fn close_all(&mut self, now: BootTime, closer: Caller) {
        // Only what this close cannot confirm counts. A client that has failed confirms nothing.
        self.unconfirmed = self.is_broken.then(Self::failure);
        self.tick(now);
        for session in self.sharing.sessions.of_program() {
            self.close_session_by(now, session, closer);
        }
        let is_wanted = |op: &Op| op.is_awaited() || op.is_held() && !op.lingers();
        for id in self.ops.ids(|op| is_wanted(op)) {
            if let Some(own) = self.ops.get(&id).and_then(|op| op.own_lease()) {
                self.linger_if_in_use(own, closer);
            }
            // The end of an earlier one may have ended this one too.
            let Some(op) = self.ops.get(&id).filter(|op| is_wanted(op)) else { continue };
            if op.is_held() {
                self.lose_hold(id, LossCause::SessionClosed);
            } else {
                let failure = Failure::new(ErrorCode::LEASE_LOST, "the client was closed");
                self.give_up(id, Some(failure));
            }
        }
    }

    /// Whether a request is under way that ends a hold or a wait of this client, or will soon be.
    pub(crate) fn is_giving_back(&self) -> bool {
        // The last test would take long in a large backlog.
        self.leases.has_awaited_ops()
            || self.cx.transport.is_sending(Class::Control)
            || self.cx.transport.exchanges().any(|exchange| exchange.tag().owner.gives_back())
    }

    /// Takes the first failure to confirm the end of a hold, a wait or a session.
    pub(crate) const fn take_unconfirmed(&mut self) -> Option<Failure> {
        self.unconfirmed.take()
    }
}

/// Acquires.
impl Core {
    /// Starts an acquire; `Event::Acquired` follows, unless it is abandoned before that.
    pub(crate) fn acquire(
        &mut self,
        now: BootTime,
        request: AcquireRequest,
    ) -> Result<OpId, Failure> {
        self.admit(now)?;
        let own = request.check()?;
        let shard = self.cx.shard_of(&request.key)?;
        if request.more.iter().any(|further| self.cx.known_shard_of(&further.key) != shard) {
            let text = "keys of several shards cannot be acquired at once: give them a common tag in braces, as in {orders}/1 and {orders}/2";
            return Err(Failure::new(ErrorCode::WRONG_SHARD, text));
        }
        if !self.sharing.sessions.is_open(request.session) {
            return Err(Failure::new(ErrorCode::LEASE_DEAD, "the session was closed"));
        }
        self.check_room_for_op()?;
        let id = OpId(self.cx.fresh_id());
        let op = Op::new(&self.cx, id, request, own, shard);
        let session = self.sharing.session_for(&self.ops, &op, shard);
        self.ops.insert(id, op);
        self.enter(id, session, shard);
        // The driver asks at once whether all nodes refuse the client.
        self.drain();
        Ok(id)
    }

    #[inline]
    fn check_room_for_op(&self) -> Result<(), Failure> {
        if self.ops.len() < OPS_MAX {
            return Ok(());
        }
        let text = format!("this client has {OPS_MAX} acquires and holds already");
        Err(Failure::new(ErrorCode::BUSY, text))
    }

    /// Cancels an acquire whose caller has dropped the future.
    pub(crate) fn abandon(&mut self, now: BootTime, id: OpId) {
        self.tick(now);
        self.give_up(id, None);
    }

    /// Returns whether an acquire is under way or holds its lock.
    pub(crate) fn has_op(&self, id: OpId) -> bool {
        self.ops.contains_key(&id)
    }

    /// Returns whether an acquire was neither granted nor ended, as far as this client knows.
    pub(crate) fn is_pending(&self, id: OpId) -> bool {
        self.ops.get(&id).is_some_and(|op| !op.is_granted())
    }

    /// Returns the lease of an acquire, once it is known.
    pub(crate) fn lease_of(&self, id: OpId) -> Option<LeaseId> {
        self.leases.get(self.ops.get(&id)?.holding_lease())?.id()
    }

    /// Returns `None` once the lock is reported, or the acquire is over.
    pub(crate) fn wait_status(&self, now: BootTime, id: OpId) -> Option<WaitStatus> {
        let op = self.ops.get(&id).filter(|op| op.is_awaited())?;
        let lease = self.leases.get(op.lease());
        Some(WaitStatus {
            key: op.key().clone(),
            ttl: self.sharing.sessions.ttl(op.session())?,
            entry: lease.and_then(Lease::id).zip(op.queued_as()),
            risk: lease.and_then(|lease| lease.cell().risk(now)),
        })
    }

    /// Starts a read of the present state of an acquire; `Event::Answered` follows.
    pub(crate) fn claim(&mut self, now: BootTime, id: OpId) -> Result<CallId, Failure> {
        self.tick(now);
        let sent = |op: &Op| self.leases.get(op.holding_lease())?.address().zip(op.number());
        let Some((address, number)) = self.ops.get(&id).and_then(|op| sent(op)) else {
            let text = "the acquire is over, or was not sent yet";
            return Err(Failure::new(ErrorCode::NOT_QUEUED, text));
        };
        let LeaseAddress { shard, lease, secret } = address;
        let request = Request::Claim(ClaimRequest { shard, lease, secret, number, timeout_ms: 0 });
        self.call(now, CallRequest { shard: Some(shard), request, timeout: self.cx.timing.call })
    }

    pub(crate) fn has_roll_call(&self, id: OpId) -> bool {
        self.ops.get(&id).is_some_and(|op| op.has_roll_call())
    }

    /// Call it on a thread of the program, after `Event::RollCall`.
    pub(crate) fn answer_roll_call(&mut self, now: BootTime, id: OpId) {
        self.tick(now);
        if let Some(op) = self.ops.get_mut(&id) {
            op.answer_roll_call(&mut self.cx);
        }
    }

    /// Answers the coming roll calls of a lease, because the program itself asks for that switch-over. It may
    /// wait for the outcome, and look at its request only afterwards.
    pub(crate) fn vouch_for(&mut self, now: BootTime, successor: LeaseId, key: &[u8]) {
        let is_meant = |op: &Op| {
            **op.key() == *key && self.leases.get(op.lease()).and_then(Lease::id) == Some(successor)
        };
        for id in self.ops.ids(|op| is_meant(op)) {
            self.answer_roll_call(now, id);
            if let Some(op) = self.ops.get_mut(&id) {
                op.vouch(now);
            }
        }
    }
}

/// Holds.
impl Core {
    /// Releases a hold. With `is_awaited`, `Event::Released` follows.
    pub(crate) fn release(
        &mut self,
        now: BootTime,
        id: OpId,
        is_awaited: bool,
    ) -> Result<(), Failure> {
        // The guard has ended the hold already, so a timer that is due now comes after that.
        let was_valid =
            self.ops.get(&id).and_then(|op| op.cell()).is_some_and(|it| it.is_released());
        self.admit(now)?;
        let had_ended = || Err(Failure::new(ErrorCode::LEASE_DEAD, "the hold had ended before"));
        let op = match self.ops.get(&id) {
            Some(op) if !op.is_releasing() => op,
            None if was_valid => {
                let text = "the lease expired before the release could be sent";
                return Err(Failure::new(ErrorCode::DEADLINE, text));
            }
            _ => return had_ended(),
        };
        op.cell().inspect(|cell| cell.release());
        let loss = op.loss();
        if op.lingers() {
            let is_left_to_monitors = loss.is_none();
            assert!(
                !(is_left_to_monitors && is_awaited),
                "only such a release comes before the close"
            );
            self.let_go(id);
        } else if let Some(cause) = loss {
            // The clock shows the hold as lost, although the core's timer has not fired yet.
            self.lose_hold(id, cause);
        } else {
            match self.leases[op.holding_lease()].end_of_hold(self.cx.now, op) {
                LeaseEnd::Close => self.start_release(id, is_awaited),
                end => self.release_interrupted(id, end, is_awaited),
            }
        }
        if loss.is_some() { had_ended() } else { Ok(()) }
    }

    /// Starts a change of a hold that was reported; `Event::Changed` follows.
    pub(crate) fn change(
        &mut self,
        now: BootTime,
        id: OpId,
        intent: Intent,
    ) -> Result<CallId, Failure> {
        self.admit(now)?;
        intent.check()?;
        let op = self.ops.get_mut(&id).ok_or_else(Failure::hold_has_ended)?;
        let call = op.add_change(&mut self.cx, intent)?;
        self.send_change(id);
        Ok(call)
    }

    /// Requests a renewal of this hold's lease for the user; `Event::Renewed` follows.
    pub(crate) fn renew(&mut self, now: BootTime, id: OpId) -> Result<CallId, Failure> {
        self.admit(now)?;
        let op = self.ops.get(&id).filter(|op| op.is_granted() && !op.lingers());
        let holder = op.ok_or_else(Failure::hold_has_ended)?.holding_lease();
        if !self.cx.has_room_for_call() {
            return Err(Failure::of(ErrorCode::BUSY));
        }
        Ok(self.leases.ask_renewal(&mut self.cx, holder))
    }

    /// Whether a lock-delay would follow a failure under this hold.
    pub(crate) fn has_lock_delay(&self, id: OpId) -> bool {
        self.ops.get(&id).is_some_and(|op| op.needs_delay())
    }

    /// Returns whether an acquire of the same session waits for a key of this hold. The next one
    /// that begins to wait causes an `Event::Watched` for `watch`.
    pub(crate) fn poll_local_queue(&mut self, hold: OpId, key: &[u8], watch: WatchId) -> bool {
        let Some(op) = self.ops.get(&hold) else { return false };
        self.leases.end_calm(op.lease());
        self.sharing.queues.is_wanted(op, key, watch, |other| self.watches.get(other).is_some())
    }

    /// Detaches a hold without releasing it; returns `None` if it has no lease of its own or is
    /// over.
    pub(crate) fn hand_over(&mut self, now: BootTime, id: OpId) -> Option<Passed> {
        self.tick(now);
        let op = self.ops.get(&id).filter(|op| !op.options().min_hold || op.options().detached)?;
        self.pass_on(id, op.own_lease()?)
    }

    /// Detaches a hold with its session's lease; returns `None` if it is over, or if that lease has
    /// another hold or acquire.
    pub(crate) fn hand_over_with_lease(&mut self, now: BootTime, id: OpId) -> Option<Passed> {
        self.tick(now);
        let key = self.ops.get(&id).filter(|op| op.own().is_none())?.lease();
        if !self.leases.get(key)?.has_one_claim() {
            return None;
        }
        let passed = self.pass_on(id, key)?;
        self.remove_lease(key);
        Some(passed)
    }

    fn pass_on(&mut self, id: OpId, holder: LeaseKey) -> Option<Passed> {
        let (op, lease) = (&self.ops[&id], &self.leases[holder]);
        let passed = op.passed(lease.address()?.secret, lease.ttl().as_millis() as u32)?;
        op.cell()?.release();
        // A reader may have seen it expire meanwhile.
        if let Some(cause) = op.loss() {
            self.lose_hold(id, cause);
            return None;
        }
        self.remove_op(id);
        Some(passed)
    }

    /// Continues a hold of another client. `Event::Acquired` follows once a renewal has confirmed
    /// that the hold still exists.
    pub(crate) fn take_over(&mut self, now: BootTime, passed: Passed) -> Result<OpId, Failure> {
        self.admit(now)?;
        passed.check()?;
        let shard = self.cx.shard_of(&passed.key)?;
        self.check_room_for_op()?;
        let op = Op::taken_over(&mut self.cx, passed, shard);
        let id = op.id();
        self.sharing.granted(&op);
        self.leases.add_taken_over(&mut self.cx, &op);
        self.ops.insert(id, op);
        Ok(id)
    }
}
