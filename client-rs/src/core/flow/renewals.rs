//! The answers to the requests of a lease: its opening, its renewals, the reading of its holds, and its close.

use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::outcome::Outcome;
use leasehold_protocol::reply::{HoldsReply, OutcomeReply, Reply};

use super::state::Core;
use crate::clock::BootTime;
use crate::core::cell::LossCause;
use crate::core::ids::LeaseKey;
use crate::core::lease::{Extended, Extension, Lease, Renewal, Settled};
use crate::core::op::Restart;
use crate::core::owner::refusal_of;
use crate::error::Failure;

impl Core {
    pub(super) fn open_answered(
        &mut self,
        key: LeaseKey,
        result: Result<Reply, Failure>,
        sent_at: BootTime,
    ) {
        let Some(lease) = self.leases.get_mut(key) else { return };
        lease.opening_ended();
        let failure = match result {
            Ok(Reply::Outcome(OutcomeReply {
                outcome: Outcome::Opened { lease: id, .. }, ..
            })) => {
                self.leases.opened(&mut self.cx, &self.ops, key, id, sent_at);
                self.send_unsent(key);
                return self.leases.arm(&mut self.cx, key);
            }
            Ok(reply) => refusal_of(&reply),
            Err(failure) => failure,
        };
        let is_side_lease = self.sharing.sessions.is_side_lease(lease);
        for id in lease.pending() {
            if is_side_lease && self.ops.contains_key(&id) {
                self.restart(id, Restart::SideRefused);
            } else {
                self.fail(id, failure.clone());
            }
        }
        self.forget_if_needless(key);
    }

    /// Takes the answer to the renewal of a lease for which that was not routine.
    pub(super) fn renewal_answered(&mut self, renewal: &Renewal) {
        let key = renewal.key;
        // What happened to an earlier lease of its batch may have ended this one.
        if self.leases.get(key).is_none() {
            return;
        }
        if renewal.found_lease_dead() {
            return self.end_lease(key, LossCause::LeaseDead);
        }
        if let Some(extension) = self.leases.take_renewal(&mut self.cx, renewal) {
            self.extend(key, extension);
        }
        if renewal.is_acknowledged() && self.leases.ends_eviction(&mut self.cx, renewal) {
            self.send_unsent(key);
        }
        self.leases.arm(&mut self.cx, key);
    }

    /// Extends a lease's validity, and reports what was waiting for that. The caller must `arm` the lease.
    fn extend(&mut self, key: LeaseKey, extension: Extension) {
        match self.leases.extend(&mut self.cx, &self.ops, key, extension) {
            Extended::SeenExpired => self.end_lease(key, LossCause::Expired),
            Extended::Outdated => {}
            Extended::Valid { holds, upgrades } => {
                for id in holds {
                    self.report(id);
                }
                for id in upgrades {
                    self.report_upgrade(id);
                }
                if self.leases.get(key).is_some_and(Lease::has_unreported) {
                    self.leases.renew_soon(&mut self.cx, key);
                }
            }
        }
    }

    pub(super) fn holds_answered(
        &mut self,
        key: LeaseKey,
        result: Result<Reply, Failure>,
        sent_at: BootTime,
    ) {
        let Some(lease) = self.leases.get_mut(key) else { return };
        lease.reading_ended();
        let failure = match result {
            Ok(Reply::Holds(list)) => return self.holds_read(key, list, sent_at),
            Ok(reply) => refusal_of(&reply),
            Err(failure) => failure,
        };
        if failure.code == ErrorCode::LEASE_DEAD {
            self.end_lease(key, LossCause::LeaseDead);
        }
    }

    fn holds_read(&mut self, key: LeaseKey, list: HoldsReply, sent_at: BootTime) {
        for id in self.leases[key].holds_read(&mut self.cx, &self.ops, &list, sent_at) {
            self.lose_hold(id, LossCause::Forced);
        }
        for forced in list.holds.iter().filter(|held| held.forced) {
            let Some(lease) = self.leases.get(key) else { return };
            for id in lease.entries_of(&self.ops, forced) {
                // Its holder was promised the present validity. A hold that was not reported has no such promise.
                match &self.ops[&id] {
                    op if op.is_held() => self.leases[key].cap(&mut self.cx, op),
                    _ => self.lose_hold(id, LossCause::Forced),
                }
            }
        }
        let Some(lease) = self.leases.get_mut(key) else { return };
        match lease.settle(&mut self.cx, list) {
            Settled::NotYet => return,
            Settled::Extend(extension) => self.extend(key, extension),
            Settled::Renew => self.leases.renew_soon(&mut self.cx, key),
        }
        self.leases.arm(&mut self.cx, key);
    }

    pub(super) fn close_answered(&mut self, key: LeaseKey, result: Result<Reply, Failure>) {
        let Some(lease) = self.leases.get(key) else { return };
        let failure = match result {
            Ok(Reply::Outcome(OutcomeReply { outcome: Outcome::Closed { .. }, .. })) => None,
            Ok(reply) => Some(refusal_of(&reply)),
            Err(failure) => Some(failure),
        };
        // A lease that is already dead needs no closing.
        match failure.filter(|failure| failure.code != ErrorCode::LEASE_DEAD) {
            None => self.end_lease(key, LossCause::SessionClosed),
            Some(failure) => {
                self.sharing.sessions.end_is_unconfirmed(lease, failure);
                self.end_lease(key, LossCause::Expired);
            }
        }
    }
}
