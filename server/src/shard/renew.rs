//! Renewals: no log write, but a read-index round (G1, G3, docs/contributing/PROOFS.md#renewal-a-read-index-round).
//!
//! Why a renewal is safe: a majority of the voters accepted a message from this leader that was
//! sent after the renewal was read from its socket. When they accepted it, none of them had voted
//! for another leader. So any later leader is elected after the client sent the renewal. It gives
//! the lease its full TTL from then on, while the client counts the same TTL from before its send.
//! If the log has a record of a shorter remaining time, as for leases that were silent for long,
//! that record is removed first.
//!
//! A round costs several times as much as the renewal itself. So routine renewals that arrive close together
//! wait for the same one.
//!
//! Such a renewal takes its number first, so the argument is the same. A renewal does not wait if it is alone,
//! early, late, empty or the first of a term, or if its answer has news. Each still takes three packets.
//!
//! Waiting for the next heartbeat instead could take 60 ms, and a client's library suspects the node after
//! 25 ms. Renewing under a leader lease, without a round, would make safety depend on the nodes' clocks during
//! an election.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use leasehold_core::LeaseView;
use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::{LeaseId, NodeId};
use leasehold_protocol::limits::RENEW_BATCH_MAX;
use leasehold_protocol::reply::{RenewReply, RenewResult, Reply};
use leasehold_protocol::request::{RenewItem, RenewRequest, Request};
use openraft::AsyncRuntime;

use super::{Origin, Shard};
use crate::env::{Clock, Env, MonoTime};
use crate::lease::Extended;
use crate::raft::Leadership;
use crate::reply::ReplyTo;

/// How long a routine renewal waits for a round before it starts one. The reply is also TCP's
/// acknowledgement, without which a client's kernel repeats the request after 5 ms (`leasehold_dial::Link`).
const SPARE_TIME: Duration = Duration::from_millis(4);
/// A message with more leases than this is worth a round of its own.
const SHARING_LEASES_MAX: usize = 32;

/// When the last renewal reached this leader.
#[derive(Default)]
pub(super) struct LastRenewal(Cell<MonoTime>);

impl<E: Env> Shard<E> {
    pub(super) fn renew(self: &Rc<Self>, request: RenewRequest, to: ReplyTo, origin: Origin) {
        if request.items.len() > RENEW_BATCH_MAX {
            return to.error(ErrorCode::TOO_MANY_ITEMS, NodeId(0));
        }
        self.note_renewal(&request, &to);
        let Some(leadership) = self.leads() else {
            if let Some(leader) = self.elsewhere(origin) {
                let timeout_ms = request.timeout_ms;
                return self.forward(leader, Request::Renew(request), timeout_ms, to);
            }
            return to.error(ErrorCode::NOT_LEADER, self.leader());
        };
        // Not after the round, because a close may arrive meanwhile.
        for item in &request.items {
            self.leases.borrow_mut().clear_closing(item.lease);
        }
        let Some(room) = self.room_to_renew() else { return self.busy(&to) };
        let may_wait = self.may_wait_for_round(&request);
        self.last_renewal.0.set(self.clock.now());
        let shard = Rc::clone(self);
        let _detached = E::Rt::spawn(async move {
            let confirmed = if may_wait {
                shard.shared_barrier(leadership, request.timeout_ms, SPARE_TIME).await
            } else {
                shard.barrier(leadership, request.timeout_ms).await
            };
            let renewed = match confirmed {
                Ok(()) => shard.renewed(leadership, &request).await,
                Err(code) => Err(code),
            };
            match renewed {
                Ok(reply) => to.send(&Reply::Renewed(reply)),
                Err(code) => shard.fail(&to, code),
            }
            drop(room);
        });
    }

    fn may_wait_for_round(&self, request: &RenewRequest) -> bool {
        // Where renewals are rare, no other one would come to share the round.
        let is_alone = self.clock.now().since(self.last_renewal.0.get()) > SPARE_TIME;
        // The client suspects this node, and turns to another one unless it answers at once.
        let is_probe = request.items.is_empty();
        let is_large = request.items.len() > SHARING_LEASES_MAX;
        let has_time = Self::timeout(request.timeout_ms) >= 8 * SPARE_TIME;
        has_time
            && !(is_alone || is_probe || is_large)
            && request.items.iter().all(|item| self.is_routine(item))
    }

