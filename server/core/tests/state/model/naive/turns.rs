//! Reservations in byte order (G4). Every answer is recomputed from the holds and queues.
//!
//! `head`, `is_dormant` and `reserver` call each other. The recursion ends, because `is_dormant`
//! asks only about earlier keys.

use std::collections::BTreeMap;

use leasehold_protocol::ids::Mode;

use super::{Model, Run, Waiting};

/// The reserver of each reserved key.
pub(crate) type Reservations = BTreeMap<Vec<u8>, Waiting>;

impl Waiting {
    pub(super) fn is_same_acquire(&self, other: &Self) -> bool {
        self.lease == other.lease && self.number == other.number
    }
}

impl Model {
    /// The waiter whose turn it is.
    pub(super) fn head(&self, key: &[u8]) -> Option<&Waiting> {
        self.keys.get(key)?.queue.iter().find(|waiter| !self.is_dormant(key, waiter))
    }

    /// Whether others may pass the waiter in this queue, because the waiter lacks an earlier key.
    pub(crate) fn is_dormant(&self, key: &[u8], waiter: &Waiting) -> bool {
        let mut earlier_keys = waiter.all.iter().filter(|other| other.as_slice() < key);
        self.is_upgraded && earlier_keys.any(|earlier| !self.is_reserved_by(earlier, waiter))
    }

    fn reserver(&self, key: &[u8]) -> Option<&Waiting> {
        let head = self.head(key)?;
        let wants_several = head.all.len() > 1;
        (self.is_upgraded && wants_several && self.keys[key].fits(head.mode)).then_some(head)
    }

    fn is_reserved_by(&self, key: &[u8], waiter: &Waiting) -> bool {
        self.reserver(key).is_some_and(|reserver| reserver.is_same_acquire(waiter))
    }

    /// Whether a new acquire may have the key at once. Only dormant waiters are overtaken.
    pub(super) fn is_free_for(&self, key: &[u8], mode: Mode) -> bool {
        self.head(key).is_none() && self.keys[key].fits(mode)
    }

    pub(crate) fn reservations(&self) -> Reservations {
        let keys = self.keys.keys();
        keys.filter_map(|key| self.reserver(key).map(|waiter| (key.clone(), waiter.clone())))
            .collect()
    }

    /// Adds the keys at which a waiter has woken or become dormant since the last call, because
    /// their queues may have another head. The order of the keys decides who gets which token.
    pub(super) fn follow_reservations(&self, run: &mut Run, keys_to_serve: &mut Vec<Vec<u8>>) {
        let present = self.reservations();
        for (key, entry) in &self.keys {
            let former_reserver = run.reservations.get(key);
            let present_reserver = present.get(key);
            if former_reserver == present_reserver {
                continue;
            }
            for waiter in former_reserver.into_iter().chain(present_reserver) {
                let still_waits = entry.queue.contains(waiter);
                if still_waits {
                    let next_key = waiter.all.iter().filter(|other| *other > key).min();
                    keys_to_serve.extend(next_key.cloned());
                }
            }
        }
        run.reservations = present;
    }
}
