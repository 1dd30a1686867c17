//! The state of a session's leases.

use leasehold_protocol::ids::ShardId;

use crate::{LeaseState, Session};

impl Session {
    /// Returns the state of this session's lease in a shard, without asking the cluster. A pool of
    /// sessions needs it to move a request away from a session that a quota refuses.
    pub fn lease_state(&self, shard: ShardId) -> LeaseState {
        self.inner.client.engine.enter(|inner, _| inner.core.lease_state(self.inner.id, shard))
    }
}
