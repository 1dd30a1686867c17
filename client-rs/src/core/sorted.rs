//! A set for ids and numbers, which mostly come in ascending order and leave in the same order.
//!
//! Both take constant time and allocate nothing. Any other change moves up to half of the items,
//! which are small, and bounded by `OPS_MAX`.

use std::collections::{VecDeque, vec_deque};

/// See the module.
#[derive(Clone, Debug)]
pub(super) struct SortedSet<T>(VecDeque<T>);

impl<T: Copy + Ord> SortedSet<T> {
    pub(super) const fn new() -> Self {
        Self(VecDeque::new())
    }

    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn iter(&self) -> vec_deque::Iter<'_, T> {
        self.0.iter()
    }

    pub(super) fn first(&self) -> Option<&T> {
        self.0.front()
    }

    /// The first item that is not below this one.
    pub(super) fn first_from(&self, item: &T) -> Option<&T> {
        self.0.get(self.0.partition_point(|other| other < item))
    }

    pub(super) fn contains(&self, item: &T) -> bool {
        self.first_from(item) == Some(item)
    }

    pub(super) fn insert(&mut self, item: T) {
        if self.0.back().is_none_or(|last| *last < item) {
            self.0.push_back(item);
        } else if let Err(index) = self.0.binary_search(&item) {
            self.0.insert(index, item);
        }
    }

    /// Returns whether the item was there.
    pub(super) fn remove(&mut self, item: &T) -> bool {
        match self.0.front() {
            Some(first) if first == item => self.0.pop_front().is_some(),
            Some(first) if first < item => {
                self.0.binary_search(item).is_ok_and(|index| self.0.remove(index).is_some())
            }
            _ => false,
        }
    }
}

impl<T: Copy + Ord> Extend<T> for SortedSet<T> {
    fn extend<I: IntoIterator<Item = T>>(&mut self, items: I) {
        items.into_iter().for_each(|item| self.insert(item));
    }
}

impl<T> IntoIterator for SortedSet<T> {
    type Item = T;
    type IntoIter = vec_deque::IntoIter<T>;

    fn into_iter(self) -> Self::IntoIter {
        self.0.into_iter()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::core::rng::Rng;

    #[test]
    fn any_sequence_leaves_what_it_leaves_in_a_tree() {
        let mut rng = Rng::new(7);
        let (mut set, mut model) = (SortedSet::new(), BTreeSet::new());
        for _ in 0..5_000 {
            let item = rng.below(12);
            assert_eq!(set.contains(&item), model.contains(&item));
            assert_eq!(set.first_from(&item), model.range(item..).next());
            if rng.below(3) == 0 {
                set.insert(item);
                model.insert(item);
            } else {
                assert_eq!(set.remove(&item), model.remove(&item));
            }
            assert!(set.iter().eq(&model));
        }
    }
}
