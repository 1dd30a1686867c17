//! How leases begin and end.
//!
//! When a lease ends, its waits and holds end and its keys are handed over in the same step (one
//! revision), as far as one step may (`deferred`). The lease is removed from the tables, and its
//! holds and waits from all their keys, before the first key is handed over, so a waiter of a dead
//! lease is never granted (G4). A hold's own lease ends with that hold and is not affected by the end
//! of the session.

use alloc::rc::Rc;
use alloc::vec::Vec;

use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::event::{EndReason, EventKind};
use leasehold_protocol::ids::{LeaseId, Number, Secret, Token};
use leasehold_protocol::limits::LEASES_MAX;
use leasehold_protocol::outcome::Outcome;
use leasehold_protocol::shard::check_label;

use crate::blob::Blob;
use crate::digest;
use crate::state::{State, Step};
use crate::table::{Claim, Lease};

impl State {
    pub(crate) fn open(
        &mut self,
        step: &mut Step<'_>,
        ttl_ms: u32,
        secret: &Secret,
        label: &[u8],
    ) -> Outcome {
        if let Err(code) = self.level.check_ttl_ms(ttl_ms.into()).and(check_label(label).map(|_| 0))
        {
            return self.refusal(code, Token(0));
        }
        if !self.has_room_for_lease() {
            return self.refusal(ErrorCode::LEASES_FULL, Token(0));
        }
        let revision = self.raise(step);
        let label = self.shared_label(label);
        let lease = self.mint(step, Lease::new(ttl_ms, *secret, label, false));
        Outcome::Opened { lease, revision }
    }

    /// Returns the label for a new lease. The sessions of one program tend to follow each other, and
    /// then share its label.
    pub(crate) fn shared_label(&self, label: &[u8]) -> Blob {
        let last = self.leases.last().map(|(_, lease)| &lease.label);
        last.filter(|last| last.as_slice() == label).cloned().unwrap_or_else(|| Blob::new(label))
    }

    /// Raises the hold-set version of a live lease, and returns the lease.
    pub(crate) fn raise_version(&mut self, id: LeaseId) -> &mut Lease {
        let lease = self.leases.lease_mut(id).expect("the caller knows the lease to be live");
        self.sum.sub(digest::lease(lease));
        lease.version += 1;
        self.sum.add(digest::lease(lease));
        lease
    }

    /// Whether there is room for one more lease. The own leases that queued acquires requested
    /// count as if they existed, so that a hand-over never fails for lack of room.
    pub(crate) fn has_room_for_lease(&self) -> bool {
        self.leases.len() + self.own_waiters < LEASES_MAX && self.last_lease < i64::MAX as u64
    }

    pub(crate) fn count_ttl(&mut self, ttl_ms: u32, change: isize) {
        let before = self.ttls.get(&ttl_ms).copied().unwrap_or(0);
        match before.checked_add_signed(change).expect("every lease was counted") {
            0 => self.ttls.remove(&ttl_ms),
            count => self.ttls.insert(ttl_ms, count),
        };
    }

    /// Returns the number of leases with a shorter TTL than this.
    pub fn leases_with_ttl_below(&self, least_ms: u32) -> usize {
        self.ttls.iter().take_while(|(ttl_ms, _)| **ttl_ms < least_ms).map(|(_, count)| count).sum()
    }

    pub(crate) fn mint(&mut self, step: &mut Step<'_>, mut lease: Lease) -> LeaseId {
        self.last_lease += 1;
        let id = LeaseId(self.last_lease);
        lease.base = digest::lease_base(id, &lease);
        self.emit(step, EventKind::LeaseOpened { lease: id, ttl_ms: lease.ttl_ms });
        self.sum.add(digest::lease(&lease));
        self.count_ttl(lease.ttl_ms, 1);
        let former = self.leases.insert(id, Rc::new(lease));
        assert!(former.is_none(), "the counter never gives an id twice");
        id
    }

    pub(crate) fn close(
        &mut self,
        step: &mut Step<'_>,
        lease: LeaseId,
        secret: &Secret,
    ) -> Outcome {
        if let Err(code) = self.authenticate(lease, secret) {
            return self.refusal(code, Token(0));
        }
        self.end_lease(step, lease, &EndReason::SessionClosed)
    }

    pub(crate) fn expire(&mut self, step: &mut Step<'_>, lease: LeaseId) -> Outcome {
        if self.leases.get(&lease).is_none() {
            return self.refusal(ErrorCode::LEASE_DEAD, Token(0));
        }
        self.end_lease(step, lease, &EndReason::LeaseExpired)
    }

    /// Checks that the lease is live and that this is its secret. The refusal does not say which of
    /// the two is wrong: ids are easy to guess, and nobody is to learn which leases others have.
    pub(crate) fn authenticate(&self, lease: LeaseId, secret: &Secret) -> Result<(), ErrorCode> {
        let found = self.leases.get(&lease).filter(|lease| same_secret(&lease.secret, secret));
        found.map(drop).ok_or(ErrorCode::LEASE_DEAD)
    }

    fn end_lease(&mut self, step: &mut Step<'_>, id: LeaseId, reason: &EndReason) -> Outcome {
        let revision = self.raise(step);
        let lease = self.forget_lease(step, id);
        let lost = *reason == EndReason::LeaseExpired;
        let mut keys = Vec::with_capacity(lease.claims.len());
        for ((number, _), claim) in lease.claims.iter() {
            match claim {
                Claim::Hold(key) => {
                    let hold = self.take_hold(step, key, id, (reason.clone(), lost));
                    self.remember_end(step, (key, id, lease.label.clone()), &hold, reason);
                    keys.push(key.clone());
                }
                // A further entry ended with its hold.
                Claim::Again(_) => {}
                Claim::Wait(key) => {
                    self.take_waiter(key, id);
                    let outcome = self.refusal(ErrorCode::LEASE_LOST, Token(0));
                    self.emit_wait_ended(step, key, id, Number(*number), outcome);
                    keys.push(key.clone());
                }
            }
        }
        self.hand_over_all(step, keys);
        self.emit(step, EventKind::LeaseEnded { lease: id, reason: reason.clone() });
        Outcome::Closed { revision }
    }

    /// Removes a lease and its memory from the tables. The caller must end its claims.
    pub(crate) fn forget_lease(&mut self, step: &mut Step<'_>, id: LeaseId) -> Rc<Lease> {
        let lease = self.leases.remove(&id).expect("the caller knows the lease to be live");
        self.count_ttl(lease.ttl_ms, -1);
        self.sum.sub(digest::lease_and_memory(id, &lease));
        step.actor = Some((id, lease.label.clone()));
        self.drop_remaining(id);
        lease
    }
}

/// Compares in constant time, so that the duration reveals nothing about the secret.
pub(crate) fn same_secret(a: &Secret, b: &Secret) -> bool {
    let difference = a.0.iter().zip(b.0).fold(0, |all, (a, b)| all | (a ^ b));
    core::hint::black_box(difference) == 0
}
