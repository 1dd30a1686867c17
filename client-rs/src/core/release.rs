//! Cancels and releases: each is sent with the number that its acquire reserved for it, and is
//! retried until it is answered or the lease has ended.

use std::time::Duration;

use leasehold_protocol::command::Command;
use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::Number;
use leasehold_protocol::limits::ACKS_MAX;
use leasehold_protocol::outcome::Outcome;
use leasehold_protocol::reply::{OutcomeReply, Reply};
use leasehold_protocol::request::{AbandonLaterRequest, Request, ShortenRequest};
use leasehold_protocol::work::Unfinished;

use super::acquire::{Cancel, Op, Release};
use super::cell::LossCause;
use super::exchange::{Owner, as_request};
use super::interrupted::{LeaseEnd, STOPPING_SHARE};
use super::lease::refusal_of;
use super::{Core, Event, OpId, Timer};
use crate::clock::BootTime;
use crate::error::Failure;

/// How long a release within a minimum hold waits for the cluster. Without an answer, the hold expires.
const SHORTEN_WAIT: Duration = Duration::from_secs(1);

/// Returns by how much two machines' clocks may disagree about this time.
pub(super) fn drift(time: Duration) -> Duration {
    time / 1000
}

impl Op {
    /// Whether its release came within its minimum hold, and so only shortens its lease.
    const fn is_released_early(&self) -> bool {
        self.options.min_hold && self.kept_until.0 > 0
    }

    /// Whether its release waits for the end of its lock-delay (`interrupted`).
    pub(super) fn is_held_back(&self, now: BootTime) -> bool {
        self.own_lease.is_none() && now < self.kept_until
    }

    /// Whether it may have expired after its release, rather than been lost before.
    fn has_outlasted_validity(&self, now: BootTime) -> bool {
        self.release.is_some_and(|release| release.valid_until <= now)
    }
}

impl Core {
    /// Cancels an acquire that was sent. The body of a cancel must not change once it is sent, so a
    /// cancel that is already in flight stays as it is.
    pub(super) fn start_cancel(&mut self, id: OpId, release_if_granted: bool) {
        let Some(op) = self.ops.get(&id) else { return };
        if op.cancel.is_some() || op.grant.is_some() {
            return;
        }
        let (key, number) = (op.lease, Number(op.number.expect("the caller checked").0 + 1));
        let lease = self.leases.get_mut(&key).expect("a pending op has a lease");
        lease.numbers.begin(number);
        let shard = lease.shard;
        let exchange = self.submit(Owner::Cancel(id), shard, BootTime::NEVER);
        self.ops.get_mut(&id).expect("looked up above").cancel =
            Some(Cancel { exchange, release_if_granted });
        self.pooled_op_changed(id);
    }

    pub(super) fn build_cancel(&mut self, id: OpId, ms: u32) -> Option<Request> {
        let op = self.ops.get(&id)?;
        let lease = self.leases.get_mut(&op.lease)?;
        let caller = lease.caller(Number(op.number?.0 + 1))?;
        let command = Command::Cancel { caller, release_if_granted: op.cancel?.release_if_granted };
        Some(as_request(lease.shard, ms, command))
    }

    pub(super) fn cancel_answered(&mut self, id: OpId, result: Result<Reply, Failure>) {
        let Some(op) = self.ops.get_mut(&id) else { return };
        let could_release = op.cancel.take().is_some_and(|cancel| cancel.release_if_granted);
        let is_conflict = |reply: &Reply| refusal_of(reply).code == ErrorCode::NUMBER_CONFLICT;
        // A node has used the number for a cancel that releases nothing (`queue_again`).
        if could_release && op.grant.is_none() && result.as_ref().is_ok_and(is_conflict) {
            return self.start_cancel(id, false);
        }
        let key = op.lease;
        let number = Number(op.number.expect("it was sent").0 + 1);
        if let Some(lease) = self.leases.get_mut(&key) {
            lease.numbers.settle(number, false);
        }
        let outcome = match result {
            Ok(Reply::Outcome(OutcomeReply { outcome, .. })) => Ok(outcome),
            Ok(reply) => Err(refusal_of(&reply)),
            Err(failure) => Err(failure),
        };
        let granted = op_is_granted(self, id);
        match outcome {
            // The cancel released a hold that was granted before, or one entry of it.
            Ok(Outcome::Released { .. } | Outcome::Changed { .. }) if granted => self.remove_op(id),
            // The acquire's own outcome arrived first.
            _ if granted && self.ops[&id].abandoned => self.start_release(id, false),
            _ if granted => {}
            // A grant that is reported through a cancel may be outdated.
            outcome => self.take_outcome(id, true, outcome),
        }
        self.line_moved(id);
    }

