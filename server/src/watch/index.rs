//! The targets that are watched, each with its watches and the events that wait for them.
//!
//! An event is added once for each target that matches its key, however many watches the target has:
//! exact keys are in one map, prefixes in another, which is searched once for each length of prefix that
//! occurs in it.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use leasehold_core::Change;
use leasehold_protocol::ids::Revision;

use super::WatchName;
use super::stored::cost;

/// What is watched.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Target {
    /// One key.
    Key(Vec<u8>),
    /// All keys with this prefix.
    Prefix(Vec<u8>),
}

impl Target {
    /// Returns whether an event of `key` belongs to this target.
    pub fn matches(&self, key: &[u8]) -> bool {
        match self {
            Self::Key(own) => own == key,
            Self::Prefix(prefix) => key.starts_with(prefix),
        }
    }
}

/// The watches of one target, and the events that some of them have not got yet.
#[derive(Debug, Default)]
pub(super) struct Audience {
    watches: BTreeSet<WatchName>,
    /// Oldest first.
    events: Vec<Change>,
    bytes: usize,
    /// Events up to this revision were dropped, because too many waited.
    lost: Option<Revision>,
    /// Whether the hub knows that there are events.
    announced: bool,
}

impl Audience {
    /// Adds an event. Returns whether the hub must be told.
    fn push(&mut self, event: &Change, bytes_max: usize) -> bool {
        self.bytes += cost(event);
        if self.bytes > bytes_max {
            self.lost = Some(event.revision);
            (self.events, self.bytes) = (Vec::new(), 0);
        } else {
            self.events.push(event.clone());
        }
        !std::mem::replace(&mut self.announced, true)
    }

    /// Returns the first watch after this one, or the first of all.
    pub(super) fn next(&self, after: Option<WatchName>) -> Option<WatchName> {
        let from = after.map_or(Bound::Unbounded, Bound::Excluded);
        self.watches.range((from, Bound::Unbounded)).next().copied()
    }

    /// Returns the events after a position; `None` if some of them were dropped.
    pub(super) fn after(&self, position: Revision) -> Option<&[Change]> {
        let from = self.events.partition_point(|event| event.revision <= position);
        (self.lost <= Some(position)).then_some(&self.events[from..])
    }

    /// Drops the events up to `upto`, which all watches have got. Returns whether there are newer ones.
    pub(super) fn all_have(&mut self, upto: Revision) -> bool {
        let newer = self.events.partition_point(|event| event.revision <= upto);
        self.events = self.events.split_off(newer);
        self.bytes = self.events.iter().map(cost).sum();
        self.announced = !self.events.is_empty() || self.lost > Some(upto);
        self.announced
    }
}

/// See the module.
#[derive(Debug, Default)]
pub(super) struct Index {
    keys: BTreeMap<Vec<u8>, Audience>,
    prefixes: BTreeMap<Vec<u8>, Audience>,
    /// The number of different prefixes of each length.
    lengths: BTreeMap<usize, usize>,
}

impl Index {
    pub(super) fn insert(&mut self, target: &Target, name: WatchName) {
        let audience = match target {
            Target::Key(key) => self.keys.entry(key.clone()).or_default(),
            Target::Prefix(prefix) => {
                let audience = self.prefixes.entry(prefix.clone()).or_default();
                if audience.watches.is_empty() {
                    *self.lengths.entry(prefix.len()).or_default() += 1;
                }
                audience
            }
        };
        audience.watches.insert(name);
    }

    pub(super) fn remove(&mut self, target: &Target, name: WatchName) {
        match target {
            Target::Key(key) => {
                take_out(&mut self.keys, key, name);
            }
            Target::Prefix(prefix) => {
                if take_out(&mut self.prefixes, prefix, name)
                    && let Some(count) = self.lengths.get_mut(&prefix.len())
                {
                    *count -= 1;
                    if *count == 0 {
                        self.lengths.remove(&prefix.len());
                    }
                }
            }
        }
    }

    #[cfg(test)]
    pub(super) fn is_empty(&self) -> bool {
        self.keys.is_empty() && self.prefixes.is_empty()
    }

    /// Returns a target's audience; `None` if nobody watches it.
    pub(super) fn audience(&mut self, target: &Target) -> Option<&mut Audience> {
        match target {
            Target::Key(key) => self.keys.get_mut(key),
            Target::Prefix(prefix) => self.prefixes.get_mut(prefix),
        }
    }

