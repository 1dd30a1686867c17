//! The state of a session's leases.

use leasehold_protocol::ids::ShardId;

use crate::{LeaseState, Session};

impl Session {
    /// Returns the state of this session's lease in a shard, without asking the cluster. That of a
    /// pool is always `Unopened`.
    pub fn lease_state(&self, shard: ShardId) -> LeaseState {
        self.inner.client.engine.enter(|inner, _| inner.core.lease_state(self.inner.id, shard))
    }
}
