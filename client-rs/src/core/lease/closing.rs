//! How a lease ends.
//!
//! A *closing* lease has left its session, and is not renewed. It stays in the tables until the cluster has
//! answered its last request, together with the two kinds of ops that still matter:
//!
//! - Releases that callers await. They go first, so that their holds end as released. The close follows
//!   them on their connection, and waits for their answers if it must be sent again.
//! - Acquires of holds with their own leases. The close would not end such a hold, but would erase the
//!   record of its grant. So they are cancelled first.
//!
//! Interrupted work may still have requests in flight, so a lock-delay must follow. But the cluster begins a lock-delay
//! only when a whole lease is lost. So a lease that ends together with such a hold, or that has no other use, is
//! abandoned instead of closed.
//!
//! | The work is | The hold ends as |
//! |---|---|
//! | finished | released |
//! | running or interrupted | lost |
//! | failed or dropped | lost if it has a lock-delay, and otherwise like unknown work |
//! | unknown | released, but lost in the last fifth of its TTL: a careful holder stops just *before* a loss |
//!
//! This decides only what the cluster does next. The release of a valid hold never reports a loss.
//!
//! Invariant: neither a release nor the close of a session succeeds before the cluster has confirmed it.

use std::collections::BTreeSet;

use leasehold_protocol::error::ErrorCode;

use super::state::Lease;
use super::table::Leases;
use crate::clock::BootTime;
use crate::core::cell::{LossCause, RiskCause, Work};
use crate::core::context::{Context, Timer};
use crate::core::event::Event;
use crate::core::ids::{LeaseKey, OpId};
use crate::core::op::{Op, Ops, STOPPING_SHARE};
use crate::core::owner::{LeaseEnd, Owner, Tag};
use crate::core::transport::{Exchange, ExchangeId, Slot};
use crate::error::Failure;

/// The ops of a lease at one moment.
#[derive(Debug)]
pub(crate) struct Claims {
    /// A hold of several keys comes once for each.
    pub(crate) holds: Vec<OpId>,
    pub(crate) releases: Vec<OpId>,
    pub(crate) pending: Vec<OpId>,
}

impl Lease {
    pub(crate) fn claims(&self) -> Claims {
        let releases = self.releasing.iter().copied().collect();
        Claims { holds: self.holds().collect(), releases, pending: self.pending() }
    }

    /// Returns the ops that may never have been reported to their callers.
    pub(crate) fn unreported(&self) -> impl Iterator<Item = &OpId> {
        self.pending.iter().chain(self.verifying.iter()).chain(self.releasing.iter())
    }

    /// Returns what one of its holds requires of it, if that is given up now.
    #[inline]
    pub(crate) fn end_of_hold(&self, now: BootTime, op: &Op) -> LeaseEnd {
        let Some(cell) = op.cell().filter(|_| op.is_held()) else { return op.end() };
        // Its holder may use all of a fixed TTL.
        let is_overdue = self.at_risk && self.is_renewed;
        let is_nearly_over = || self.cell.valid_until().since(now) <= self.ttl / STOPPING_SHARE;
        // Slow work that has come to its release is no longer stuck.
        let was_only_slow = || self.cell.risk(now) == Some(RiskCause::NoProgress);
        match cell.work() {
            Work::Running | Work::Interrupted if is_overdue => LeaseEnd::RanOut,
            Work::Unknown | Work::Dropped | Work::Failed
                if is_overdue && is_nearly_over() && !was_only_slow() =>
            {
                LeaseEnd::RanOut
            }
            Work::Running | Work::Dropped | Work::Failed | Work::Interrupted
                if op.needs_delay() =>
            {
                LeaseEnd::Abandon
            }
            _ => op.end(),
        }
    }

    /// Returns how it must end if it is given up now.
    fn end(&self, now: BootTime, ops: &Ops) -> LeaseEnd {
        let least = if now < self.delayed_until { LeaseEnd::Abandon } else { LeaseEnd::Close };
        let ids = self.holds().chain(self.releasing.iter().copied());
        ids.filter_map(|id| ops.get(&id)).map(|op| self.end_of_hold(now, op)).fold(least, Ord::max)
    }

    /// Whether it has nothing but this hold, and others that must end as lost too.
    pub(crate) fn is_last_user(&self, ops: &Ops, hold: OpId) -> bool {
        self.pending.is_empty()
            && self.holds_only(hold)
            && self.releasing.iter().all(|other| ops[other].is_interrupted())
    }

    fn last_request(&self, end: LeaseEnd, deadline: BootTime) -> Option<Exchange<Tag>> {
        let owner = Owner::Close { address: self.address()?, key: self.key, end };
        Some(owner.exchange(Some(self.shard), deadline))
    }

    /// Returns a request that frees its keys early when it is lost: a lease that was merely late may still live.
    /// With `must_close`, that request is repeated however long it takes.
    pub(crate) fn request_after_loss(
        &self,
        now: BootTime,
        ops: &Ops,
        cause: LossCause,
        must_close: bool,
    ) -> Option<Exchange<Tag>> {
        // Callers may rely on the lease while it is valid, so it must not be closed earlier.
        let is_valid = self.is_relied_on() && now < self.cell.valid_until();
        // A hold with a lease of its own may be kept alive by another process.
        let must_expire = |op: &Op| op.was_taken_over() || op.is_held() && op.own_lease().is_some();
        let is_left = self.closing.is_some() || self.holds().any(|op| must_expire(&ops[&op]));
        if cause != LossCause::Expired || is_valid || is_left {
            return None;
        }
        // The history must show a loss wherever a holder is told of one.
        let end = if self.is_relied_on() { LeaseEnd::RanOut } else { self.end(now, ops) };
        self.last_request(end, if must_close { BootTime::NEVER } else { now.after(self.ttl) })
    }

