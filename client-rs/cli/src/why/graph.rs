//! Who waits for whom, and the search for a cycle of waits.

use std::collections::{BTreeMap, BTreeSet};

use leasehold::ids::{LeaseId, ShardId};
use leasehold::keys::{Holder, KeyInfo, KeyState, Waiter};
use leasehold::lock::Mode;
use tokio::time::Instant;

use super::programs::Programs;

/// A wait in a cycle.
pub(super) struct Link {
    pub(super) key: String,
    pub(super) lease: LeaseId,
    pub(super) label: String,
    pub(super) number: u64,
}

/// A place in a queue: the indexes of the key and of the waiter.
type Place = (usize, usize);
/// A session has another lease in each shard, so only its label connects them.
type Owner<'a> = (&'a str, Option<(ShardId, LeaseId)>);

/// An acquire: its shard, lease and number.
type Acquire = (ShardId, LeaseId, u64);

/// The first key is the one in question.
pub(super) struct Graph<'a> {
    keys: &'a [KeyState],
    /// With these, all sessions of a program are one owner.
    programs: Option<&'a Programs<'a>>,
    places: BTreeMap<Owner<'a>, Vec<Place>>,
    parts: BTreeMap<Acquire, Vec<Place>>,
}

impl<'a> Graph<'a> {
    pub(super) fn new(keys: &'a [KeyState], programs: Option<&'a Programs<'a>>) -> Self {
        let mut graph = Self { keys, programs, places: BTreeMap::new(), parts: BTreeMap::new() };
        for (key, read) in keys.iter().enumerate() {
            for (index, waiter) in read.info.waiters.iter().enumerate() {
                let place = (key, index);
                let owner = graph.owner(key, &waiter.label, waiter.lease);
                graph.places.entry(owner).or_default().push(place);
                graph.parts.entry(graph.acquire(place)).or_default().push(place);
            }
        }
        graph
    }

    fn owner(&self, key: usize, label: &'a str, lease: LeaseId) -> Owner<'a> {
        match self.programs {
            Some(programs) => (programs.name_of(label), None),
            None => (label, Some((self.keys[key].shard, lease))),
        }
    }

    fn acquire(&self, place: Place) -> Acquire {
        let waiter = self.waiter(place);
        (self.keys[place.0].shard, waiter.lease, waiter.number.0)
    }

    /// Returns the places in all queues on which the first key's waiters can depend.
    fn reachable(&self) -> BTreeSet<Place> {
        let mut places = BTreeSet::new();
        let mut seen_keys = BTreeSet::new();
        let mut seen_owners = BTreeSet::new();
        let mut open_keys = vec![0];
        while let Some(key) = open_keys.pop() {
            let is_new_key = seen_keys.insert(key);
            if !is_new_key {
                continue;
            }
            for index in 0..self.keys[key].info.waiters.len() {
                places.insert((key, index));
                open_keys.extend(self.parts((key, index)).map(|(other_key, _)| other_key));
            }
            for holder in &self.keys[key].info.holders {
                let owner = self.owner(key, &holder.label, holder.lease);
                let is_new_owner = seen_owners.insert(owner);
                if is_new_owner && let Some(waits) = self.places.get(&owner) {
                    open_keys.extend(waits.iter().map(|(other_key, _)| other_key));
                }
            }
        }
        places
    }

    fn waiter(&self, (key, index): Place) -> &'a Waiter {
        &self.keys[key].info.waiters[index]
    }

    /// Returns all places of the acquire that has this one.
    fn parts(&self, place: Place) -> impl Iterator<Item = Place> {
        self.parts[&self.acquire(place)].iter().copied()
    }

    fn is_kept_out(&self, place: Place) -> bool {
        let info = &self.keys[place.0].info;
        let modes = info
            .holders
            .iter()
            .map(|holder| holder.mode)
            .chain(info.delays.iter().map(|delay| delay.mode));
        excludes(modes, self.waiter(place).mode, info.limit)
    }

    /// Prefers a key that is taken to one that only has earlier waiters.
    pub(super) fn lacked(&self) -> Option<&'a KeyInfo> {
        let others = self
            .parts((0, 0))
            .filter(|place| place.0 != 0 && (place.1 > 0 || self.is_kept_out(*place)));
        others.min_by_key(|place| !self.is_kept_out(*place)).map(|place| &self.keys[place.0].info)
    }

    /// Returns one of the `stuck` places that holds this one up.
    fn blocker(&self, (key, index): Place, stuck: &BTreeSet<Place>) -> Option<Place> {
        let info = &self.keys[key].info;
        let wait_of = |holder: &'a Holder| {
            // Tasks of one program often take turns at a key.
            if self.programs.is_some() && holder.label == info.waiters[index].label {
                return None;
            }
            let places = self.places.get(&self.owner(key, &holder.label, holder.lease))?;
            let elsewhere = |place: &Place| place.0 != key && stuck.contains(place);
            Some((
                holder.mode,
                places.iter().copied().find(elsewhere).filter(|_| !holder.own_lease)?,
            ))
        };
        let holders: Vec<_> = info.holders.iter().filter_map(wait_of).collect();
        if excludes(holders.iter().map(|(mode, _)| *mode), info.waiters[index].mode, info.limit) {
            return holders.first().map(|(_, wait)| *wait);
        }
        // If the key is available, nobody is ahead who could be passed. Otherwise there may be.
        let may_be_passed = |ahead: &Place| {
            self.is_kept_out((key, index))
                && self.parts(*ahead).any(|place| self.keys[place.0].info.key < info.key)
        };
        let ahead = (0..index).map(|ahead| (key, ahead)).filter(|place| !may_be_passed(place));
        ahead.flat_map(|place| self.parts(place)).find(|place| stuck.contains(place))
    }

    /// Removes all waits that will end, and then follows a remaining one of the first key to a cycle.
    /// Returns `None` if the time has run out.
    pub(super) fn cycle(&self, deadline: Instant) -> Option<Vec<Link>> {
        let mut stuck = self.reachable();
        let mut count = 0;
        while count != stuck.len() {
            count = stuck.len();
            for place in stuck.clone() {
                if Instant::now() > deadline {
                    return None;
                }
                if self.blocker(place, &stuck).is_none() {
                    stuck.remove(&place);
                }
            }
        }
        let mut own = (0..self.keys[0].info.waiters.len()).flat_map(|index| self.parts((0, index)));
        let (mut path, mut next) = (Vec::new(), own.find(|place| stuck.contains(place)));
        while let Some(place) = next.filter(|place| !path.contains(place)) {
            path.push(place);
            next = self.blocker(place, &stuck);
        }
        let link = |place: Place| {
            let (waiter, key) = (self.waiter(place), self.keys[place.0].info.key.clone());
            Link { key, lease: waiter.lease, label: waiter.label.clone(), number: waiter.number.0 }
        };
        Some(path.into_iter().skip_while(|place| Some(*place) != next).map(link).collect())
    }
}

/// Whether holds of these modes keep out one that is `wanted`.
fn excludes(mut held: impl Iterator<Item = Mode>, wanted: Mode, limit: u32) -> bool {
    match wanted.permit_count() {
        Some(permits) => held.filter_map(Mode::permit_count).sum::<u32>() + permits > limit,
        None => held.any(|mode| (mode, wanted) != (Mode::SHARED, Mode::SHARED)),
    }
}
