//! The table of keys that are held, delayed or waited for.
//!
//! Most locks are released soon after they were taken. So a new key goes into a small hash table, and
//! most leave it again without ever having changed the large trees. When that table is full, its keys
//! settle in the trees: one sorted by hash, for look-ups and snapshots, and one sorted by name, for
//! listings.
//!
//! Where a key is stored may differ between nodes, and no result depends on it: whatever is read from
//! the hash table is sorted first.
//!
//! Invariants: a key is either recent or settled; `names` has exactly the settled ones. No two recent
//! keys have the same hash, so a client that makes hashes collide causes no long comparisons.

use alloc::boxed::Box;
use alloc::rc::Rc;
use alloc::vec::Vec;
use core::iter;
use core::ops::Bound;

use hashbrown::HashTable;

use crate::blob::{Key, KeyRef, Name};
use crate::cow::{Map, Probe};
use crate::table::KeyState;

/// Maximum number of recent keys. They are few enough to be copied when a frozen view shares them, and
/// to be searched for each page of a listing.
const RECENT_MAX: usize = 512;

/// The state is behind a pointer, so that copying a shared part of the table does not copy it.
pub(crate) type Entry = (Key, Rc<KeyState>);

/// Iterator over the keys in their order, which releases what it has passed.
pub(crate) type Iter = Box<dyn Iterator<Item = Entry>>;

/// See the module. A clone is free.
#[derive(Clone, Debug, Default)]
pub(crate) struct Keys {
    recent: Rc<HashTable<Entry>>,
    settled: Map<Key, Rc<KeyState>>,
    names: Map<Name, ()>,
}

impl Keys {
    pub(crate) fn len(&self) -> usize {
        self.recent.len() + self.settled.len()
    }

    /// Returns a key's shared copy and its state.
    #[inline]
    pub(crate) fn get_entry<'a>(&self, key: impl Into<KeyRef<'a>>) -> Option<(&Key, &KeyState)> {
        let key = key.into();
        let recent = self.recent.find(key.hash(), |(other, _)| key.cmp_with(other).is_eq());
        let found =
            recent.map(|(key, entry)| (key, entry)).or_else(|| self.settled.get_entry(&key));
        found.map(|(key, entry)| (key, &**entry))
    }

    pub(crate) fn get<'a>(&self, key: impl Into<KeyRef<'a>>) -> Option<&KeyState> {
        self.get_entry(key).map(|(_, entry)| entry)
    }

    /// Returns a key's state to change in place. Copies it first if a frozen view shares it.
    #[inline]
    pub(crate) fn entry_mut(&mut self, key: &Key) -> Option<&mut KeyState> {
        let recent = Rc::make_mut(&mut self.recent).find_mut(key.hash(), |(other, _)| other == key);
        recent.map(|(_, entry)| entry).or_else(|| self.settled.get_mut(key)).map(Rc::make_mut)
    }

    /// Adds a key that is not in the table, with an empty state.
    pub(crate) fn add(&mut self, key: Key) {
        if self.recent.find(key.hash(), |(other, _)| other.hash() == key.hash()).is_some() {
            return self.settle(key, Rc::default());
        }
        if self.recent.len() == RECENT_MAX {
            for (key, entry) in self.sorted_recent() {
                self.settle(key, entry);
            }
            self.recent = Rc::default();
        }
        let recent = Rc::make_mut(&mut self.recent);
        recent.insert_unique(key.hash(), (key, Rc::default()), |(key, _)| key.hash());
    }

    /// Adds a key that is not in the table, and is likely to stay.
    pub(crate) fn settle(&mut self, key: Key, entry: Rc<KeyState>) {
        self.names.insert(key.name().clone(), ());
        let former = self.settled.insert(key, entry);
        assert!(former.is_none(), "a key is in the table once");
    }

    /// Removes a key if it is vacant, and returns its state.
    pub(crate) fn remove_if_vacant(&mut self, key: &Key) -> Option<Rc<KeyState>> {
        let recent = Rc::make_mut(&mut self.recent);
        if let Ok(found) = recent.find_entry(key.hash(), |(other, _)| other == key) {
            return found.get().1.is_vacant().then(|| found.remove().0.1);
        }
        let entry = self.settled.remove_if(key, |entry| entry.is_vacant())?;
        self.names.remove(key.name());
        Some(entry)
    }

    /// Iterates over the keys as they are now.
    pub(crate) fn iter(&self) -> Iter {
        let settled = self.settled.clone().into_iter();
        Box::new(merge(self.sorted_recent(), settled, |a, b| a.0 < b.0))
    }

    fn sorted_recent(&self) -> Vec<Entry> {
        let mut recent: Vec<_> = self.recent.iter().cloned().collect();
        recent.sort_unstable_by(|a, b| a.0.cmp(&b.0));
        recent
    }

    /// Returns `count` of the names that start with `prefix` and are above `after`, in byte order.
    /// Passes over the first `skip`, without reading them.
    pub(crate) fn names(
        &self,
        prefix: &[u8],
        after: &[u8],
        skip: usize,
        count: usize,
    ) -> Vec<&[u8]> {
        let from = if after >= prefix { Bound::Excluded(after) } else { Bound::Included(prefix) };
        let first = self.names.iter_from(from).next();
        let first = first.map_or(self.names.len(), |(name, ())| self.names.rank(name));
        let settled_from = |skip: usize| {
            self.names.iter_skipping(first.saturating_add(skip)).map(|(name, ())| &**name)
        };
        let end = settled_from(skip.saturating_add(count)).next();
        let is_in_reach = |name: &&[u8]| {
            name.starts_with(prefix) && *name > after && end.is_none_or(|end| *name < end)
        };
        let mut recent: Vec<_> =
            self.recent.iter().map(|(key, _)| &**key).filter(is_in_reach).collect();
        recent.sort_unstable();
        // However the recent names lie, at least so many of the skipped ones are settled.
        let skipped = skip.saturating_sub(recent.len());
        let names = merge(recent, settled_from(skipped), |a, b| a < b).skip(skip - skipped);
        names.take(count).take_while(|name| name.starts_with(prefix)).collect()
    }

    /// Returns the states of keys that are in the table.
    pub(crate) fn get_each(&self, keys: &[KeyRef<'_>]) -> impl Iterator<Item = &KeyState> {
        self.settled.get_each(keys).into_iter().zip(keys).map(|(settled, key)| match settled {
            Some(entry) => &**entry,
            None => self.get(*key).expect("a key that is not settled is recent"),
        })
    }

    /// Whether listings have this key once, if it is in the table, and no key that is not.
    pub(crate) fn is_listed(&self, key: &Key) -> bool {
        let is_recent = self.recent.find(key.hash(), |(other, _)| other == key).is_some();
        is_recent != self.names.get(key.name()).is_some() && self.names.len() == self.settled.len()
    }

    /// Frees the table piece by piece while the iterator advances.
    pub(crate) fn into_pieces(self) -> impl Iterator<Item = ()> {
        self.settled.into_iter().map(drop).chain(self.names.into_iter().map(drop))
    }
}

