//! Who stands in whose way. A leader with much to clean up reads this to begin with what waiters need.

use leasehold_protocol::ids::{LeaseId, Token};

use crate::blob::{Key, KeyRef};
use crate::cow::Map;
use crate::state::State;
use crate::table::KeyState;

/// Number of waiters at the head of a queue that a sample includes. It also includes the last one.
const SAMPLE_LEN: usize = 4;

/// Something that keeps a key from later acquires until it ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Blocker {
    /// A lease that holds the key or waits for it.
    Lease(LeaseId),
    /// A hold that is forced to end, or the lock-delay of a lost one.
    Hold(Token),
}

impl State {
    /// Iterates over a key's present blockers, the waiters first. The walk may continue while the state
    /// changes, and creating it takes O(1).
    pub fn walk_blockers(&self, key: &[u8]) -> impl Iterator<Item = Blocker> + use<> {
        let blockers = self.keys.get(KeyRef::new(key)).map(|entry| {
            let waiters =
                Map::clone(&entry.places).into_iter().map(|(lease, _)| Blocker::Lease(lease));
            let holders = entry.holds.clone().into_iter().flat_map(|(lease, hold)| {
                let forced = hold.forced.is_some().then_some(Blocker::Hold(hold.token));
                forced.into_iter().chain([Blocker::Lease(lease)])
            });
            let delays = Map::clone(&entry.delayed).into_iter();
            waiters.chain(holders).chain(delays.map(|(token, _)| Blocker::Hold(Token(token))))
        });
        blockers.into_iter().flatten()
    }

    /// Iterates over a few of the leases that wait for a key.
    pub fn sample_waiters(&self, key: &[u8]) -> impl Iterator<Item = LeaseId> {
        self.keys.get(KeyRef::new(key)).into_iter().flat_map(sample)
    }

    /// Like `sample_waiters`, for each key that a lease holds or waits for. The lease may be among them.
    pub fn sample_rivals(&self, lease: LeaseId) -> impl Iterator<Item = LeaseId> {
        self.contended_keys(lease).filter_map(|key| self.keys.get(key)).flat_map(sample)
    }

    /// Returns whether a lease waits, or holds a key that has waiters.
    pub fn is_contended(&self, lease: LeaseId) -> bool {
        self.contended_keys(lease).next().is_some()
    }

    fn contended_keys(&self, lease: LeaseId) -> impl Iterator<Item = &Key> {
        let claims = self.leases.get(&lease).into_iter().flat_map(|lease| lease.claims.iter());
        claims.map(|(_, claim)| claim.key()).filter(|key| self.contended.get(*key).is_some())
    }
}

fn sample(entry: &KeyState) -> impl Iterator<Item = LeaseId> {
    entry.queue.iter().take(SAMPLE_LEN).chain(entry.queue.last()).map(|(_, waiter)| waiter.lease)
}
