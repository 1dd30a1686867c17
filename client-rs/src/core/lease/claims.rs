//! Keeps a lease's account of its ops: which of them wait, hold or release, and which numbers they use.

use std::time::Duration;

use leasehold_protocol::command::OwnLease;
use leasehold_protocol::ids::{Number, Token};
use leasehold_protocol::outcome::Grant;

use super::state::Lease;
use super::table::Leases;
use super::versions::Versions;
use crate::clock::BootTime;
use crate::core::cell::RiskCause;
use crate::core::context::Context;
use crate::core::ids::{NO_SESSION, OpId};
use crate::core::op::{Change, Op, Ops};
use crate::core::owner::Acks;
use crate::core::transport::ExchangeId;

/// Acquires.
impl Lease {
    #[inline]
    pub(crate) fn add_pending(&mut self, op: OpId) {
        self.pending.insert(op);
    }

    /// Lets an acquire that was not sent go to another lease.
    pub(crate) fn remove_unsent(&mut self, op: OpId) {
        self.pending.remove(&op);
        self.unsent.retain(|unsent| *unsent != op);
    }

    fn take_number(&mut self) -> Option<Number> {
        let may_send = self.is_open() && self.evicted_at.is_none();
        if may_send { self.numbers.take() } else { None }
    }

    /// Returns the number for an acquire. If there is none yet, the acquire waits for `next_unsent`.
    #[inline]
    pub(crate) fn number_for(&mut self, op: OpId) -> Option<Number> {
        let number = self.take_number();
        if number.is_none() {
            self.unsent.push_back(op);
        }
        number
    }

    /// Returns an acquire that has waited for a number, if there is one for it now.
    #[inline]
    pub(crate) fn next_unsent(&mut self, ops: &Ops) -> Option<(OpId, Number)> {
        loop {
            let id = *self.unsent.front()?;
            let still_waits =
                ops.get(&id).is_some_and(|op| op.lease() == self.key && op.is_ready());
            if still_waits {
                let number = self.take_number()?;
                self.unsent.pop_front();
                return Some((id, number));
            }
            self.unsent.pop_front();
        }
    }

    /// Ensures that no further acquire is sent under it, even if the end of a hold would make room.
    pub(crate) fn stop_sending(&mut self) {
        self.unsent.clear();
    }

    pub(crate) fn queued(&mut self, acquire: Number) {
        self.numbers.queued(acquire);
    }

    /// Notes that a node has used up the numbers of an acquire and of its cancel.
    pub(crate) fn evicted(&mut self, now: BootTime, acquire: Number) {
        self.numbers.settle(acquire, true);
        self.numbers.settle(Number(acquire.0 + 1), true);
        self.evicted_at = Some(now);
    }

    /// Notes that a cancel is about to be sent.
    pub(crate) fn begin_cancel(&mut self, cancel: Number) {
        self.numbers.begin(cancel);
    }

    /// Notes that a command has its final outcome. With `may_be_kept`, the cluster may keep that until it is
    /// acknowledged.
    #[inline]
    pub(crate) fn answered(&mut self, number: Number, may_be_kept: bool) {
        self.numbers.settle(number, may_be_kept);
    }
}

/// Holds.
impl Lease {
    #[inline]
    fn insert_hold(&mut self, op: &Op) {
        self.holds.extend(op.tokens().map(|token| (token, op.id())));
        self.verifying.insert(op.id());
    }

    /// Notes that a hold is about to be reported.
    #[inline]
    pub(crate) fn verified(&mut self, op: OpId) {
        self.verifying.remove(&op);
    }

    /// Makes a hold's own lease valid without a renewal, if half of its TTL is certainly left. It began with the
    /// grant, and so after the acquire.
    pub(crate) fn trust_if_recent(&self, now: BootTime, acquire_begun: BootTime) -> bool {
        let is_recent = now.since(acquire_begun) < self.ttl / 2;
        if is_recent {
            self.cell.extend(Self::validity(self.ttl, acquire_begun));
        }
        is_recent
    }

    pub(crate) fn number_for_change(&mut self) -> Option<Number> {
        self.numbers.take_single()
    }

    /// Takes the grant of an upgrade. Returns whether it is certainly current.
    pub(crate) fn upgraded(
        &mut self,
        cx: &mut Context,
        op: &Op,
        former: Token,
        grant: &Grant,
    ) -> bool {
        if !op.is_releasing() {
            self.holds.remove(&(former, op.id()));
            self.holds.insert((grant.token, op.id()));
            self.upgraded.insert(op.id());
        }
        self.adopt(cx, grant, 1)
    }

    /// Notes that the new token of an upgrade is about to be reported.
    pub(crate) fn upgrade_verified(&mut self, op: OpId) {
        self.upgraded.remove(&op);
    }

    /// Keeps a close from cutting short the lock-delay of a hold that was forced to end.
    pub(crate) fn keep_delay_of(&mut self, now: BootTime, op: &Op) {
        let until = now.after(Duration::from_millis(op.options().delay_ms));
        self.delayed_until = self.delayed_until.max(until);
    }

    /// Counts a hold as a release from now on.
    #[inline]
    pub(crate) fn count_as_release(&mut self, op: &Op) {
        self.forget_hold(op);
        self.releasing.insert(op.id());
    }

