//! Finds what the waiters of a key wait for, from a listing of the keys that this client may read.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use leasehold::ids::{LeaseId, ShardId};
use leasehold::keys::{Holder, KeyInfo, KeyState, Waiter};
use leasehold::lock::Mode;
use leasehold::{Client, Error};

use crate::listing::Scope;

/// Keeps `why` quick, and its load small, on a cluster with very many keys.
const SEARCH_TIME: Duration = Duration::from_secs(3);
const PAGE_LEN: usize = 8_192;
/// A listing is not of one instant, so a cycle counts only if its waits are still there after this time.
const CONFIRM_AFTER: Duration = Duration::from_millis(200);

/// What other keys say about the waiters of one.
#[derive(Default)]
pub(super) struct Explanation {
    /// Another key that the first waiter cannot have.
    pub(super) lacked: Option<KeyInfo>,
    /// Waits of which each is held up by the session of the next, and the last by that of the first.
    pub(super) cycle: Vec<Link>,
    /// Whether the cycle takes different leases with one label for one program.
    rests_on_labels: bool,
    is_partial: bool,
}

/// A wait in a cycle.
pub(super) struct Link {
    pub(super) key: String,
    pub(super) lease: LeaseId,
    pub(super) label: String,
    number: u64,
}

impl Explanation {
    pub(super) fn verdict(&self) -> Option<String> {
        if self.cycle.is_empty() {
            return self
                .is_partial
                .then(|| "Not all other keys could be searched for a cycle of waits.".into());
        }
        let links = self.cycle.iter().zip(self.cycle.iter().cycle().skip(1));
        let links: Vec<_> = links
            .map(|(it, next)| {
                format!(
                    "{} (lease {}) waits for {} behind {}",
                    it.label, it.lease, it.key, next.label
                )
            })
            .collect();
        let unless =
            if self.rests_on_labels { ", unless independent tasks share a label" } else { "" };
        Some(format!(
            "This is a deadlock{unless}: {}. Take the keys in byte order.",
            links.join("; ")
        ))
    }
}

pub(super) async fn explain(client: &Client, read: &KeyState) -> Explanation {
    if read.info.waiters.is_empty() {
        return Explanation::default();
    }
    let mut keys = vec![read.clone()];
    let listed = tokio::time::timeout(SEARCH_TIME, add_contended(client, &mut keys)).await;
    let graph = Graph::new(&keys, false);
    let mut cycle = graph.cycle();
    let rests_on_labels = cycle.is_empty();
    if rests_on_labels {
        cycle = Graph::new(&keys, true).cycle();
    }
    if !cycle.is_empty() && !lasts(client, &cycle).await {
        cycle.clear();
    }
    let is_partial = !matches!(listed, Ok(Ok(())));
    Explanation { lacked: graph.lacked().cloned(), cycle, rests_on_labels, is_partial }
}

/// Adds the other keys that have waiters.
async fn add_contended(client: &Client, keys: &mut Vec<KeyState>) -> Result<(), Error> {
    let (scope, own, mut after) =
        (Scope::of(client, "").await, keys[0].info.key.clone(), String::new());
    loop {
        let (page, more) = scope.page(client, &after, PAGE_LEN, false).await?;
        let last = page.last().filter(|_| more).map(|it| it.info.key.clone());
        keys.extend(
            page.into_iter().filter(|it| !it.info.waiters.is_empty() && it.info.key != own),
        );
        let Some(last) = last else { return Ok(()) };
        after = last;
    }
}

async fn lasts(client: &Client, cycle: &[Link]) -> bool {
    tokio::time::sleep(CONFIRM_AFTER).await;
    for link in cycle {
        let is_same = |it: &Waiter| (it.lease, it.number.0) == (link.lease, link.number);
        if !client.get(&*link.key).await.is_ok_and(|it| it.info.waiters.iter().any(is_same)) {
            return false;
        }
    }
    true
}

/// A place in a queue: the indexes of the key and of the waiter.
type Place = (usize, usize);
/// A session has another lease in each shard, so only its label connects them.
type Owner<'a> = (&'a str, Option<(ShardId, LeaseId)>);

/// Who waits for whom. The first key is the one in question.
struct Graph<'a> {
    keys: &'a [KeyState],
    by_label: bool,
    places: BTreeMap<Owner<'a>, Vec<Place>>,
}

impl<'a> Graph<'a> {
    fn new(keys: &'a [KeyState], by_label: bool) -> Self {
        let mut graph = Self { keys, by_label, places: BTreeMap::new() };
        for (key, read) in keys.iter().enumerate() {
            for (index, waiter) in read.info.waiters.iter().enumerate() {
                let owner = graph.owner(key, &waiter.label, waiter.lease);
                graph.places.entry(owner).or_default().push((key, index));
            }
        }
        graph
    }