    fn releases_under_way(&self, ops: &Ops) -> impl Iterator<Item = ExchangeId> {
        self.releasing.iter().filter_map(|id| ops.get(id)?.release_exchange())
    }

    /// Whether its close would overtake a request that must go first.
    fn must_close_later(&self, ops: &Ops) -> bool {
        !self.pending.is_empty() || self.releases_under_way(ops).next().is_some()
    }
}

impl Leases {
    /// Closes or abandons a session's lease that is open, as its holds require.
    pub(crate) fn close(&mut self, cx: &mut Context, ops: &Ops, key: LeaseKey) {
        let lease = &self[key];
        assert!(lease.closing.is_none(), "a closing lease has neither holds nor a session");
        let request = lease.last_request(lease.end(cx.now, ops), cx.now.after(lease.ttl));
        self[key].closing = request.map(|request| cx.transport.submit(request));
        self.leave_session(cx, key);
    }

    /// Lets a lease outlast the close of its session.
    pub(crate) fn linger(&mut self, cx: &mut Context, key: LeaseKey) {
        self[key].lingers = true;
        self.leave_session(cx, key);
    }

    /// Ends the renewals of a lease, and its use for new acquires.
    fn leave_session(&mut self, cx: &mut Context, key: LeaseKey) {
        self.leave_batch(cx, key);
        let lease = &mut self[key];
        lease.stop_sending();
        if let Some(membership) = lease.membership.take() {
            self.watched.remove(&(membership.family, key));
        }
    }

    /// Returns a slot in which a close overtakes nothing. Otherwise the close waits for `resume_close`.
    pub(crate) fn order_close(
        &mut self,
        cx: &mut Context,
        ops: &Ops,
        key: LeaseKey,
        slot: Slot,
    ) -> Option<Slot> {
        let Some(lease) = self.get(key).filter(|lease| lease.must_close_later(ops)) else {
            return Some(slot);
        };
        if lease.pending.is_empty()
            && let Some(pipelined) = cx.transport.behind(slot, lease.releases_under_way(ops))
        {
            return Some(pipelined);
        }
        self[key].deferred_close = Some(slot.id);
        cx.transport.suspend(slot.id);
        None
    }

    /// Sends a close that has waited, if nothing is before it any more.
    #[inline]
    pub(crate) fn resume_close(&mut self, cx: &mut Context, ops: &Ops, key: LeaseKey) {
        if let Some(lease) = self.get(key)
            && let Some(close) = lease.deferred_close
            && cx.transport.exchanges().contains(close)
            && !lease.must_close_later(ops)
        {
            self[key].deferred_close = None;
            cx.transport.resume(close);
        }
    }

    /// Finds the ops of a lingering lease that will soon end, and returns whether there are any. Work that the
    /// library does not stop itself may never end.
    pub(crate) fn await_lingering(
        &mut self,
        now: BootTime,
        ops: &Ops,
        key: LeaseKey,
        in_use: &[OpId],
    ) -> bool {
        let lease = &self[key];
        let is_being_stopped = |id: &&OpId| {
            ops[id].cell().is_some_and(|it| it.work() != Work::Unknown && !it.is_left_to_monitors())
        };
        let releases = lease.releasing.iter().filter(|id| !ops[id].is_held_back(now));
        let awaited = in_use.iter().filter(is_being_stopped).chain(lease.pending.iter());
        let awaited: BTreeSet<OpId> = awaited.chain(releases).copied().collect();
        let has_any = !awaited.is_empty();
        if has_any {
            self.lingering.insert(key, awaited);
        }
        has_any
    }

    /// Notes that a close need not wait for this op any more. Returns whether it was the last of a lingering lease.
    #[inline]
    pub(crate) fn stop_awaiting(&mut self, key: LeaseKey, op: OpId) -> bool {
        let Some(awaited) = self.lingering.get_mut(&key) else { return false };
        let was_last = awaited.remove(&op) && awaited.is_empty();
        if was_last {
            self.lingering.remove(&key);
        }
        was_last
    }

    /// Makes a close wait for the end of a whole lingering lease, instead of single ops.
    pub(crate) fn await_whole(&mut self, key: LeaseKey) {
        self.lingering.remove(&key);
    }

    /// Whether a close waits for an op of a lingering lease.
    pub(crate) fn has_awaited_ops(&self) -> bool {
        !self.lingering.is_empty()
    }

    /// Removes a lease with its requests. The renewals that users have asked for fail.
    pub(crate) fn remove(&mut self, cx: &mut Context, key: LeaseKey) {
        self.leave_session(cx, key);
        let Some(lease) = self.take(key) else { return };
        cx.timers.cancel(Timer::Lease(key));
        self.lingering.remove(&key);
        if let Some(opening) = lease.opening {
            lease.await_orphans(cx, opening);
        }
        self.withdraw(cx, lease.reading);
        self.withdraw(cx, lease.closing);
        for call in lease.asks {
            if cx.calls.remove(&call).is_some() {
                let result = Err(Failure::of(ErrorCode::LEASE_DEAD));
                cx.events.push_back(Event::Renewed { call, result });
            }
        }
    }
}
