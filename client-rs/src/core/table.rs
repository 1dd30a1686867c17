//! A hash table by id or by `Key`.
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

/// Has the methods of a `HashMap` that do not show the order of its entries.
#[derive(Debug)]
pub(crate) struct Table<K, V>(HashMap<K, V, BuildHasherDefault<IdHasher>>);

impl<K: Eq + Hash, V> Table<K, V> {
    pub(crate) fn new() -> Self {
        Self(HashMap::default())
    }

    pub(crate) fn len(&self) -> usize {
        self.0.len()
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

    /// Iterates over the entries in any order, which must not become visible.
    pub(super) fn entries(&self) -> impl Iterator<Item = (&K, &V)> {
        self.0.iter()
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