    fn owner(&self, key: usize, label: &'a str, lease: LeaseId) -> Owner<'a> {
        (label, (!self.by_label).then_some((self.keys[key].shard, lease)))
    }

    fn waiter(&self, (key, index): Place) -> &'a Waiter {
        &self.keys[key].info.waiters[index]
    }

    /// Returns all places of the acquire that has this one.
    fn parts(&self, place: Place) -> impl Iterator<Item = Place> {
        let name =
            |it: Place| (self.keys[it.0].shard, self.waiter(it).lease, self.waiter(it).number);
        let owner = self.owner(place.0, &self.waiter(place).label, self.waiter(place).lease);
        self.places[&owner].iter().copied().filter(move |it| name(*it) == name(place))
    }

    fn is_kept_out(&self, place: Place) -> bool {
        let info = &self.keys[place.0].info;
        let modes =
            info.holders.iter().map(|it| it.mode).chain(info.delays.iter().map(|it| it.mode));
        excludes(modes, self.waiter(place).mode, info.limit)
    }

    /// Prefers a key that is taken to one that only has earlier waiters.
    fn lacked(&self) -> Option<&'a KeyInfo> {
        let others =
            self.parts((0, 0)).filter(|it| it.0 != 0 && (it.1 > 0 || self.is_kept_out(*it)));
        others.min_by_key(|it| !self.is_kept_out(*it)).map(|it| &self.keys[it.0].info)
    }

    /// Returns one of the `stuck` places that holds this one up.
    fn blocker(&self, (key, index): Place, stuck: &BTreeSet<Place>) -> Option<Place> {
        let info = &self.keys[key].info;
        let wait_of = |holder: &'a Holder| {
            // Tasks of one program often take turns at a key.
            if self.by_label && holder.label == info.waiters[index].label {
                return None;
            }
            let places = self.places.get(&self.owner(key, &holder.label, holder.lease))?;
            let elsewhere = |it: &Place| it.0 != key && stuck.contains(it);
            Some((
                holder.mode,
                places.iter().copied().find(elsewhere).filter(|_| !holder.own_lease)?,
            ))
        };
        let holders: Vec<_> = info.holders.iter().filter_map(wait_of).collect();
        if excludes(holders.iter().map(|it| it.0), info.waiters[index].mode, info.limit) {
            return holders.first().map(|it| it.1);
        }
        // If the key is available, nobody is ahead who could be passed. Otherwise there may be.
        let may_be_passed = |ahead: &Place| {
            self.is_kept_out((key, index))
                && self.parts(*ahead).any(|it| self.keys[it.0].info.key < info.key)
        };
        let ahead = (0..index).map(|ahead| (key, ahead)).filter(|it| !may_be_passed(it));
        ahead.flat_map(|it| self.parts(it)).find(|it| stuck.contains(it))
    }

    /// Removes all waits that will end, and then follows a remaining one of the first key to a cycle.
    fn cycle(&self) -> Vec<Link> {
        let mut stuck: BTreeSet<Place> = self.places.values().flatten().copied().collect();
        let mut count = 0;
        while count != stuck.len() {
            count = stuck.len();
            for place in stuck.clone() {
                if self.blocker(place, &stuck).is_none() {
                    stuck.remove(&place);
                }
            }
        }
        let mut own = (0..self.keys[0].info.waiters.len()).flat_map(|index| self.parts((0, index)));
        let (mut path, mut next) = (Vec::new(), own.find(|it| stuck.contains(it)));
        while let Some(place) = next.filter(|it| !path.contains(it)) {
            path.push(place);
            next = self.blocker(place, &stuck);
        }
        let link = |place: Place| {
            let (waiter, key) = (self.waiter(place), self.keys[place.0].info.key.clone());
            Link { key, lease: waiter.lease, label: waiter.label.clone(), number: waiter.number.0 }
        };
        path.into_iter().skip_while(|it| Some(*it) != next).map(link).collect()
    }
}

/// Whether holds of these modes keep out one that is `wanted`.
fn excludes(mut held: impl Iterator<Item = Mode>, wanted: Mode, limit: u32) -> bool {
    match wanted.permit_count() {
        Some(permits) => held.filter_map(Mode::permit_count).sum::<u32>() + permits > limit,
        None => held.any(|mode| (mode, wanted) != (Mode::SHARED, Mode::SHARED)),
    }
}
