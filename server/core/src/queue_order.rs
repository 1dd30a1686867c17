//! Whose turn it is in a queue that has acquires of several keys (G4).
//!
//! Such an acquire has a place in all its queues, but *reserves* its keys in byte order. It reserves a
//! key while it is the head of that queue and the key admits it. In the queues of later keys it is
//! *dormant*, and others pass it: the *head* of a queue is the first waiter that is not dormant.
//!
//! So a waiter keeps others only from keys up to the one that it lacks, like a program that takes them
//! one by one, and no cycle of waits can form. It keeps its places, so no later waiter can take a
//! reservation from it, and it does not starve.
//!
//! All of this follows from the holds and queues. `Turns` is only an index, and is in no snapshot. At
//! `Level::V1` it is empty, so that the head is always the first waiter.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::ops::Bound;

use leasehold_protocol::command::Level;
use leasehold_protocol::ids::{LeaseId, Mode, Number};

use crate::blob::{Key, KeyRef};
use crate::cow::Map;
use crate::state::State;
use crate::table::{KeyState, Waiter};

type Acquire = (LeaseId, Number);

/// See the module.
#[derive(Clone, Debug, Default)]
pub(crate) struct Turns {
    /// The places of each key's dormant waiters. No set is empty.
    dormant: Map<Key, Map<u64, ()>>,
    reserved: Map<Key, Acquire>,
}

impl Turns {
    pub(crate) fn set_dormant(&mut self, key: &Key, place: u64, is_dormant: bool) {
        let mut places = self.dormant.remove(key).unwrap_or_default();
        if is_dormant {
            places.insert(place, ());
        } else {
            places.remove(&place);
        }
        if !places.is_empty() {
            self.dormant.insert(key.clone(), places);
        }
    }

    /// Forgets a waiter that has left the key's queue.
    pub(crate) fn leave(&mut self, key: &Key, place: u64, lease: LeaseId) {
        self.set_dormant(key, place, false);
        self.reserved.remove_if(key, |(reserver, _)| *reserver == lease);
    }

    pub(crate) fn is_dormant(&self, key: &[u8], place: u64) -> bool {
        self.dormant.get(&KeyRef::new(key)).is_some_and(|places| places.get(&place).is_some())
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.dormant.is_empty() && self.reserved.is_empty()
    }
}

impl State {
    /// Returns the waiter whose turn it is.
    pub(crate) fn head<'a>(&self, key: &[u8], entry: &'a KeyState) -> Option<&'a Waiter> {
        let (&first, waiter) = entry.queue.first()?;
        if waiter.parts == 1 {
            return Some(waiter);
        }
        let Some(dormant) = self.turns.dormant.get(&KeyRef::new(key)) else { return Some(waiter) };
        if dormant.first().is_none_or(|(place, ())| *place != first) {
            return Some(waiter);
        }
        if dormant.len() == entry.queue.len() {
            return None;
        }
        // Thousands may be dormant, so this bisects for the last place with only dormant ones before it.
        let (mut low, mut high) = (first, *entry.queue.last()?.0);
        while low < high {
            let middle = high - (high - low) / 2;
            if entry.queue.rank(&middle) == dormant.rank(&middle) {
                low = middle;
            } else {
                high = middle - 1;
            }
        }
        let (place, waiter) = entry.queue.iter_from(Bound::Included(&low)).next()?;
        dormant.get(place).is_none().then_some(waiter)
    }

    /// Whether an acquire of this mode may be granted at once.
    pub(crate) fn is_free_for(&self, key: &[u8], entry: &KeyState, mode: Mode) -> bool {
        self.head(key, entry).is_none() && entry.admits(mode)
    }

    /// Returns the acquire of several keys that could have this one.
    pub(crate) fn reserver(&self, key: &Key) -> Option<Acquire> {
        let entry = self.keys.get(key)?;
        let head = self.head(key, entry).filter(|it| it.parts > 1 && entry.admits(it.mode))?;
        Some((head.lease, head.number))
    }

    /// Makes a new waiter dormant in all queues but its first. `update_turns` must follow.
    pub(crate) fn begin_turns(&mut self, lease: LeaseId, number: Number) {
        if self.level == Level::V1 {
            return;
        }
        let keys = self.keys_in_byte_order((lease, number));
        keys.iter().skip(1).for_each(|key| self.set_dormant(key, lease, true));
    }

    /// Moves the reservations after the holds or queues of these keys have changed. Adds the keys that
    /// may have another head now to `changed`.
    #[inline]
    pub(crate) fn update_turns(&mut self, keys: &[Key], changed: &mut Vec<Key>) {
        if !self.turns.is_empty() {
            self.move_reservations(keys, changed);
        }
    }

    /// A reservation affects only later keys, so one pass in byte order settles all.
    fn move_reservations(&mut self, keys: &[Key], changed: &mut Vec<Key>) {
        let is_stale = |key: &&Key| self.reserver(key).as_ref() != self.turns.reserved.get(*key);
        let mut open: BTreeMap<_, _> =
            keys.iter().filter(is_stale).map(|key| (key.name().clone(), key.clone())).collect();
        // A reservation often moves through all keys of an acquire, which are looked up only once.
        let mut keys_by_acquire = BTreeMap::new();
        while let Some((_, key)) = open.pop_first() {
            let present = self.reserver(&key);
            let former = match present {
                Some(acquire) => self.turns.reserved.insert(key.clone(), acquire),
                None => self.turns.reserved.remove(&key),
            };
            for (acquire, is_dormant) in [(former, true), (present, false)] {
                let Some(acquire) = acquire.filter(|_| former != present) else { continue };
                let own = keys_by_acquire
                    .entry(acquire)
                    .or_insert_with(|| self.keys_in_byte_order(acquire));
                let Some(next) = own.get(own.partition_point(|it| it.name() <= key.name())) else {
                    continue;
                };
                self.set_dormant(next, acquire.0, is_dormant);
                open.insert(next.name().clone(), next.clone());
                changed.push(next.clone());
            }
        }
    }

    fn keys_in_byte_order(&self, (lease, number): Acquire) -> Vec<Key> {
        let mut keys = self.keys_of(lease, number);
        keys.sort_unstable_by(|a, b| a.name().cmp(b.name()));
        keys
    }

    fn set_dormant(&mut self, key: &Key, lease: LeaseId, is_dormant: bool) {
        if let Some(place) = self.keys.get(key).and_then(|entry| entry.places.get(&lease)) {
            self.turns.set_dormant(key, *place, is_dormant);
        }
    }
}