    /// Adds an event of `key` to the targets that match it, of which each may keep `bytes_max`. Calls
    /// `first` for those that had no events before.
    pub(super) fn push(
        &mut self,
        key: &[u8],
        event: &Change,
        bytes_max: usize,
        mut first: impl FnMut(Target),
    ) {
        if let Some(audience) = self.keys.get_mut(key)
            && audience.push(event, bytes_max)
        {
            first(Target::Key(key.to_vec()));
        }
        for (length, _) in self.lengths.range(..=key.len()) {
            if let Some(audience) = self.prefixes.get_mut(&key[..*length])
                && audience.push(event, bytes_max)
            {
                first(Target::Prefix(key[..*length].to_vec()));
            }
        }
    }
}

/// Removes one watch; returns whether its target was removed as well.
fn take_out(map: &mut BTreeMap<Vec<u8>, Audience>, key: &[u8], name: WatchName) -> bool {
    let Some(audience) = map.get_mut(key) else { return false };
    audience.watches.remove(&name);
    if !audience.watches.is_empty() {
        return false;
    }
    map.remove(key);
    true
}

#[cfg(test)]
mod tests {
    use leasehold_protocol::event::EventKind;

    use super::*;

    fn name(id: u64) -> WatchName {
        WatchName { core: 0, id }
    }

    fn event(revision: u64) -> Change {
        let what = EventKind::QuarantineEnded.into();
        Change { revision: Revision(revision), what, label: None, value: None }
    }

    /// The watches that get an event of `key`.
    fn found(index: &mut Index, key: &[u8]) -> Vec<u64> {
        let (mut targets, mut found) = (Vec::new(), Vec::new());
        index.push(key, &event(1), usize::MAX, |target| targets.push(target));
        for target in targets {
            let audience = index.audience(&target).expect("it has watches");
            found.extend(audience.watches.iter().map(|name| name.id));
            assert!(!audience.all_have(Revision(1)));
        }
        found.sort_unstable();
        found
    }

    #[test]
    fn a_key_is_found_by_itself_and_by_each_of_its_prefixes() {
        let mut index = Index::default();
        let targets = [
            (1, Target::Key(b"jobs/a".to_vec())),
            (2, Target::Prefix(b"jobs/".to_vec())),
            (3, Target::Prefix(b"".to_vec())),
            (4, Target::Prefix(b"jobs/a".to_vec())),
            (5, Target::Prefix(b"jobs/ab".to_vec())),
            (6, Target::Key(b"jobs/".to_vec())),
            (7, Target::Prefix(b"jobs/".to_vec())),
            (8, Target::Prefix(b"other".to_vec())),
        ];
        for (id, target) in &targets {
            index.insert(target, name(*id));
        }
        assert_eq!(found(&mut index, b"jobs/a"), [1, 2, 3, 4, 7]);
        assert_eq!(found(&mut index, b"jobs/"), [2, 3, 6, 7]);
        assert_eq!(found(&mut index, b"jobs/abc"), [2, 3, 4, 5, 7]);
        assert_eq!(found(&mut index, b"x"), [3]);
        for (id, target) in &targets {
            assert_eq!(target.matches(b"jobs/a"), found(&mut index, b"jobs/a").contains(id));
        }
        for (id, target) in &targets {
            index.remove(target, name(*id));
            index.remove(target, name(*id));
            assert!(!found(&mut index, b"jobs/abc").contains(id));
        }
        assert!(index.is_empty() && index.lengths.is_empty());
    }

    #[test]
    fn events_are_kept_until_all_have_them_or_there_are_too_many() {
        let (mut index, target) = (Index::default(), Target::Key(b"k".to_vec()));
        index.insert(&target, name(1));
        let mut firsts = 0;
        let mut push = |index: &mut Index, revision, bytes_max| {
            index.push(b"k", &event(revision), bytes_max, |_| firsts += 1);
        };
        (1..=3).for_each(|revision| push(&mut index, revision, usize::MAX));
        let audience = index.audience(&target).expect("watched");
        let len = |audience: &Audience, after| audience.after(Revision(after)).map(<[_]>::len);
        assert_eq!([0, 2, 3].map(|after| len(audience, after)), [Some(3), Some(1), Some(0)]);
        assert!(audience.all_have(Revision(2)), "the third came later");
        assert_eq!(len(audience, 2), Some(1));
        push(&mut index, 4, 1);
        let audience = index.audience(&target).expect("watched");
        assert_eq!([3, 4].map(|after| len(audience, after)), [None, Some(0)]);
        assert!(audience.all_have(Revision(3)) && !audience.all_have(Revision(4)));
        push(&mut index, 5, usize::MAX);
        assert_eq!(firsts, 2);
    }
}
