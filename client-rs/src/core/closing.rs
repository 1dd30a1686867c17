//! Gives a lease back to the cluster, and tells those who wait for that.
//!
//! A *closing* lease has left its session, and is not renewed. It stays in the tables until the cluster has
//! answered its last request, together with the two kinds of ops that still matter:
//!
//! - Releases that callers await. They go first, so that their holds end as released. The close follows
//!   them on their connection, and waits for their answers if it must be sent again.
//! - Acquires of holds with their own leases. The close would not end such a hold, but would erase the
//!   record of its grant. So they are cancelled first.
//!
//! Invariant: neither a release nor the close of a session succeeds before the cluster has confirmed it.

use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::outcome::Outcome;
use leasehold_protocol::reply::{OutcomeReply, Reply};

use super::cell::LossCause;
use super::lease::{Lease, refusal_of};
use super::transport::Slot;
use super::{Core, ExchangeId, LeaseKey, OpId};
use crate::error::Failure;

impl Core {
    /// Closes or abandons a session's lease, as its holds require. The session opens another if it needs one.
    pub(super) fn close_lease(&mut self, key: LeaseKey) {
        let lease = &self.leases[&key];
        assert!(lease.closing.is_none(), "a closing lease has neither holds nor a session");
        let Some(request) = lease.last_request(key, self.end_of(lease), self.now.after(lease.ttl))
        else {
            return self.end_lease(key, LossCause::SessionClosed);
        };
        let close = self.transport.submit(request);
        self.leave_batch(key);
        self.await_end_of(key);
        let lease = self.leases.get_mut(&key).expect("looked up above");
        lease.closing = Some(close);
        lease.stop_sending();
        if let Some(session) = lease.session.take().and_then(|id| self.sessions.get_mut(&id)) {
            session.leases.remove(&lease.shard);
        }
        self.end_ops_for_close(key);
        self.arm(key);
    }

    fn end_ops_for_close(&mut self, key: LeaseKey) {
        let lease = &self.leases[&key];
        let holds: Vec<OpId> = lease.holds.iter().map(|(_, op)| *op).collect();
        let releasing = lease.releasing.clone();
        let pending = lease.pending.clone();
        for id in holds {
            self.lose_hold(id, LossCause::SessionClosed);
        }
        for id in releasing {
            if !self.ops[&id].release.is_some_and(|release| release.awaited) {
                self.remove_op(id);
            }
        }
        for id in pending {
            let op = &self.ops[&id];
            let failure = Failure::new(ErrorCode::LEASE_LOST, "the session was closed");
            let may_outlive_lease = op.own.is_some() && op.number.is_some();
            if !may_outlive_lease {
                self.finish_op(id, failure);
            } else if !op.abandoned {
                self.give_up(id, Some(failure));
            }
        }
    }

    fn releases_under_way(&self, lease: &Lease) -> impl Iterator<Item = ExchangeId> {
        lease.releasing.iter().filter_map(|id| self.ops.get(id)?.release?.exchange)
    }

    /// Whether the close of a lease would overtake a request that must go first.
    fn must_close_later(&self, key: LeaseKey) -> bool {
        self.leases.get(&key).is_some_and(|lease| {
            !lease.pending.is_empty() || self.releases_under_way(lease).next().is_some()
        })
    }

    /// Returns a slot in which a close overtakes nothing. Otherwise the close waits for `resume_close`.
    pub(super) fn order_close(&mut self, key: LeaseKey, slot: Slot) -> Option<Slot> {
        if !self.must_close_later(key) {
            return Some(slot);
        }
        let lease = &self.leases[&key];
        if lease.pending.is_empty()
            && let Some(pipelined) = self.transport.behind(slot, self.releases_under_way(lease))
        {
            return Some(pipelined);
        }
        self.leases.get_mut(&key).expect("looked up above").deferred_close = Some(slot.id);
        self.transport.suspend(slot.id);
        None
    }

    /// Sends a close that has waited, if nothing is before it any more.
    pub(super) fn resume_close(&mut self, key: LeaseKey) {
        let deferred = self.leases.get(&key).and_then(|lease| lease.deferred_close);
        if let Some(close) = deferred.filter(|close| self.transport.exchanges().contains(*close))
            && !self.must_close_later(key)
        {
            self.leases.get_mut(&key).expect("looked up above").deferred_close = None;
            self.transport.resume(close);
        }
    }

    pub(super) fn is_closing(&self, key: LeaseKey) -> bool {
        self.leases.get(&key).is_some_and(|lease| lease.closing.is_some())
    }

    pub(super) fn close_answered(&mut self, key: LeaseKey, result: Result<Reply, Failure>) {
        let failure = match result {
            Ok(Reply::Outcome(OutcomeReply { outcome: Outcome::Closed { .. }, .. })) => None,
            Ok(reply) => Some(refusal_of(&reply)),
            Err(failure) => Some(failure),
        };
        // A lease that is already dead needs no closing.
        match failure.filter(|failure| failure.code != ErrorCode::LEASE_DEAD) {
            None => self.end_lease(key, LossCause::SessionClosed),
            Some(failure) => {
                self.end_is_unconfirmed(key, failure);
                self.end_lease(key, LossCause::Expired);
            }
        }
    }
}