/// Joins two sorted sequences.
fn merge<T>(
    few: Vec<T>,
    many: impl Iterator<Item = T>,
    is_before: impl Fn(&T, &T) -> bool,
) -> impl Iterator<Item = T> {
    let (mut few, mut many) = (few.into_iter().peekable(), many.peekable());
    iter::from_fn(move || {
        let is_next = |one: &T| many.peek().is_none_or(|other| is_before(one, other));
        few.next_if(is_next).or_else(|| many.next())
    })
}

#[cfg(test)]
mod tests {
    use alloc::collections::BTreeSet;
    use alloc::format;

    use super::*;

    fn key(n: usize) -> Key {
        KeyRef::new(format!("{}/{n}", n % 3).as_bytes()).to_key()
    }

    #[test]
    fn only_one_of_the_keys_with_the_same_hash_is_recent() {
        let model: BTreeSet<_> = (0..100).map(Key::colliding).collect();
        let mut keys = Keys::default();
        for key in &model {
            keys.add(key.clone());
        }
        assert_eq!(keys.recent.len(), 1);
        assert!(keys.iter().map(|(key, _)| key).eq(model.iter().cloned()));
        assert!(model.iter().all(|key| keys.remove_if_vacant(key).is_some()));
        assert_eq!(keys.len(), 0);
    }

    fn check(keys: &Keys, model: &BTreeSet<Key>) {
        assert_eq!(keys.len(), model.len());
        assert!(keys.iter().map(|(key, _)| key).eq(model.iter().cloned()));
        assert!(model.iter().all(|key| keys.get(key).is_some() && keys.is_listed(key)));
        let all: Vec<_> = model.iter().map(KeyRef::from).collect();
        let one_by_one = model.iter().filter_map(|key| keys.get(key)).map(core::ptr::from_ref);
        assert!(keys.get_each(&all).map(core::ptr::from_ref).eq(one_by_one));
        let names: BTreeSet<&[u8]> = model.iter().map(|key| &**key).collect();
        for (prefix, after) in [("", ""), ("1/", ""), ("1/", "1/4"), ("1/1", "0"), ("1/", "2")] {
            let (prefix, after) = (prefix.as_bytes(), after.as_bytes());
            let expected = names.iter().filter(|name| name.starts_with(prefix) && **name > after);
            for skip in [0, 1, 40, 200, 700, 100_000] {
                for count in [0, 1, 50, usize::MAX] {
                    let names = keys.names(prefix, after, skip, count);
                    assert!(names.iter().eq(expected.clone().skip(skip).take(count)));
                }
            }
        }
    }

    #[test]
    fn recent_and_settled_keys_are_one_table_and_leave_clones_alone() {
        let (mut keys, mut model, mut clones) = (Keys::default(), BTreeSet::new(), Vec::new());
        for n in 0..8 * RECENT_MAX {
            keys.add(key(n));
            model.insert(key(n));
            // By turns a recent key, and one that has settled.
            let gone = key(if n % 2 == 0 { n.saturating_sub(9) } else { n / 4 });
            assert_eq!(keys.remove_if_vacant(&gone).is_some(), model.remove(&gone));
            assert!(keys.get(&gone).is_none() && keys.entry_mut(&gone).is_none());
            if n % 300 == 0 {
                clones.push((keys.clone(), model.clone()));
            }
        }
        assert!(!keys.recent.is_empty() && keys.settled.len() > RECENT_MAX);
        for (keys, model) in &clones {
            check(keys, model);
        }
    }
}
