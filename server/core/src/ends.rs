//! The last end of each key's holds, kept for reports only.
//!
//! This is a table of bounded size beside the keys, because most keys are vacant when a client asks
//! how their last hold ended. It never influences a decision, and every release writes to it, so it
//! evicts in the cheapest way: ends are put into a young generation; when that is full it replaces
//! the old one, which is dropped as a whole. No search for a victim is needed.
//!
//! A generation is a list with a hash table of its places. It is small enough to be copied as a whole
//! when a frozen view shares it. A client can make hashes collide, so the table has only the first key
//! with each hash, and a tree has the others.
//!
//! Invariants: each generation's sum is that of its ends' digests; the young one is never full.

use alloc::boxed::Box;
use alloc::rc::Rc;
use alloc::vec::Vec;

use hashbrown::HashTable;
use leasehold_protocol::event::EndReason;
use leasehold_protocol::ids::{LeaseId, Revision};
use leasehold_protocol::limits::LAST_ENDS_MAX;
use leasehold_protocol::reply::LastEnd;

use crate::blob::{Blob, Key, KeyRef};
use crate::cow::{Map, Probe};
use crate::digest;
use crate::hash::Sum;
use crate::state::{State, Step};
use crate::table::{End, Hold};

/// Number of ends in a full generation.
pub(crate) const GENERATION_LEN: usize = LAST_ENDS_MAX / 2;

/// See the module documentation. A key may be in both generations: the young one has its last end.
#[derive(Clone, Debug, Default)]
pub(crate) struct Ends {
    young: Rc<Generation>,
    old: Rc<Generation>,
}

#[derive(Clone, Debug, Default)]
struct Generation {
    ends: Vec<(Key, End)>,
    /// Indexes into `ends`, by the hashes of the keys. Never iterated over.
    places: HashTable<usize>,
    colliding: Map<Key, usize>,
    sum: Sum,
}

impl Generation {
    /// Stores an end. Returns false if it replaces another one of its key.
    fn put(&mut self, key: &Key, end: End) -> bool {
        let (first, place) = self.find(key.into());
        let Self { ends, places, colliding, sum } = self;
        sum.add(digest::end(key, &end));
        if let Some(place) = place {
            sum.sub(digest::end(key, &ends[place].1));
            ends[place].1 = end;
            return false;
        }
        if first.is_some() {
            colliding.insert(key.clone(), ends.len());
        } else {
            places.insert_unique(key.hash(), ends.len(), |place| ends[*place].0.hash());
        }
        ends.push((key.clone(), end));
        true
    }

    /// Returns the places of the first key with this one's hash, and of the key itself.
    fn find(&self, key: KeyRef<'_>) -> (Option<usize>, Option<usize>) {
        let has_its_hash = |place: &usize| self.ends[*place].0.hash() == key.hash();
        let Some(&first) = self.places.find(key.hash(), has_its_hash) else { return (None, None) };
        if key.cmp_with(&self.ends[first].0).is_eq() {
            return (Some(first), Some(first));
        }
        (Some(first), self.colliding.get_entry(&key).map(|(_, place)| *place))
    }

    fn get(&self, key: KeyRef<'_>) -> Option<&End> {
        self.find(key).1.map(|place| &self.ends[place].1)
    }

    /// Iterates over the ends in the order of their keys.
    fn sorted(self: Rc<Self>) -> impl Iterator<Item = (Key, End)> {
        let mut places: Vec<usize> = (0..self.ends.len()).collect();
        places.sort_unstable_by_key(|place| &self.ends[*place].0);
        places.into_iter().map(move |place| self.ends[place].clone())
    }

    fn clear(&mut self) {
        self.ends.clear();
        self.places.clear();
        self.colliding = Map::default();
        self.sum = Sum::default();
    }
}

impl Ends {
    /// Returns the sum of all digests.
    fn sum(&self) -> Sum {
        let mut sum = self.young.sum;
        sum.add(self.old.sum);
        sum
    }

    fn put(&mut self, key: &Key, end: End) {
        Rc::make_mut(&mut self.young).put(key, end);
        if self.young.ends.len() == GENERATION_LEN {
            core::mem::swap(&mut self.young, &mut self.old);
            match Rc::get_mut(&mut self.young) {
                Some(unshared) => unshared.clear(),
                None => self.young = Rc::default(),
            }
        }
    }

    /// Adds an end from a snapshot to its generation.
    pub(crate) fn restore(&mut self, key: &Key, end: End, old: bool) -> Result<(), &'static str> {
        let (generation, room) = if old {
            (&mut self.old, GENERATION_LEN)
        } else {
            (&mut self.young, GENERATION_LEN - 1)
        };
        if generation.ends.len() >= room {
            return Err("too many last ends");
        }
        if Rc::make_mut(generation).put(key, end) { Ok(()) } else { Err("a last end comes twice") }
    }

    fn get(&self, key: &KeyRef<'_>) -> Option<&End> {
        self.young.get(*key).or_else(|| self.old.get(*key))
    }

    /// Iterates over all ends.
    pub(crate) fn iter(&self) -> Iter {
        let both = [(Rc::clone(&self.old), true), (Rc::clone(&self.young), false)].into_iter();
        Box::new(both.flat_map(|(ends, old)| ends.sorted().map(move |(key, end)| (key, end, old))))
    }

    /// Number of stored ends, including those that a later end of the same key hides.
    pub(crate) fn len(&self) -> usize {
        self.young.ends.len() + self.old.ends.len()
    }

    /// Number of ends in the young generation.
    pub(crate) fn young_len(&self) -> usize {
        self.young.ends.len()
    }
}

