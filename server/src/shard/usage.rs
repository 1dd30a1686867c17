//! Keeps the counts for the quotas of identities (`access::Usage`) in step with the state, and asks them
//! before a command is proposed.

use std::rc::Rc;

use leasehold_core::Change;
use leasehold_protocol::command::Command;
use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::LeaseId;
use leasehold_protocol::reply::ErrorReply;
use openraft::AsyncRuntime;

use super::Shard;
use super::expire::{WALK_LEN, WALK_PAUSE};
use crate::access::{Resource, Seat};
use crate::env::Env;

impl<E: Env> Shard<E> {
    /// Takes the seats in its identity's quota for what a client's command adds to the shard. A command
    /// that was executed before needs none, so that its client always learns the outcome.
    pub(super) fn reserve(self: &Rc<Self>, command: &Command) -> Result<Option<Seat>, ErrorReply> {
        if !self.usage.is_restricted() || self.leads().is_none() {
            return Ok(None);
        }
        if self.usage.is_outdated() {
            self.recount_usage();
        }
        let (caller, count) = match command {
            Command::Open { label, .. } => {
                let label = std::str::from_utf8(label).unwrap_or_default();
                return self.usage.reserve(label, Resource::Session);
            }
            Command::Acquire { caller, .. } => (caller, 1),
            Command::AcquireAll { caller, wants, .. } => (caller, wants.len() as u32),
            _ => return Ok(None),
        };
        // No event tells that a key was entered again, or left.
        self.count_usage(caller.lease);
        let state = self.state.borrow();
        // Its number could be guessed, and the session be opened just before this command is applied.
        if caller.lease.0 > state.last_lease() {
            let text = "This node does not know the session yet.";
            return Err(ErrorReply::new(ErrorCode::BUSY, text));
        }
        match state.lease_of(caller.lease, &caller.secret) {
            Some(lease) if !lease.remembers(caller.number) => {
                self.usage.reserve(lease.label(), Resource::Locks(count))
            }
            _ => Ok(None),
        }
    }

    /// Follows what commands changed.
    pub(super) fn follow_usage(self: &Rc<Self>, events: &[Change]) {
        if !self.usage.is_restricted() {
            return;
        }
        for event in events {
            self.usage.count_event(event);
        }
        if self.usage.is_outdated() {
            return self.recount_usage();
        }
        events.iter().filter_map(|event| event.what.lease()).for_each(|id| self.count_usage(id));
    }

    fn count_usage(&self, lease: LeaseId) {
        self.usage.follow(lease, self.state.borrow().lease(lease).as_ref());
    }

    /// Counts all leases again, without blocking the core: at the start, and when a snapshot has replaced
    /// the state or the permissions have changed. Meanwhile, whoever has a quota is told to come again.
    pub(super) fn recount_usage(self: &Rc<Self>) {
        if !self.usage.is_restricted() {
            return;
        }
        let (shard, begun) = (Rc::clone(self), self.usage.begin());
        let _detached = E::Rt::spawn(async move {
            let mut after = LeaseId(0);
            while shard.usage.is_counting(begun) {
                let chunk: Vec<_> =
                    shard.state.borrow().leases_after(after).take(WALK_LEN).collect();
                let Some((last, _)) = chunk.last() else { return shard.usage.complete() };
                after = *last;
                for (lease, _) in chunk {
                    shard.count_usage(lease);
                }
                E::Rt::sleep(WALK_PAUSE).await;
            }
        });
    }
}
