//! Tables by id or by `Key`.
//!
//! A hash map with a fixed hash function: ids are counted up by this client, so nobody can choose
//! them to collide, and a key is in a table only while its session asks for it or holds it. The
//! order of the entries is never visible: whoever needs an order asks for sorted ids. So two runs
//! with the same seed do the same.
#![expect(clippy::disallowed_types, reason = "the hasher is stated, and the order is not visible")]

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::hash::{BuildHasherDefault, Hash, Hasher};
use std::ops::Index;

/// See the module.
#[derive(Debug)]
pub(crate) struct Table<K, V>(HashMap<K, V, BuildHasherDefault<IdHasher>>);

impl<K: Eq + Hash, V> Table<K, V> {
    pub(crate) fn new() -> Self {
        Self(HashMap::default())
    }

    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn contains_key(&self, id: &K) -> bool {
        self.0.contains_key(id)
    }

    pub(crate) fn get(&self, id: &K) -> Option<&V> {
        self.0.get(id)
    }

    pub(crate) fn get_mut(&mut self, id: &K) -> Option<&mut V> {
        self.0.get_mut(id)
    }

    pub(crate) fn insert(&mut self, id: K, value: V) -> Option<V> {
        self.0.insert(id, value)
    }

    pub(crate) fn remove(&mut self, id: &K) -> Option<V> {
        self.0.remove(id)
    }

    pub(crate) fn entry(&mut self, id: K) -> Entry<'_, K, V> {
        self.0.entry(id)
    }

    /// Whether any entry fits.
    pub(crate) fn any(&self, fits: impl FnMut(&V) -> bool) -> bool {
        self.0.values().any(fits)
    }

    /// How many entries fit.
    pub(crate) fn count(&self, mut fits: impl FnMut(&V) -> bool) -> usize {
        self.0.values().filter(|value| fits(value)).count()
    }
}

impl<K: Copy + Ord + Hash, V> Table<K, V> {
    /// Changes every entry. The result must not depend on their order.
    pub(crate) fn update_all(&mut self, mut update: impl FnMut(K, &mut V)) {
        self.0.iter_mut().for_each(|(id, value)| update(*id, value));
    }

    /// The ids of all entries that fit, in ascending order.
    pub(crate) fn ids(&self, mut fits: impl FnMut(&V) -> bool) -> Vec<K> {
        let fitting = self.0.iter().filter(|(_, value)| fits(value));
        let mut ids: Vec<K> = fitting.map(|(id, _)| *id).collect();
        ids.sort_unstable();
        ids
    }
}

impl<K: Copy + Ord + Hash, V> Index<&K> for Table<K, V> {
    type Output = V;

    fn index(&self, id: &K) -> &V {
        &self.0[id]
    }
}

/// Spreads consecutive numbers over all bits.
#[derive(Debug, Default)]
pub(crate) struct IdHasher(u64);

impl Hasher for IdHasher {
    fn write(&mut self, bytes: &[u8]) {
        for byte in bytes {
            self.write_u64(u64::from(*byte));
        }
    }

    #[inline]
    fn write_u64(&mut self, number: u64) {
        // An odd constant with well mixed bits: 2^64 divided by the golden ratio.
        self.0 = (self.0.rotate_left(5) ^ number).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    }

    #[inline]
    fn write_u32(&mut self, number: u32) {
        self.write_u64(u64::from(number));
    }

    #[inline]
    fn write_isize(&mut self, number: isize) {
        self.write_u64(number as u64);
    }

    #[inline]
    fn finish(&self) -> u64 {
        // The map takes its buckets from the low bits, which a product mixes least.
        self.0 ^ (self.0 >> 32)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_come_in_ascending_order() {
        let mut table = Table::new();
        for id in [9_u64, 3, 700, 1, 44] {
            assert_eq!(table.insert(id, id % 2 == 0), None);
        }
        assert_eq!(table.ids(|_| true), [1, 3, 9, 44, 700]);
        assert_eq!(table.ids(|even| *even), [44, 700]);
        assert_eq!(table.remove(&44), Some(true));
        assert!(table.any(|even| *even) && !table.contains_key(&44) && table[&700]);
    }
}