    #[inline]
    fn forget_hold(&mut self, op: &Op) {
        let id = op.id();
        for token in op.tokens() {
            self.holds.remove(&(token, id));
        }
        self.verifying.remove(&id);
        // Few leases have any of these, and even a search in an empty tree is a call.
        if !self.watched.is_empty() || !self.capped.is_empty() {
            self.watched.remove(&id);
            self.capped.retain(|(_, capped)| *capped != id);
        }
    }
}

impl Leases {
    /// Adds a hold that was just granted. Returns whether it is certainly current.
    #[inline]
    pub(crate) fn add_hold(&mut self, cx: &mut Context, op: &Op) -> bool {
        let Some(grant) = op.grant() else { return false };
        let lease = &mut self[op.lease()];
        lease.pending.remove(&op.id());
        let is_current = lease.adopt(cx, grant, op.keys().count());
        if op.own_lease().is_some() {
            self.add_own_lease(cx, op, cx.call_deadline());
            return false;
        }
        lease.insert_hold(op);
        is_current
    }

    /// Adds a hold that another client has handed over, and begins to verify it.
    pub(crate) fn add_taken_over(&mut self, cx: &mut Context, op: &Op) {
        // The op's deadline comes first: without an answer, the hold is not known to be lost.
        self.add_own_lease(cx, op, cx.call_deadline().after(Duration::from_millis(1)));
        self.renew_soon(cx, op.holding_lease());
        self.arm(cx, op.holding_lease());
    }

    fn add_own_lease(&mut self, cx: &mut Context, op: &Op, kept_until: BootTime) {
        let (own, grant) =
            op.own().zip(op.grant()).expect("only such a hold has a lease of its own");
        let ttl = match own.ttl_ms {
            OwnLease::MIN_HOLD.. => self[op.lease()].ttl,
            ttl_ms => Duration::from_millis(ttl_ms.into()),
        };
        let mut lease = Lease {
            owner: self.get(op.lease()).map_or(NO_SESSION, Lease::owner),
            id: Some(grant.lease),
            is_renewed: op.options().min_hold,
            versions: Versions::of_own_lease(),
            kept_until,
            ..Lease::new(op.holding_lease(), op.shard(), own.secret, ttl, RiskCause::NotRenewed)
        };
        lease.insert_hold(op);
        cx.transport.allow_for_ttl(ttl);
        self.insert(lease);
    }

    /// Notes that the release of a hold has begun. That of a hold with its own lease has no number.
    #[inline]
    pub(crate) fn begin_release(&mut self, op: &Op) {
        if let Some(own) = op.own_lease() {
            self[own].count_as_release(op);
        }
        if let Some(lease) = self.get_mut(op.lease())
            && op.own_lease().is_none()
            && let Some(number) = op.release_number()
        {
            lease.count_as_release(op);
            lease.numbers.begin(number);
        }
    }

    /// Withdraws a change of a hold that ends, and tells its caller.
    pub(crate) fn drop_change(&mut self, cx: &mut Context, op: &Op, change: Change) {
        if let Some((_, exchange)) = change.request() {
            self.withdraw(cx, Some(exchange));
        }
        if let Some(lease) = self.get_mut(op.lease()) {
            lease.upgraded.remove(&op.id());
            if let Some((number, _)) = change.request() {
                lease.numbers.settle(number, true);
            }
        }
        change.fail(cx);
    }

    /// Withdraws the requests of an op that was removed, and takes it out of its session's lease.
    #[inline]
    pub(crate) fn forget(&mut self, cx: &mut Context, op: &Op) {
        if let Some(acquire) = op.exchange() {
            self.withdraw(cx, Some(acquire));
            // It may have been granted, and the end of the session would not end such a hold.
            if let Some(own) = op.own() {
                cx.await_orphans(acquire, op.shard(), own.secret);
            }
        }
        if let Some(cancel) = op.cancel_exchange() {
            self.withdraw_numbered(cx, op, cancel, Op::cancel_number);
        }
        if let Some(release) = op.release_exchange() {
            self.withdraw_numbered(cx, op, release, Op::release_number);
        }
        // A lease of its own is removed with it.
        if let Some(lease) = self.get_mut(op.lease()) {
            lease.pending.remove(&op.id());
            lease.releasing.remove(&op.id());
            lease.forget_hold(op);
        }
    }

    /// Withdraws a cancel or a release, if it has no answer yet. Without this, the floor would wait for it.
    fn withdraw_numbered(
        &mut self,
        cx: &mut Context,
        op: &Op,
        exchange: ExchangeId,
        number_of: fn(&Op) -> Option<Number>,
    ) {
        if !cx.transport.exchanges().contains(exchange) {
            return;
        }
        // A hold that was taken over has no such lease, and its number may be anything.
        if let Some(lease) = self.get_mut(op.lease())
            && let Some(number) = number_of(op)
        {
            lease.numbers.settle(number, true);
        }
        self.withdraw(cx, Some(exchange));
    }

    /// Forgets a request without its answer.
    #[inline]
    pub(crate) fn withdraw(&mut self, cx: &mut Context, exchange: Option<ExchangeId>) {
        if let Some(tag) = exchange.and_then(|id| cx.transport.cancel(id)) {
            self.put_back(tag.acks);
        }
    }

    /// Lets other commands carry the acknowledgements of an attempt that was not confirmed.
    #[inline]
    pub(crate) fn put_back(&mut self, acks: Option<Acks>) {
        if let Some(acks) = acks
            && let Some(lease) = self.get_mut(acks.lease)
        {
            lease.numbers.put_back(acks.numbers);
        }
    }
}
