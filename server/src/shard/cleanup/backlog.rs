//! The chores that wait for a step of the clean-up, in the order in which they are done.
//!
//! Invariant: each chore has one place in `order`, and knows it.

use std::collections::BTreeMap;

use leasehold_core::Blocker;

use crate::env::MonoTime;

/// The deadline of a chore that no client waits for.
pub(super) const NO_DEADLINE: MonoTime = MonoTime(u64::MAX);

/// Who gains from a chore, the most urgent first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::shard) enum Priority {
    /// It is at the front of a key, together with a living client.
    Awaited,
    /// A client has asked for it.
    Requested,
    /// One of its keys has waiters, and so many blockers that they must not delay the takeovers of other keys.
    Crowded,
    /// One of its keys has waiters, but they look dead.
    Contended,
    /// It only frees keys that nobody has asked for.
    Idle,
}

/// Chores are sorted by these fields, in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Place {
    priority: Priority,
    deadline: MonoTime,
    serial: u64,
}

/// See the module.
pub(super) struct Backlog<T> {
    /// By what they end, and their serial number.
    chores: BTreeMap<(Blocker, u64), (Place, T)>,
    order: BTreeMap<Place, Blocker>,
    last_serial: u64,
    /// Number of chores with a deadline.
    requests: usize,
}

impl<T> Default for Backlog<T> {
    fn default() -> Self {
        Self { chores: BTreeMap::new(), order: BTreeMap::new(), last_serial: 0, requests: 0 }
    }
}

impl<T> Backlog<T> {
    pub(super) fn is_empty(&self) -> bool {
        self.order.is_empty()
    }

    /// Returns the number of chores with a deadline.
    pub(super) const fn requests(&self) -> usize {
        self.requests
    }

    pub(super) fn contains(&self, blocker: Blocker) -> bool {
        self.first_of(blocker).is_some()
    }

    pub(super) fn push(
        &mut self,
        blocker: Blocker,
        priority: Priority,
        deadline: MonoTime,
        chore: T,
    ) {
        self.last_serial += 1;
        self.requests += usize::from(deadline != NO_DEADLINE);
        let place = Place { priority, deadline, serial: self.last_serial };
        self.chores.insert((blocker, place.serial), (place, chore));
        self.order.insert(place, blocker);
    }

    /// Gives the chores that end a blocker at least this priority. They keep their age, so a dead waiter still
    /// leaves its queue before a holder that died later hands the key over.
    pub(super) fn promote(&mut self, blocker: Blocker, priority: Priority) {
        for (_, (place, _)) in self.chores.range_mut((blocker, 0)..=(blocker, u64::MAX)) {
            if priority < place.priority {
                self.order.remove(place).expect("a chore knows its place");
                place.priority = priority;
                self.order.insert(*place, blocker);
            }
        }
    }

    /// Removes the most urgent chore.
    pub(super) fn pop(&mut self) -> Option<T> {
        let place = *self.order.keys().next()?;
        Some(self.remove(place))
    }

    /// Removes a chore that ends this blocker.
    pub(super) fn pop_of(&mut self, blocker: Blocker) -> Option<T> {
        self.first_of(blocker).map(|place| self.remove(place))
    }

    /// Removes a chore whose deadline is before `time`.
    pub(super) fn pop_overdue(&mut self, time: MonoTime) -> Option<T> {
        let overdue = |priority| {
            let place_at = |deadline| Place { priority, deadline, serial: 0 };
            self.order.range(place_at(MonoTime(0))..place_at(time)).next().map(|(place, _)| *place)
        };
        // Requests never have a lower priority.
        let place = overdue(Priority::Awaited).or_else(|| overdue(Priority::Requested))?;
        Some(self.remove(place))
    }

    fn first_of(&self, blocker: Blocker) -> Option<Place> {
        self.chores.range((blocker, 0)..=(blocker, u64::MAX)).next().map(|(_, (place, _))| *place)
    }

    fn remove(&mut self, place: Place) -> T {
        self.requests -= usize::from(place.deadline != NO_DEADLINE);
        let blocker = self.order.remove(&place).expect("the caller has found the place");
        self.chores.remove(&(blocker, place.serial)).expect("a place has a chore").1
    }
}

#[cfg(test)]
mod tests {
    use leasehold_protocol::ids::LeaseId;

    use super::*;

    const fn lease(id: u64) -> Blocker {
        Blocker::Lease(LeaseId(id))
    }

    #[test]
    fn a_promoted_chore_keeps_its_age_and_is_never_demoted() {
        let mut backlog = Backlog::default();
        for id in 1..=3 {
            backlog.push(lease(id), Priority::Idle, NO_DEADLINE, id);
        }
        backlog.push(lease(4), Priority::Awaited, NO_DEADLINE, 4);
        backlog.promote(lease(3), Priority::Awaited);
        backlog.promote(lease(4), Priority::Idle);
        assert_eq!(std::iter::from_fn(|| backlog.pop()).collect::<Vec<_>>(), [3, 4, 1, 2]);
    }

    #[test]
    fn only_requests_become_overdue() {
        let mut backlog = Backlog::default();
        backlog.push(lease(1), Priority::Awaited, NO_DEADLINE, 1);
        backlog.push(lease(2), Priority::Awaited, MonoTime(30), 2);
        backlog.push(lease(3), Priority::Requested, MonoTime(10), 3);
        assert_eq!(backlog.pop_overdue(MonoTime(20)), Some(3));
        assert_eq!(backlog.pop_overdue(MonoTime(20)), None);
        assert_eq!(backlog.pop_overdue(NO_DEADLINE), Some(2));
        assert_eq!(backlog.pop_overdue(NO_DEADLINE), None);
        assert_eq!((backlog.requests(), backlog.pop_of(lease(1))), (0, Some(1)));
    }
}
