//! What a pool of sessions must know about a lease.

use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::ShardId;

use super::lease::Lease;
use super::{Core, SessionId};

/// The state of a session's lease in one shard. Open leases count against the quota `sessions`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum LeaseState {
    /// The lease is not needed yet, or is being opened.
    Unopened,
    /// A quota keeps the lease from being opened, so none of its requests is in a queue.
    Refused,
    /// The lease is open, and has a hold or an unfinished acquire, cancel or release.
    Busy,
    /// The lease is open and unused.
    Idle,
}

impl Lease {
    /// Whether it has no hold, and no unfinished acquire, cancel or release.
    pub(super) fn is_unused(&self) -> bool {
        self.pending.is_empty() && self.holds.is_empty() && self.releasing.is_empty()
    }
}

impl Core {
    pub(crate) fn lease_state(&self, session: SessionId, shard: ShardId) -> LeaseState {
        let key = self.sessions.get(&session).and_then(|session| session.leases.get(&shard));
        let lease = key.and_then(|key| self.leases.get(key));
        lease.map_or(LeaseState::Unopened, |lease| self.state_of(lease))
    }

    pub(super) fn state_of(&self, lease: &Lease) -> LeaseState {
        let refusal = lease.opening.and_then(|id| self.exchange(id)?.last_failure());
        match lease.id {
            Some(_) if lease.is_unused() => LeaseState::Idle,
            Some(_) => LeaseState::Busy,
            None if refusal.is_some_and(|it| it.code == ErrorCode::QUOTA_REACHED) => {
                LeaseState::Refused
            }
            None => LeaseState::Unopened,
        }
    }
}
