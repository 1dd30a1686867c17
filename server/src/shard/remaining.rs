//! Records the remaining TTLs of silent leases. The next leader continues from there instead of
//! giving each lease a whole new TTL (docs/contributing/PROOFS.md#leader-change).
//!
//! Invariants:
//! - A lease is marked in the lease table before its record is proposed, in the same step that
//!   computes the remaining time. The mark stays until the record is applied or definitely refused.
//! - A renewal is acknowledged only in a step in which its lease has neither that mark nor a record
//!   in the applied state. So no later leader continues from a time before an acknowledged renewal.

use std::rc::Rc;

use leasehold_protocol::command::{Command, RemainingTime};
use leasehold_protocol::error::{ErrorClass, ErrorCode};
use leasehold_protocol::ids::LeaseId;
use openraft::AsyncRuntime;

use super::Shard;
use super::cleanup::Step;
use super::expire::definitely_refused;
use super::slot::Slot;
use crate::env::channels::oneshot;
use crate::env::{Clock, Env, MonoTime};
use crate::raft::Leadership;

impl<E: Env> Shard<E> {
    /// Records the remaining TTLs of these live leases. Call it right after a read-index round:
    /// then no renewal that this leader could have received is missing.
    pub(super) fn record_remaining(
        self: &Rc<Self>,
        leadership: Leadership,
        silent: Vec<(LeaseId, u32)>,
        step: Option<Rc<Step>>,
    ) {
        let now = self.clock.slow_now();
        let mut table = self.leases.borrow_mut();
        let record = |&(lease, ttl_ms): &(LeaseId, u32)| {
            let remaining_ms = table.remaining_ms(lease, ttl_ms, now);
            table.mark_recording(lease, remaining_ms);
            RemainingTime { lease, remaining_ms }
        };
        let leases = silent.iter().map(record).collect();
        drop(table);
        for (lease, _) in &silent {
            self.set_lease(*lease);
        }
        let shard = Rc::clone(self);
        let done = move |outcome: Result<_, ErrorCode>| {
            drop(step);
            // An unknown outcome ends the leader's term, and the marks with it.
            let known = outcome.is_ok() || definitely_refused(outcome.err());
            if known && shard.leads() == Some(leadership) {
                let mut table = shard.leases.borrow_mut();
                for (lease, _) in &silent {
                    table.clear_recording(*lease);
                }
            }
        };
        // Without a deadline: until the record's outcome is known, renewals of these leases cannot
        // be acknowledged.
        let slot = Slot::internal(Some(leadership), MonoTime(u64::MAX), done);
        self.push(Command::RecordRemaining { leases }, slot);
    }

    /// Removes the records of these leases, so that their renewals can be acknowledged.
    pub(super) async fn forget_remaining(
        self: &Rc<Self>,
        leadership: Leadership,
        leases: Vec<LeaseId>,
        deadline: MonoTime,
    ) -> Result<(), ErrorCode> {
        let (sender, removed) = oneshot();
        self.propose_internal(leadership, Command::ForgetRemaining { leases }, move |outcome| {
            // The caller may have stopped waiting.
            let _ = sender.send(outcome);
        });
        let timeout = deadline.since(self.clock.now());
        match E::Rt::timeout(timeout, removed).await {
            Ok(Ok(Ok(_))) if self.leads() == Some(leadership) => Ok(()),
            Ok(Ok(Err(code))) if code.class() == ErrorClass::Retryable => Err(code),
            Ok(_) => Err(ErrorCode::NOT_LEADER),
            Err(_) => Err(self.too_late()),
        }
    }
}
