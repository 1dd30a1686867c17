//! Who stands in whose way. A leader with much to clean up reads this to begin with what waiters need.

use alloc::vec::Vec;

use leasehold_protocol::ids::{LeaseId, Token};

use crate::blob::KeyRef;
use crate::cow::Map;
use crate::state::State;
use crate::table::KeyState;

/// Number of holders and waiters that make the front of a key.
pub const FRONT_LEN: usize = 32;

/// Something that keeps a key from later acquires until it ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Blocker {
    /// A lease that holds the key or waits for it.
    Lease(LeaseId),
    /// A hold that is forced to end, or the lock-delay of a lost one.
    Hold(Token),
}

/// A key that has waiters.
#[derive(Clone, Copy, Debug)]
pub struct Contended<'a>(&'a KeyState);

impl Contended<'_> {
    /// Iterates over its first `FRONT_LEN` leases: the holders, and then the waiters in their order.
    pub fn front(self) -> impl Iterator<Item = LeaseId> {
        let holders = self.0.holds.iter().map(|(lease, _)| *lease);
        holders.chain(self.0.queue.iter().map(|(_, waiter)| waiter.lease)).take(FRONT_LEN)
    }

    /// Returns whether it has more blockers than fit into its front.
    pub fn is_crowded(self) -> bool {
        self.0.holds.len() + self.0.delayed.len() + self.0.queue.len() > FRONT_LEN
    }
}

impl State {
    /// Iterates over a key's present blockers, the waiters last. The walk may continue while the state
    /// changes, and creating it takes O(1).
    pub fn walk_blockers(&self, key: &[u8]) -> impl Iterator<Item = Blocker> + use<> {
        let blockers = self.keys.get(KeyRef::new(key)).map(|entry| {
            let holders = entry.holds.clone().into_iter().flat_map(|(lease, hold)| {
                let forced = hold.forced.is_some().then_some(Blocker::Hold(hold.token));
                [Blocker::Lease(lease)].into_iter().chain(forced)
            });
            let delays = Map::clone(&entry.delayed).into_iter();
            let delays = delays.map(|(token, _)| Blocker::Hold(Token(token)));
            let waiters = Map::clone(&entry.queue).into_iter();
            holders.chain(delays).chain(waiters.map(|(_, waiter)| Blocker::Lease(waiter.lease)))
        });
        blockers.into_iter().flatten()
    }

    /// Iterates over the keys that have waiters now, like `walk_blockers`.
    pub fn walk_contended(&self) -> impl Iterator<Item = Vec<u8>> + use<> {
        self.contended.clone().into_iter().map(|(key, ())| key.to_vec())
    }

    /// Returns whether a key is in use with another number of permits than this, which is 0 for a lock.
    pub fn has_other_limit(&self, key: &[u8], limit: u32) -> bool {
        self.keys.get(KeyRef::new(key)).is_some_and(|entry| entry.check_limit(limit).is_err())
    }

    /// Returns a key if it has waiters.
    pub fn contended(&self, key: &[u8]) -> Option<Contended<'_>> {
        let (key, ()) = self.contended.get_entry(&KeyRef::new(key))?;
        self.keys.get(key).map(Contended)
    }

    /// Iterates over the keys that a lease waits for, or holds while others wait.
    pub fn contended_of(&self, lease: LeaseId) -> impl Iterator<Item = Contended<'_>> {
        let claims = self.leases.get(&lease).into_iter().flat_map(|lease| lease.claims.iter());
        let keys = claims.map(|(_, claim)| claim.key());
        keys.filter(|key| self.contended.get(*key).is_some())
            .filter_map(|key| self.keys.get(key))
            .map(Contended)
    }
}