    /// Releases a hold. If `awaited` is set, `Event::Released` follows.
    pub(crate) fn release(
        &mut self,
        now: BootTime,
        id: OpId,
        awaited: bool,
    ) -> Result<(), Failure> {
        // The guard has ended the hold already, so a timer that is due now comes after that.
        let cell = self.ops.get(&id).and_then(|op| op.cell.as_ref());
        let was_valid = cell.is_some_and(|cell| cell.is_released());
        self.admit(now)?;
        let Some(op) = self.ops.get(&id).filter(|op| op.release.is_none()) else {
            if was_valid && !self.has_op(id) {
                let text = "the lease expired before the release could be sent";
                return Err(Failure::new(ErrorCode::DEADLINE, text));
            }
            return Err(Failure::new(ErrorCode::LEASE_DEAD, "the hold had ended before"));
        };
        if let Some(cell) = &op.cell {
            cell.release();
            if let Some(cause) = cell.lost() {
                if op.outlasts_close() {
                    self.let_go(id);
                } else {
                    // The clock shows the hold as lost, although the core's timer has not fired yet.
                    self.lose_hold(id, cause);
                }
                return Err(Failure::new(ErrorCode::LEASE_DEAD, "the hold had ended before"));
            }
        }
        if op.outlasts_close() {
            assert!(!awaited, "only a release that was left to monitors comes before the close");
            self.let_go(id);
            return Ok(());
        }
        match self.end_of_hold(op) {
            LeaseEnd::Close => self.start_release(id, awaited),
            end => self.release_interrupted(id, end, awaited),
        }
        Ok(())
    }

    pub(super) fn start_release(&mut self, id: OpId, awaited: bool) {
        let Some(op) = self.ops.get(&id).filter(|op| op.release.is_none()) else { return };
        let holder = op.held_by().expect("only a hold is released");
        let is_changing = op.is_changing();
        self.enter_release(id, awaited);
        // The release must name the hold's token, which a change in flight may replace. So it is
        // sent when that change has ended.
        if is_changing {
            self.end_refused_change(id);
        } else {
            self.send_release(id);
        }
        self.pooled_op_changed(id);
        self.arm(holder);
    }

    /// Makes a hold one of its lease's releases, without sending anything.
    pub(super) fn enter_release(&mut self, id: OpId, awaited: bool) {
        self.drop_changes(id, false);
        let op = self.ops.get_mut(&id).expect("the caller looked it up");
        assert!(op.grant.is_some(), "only a hold is released");
        let is_early = self.now < op.kept_until;
        if op.is_interrupted() && op.own_lease.is_none() {
            let delay = Duration::from_millis(op.options.delay_ms);
            op.kept_until = op.kept_until.max(self.now.after(delay + drift(delay)));
        } else if !is_early {
            op.kept_until = BootTime(0);
        }
        let (key, own, tokens) = (op.lease, op.own_lease, op.tokens());
        let holder = op.held_by().expect("only a hold is released");
        let number = op.number.expect("it was granted");
        let lease = self.leases.get_mut(&holder).expect("a hold has a lease");
        let awaited_until = match op.end {
            // The cluster is probably out of reach, and the holder has little time to stop.
            LeaseEnd::RanOut => self.now.after(self.timing.call.min(lease.ttl / STOPPING_SHARE)),
            _ if is_early => self.now.after(SHORTEN_WAIT),
            _ => self.now.max(op.kept_until).after(self.timing.call),
        };
        let valid_until = op.cell.as_ref().map_or(self.now, |cell| cell.until());
        op.release = Some(Release {
            exchange: None,
            awaited,
            by_acquire: false,
            awaited_until,
            valid_until,
        });
        lease.forget_hold(id, tokens);
        lease.verifying.remove(&id);
        lease.capped.retain(|(_, capped)| *capped != id);
        lease.releasing.insert(id);
        if let Some(lease) = self.leases.get_mut(&key) {
            match own {
                Some(_) => lease.go_ahead(&op.key, id),
                None => lease.numbers.begin(Number(number.0 + 2)),
            }
        }
        if let Some(own) = own {
            self.await_end_of(own);
        }
        self.arm_release(id);
    }

