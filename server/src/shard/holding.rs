//! Tells a client's connection that it serves a holder or a waiter, so that a full node does not take it for idle.

use std::time::Duration;

use leasehold_protocol::command::{Command, OwnLease};
use leasehold_protocol::limits::TTL_MS_MAX;
use leasehold_protocol::request::RenewRequest;

use super::Shard;
use crate::env::{Clock, Env, MonoTime};
use crate::reply::ReplyTo;

/// Stands for the TTL of a session that a lagging follower does not know yet.
const USUAL_TTL_MS: u32 = 15_000;

impl<E: Env> Shard<E> {
    /// An acquire counts until the first renewal, whatever its outcome.
    pub(super) fn note_acquire(&self, command: &Command, to: &ReplyTo, now: MonoTime) {
        let (Command::Acquire { caller, own, .. } | Command::AcquireAll { caller, own, .. }) =
            command
        else {
            return;
        };
        let session_ms =
            self.state.borrow().lease(caller.lease).map_or(USUAL_TTL_MS, |lease| lease.ttl_ms());
        let own_ms = own.map_or(0, |own| own.ttl_ms & !OwnLease::MIN_HOLD);
        note_holding(session_ms.max(own_ms), to, now);
    }

    pub(super) fn note_renewal(&self, request: &RenewRequest, to: &ReplyTo) {
        let state = self.state.borrow();
        let mut leases =
            request.items.iter().filter_map(|item| state.lease_of(item.lease, &item.secret));
        if let Some(lease) = leases.find(|lease| lease.claims_len() > 0) {
            note_holding(lease.ttl_ms(), to, self.clock.now());
        }
    }
}

fn note_holding(ttl_ms: u32, to: &ReplyTo, now: MonoTime) {
    if let Some(connection) = to.pass().and_then(|pass| pass.connection) {
        // A living client renews after a third of the TTL, and reconnects after two thirds at the latest.
        // A longer minimum hold is renewed as often as its session.
        let half_ttl = Duration::from_millis(ttl_ms.min(TTL_MS_MAX).into()) / 2;
        connection.extend_holding(now.after(half_ttl));
    }
}
