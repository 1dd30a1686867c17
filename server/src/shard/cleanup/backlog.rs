//! The chores that wait for a step of the clean-up, in a fair queue.
//!
//! Each kind of demand gets a share, and within it each process an equal one. So a long backlog delays only
//! the chores of its own process, and of those only the ones that are wanted as little.
//!
//! Invariants:
//! - Each chore has an entry in `order` under its present demand. Other entries are obsolete, and are skipped.
//! - `deadlines` lists exactly the chores that have one.
//!
//! Nothing has strict priority, which would starve whatever is not known to be wanted. Records of remaining
//! times get only a small share.

use std::collections::{BTreeMap, BTreeSet};

use leasehold_core::{Blocker, LeaseView};
use leasehold_protocol::ids::LeaseId;

use crate::access::number_of;
use crate::env::MonoTime;
use crate::shard::fair::{Fair, Line, Queue};

/// What a record costs in the queue, although its work is 1. In a mass death, most leases expire before a later
/// leader could use their records, so they get only about one place in each step beside expiries.
const RECORD_COST: u64 = super::STEP_WORK as u64;

/// Who waits for a chore. A chore only ever moves to an earlier variant.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::shard) enum Demand {
    /// It is at the front of a key, together with a living client.
    Takeover,
    /// One of its keys has waiters, but they look dead, or many other chores are in their way too.
    Queue,
    /// Nobody has queued for its keys.
    Nobody,
    /// It records the remaining time of a lease, which helps only a later leader.
    NextLeader,
}

/// The process that has left a chore behind, as far as the state tells.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::shard) struct Source {
    /// The TTL's power of two. It separates programs even if each of their sessions has its own label.
    ttl_class: u32,
    label: u64,
}

impl Source {
    pub(in crate::shard) fn of_lease(lease: LeaseView<'_>) -> Self {
        Self { ttl_class: lease.ttl_ms().max(1).ilog2(), label: number_of(lease.label()) }
    }

    /// A lock-delay outlasts its lease, so only the start of its key tells whose it is.
    pub(in crate::shard) fn of_key(key: &[u8]) -> Self {
        Self { ttl_class: 0, label: number_of(key.split(|byte| *byte == b'/').next()) }
    }

    pub(super) const fn path(self, demand: Demand) -> (Demand, (u32, (u64, ()))) {
        (demand, (self.ttl_class, (self.label, ())))
    }
}

/// A fair queue by demand and source.
pub(super) type Shares<T> = Fair<Demand, Fair<u32, Fair<u64, Line<T>>>>;

/// What decides when a chore is done.
#[derive(Clone, Copy, Debug)]
pub(super) struct Place {
    pub(super) demand: Demand,
    pub(super) source: Source,
    /// In leases and keys.
    pub(super) work: usize,
    /// When the operator who has asked for the chore must have its answer.
    pub(super) deadline: Option<MonoTime>,
}

/// What a chore ends, and its serial number.
type Name = (Blocker, u64);

enum Entry {
    Chore(Name),
    Record(LeaseId),
}

/// What `Backlog::pop` has found.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Next<T> {
    /// A chore, after its serial number.
    Chore(u64, T),
    Record(LeaseId),
    /// The entry of a chore that was done earlier.
    Obsolete,
}

/// See the module.
pub(super) struct Backlog<T> {
    chores: BTreeMap<Name, (Place, T)>,
    order: Shares<Entry>,
    deadlines: BTreeSet<(MonoTime, Name)>,
    last_serial: u64,
}

impl<T> Default for Backlog<T> {
    fn default() -> Self {
        Self {
            chores: BTreeMap::new(),
            order: Shares::default(),
            deadlines: BTreeSet::new(),
            last_serial: 0,
        }
    }
}

impl<T> Backlog<T> {
    pub(super) fn has_chores(&self) -> bool {
        !self.chores.is_empty()
    }

    /// Returns whether `pop` would return nothing.
    pub(super) fn is_empty(&self) -> bool {
        self.order.is_empty()
    }

    /// Returns the number of chores with a deadline.
    pub(super) fn requests(&self) -> usize {
        self.deadlines.len()
    }

    pub(super) fn contains(&self, blocker: Blocker) -> bool {
        self.first_of(blocker).is_some()
    }

    pub(super) fn push(&mut self, blocker: Blocker, place: Place, chore: T) {
        self.last_serial += 1;
        let name = (blocker, self.last_serial);
        self.deadlines.extend(place.deadline.map(|deadline| (deadline, name)));
        self.order.push(place.source.path(place.demand), place.work as u64, Entry::Chore(name));
        self.chores.insert(name, (place, chore));
    }

    pub(super) fn push_record(&mut self, lease: LeaseId, source: Source) {
        self.order.push(source.path(Demand::NextLeader), RECORD_COST, Entry::Record(lease));
    }