    /// Sets the timer of a release: for its caller, and for the end of a lock-delay that holds it back.
    fn arm_release(&mut self, id: OpId) {
        let Some(op) = self.ops.get(&id) else { return };
        let caller_due =
            op.release.filter(|release| release.awaited).map(|release| release.awaited_until);
        let send_due = op.is_held_back(self.now).then_some(op.kept_until);
        if let Some(due) = caller_due.into_iter().chain(send_due).min() {
            self.timers.set(Timer::Op(id), due);
        }
    }

    pub(super) fn send_release(&mut self, id: OpId) {
        let Some(op) = self.ops.get(&id).filter(|op| !op.is_held_back(self.now)) else { return };
        let holder = op.held_by().expect("only a hold is released");
        let lease = self.leases.get(&holder).expect("a hold has a lease");
        if lease.closing.is_some() {
            // The close ends the hold.
            return;
        }
        // The hold's own lease outlives the session, but not its own TTL.
        let deadline = match op.own_lease {
            Some(_) => self.now.after(lease.ttl),
            None => BootTime::NEVER,
        };
        let exchange = Some(self.submit(Owner::Release(id), lease.shard, deadline));
        if let Some(release) = self.ops.get_mut(&id).and_then(|op| op.release.as_mut()) {
            release.exchange = exchange;
        }
    }

    pub(super) fn build_release(&mut self, id: OpId, ms: u32) -> Option<Request> {
        let op = self.ops.get(&id)?;
        let lease = self.leases.get_mut(&op.held_by()?)?;
        let token = op.grant.as_ref()?.token;
        let key = self.spare_key.copy(&op.key);
        // The leader adds the drift itself.
        let remaining_ms = op.is_released_early().then(|| {
            op.kept_until.before(drift(lease.ttl)).since(self.now).as_micros().div_ceil(1000) as u32
        });
        let unfinished = op.unfinished();
        // Only an abandon carries a cause for a lease of its own. It must bring no lock-delay that is not due.
        let has_only_a_cause = unfinished == Some(Unfinished::Failed) && !op.needs_delay();
        if op.own_lease.is_some() && (op.is_interrupted() || has_only_a_cause) {
            let lease = (lease.shard, lease.id?, lease.secret);
            let abandon = self.build_abandon(lease, op.end, ms);
            return Some(match remaining_ms {
                Some(remaining_ms) => {
                    Request::AbandonLater(AbandonLaterRequest { abandon, remaining_ms })
                }
                None => Request::Abandon(abandon),
            });
        }
        if let Some(remaining_ms) = remaining_ms {
            return Some(Request::Shorten(ShortenRequest {
                shard: lease.shard,
                lease: lease.id?,
                secret: lease.secret,
                remaining_ms,
                close: op.needs_delay(),
                timeout_ms: ms,
            }));
        }
        if op.own_lease.is_some() {
            let command =
                Command::ReleaseOwn { lease: lease.id?, secret: lease.secret, key, token };
            return Some(as_request(lease.shard, ms, command));
        }
        let mut caller = lease.caller(Number(op.number?.0 + 2))?;
        if let Some(unfinished) = unfinished {
            if caller.acks.len() == ACKS_MAX {
                lease.numbers.put_back(caller.acks.split_off(ACKS_MAX - 1));
            }
            unfinished.add_to(&mut caller);
        }
        let command = if op.more.is_empty() && !op.release?.by_acquire {
            Command::Release { caller, key, token }
        } else {
            Command::ReleaseAll { caller, acquire: op.number? }
        };
        Some(as_request(lease.shard, ms, command))
    }

