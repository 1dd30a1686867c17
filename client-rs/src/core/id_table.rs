//! A table by id, for what each request looks up many times.
//!
//! Ids are counted up, and most live briefly. So the low bits of an id select a slot, which is rarely
//! needed by two at once. An entry that loses its slot to a newer one moves to a hash table.

use std::hash::Hash;
use std::ops::{Index, IndexMut};

use super::table::Table;

/// Slots for each entry of a small table. Ids of several kinds come from one counter, so they have gaps.
const SLOTS_PER_ENTRY: usize = 8;
/// Beyond this many slots, a table has only two for each entry, to save memory. A backlog then still goes
/// through the slots in order, which spares it a hash table's cache misses.
const SMALL_MAX: usize = 2048;

#[cfg(test)]
thread_local! {
    /// The entries that this thread has looked up or scanned: a measure of the core's work for tests.
    pub(super) static STEPS: std::cell::Cell<usize> = const { std::cell::Cell::new(0) };
}

#[cfg(test)]
fn count_steps(count: usize) {
    STEPS.set(STEPS.get() + count);
}

/// A key that selects its slot.
pub(crate) trait Id: Copy + Ord + Hash {
    #[cfg(test)]
    const COUNTS_AS_STEP: bool = true;

    /// Returns a number that few other keys have.
    fn number(self) -> u64;
}

impl Id for u64 {
    fn number(self) -> u64 {
        self
    }
}

/// Defines types of ids.
macro_rules! ids {
    ($($(#[$doc:meta])* $name:ident)*) => {
        $(
            $(#[$doc])*
            #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
            pub(crate) struct $name(pub(crate) u64);

            impl Id for $name {
                fn number(self) -> u64 {
                    self.0
                }
            }
        )*
    };
}
pub(super) use ids;

/// A map whose order is never visible. Indexing asserts that the id is there.
#[derive(Debug)]
pub(crate) struct IdTable<K, V> {
    /// None, or a power of two.
    slots: Vec<Option<(K, V)>>,
    displaced: Table<K, V>,
    /// No displaced id has a higher number, so looking for a new id needs no hash.
    displaced_upto: u64,
    len: usize,
}

impl<K: Id, V> IdTable<K, V> {
    pub(crate) fn new() -> Self {
        Self { slots: Vec::new(), displaced: Table::new(), displaced_upto: 0, len: 0 }
    }

    pub(crate) fn len(&self) -> usize {
        self.len
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.len == 0
    }

    #[inline]
    fn slot(&self, id: K) -> usize {
        #[cfg(test)]
        count_steps(usize::from(K::COUNTS_AS_STEP));
        id.number() as usize & self.slots.len().wrapping_sub(1)
    }

    #[inline]
    pub(crate) fn contains_key(&self, id: &K) -> bool {
        self.get(id).is_some()
    }

    #[inline]
    pub(crate) fn get(&self, id: &K) -> Option<&V> {
        match self.slots.get(self.slot(*id))? {
            Some((other, value)) if other == id => Some(value),
            _ if id.number() > self.displaced_upto => None,
            _ => self.displaced.get(id),
        }
    }

    #[inline]
    pub(crate) fn get_mut(&mut self, id: &K) -> Option<&mut V> {
        let slot = self.slot(*id);
        match self.slots.get_mut(slot)? {
            Some((other, value)) if other == id => Some(value),
            _ if id.number() > self.displaced_upto => None,
            _ => self.displaced.get_mut(id),
        }
    }

    /// Sets the value of an id.
    #[inline]
    pub(crate) fn insert(&mut self, id: K, value: V) {
        if let Some(present) = self.get_mut(&id) {
            *present = value;
            return;
        }
        self.len += 1;
        if self.slots.len() < SMALL_MAX.min(self.len * SLOTS_PER_ENTRY).max(2 * self.len) {
            self.grow();
        }
        let slot = self.slot(id);
        if let Some((older, value)) = self.slots[slot].take() {
            self.displaced_upto = self.displaced_upto.max(older.number());
            self.displaced.insert(older, value);
        }
        self.slots[slot] = Some((id, value));
    }

    /// Doubles the slots. Ids that had different slots still do.
    #[cold]
    fn grow(&mut self) {
        let former_len = self.slots.len();
        self.slots.resize_with(SLOTS_PER_ENTRY.max(2 * former_len), || None);
        for former in 0..former_len {
            if let Some((id, _)) = self.slots[former] {
                let slot = self.slot(id);
                self.slots.swap(former, slot);
            }
        }
    }

    #[inline]
    pub(crate) fn remove(&mut self, id: &K) -> Option<V> {
        let slot = self.slot(*id);
        let value = match self.slots.get_mut(slot)?.take_if(|(other, _)| other == id) {
            Some((_, value)) => value,
            None if id.number() > self.displaced_upto => return None,
            None => self.displaced.remove(id)?,
        };
        self.len -= 1;
        Some(value)
    }

    fn entries(&self) -> impl Iterator<Item = (&K, &V)> {
        #[cfg(test)]
        count_steps(self.len);
        self.slots.iter().flatten().map(|(id, value)| (id, value)).chain(self.displaced.entries())
    }

    /// Whether any entry fits.
    pub(crate) fn any(&self, mut fits: impl FnMut(&V) -> bool) -> bool {
        self.entries().any(|(_, value)| fits(value))
    }

    /// How many entries fit.
    pub(crate) fn count(&self, mut fits: impl FnMut(&V) -> bool) -> usize {
        self.entries().filter(|(_, value)| fits(value)).count()
    }

    /// The ids of all entries that fit, in ascending order.
    pub(crate) fn ids(&self, mut fits: impl FnMut(&V) -> bool) -> Vec<K> {
        let fitting = self.entries().filter(|(_, value)| fits(value));
        let mut ids: Vec<K> = fitting.map(|(id, _)| *id).collect();
        ids.sort_unstable();
        ids
    }
}

impl<K: Id, V> Index<&K> for IdTable<K, V> {
    type Output = V;

    #[inline]
    fn index(&self, id: &K) -> &V {
        self.get(id).expect("the id is in the table")
    }
}

impl<K: Id, V> IndexMut<&K> for IdTable<K, V> {
    #[inline]
    fn index_mut(&mut self, id: &K) -> &mut V {
        self.get_mut(id).expect("the id is in the table")
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::core::rng::Rng;

    #[test]
    fn any_sequence_leaves_what_it_leaves_in_a_tree() {
        let (mut rng, mut table, mut model) = (Rng::new(7), IdTable::new(), BTreeMap::new());
        for step in 0..20_000 {
            // Up to three ids for each slot.
            let id = rng.below(1 + step / 20) + 2 * SMALL_MAX as u64 * rng.below(3);
            assert_eq!(table.get(&id), model.get(&id));
            if rng.below(3) == 0 {
                assert_eq!(table.remove(&id), model.remove(&id));
            } else {
                table.insert(id, step);
                model.insert(id, step);
            }
            assert_eq!(table.len(), model.len());
        }
        assert_eq!(table.slots.len(), 2 * SMALL_MAX);
        assert!(table.ids(|_| true).iter().eq(model.keys()));
    }
}