    /// Gives the chores that end a blocker at least this demand.
    pub(super) fn promote(&mut self, blocker: Blocker, demand: Demand) {
        for (name, (place, _)) in self.chores.range_mut((blocker, 0)..=(blocker, u64::MAX)) {
            if demand < place.demand {
                place.demand = demand;
                self.order.push(place.source.path(demand), place.work as u64, Entry::Chore(*name));
            }
        }
    }

    /// Removes what is next.
    pub(super) fn pop(&mut self) -> Option<Next<T>> {
        Some(match self.order.pop()? {
            Entry::Chore(name) => {
                self.remove(name).map_or(Next::Obsolete, |chore| Next::Chore(name.1, chore))
            }
            Entry::Record(lease) => Next::Record(lease),
        })
    }

    /// Frees the memory of a backlog that has run empty.
    pub(super) fn reset(&mut self) {
        assert!(self.is_empty() && !self.has_chores(), "each chore has an entry");
        assert!(self.deadlines.is_empty(), "only chores have deadlines");
        self.order = Shares::default();
    }

    /// Removes a chore that ends this blocker.
    pub(super) fn pop_of(&mut self, blocker: Blocker) -> Option<T> {
        self.remove(self.first_of(blocker)?)
    }

    /// Removes a chore whose deadline is before `time`.
    pub(super) fn pop_overdue(&mut self, time: MonoTime) -> Option<T> {
        let (_, name) = *self.deadlines.first().filter(|(deadline, _)| *deadline < time)?;
        Some(self.remove(name).expect("only chores have deadlines"))
    }

    fn first_of(&self, blocker: Blocker) -> Option<Name> {
        self.chores.range((blocker, 0)..=(blocker, u64::MAX)).next().map(|(name, _)| *name)
    }

    fn remove(&mut self, name: Name) -> Option<T> {
        let (place, chore) = self.chores.remove(&name)?;
        if let Some(deadline) = place.deadline {
            let was_listed = self.deadlines.remove(&(deadline, name));
            assert!(was_listed, "each deadline is listed");
        }
        Some(chore)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CROWD: Source = Source { ttl_class: 13, label: 1 };

    fn push(backlog: &mut Backlog<u64>, id: u64, source: Source, deadline: Option<MonoTime>) {
        let place = Place { demand: Demand::Nobody, source, work: 2, deadline };
        backlog.push(Blocker::Lease(LeaseId(id)), place, id);
    }

    fn chores(backlog: &mut Backlog<u64>) -> Vec<u64> {
        let chore = |next| if let Next::Chore(_, chore) = next { Some(chore) } else { None };
        std::iter::from_fn(|| backlog.pop()).filter_map(chore).collect()
    }

    #[test]
    fn neither_a_wanted_chore_nor_that_of_another_process_waits_for_a_crowd() {
        let mut backlog = Backlog::default();
        (1..=100).for_each(|id| push(&mut backlog, id, CROWD, None));
        push(&mut backlog, 101, Source { label: 2, ..CROWD }, None);
        backlog.promote(Blocker::Lease(LeaseId(100)), Demand::Takeover);
        let done = chores(&mut backlog);
        assert_eq!((&done[..4], done.len()), (&[1, 100, 101, 2][..], 101));
    }

    #[test]
    fn the_records_of_a_crowd_hardly_delay_its_expiries_or_the_record_of_another_process() {
        let mut backlog = Backlog::default();
        (1..=1_000).for_each(|id| backlog.push_record(LeaseId(id), CROWD));
        (1..=1_000).for_each(|id| push(&mut backlog, id, CROWD, None));
        backlog.push_record(LeaseId(1_001), Source { label: 2, ..CROWD });
        let done: Vec<_> = std::iter::from_fn(|| backlog.pop()).collect();
        let other = done.iter().position(|next| *next == Next::Record(LeaseId(1_001))).unwrap();
        let last_expiry = done.iter().rposition(|next| matches!(next, Next::Chore(..))).unwrap();
        assert!(
            other < 2 * super::super::STEP_WORK && last_expiry < 1_020,
            "{other}, {last_expiry}"
        );
    }

    #[test]
    fn only_requests_become_overdue() {
        let mut backlog = Backlog::default();
        for (id, deadline) in [(1, None), (2, Some(30)), (3, Some(10))] {
            push(&mut backlog, id, CROWD, deadline.map(MonoTime));
        }
        assert_eq!(backlog.pop_overdue(MonoTime(20)), Some(3));
        assert_eq!(backlog.pop_overdue(MonoTime(20)), None);
        assert_eq!(backlog.pop_overdue(MonoTime(u64::MAX)), Some(2));
        assert_eq!((backlog.requests(), chores(&mut backlog)), (0, vec![1]));
    }
}