/// Iterator over all ends, the old generation first. The flag is true for ends of the old
/// generation.
pub(crate) type Iter = Box<dyn Iterator<Item = (Key, End, bool)>>;

impl State {
    /// Stores the end of a hold, replacing the key's previous one. If an operator had forced the hold,
    /// that is the reason, however it ended then.
    pub(crate) fn remember_end(
        &mut self,
        step: &Step<'_>,
        (key, holder, label): (&Key, LeaseId, Blob),
        hold: &Hold,
        reason: &EndReason,
    ) {
        let forced = hold.forced.as_ref().filter(|_| !matches!(reason, EndReason::Forced { .. }));
        let end = End {
            lease: holder,
            label,
            token: hold.token,
            mode: hold.mode,
            reason: forced.map_or_else(|| reason.clone(), |forced| forced.reason()),
            revision: self.revision,
            at_ms: step.wall_ms,
        };
        self.sum.sub(self.ends.sum());
        self.ends.put(key, end);
        self.sum.add(self.ends.sum());
    }

    /// Returns how the key's last hold ended, if that is still stored.
    pub fn last_end(&self, key: &[u8]) -> Option<LastEnd> {
        let end = self.ends.get(&KeyRef::new(key))?;
        Some(LastEnd {
            lease: end.lease,
            label: end.label.text(),
            token: end.token,
            mode: end.mode,
            reason: end.reason.clone(),
            revision: Revision(end.revision),
            at_ms: end.at_ms,
        })
    }
}

#[cfg(test)]
mod tests {
    use alloc::format;

    use leasehold_protocol::ids::{Mode, Token};

    use super::*;

    fn key(n: usize) -> Key {
        KeyRef::new(format!("key {n}").as_bytes()).to_key()
    }

    #[test]
    fn keys_with_the_same_hash_have_their_own_ends_and_one_place_in_the_table() {
        let mut generation = Generation::default();
        for is_new in [true, false] {
            for number in 0..100 {
                assert_eq!(generation.put(&Key::colliding(number), end(number as u64)), is_new);
            }
        }
        assert_eq!(generation.places.len(), 1);
        let token = |number| generation.get((&Key::colliding(number)).into()).map(|end| end.token);
        assert_eq!([0, 57, 100].map(token), [Some(Token(0)), Some(Token(57)), None]);
    }

    fn end(token: u64) -> End {
        End {
            lease: LeaseId(1),
            label: Blob::default(),
            token: Token(token),
            mode: Mode::EXCLUSIVE,
            reason: EndReason::Released,
            revision: token,
            at_ms: 0,
        }
    }

    fn token(ends: &Ends, n: usize) -> Option<u64> {
        ends.get(&KeyRef::new(&key(n))).map(|end| end.token.0)
    }

    fn check_sums(ends: &Ends) {
        let mut sum = Sum::default();
        ends.iter().for_each(|(key, end, _)| sum.add(digest::end(&key, &end)));
        assert_eq!(sum, ends.sum());
    }

    #[test]
    fn the_latest_of_each_key_is_told_and_at_least_a_generation_is_kept() {
        let mut ends = Ends::default();
        for n in 0..=GENERATION_LEN {
            ends.put(&key(n), end(n as u64 + 1));
        }
        assert_eq!((ends.len(), ends.young_len()), (GENERATION_LEN + 1, 1));
        assert_eq!(token(&ends, 0), Some(1), "of the old generation");
        ends.put(&key(0), end(9_000));
        ends.put(&key(0), end(9_001));
        assert_eq!(token(&ends, 0), Some(9_001), "the young one hides it");
        check_sums(&ends);
        for n in GENERATION_LEN + 1..2 * GENERATION_LEN {
            ends.put(&key(n), end(n as u64 + 1));
        }
        assert_eq!((ends.len(), ends.young_len()), (GENERATION_LEN + 1, 1));
        assert_eq!(token(&ends, 1), None, "forgotten with its generation");
        assert_eq!(token(&ends, 0), Some(9_001));
        check_sums(&ends);
    }

    #[test]
    fn a_snapshot_gives_both_generations_back() {
        let mut ends = Ends::default();
        for n in 0..GENERATION_LEN + 5 {
            ends.put(&key(n % (GENERATION_LEN + 2)), end(n as u64 + 1));
        }
        let mut copy = Ends::default();
        for (key, end, old) in ends.iter() {
            assert_eq!(copy.restore(&key, end, old), Ok(()));
        }
        assert_eq!((copy.len(), copy.young_len(), copy.sum()), (ends.len(), 5, ends.sum()));
        assert!(copy.restore(&key(0), end(1), true).is_err(), "there is no room");
        assert!(copy.restore(&key(GENERATION_LEN), end(1), false).is_err(), "it comes twice");
    }
}
