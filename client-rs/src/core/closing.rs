//! Closing a session while its last releases are in flight, without waiting for them first.
//!
//! The close follows the releases on their connection, so the cluster applies it after them and the
//! holds end as released. If they must be sent again, it waits for their answers. Until then the
//! lease stays in the tables, but is not renewed.

use leasehold_protocol::ids::ShardId;

use super::cell::LossCause;
use super::exchange::State;
use super::interrupted::LeaseEnd;
use super::lease::Lease;
use super::{ConnId, Core, LeaseKey, OpId, SessionId};

impl Core {
    /// Whether a lease has nothing left but releases whose callers wait for the answers.
    pub(super) fn only_awaits_releases(&self, lease: &Lease) -> bool {
        let is_awaited = |id: &OpId| {
            let release = self.ops.get(id).and_then(|op| op.release);
            release.is_some_and(|release| release.awaited && release.exchange.is_some())
        };
        lease.holds.is_empty()
            && lease.pending.is_empty()
            && lease.reading.is_none()
            && !lease.releasing.is_empty()
            && lease.releasing.iter().all(is_awaited)
            && self.end_of(lease) == LeaseEnd::Close
    }

    /// Returns a closing session's lease in a shard, if that still awaits releases.
    pub(super) fn releasing_lease(&self, session: SessionId, shard: ShardId) -> Option<&Lease> {
        Some(&self.leases[self.sessions.get(&session)?.leases.get(&shard)?])
    }

    /// Returns the connection on which all releases of a lease are in flight, if there is one.
    pub(super) fn conn_of_releases(&self, lease: &Lease) -> Option<ConnId> {
        let mut conns = lease.releasing.iter().map(|id| {
            match self.exchanges.get(&self.ops.get(id)?.release?.exchange?)?.state {
                State::Sent(conn) => Some(conn),
                _ => None,
            }
        });
        let first = conns.next()??;
        conns.all(|conn| conn == Some(first)).then_some(first)
    }

    /// Whether this lease belongs to a session that was closed.
    pub(super) fn is_closing(&self, key: LeaseKey) -> bool {
        let session = self.leases.get(&key).and_then(|lease| lease.session);
        session.is_some_and(|id| self.sessions.get(&id).is_none_or(|session| session.closing))
    }

    /// Forgets the lease of a closed session once its last release is answered.
    pub(super) fn end_if_closing(&mut self, key: LeaseKey) {
        if self.is_closing(key) && self.leases[&key].releasing.is_empty() {
            self.end_lease(key, LossCause::SessionClosed);
        }
    }
}
