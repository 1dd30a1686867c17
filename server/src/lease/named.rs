//! The deadlines that users have named: the ends of shortened leases and of lock-delays. Every node
//! keeps them by its own clock, so that a change of leader does not prolong them
//! (docs/contributing/PROOFS.md#named-times).

use std::collections::BTreeMap;
use std::ops::Bound;

use leasehold_protocol::ids::{LeaseId, Secret, Token};
use rkyv::{Archive, Deserialize, Serialize};

use crate::env::SlowTime;

/// What ends at a named deadline.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Subject {
    /// A shortened lease.
    Lease(LeaseId),
    /// The lock-delay of the lost hold with this token.
    Delay(Token),
}

/// A named deadline.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Deadline {
    /// Never earlier than the true end.
    pub at: SlowTime,
    /// The secret of a lease that is closed at its end.
    pub close: Option<Secret>,
    /// The term whose leader has refused all later renewals of the lease.
    pub term: u64,
}

/// The named deadlines of one shard on one node.
#[derive(Debug, Default)]
pub struct NamedDeadlines {
    /// Each with its place in `order`.
    known: BTreeMap<Subject, (u64, Deadline)>,
    /// The subjects in the order of their last change, so that a follower can ask for the news.
    order: BTreeMap<u64, Subject>,
    last_place: u64,
}

impl NamedDeadlines {
    /// Returns a subject's deadline.
    pub fn get(&self, subject: Subject) -> Option<Deadline> {
        self.known.get(&subject).map(|(_, deadline)| *deadline)
    }

    /// Stores a deadline, and returns the time that now stands. Nothing prolongs a lock-delay, so of
    /// two times for one, the earlier is the better.
    pub fn set(&mut self, subject: Subject, mut deadline: Deadline) -> SlowTime {
        if let (Subject::Delay(_), Some(former)) = (subject, self.get(subject)) {
            deadline.at = deadline.at.min(former.at);
        }
        self.remove(subject);
        self.last_place += 1;
        self.known.insert(subject, (self.last_place, deadline));
        self.order.insert(self.last_place, subject);
        deadline.at
    }

    /// Removes the deadline of a subject that has ended.
    pub fn remove(&mut self, subject: Subject) {
        if let Some((place, _)) = self.known.remove(&subject) {
            self.order.remove(&place);
        }
    }

    /// Removes the deadlines of all subjects that have ended.
    pub fn retain(&mut self, is_live: impl Fn(Subject) -> bool) {
        self.known.retain(|subject, _| is_live(*subject));
        self.order.retain(|_, subject| self.known.contains_key(subject));
    }

    /// Returns the place of the last change.
    pub const fn last_place(&self) -> u64 {
        self.last_place
    }

    /// Returns the deadlines that were set after the one at `place`, each with its own place.
    pub fn after(&self, place: u64) -> impl Iterator<Item = (u64, Subject, Deadline)> {
        let later = self.order.range((Bound::Excluded(place), Bound::Unbounded));
        later.map(|(place, subject)| (*place, *subject, self.known[subject].1))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEASE: Subject = Subject::Lease(LeaseId(7));
    const DELAY: Subject = Subject::Delay(Token(7));

    fn at(ns: u64) -> Deadline {
        Deadline { at: SlowTime(ns), close: None, term: 1 }
    }

    #[test]
    fn a_lease_takes_the_latest_word_and_a_delay_the_earliest_time() {
        let mut named = NamedDeadlines::default();
        for (subject, stands) in [(LEASE, 9), (DELAY, 5)] {
            named.set(subject, at(5));
            assert_eq!(named.set(subject, at(9)), SlowTime(stands));
        }
    }

    #[test]
    fn the_news_are_what_has_changed_and_not_ended() {
        let mut named = NamedDeadlines::default();
        named.set(LEASE, at(5));
        named.set(DELAY, at(5));
        let seen = named.last_place();
        named.set(LEASE, at(4));
        assert_eq!(named.after(seen).collect::<Vec<_>>(), [(3, LEASE, at(4))]);
        named.retain(|subject| subject == DELAY);
        assert_eq!(named.after(0).collect::<Vec<_>>(), [(2, DELAY, at(5))]);
        named.remove(DELAY);
        assert_eq!(named.after(0).count(), 0);
    }
}
