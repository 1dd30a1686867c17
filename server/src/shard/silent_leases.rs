//! Judges silent leases: expires those whose time is over, and records the remaining TTL of others (G3,
//! docs/contributing/PROOFS.md#leases).
//!
//! An expiry is a command of the log that is valid under this leadership only. It is proposed after
//! a read-index round that began after deadline + pad. From then on the lease is not renewed until
//! the proposal is definitely refused. An unknown outcome needs no retry: either the entry is
//! applied, or this term is over, and the mark with it.
//!
//! If the client's close has reached this leader, and no renewal or acquire since, the leader proposes that
//! close instead of the expiry. The client has finished its work, so no lock-delay is needed.

use std::rc::Rc;
use std::time::Duration;

use leasehold_protocol::command::Command;
use leasehold_protocol::ids::LeaseId;
use openraft::AsyncRuntime;

use super::cleanup::Step;
use super::expire::{RETRY_AFTER, STALL_MIN, definitely_refused};
use super::{Shard, TIMEOUT_MS_DEFAULT};
use crate::env::{Clock, Env, SlowTime};
use crate::lease::Due;
use crate::raft::Leadership;

/// Leases that were silent a while ago. Each may have been renewed since, and may be listed twice.
#[derive(Default)]
pub(super) struct Silent {
    /// These have no wake-up.
    pub(super) to_expire: Vec<LeaseId>,
    /// These have a wake-up at their end.
    pub(super) to_record: Vec<LeaseId>,
}

impl<E: Env> Shard<E> {
    /// Proposes the expiries and records that are still due after a read-index round. The round comes first,
    /// because a leader without a majority receives no renewals.
    pub(super) async fn attend(
        self: Rc<Self>,
        leadership: Leadership,
        mut silent: Silent,
        step: Rc<Step>,
    ) {
        let before_round = self.clock.slow_now();
        if self.leads() != Some(leadership) {
            return;
        }
        silent.to_expire.retain(|lease| self.has_run_out(*lease, before_round));
        let is_confirmed = self.confirm_silence(leadership).await;
        // Renewals that the same round confirmed are handled first.
        E::Rt::sleep(Duration::from_millis(1)).await;
        if self.leads() != Some(leadership) {
            return;
        }
        if !is_confirmed {
            for lease in silent.to_expire.into_iter().chain(silent.to_record) {
                self.retry_lease(lease);
            }
            return;
        }
        let (now, mut endings) = (self.clock.slow_now(), Vec::new());
        for lease in silent.to_expire {
            if self.has_run_out(lease, now) {
                endings.extend(self.ending_of(lease).map(|ending| (lease, ending)));
                self.propose_expiry(leadership, lease, Rc::clone(&step));
            }
        }
        self.announce(endings);

        let mut to_record = Vec::new();
        for lease in silent.to_record {
            if let Some((ttl_ms, Due::Record)) = self.look_at(lease, now) {
                to_record.push((lease, ttl_ms));
            }
        }
        to_record.sort_unstable();
        to_record.dedup();
        if !to_record.is_empty() {
            self.record_remaining(leadership, to_record, Some(step));
        }
    }

    /// Returns whether a lease may be expired. If it lives on, it gets a wake-up again.
    fn has_run_out(&self, lease: LeaseId, now: SlowTime) -> bool {
        let due = self.look_at(lease, now).map(|(_, due)| due);
        if due == Some(Due::Record) {
            self.wake_lease(lease, now);
        }
        due == Some(Due::Now)
    }

    /// Runs a read-index round, and returns whether it succeeded.
    pub(super) async fn confirm_silence(&self, leadership: Leadership) -> bool {
        let began = self.clock.slow_now();
        let confirmed = self.confirmed(leadership, TIMEOUT_MS_DEFAULT).await;
        if self.clock.slow_now().since(began) >= self.scaled(STALL_MIN) {
            // As long as no round succeeded, no client could renew. That time is not counted
            // against them.
            self.stalled_since(began);
        }
        confirmed.is_ok()
    }

    fn propose_expiry(self: &Rc<Self>, leadership: Leadership, lease: LeaseId, step: Rc<Step>) {
        self.leases.borrow_mut().mark_expiring(lease);
        let shard = Rc::clone(self);
        let requested = self.leases.borrow().requested_close(lease);
        let secret = requested.or_else(|| self.leases.borrow().closing_secret(lease));
        let end =
            secret.map_or(Command::Expire { lease }, |secret| Command::Close { lease, secret });
        self.propose_internal(leadership, end, move |outcome| {
            drop(step);
            if definitely_refused(outcome.err()) && shard.leads() == Some(leadership) {
                shard.leases.borrow_mut().clear_expiring(lease);
                shard.retry_lease(lease);
            }
        });
    }

    fn retry_lease(&self, lease: LeaseId) {
        if self.state.borrow().lease(lease).is_some() {
            self.wake_lease(lease, self.clock.slow_now().after(self.scaled(RETRY_AFTER)));
        }
    }
}