    pub(super) fn release_answered(
        &mut self,
        id: OpId,
        retried: bool,
        result: Result<Reply, Failure>,
    ) {
        let Some(op) = self.ops.get(&id) else { return };
        let (key, own) = (op.lease, op.own_lease);
        let may_have_expired = op.has_outlasted_validity(self.now);
        if own.is_none() {
            let number = Number(op.number.expect("it was granted").0 + 2);
            if let Some(lease) = self.leases.get_mut(&key) {
                lease.numbers.settle(number, false);
            }
        }
        let failure = match result {
            // `Changed`: a re-entrant hold has one entry less.
            Ok(Reply::Outcome(OutcomeReply {
                outcome: Outcome::Released { .. } | Outcome::Changed { .. } | Outcome::Closed { .. },
                ..
            })) => return self.release_done(id, Ok(())),
            Ok(reply) => refusal_of(&reply),
            Err(failure) => failure,
        };
        let dead = failure.code == ErrorCode::LEASE_DEAD;
        let over =
            dead || matches!(failure.code, ErrorCode::NOT_OWNER | ErrorCode::NUMBER_BELOW_FLOOR);
        // An acquire's numbers are forgotten together with its hold, so this error only means that
        // the hold is over.
        let failure = match failure.code {
            ErrorCode::NUMBER_BELOW_FLOOR => {
                Failure::new(ErrorCode::NOT_OWNER, "the hold had ended before")
            }
            _ => failure,
        };
        // The hold is over. If an earlier attempt may have released it, the release counts as
        // successful.
        let may_be_released = retried && (own.is_some() || !dead || self.is_closing(key));
        let done = over && (may_be_released || may_have_expired);
        if !over && let Some(own) = own {
            self.end_is_unconfirmed(own, failure.clone());
        }
        self.release_done(id, if done { Ok(()) } else { Err(failure) });
        if dead && own.is_none() {
            self.end_lease(key, LossCause::LeaseDead);
        }
    }

    fn release_done(&mut self, id: OpId, result: Result<(), Failure>) {
        let Some(op) = self.ops.get(&id) else { return };
        let key = op.lease;
        let result = if op.is_released_early() { Ok(()) } else { result };
        if op.release.is_some_and(|release| release.awaited) {
            self.events.push_back(Event::Released { op: id, result });
        }
        self.remove_op(id);
        self.send_unsent(key);
    }

    /// Sends a release that was held back, or ends the wait for a release that took too long. The
    /// release itself continues.
    pub(super) fn release_due(&mut self, id: OpId) {
        let op = &self.ops[&id];
        let release = op.release.expect("the caller checked");
        let is_unsent = release.exchange.is_none() && !op.is_changing();
        if release.awaited && release.awaited_until <= self.now {
            let result =
                if op.is_released_early() { Ok(()) } else { Err(self.release_verdict(op)) };
            self.events.push_back(Event::Released { op: id, result });
            let op = self.ops.get_mut(&id).expect("looked up above");
            op.release = Some(Release { awaited: false, ..release });
        }
        if is_unsent {
            self.send_release(id);
        }
        self.arm_release(id);
    }

    /// Returns the error for a release that is not confirmed.
    fn release_verdict(&self, op: &Op) -> Failure {
        let close = self.leases.get(&op.lease).and_then(|lease| lease.closing);
        let exchange = op.release.and_then(|release| release.exchange).or(close);
        if exchange.is_none() && op.is_held_back(self.now) {
            let text = "the lock was about to expire, so it is released only after its lock-delay";
            return Failure::new(ErrorCode::DEADLINE, text);
        }
        self.verdict(exchange)
    }

    /// Completes a release whose lease has ended.
    pub(super) fn release_ended_by_lease(&mut self, id: OpId, cause: LossCause) {
        let Some(op) = self.ops.get(&id) else { return };
        // A renewal can learn of the end that this client has asked for before the answer does.
        let has_asked_for_end = op.own_lease.is_some() || self.is_closing(op.lease);
        let may_have_ended_later = op.has_outlasted_validity(self.now) || has_asked_for_end;
        let result = match cause {
            // The cluster has confirmed the close, which ends all holds.
            LossCause::SessionClosed => Ok(()),
            LossCause::LeaseDead if may_have_ended_later => Ok(()),
            LossCause::Expired => Err(self.release_verdict(op)),
            _ => Err(Failure::of(ErrorCode::LEASE_LOST)),
        };
        self.release_done(id, result);
    }
}

fn op_is_granted(core: &Core, id: OpId) -> bool {
    core.ops.get(&id).is_some_and(|op| op.grant.is_some())
}