    /// Returns whether a renewal comes on schedule, and its answer has no news for the client.
    fn is_routine(&self, item: &RenewItem) -> bool {
        let state = self.state.borrow();
        let Some(lease) = state.lease(item.lease) else { return false };
        let (leases, ttl_ms) = (self.leases.borrow(), lease.ttl_ms());
        // Clients renew after a fifth to a third of the TTL. An earlier renewal confirms a grant or was
        // requested by the program, and a later one has no time to spare.
        let age_ms = ttl_ms - leases.remaining_ms(item.lease, ttl_ms, self.clock.slow_now());
        let is_on_schedule = (ttl_ms / 6..=ttl_ms / 5 * 2).contains(&age_ms);
        // A new leader does not know how much of the client's time the election has taken.
        let is_age_known = leases.has_stamp(item.lease);
        is_age_known && is_on_schedule && item.version == lease.version()
    }

    /// The answer, once no later leader can start any of the leases with less than its full TTL. If
    /// the record of a lease cannot be removed now, only that lease is refused.
    async fn renewed(
        self: &Rc<Self>,
        leadership: Leadership,
        request: &RenewRequest,
    ) -> Result<RenewReply, ErrorCode> {
        let deadline = self.deadline(request.timeout_ms);
        let mut failed = None;
        loop {
            let (mut reply, recorded) = self.extend(&request.items);
            if recorded.is_empty() {
                return Ok(reply);
            }
            if let Some(code) = failed {
                let is_recorded = |result: &&mut RenewResult| recorded.contains(&result.lease);
                for result in reply.results.iter_mut().filter(is_recorded) {
                    (result.error, result.ttl_ms) = (Some(code), 0);
                }
                return Ok(reply);
            }
            failed = self.forget_remaining(leadership, recorded, deadline).await.err();
            if self.leads() != Some(leadership) {
                return Err(ErrorCode::NOT_LEADER);
            }
        }
    }

    /// Restarts the TTLs. Reads and sets the deadline and the hold-set version in this one step, so
    /// that no grant can come between them. Also returns the leases that have, or may soon have, a
    /// record of a shorter remaining time. Their TTLs are restarted too, but the answer must wait.
    fn extend(&self, items: &[RenewItem]) -> (RenewReply, Vec<LeaseId>) {
        let now = self.clock.slow_now();
        let mut recorded = Vec::new();
        // One short loop after the other, in which the processor waits for the memory of several
        // leases at once.
        let state = self.state.borrow();
        let found: Vec<_> = items.iter().map(|item| state.lease(item.lease)).collect();
        let told = |(item, lease): (&RenewItem, Option<LeaseView<'_>>)| match lease
            .filter(|lease| lease.has_secret(&item.secret))
        {
            Some(lease) => {
                let (ttl_ms, version) = (lease.ttl_ms(), lease.version());
                RenewResult { lease: item.lease, error: None, ttl_ms, version }
            }
            None => refused(item, ErrorCode::LEASE_DEAD),
        };
        let mut results: Vec<_> = items.iter().zip(found).map(told).collect();
        let mut leases = self.leases.borrow_mut();
        for (item, result) in items.iter().zip(&mut results).filter(|(_, it)| it.error.is_none()) {
            match leases.extend(item.lease, result.ttl_ms, now) {
                Extended::Expiring => *result = refused(item, ErrorCode::LEASE_EXPIRING),
                Extended::Yes if state.remaining_times().get(item.lease).is_none() => {}
                Extended::Yes | Extended::Recording => recorded.push(item.lease),
            }
        }
        (RenewReply { results, leader: NodeId(0) }, recorded)
    }
}

fn refused(item: &RenewItem, error: ErrorCode) -> RenewResult {
    RenewResult { lease: item.lease, error: Some(error), ttl_ms: 0, version: item.version }
}
