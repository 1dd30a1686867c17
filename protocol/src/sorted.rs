//! A map and a set for ids and numbers, which mostly come in ascending order and leave in the same
//! order.
//!
//! Both cases take constant time and allocate nothing. Any other change moves up to half of the
//! entries, so these must be small and their number bounded.

use alloc::collections::{VecDeque, vec_deque};
use core::iter::Map;

/// An empty map frees its memory if it has room for more entries than this.
const KEPT_MAX: usize = 1024;

/// See the module.
#[derive(Clone, Debug)]
pub struct SortedMap<K, V>(VecDeque<(K, V)>);

impl<K, V> Default for SortedMap<K, V> {
    fn default() -> Self {
        Self(VecDeque::new())
    }
}

impl<K: Copy + Ord, V> SortedMap<K, V> {
    /// Returns the number of entries.
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Returns whether there is no entry.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Iterates over the entries in ascending order.
    pub fn entries(&self) -> impl Iterator<Item = &(K, V)> {
        self.0.iter()
    }

    /// Returns the index of a key's entry, or else the index that it would have.
    #[inline]
    fn find(&self, key: &K) -> Result<usize, usize> {
        match self.0.front() {
            Some((first, _)) if first == key => Ok(0),
            _ if self.0.back().is_none_or(|(last, _)| last < key) => Err(self.0.len()),
            _ => self.0.binary_search_by_key(key, |(other, _)| *other),
        }
    }

    /// Returns the value of a key.
    #[inline]
    pub fn get_mut(&mut self, key: &K) -> Option<&mut V> {
        self.find(key).ok().map(|index| &mut self.0[index].1)
    }

    /// Sets the value of a key.
    #[inline]
    pub fn insert(&mut self, key: K, value: V) {
        match self.find(&key) {
            Ok(index) => self.0[index].1 = value,
            Err(index) if index == self.0.len() => self.0.push_back((key, value)),
            Err(index) => self.0.insert(index, (key, value)),
        }
    }

    /// Removes a key, and returns its value.
    #[inline]
    pub fn remove(&mut self, key: &K) -> Option<V> {
        let (_, value) = match self.find(key).ok()? {
            0 => self.0.pop_front(),
            index => self.0.remove(index),
        }?;
        if self.0.is_empty() && self.0.capacity() > KEPT_MAX {
            self.0 = VecDeque::new();
        }
        Some(value)
    }
}

/// See the module.
#[derive(Clone, Debug)]
pub struct SortedSet<T>(SortedMap<T, ()>);

impl<T> Default for SortedSet<T> {
    fn default() -> Self {
        Self::new()
    }
}

impl<T> SortedSet<T> {
    /// Creates an empty set.
    pub const fn new() -> Self {
        Self(SortedMap(VecDeque::new()))
    }
}

impl<T: Copy + Ord> SortedSet<T> {
    /// Returns the number of items.
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Returns whether there is no item.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Iterates over the items in ascending order.
    pub fn iter(&self) -> impl Iterator<Item = &T> {
        self.0.entries().map(|(item, ())| item)
    }

    /// Returns the lowest item.
    pub fn first(&self) -> Option<&T> {
        self.0.0.front().map(|(item, ())| item)
    }

    /// Returns the first item that is not below this one.
    pub fn first_from(&self, item: &T) -> Option<&T> {
        let (Ok(index) | Err(index)) = self.0.find(item);
        self.0.0.get(index).map(|(item, ())| item)
    }

    /// Returns whether the set has this item.
    #[inline]
    pub fn contains(&self, item: &T) -> bool {
        self.0.find(item).is_ok()
    }

    /// Adds an item.
    #[inline]
    pub fn insert(&mut self, item: T) {
        self.0.insert(item, ());
    }

    /// Removes an item, and returns whether it was there.
    #[inline]
    pub fn remove(&mut self, item: &T) -> bool {
        self.first().is_some_and(|first| first <= item) && self.0.remove(item).is_some()
    }
}

impl<T: Copy + Ord> Extend<T> for SortedSet<T> {
    fn extend<I: IntoIterator<Item = T>>(&mut self, items: I) {
        items.into_iter().for_each(|item| self.insert(item));
    }
}

impl<T> IntoIterator for SortedSet<T> {
    type Item = T;
    type IntoIter = Map<vec_deque::IntoIter<(T, ())>, fn((T, ())) -> T>;

    fn into_iter(self) -> Self::IntoIter {
        self.0.0.into_iter().map(|(item, ())| item)
    }
}

#[cfg(test)]
mod tests {
    use alloc::collections::BTreeSet;

    use super::*;

    #[test]
    fn any_sequence_leaves_what_it_leaves_in_a_tree() {
        let (mut set, mut model) = (SortedSet::new(), BTreeSet::new());
        for step in 0..5_000_u32 {
            let random = crc32c::crc32c(&(step * step).to_le_bytes());
            let item = random % 12;
            assert_eq!(set.contains(&item), model.contains(&item));
            assert_eq!(set.first_from(&item), model.range(item..).next());
            if (random / 12).is_multiple_of(3) {
                set.insert(item);
                model.insert(item);
            } else {
                assert_eq!(set.remove(&item), model.remove(&item));
            }
            assert!(set.iter().eq(&model));
        }
    }

    #[test]
    fn a_large_map_frees_its_memory_when_it_is_empty() {
        let mut map = SortedMap::default();
        (0..=KEPT_MAX).for_each(|key| map.insert(key, key + 1));
        assert!((0..=KEPT_MAX).all(|key| map.remove(&key) == Some(key + 1)));
        assert_eq!(map.0.capacity(), 0);
    }
}
