//! Numbers of the commands of one lease: which are assigned, which are settled, and which results
//! the cluster may forget (G5).
//!
//! An acquire takes three numbers: `n` for itself, `n + 1` for its cancel, `n + 2` for its release.
//! A change of a hold takes one. The floor is the highest number such that the results of all
//! commands up to it have reached this client. Acquires that are known to wait in a queue are the
//! exception: the floor may pass them, and their results are acknowledged individually. The floor
//! never decreases.

use leasehold_protocol::ids::Number;
use leasehold_protocol::limits::{ACKS_MAX, OPEN_WAITS_MAX, WINDOW};

use crate::core::limit::Limit;
use leasehold_protocol::sorted::SortedSet;

/// Number of command numbers that one acquire reserves.
const STRIDE: u64 = 3;

/// The numbers of one lease.
#[derive(Debug)]
pub(super) struct Numbers {
    next: u64,
    floor: u64,
    /// Assigned to a command that has no reply yet.
    open: SortedSet<u64>,
    /// Acquires that were answered with `queued` and have no final result yet.
    waiting: SortedSet<u64>,
    /// Commands whose result has arrived, but may be kept by the cluster until it is acknowledged,
    /// and that no command under way acknowledges.
    unacknowledged: SortedSet<u64>,
}

impl Numbers {
    pub(super) const fn new() -> Self {
        Self {
            next: 1,
            floor: 0,
            open: SortedSet::new(),
            waiting: SortedSet::new(),
            unacknowledged: SortedSet::new(),
        }
    }

    /// Returns the number of a new acquire; `None` while the window is full or too many acquires
    /// wait.
    pub(super) fn take(&mut self) -> Option<Number> {
        let number = self.next;
        if self.is_window_full() || self.waiting.len() >= Limit::OpenWaits.of(OPEN_WAITS_MAX) {
            return None;
        }
        self.next += STRIDE;
        self.open.insert(number);
        Some(Number(number))
    }

    /// Whether a new acquire must wait for the answers to earlier commands.
    pub(super) fn is_window_full(&self) -> bool {
        self.next + STRIDE - 1 > self.window_end()
    }

    fn window_end(&self) -> u64 {
        self.floor + Limit::Numbers.of(WINDOW as usize) as u64
    }

    /// Returns the number of a change of a hold; `None` while the window is full.
    pub(super) fn take_single(&mut self) -> Option<Number> {
        let number = self.next;
        if number > self.window_end() {
            return None;
        }
        self.next += 1;
        self.open.insert(number);
        Some(Number(number))
    }

    /// Marks a cancel or a release as about to be sent: the floor stays below it until it is
    /// settled.
    pub(super) fn begin(&mut self, number: Number) {
        assert!(number.0 < self.next, "a cancel or release belongs to an acquire");
        if number.0 > self.floor {
            self.open.insert(number.0);
        }
    }

    /// Marks an acquire as queued: its result will arrive later.
    pub(super) fn queued(&mut self, number: Number) {
        if self.open.remove(&number.0) {
            self.waiting.insert(number.0);
            self.raise();
        }
    }

    /// Records that the command's final outcome is known.
    ///
    /// The cluster keeps some results until they are acknowledged: those of acquires that waited,
    /// or may have waited unnoticed (`kept`), and those of commands executed below the floor.
    pub(super) fn settle(&mut self, number: Number, kept: bool) {
        self.open.remove(&number.0);
        let waited = self.waiting.remove(&number.0);
        if kept || waited || number.0 <= self.floor {
            self.unacknowledged.insert(number.0);
        }
        self.raise();
    }

    /// Returns the acquires that the cluster has queued, as far as this client knows.
    pub(super) fn waits(&self) -> impl Iterator<Item = Number> {
        self.waiting.iter().copied().map(Number)
    }

    fn raise(&mut self) {
        let settled = self.open.first().map_or(self.next - 1, |lowest| lowest - 1);
        self.floor = self.floor.max(settled);
    }

    /// Returns what the next command carries: the floor, and the results that may be forgotten.
    /// Each result is acknowledged by one command at a time; see `put_back`.
    pub(super) fn stamp(&mut self) -> (Number, Vec<Number>) {
        let mut acks = Vec::new();
        while acks.len() < Limit::Acks.of(ACKS_MAX)
            && let Some(number) = self.unacknowledged.first().copied()
            && number <= self.floor
        {
            self.unacknowledged.remove(&number);
            acks.push(Number(number));
        }
        (Number(self.floor), acks)
    }

    /// Lets another command carry the acknowledgements of one that may not have been executed.
    pub(super) fn put_back(&mut self, acks: Vec<Number>) {
        self.unacknowledged.extend(acks.into_iter().map(|number| number.0));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_floor_stays_below_the_lowest_unanswered_number() {
        let mut numbers = Numbers::new();
        let first = numbers.take().expect("room");
        let second = numbers.take().expect("room");
        assert_eq!((first, second), (Number(1), Number(4)));
        numbers.settle(second, false);
        assert_eq!(numbers.stamp(), (Number(0), vec![]));
        numbers.settle(first, false);
        assert_eq!(numbers.stamp(), (Number(6), vec![]));
    }

    #[test]
    fn the_floor_passes_a_wait_and_its_result_is_acknowledged_until_confirmed() {
        let mut numbers = Numbers::new();
        let wait = numbers.take().expect("room");
        numbers.queued(wait);
        assert_eq!(numbers.stamp(), (Number(3), vec![]));
        numbers.settle(wait, false);
        assert_eq!(numbers.stamp(), (Number(3), vec![wait]));
        assert_eq!(numbers.stamp(), (Number(3), vec![]), "one command carries it");
        numbers.put_back(vec![wait]);
        assert_eq!(numbers.stamp(), (Number(3), vec![wait]), "that command was not confirmed");
    }

    #[test]
    fn a_result_above_the_floor_is_not_acknowledged_yet() {
        let mut numbers = Numbers::new();
        let blocked = numbers.take().expect("room");
        let wait = numbers.take().expect("room");
        numbers.queued(wait);
        numbers.settle(wait, false);
        assert_eq!(numbers.stamp(), (Number(0), vec![]));
        numbers.settle(blocked, false);
        assert_eq!(numbers.stamp(), (Number(6), vec![wait]));
    }

    #[test]
    fn a_release_holds_the_floor_only_while_it_is_above_it() {
        let mut numbers = Numbers::new();
        let acquire = numbers.take().expect("room");
        let other = numbers.take().expect("room");
        let release = Number(acquire.0 + 2);
        numbers.settle(acquire, false);
        assert_eq!(numbers.stamp().0, Number(3), "up to the unanswered one");
        numbers.begin(release);
        numbers.settle(other, false);
        assert_eq!(numbers.stamp().0, Number(6), "the floor never goes back");
        numbers.settle(release, false);
        assert_eq!(numbers.stamp().1, [release], "executed below the floor");
        let third = numbers.take().expect("room");
        numbers.begin(Number(third.0 + 1));
        numbers.settle(third, false);
        assert_eq!(numbers.stamp().0, third, "held by the cancel above it");
        numbers.settle(Number(third.0 + 1), false);
        assert_eq!(numbers.stamp().0, Number(9));
    }

    #[test]
    fn the_window_is_a_bound() {
        let mut numbers = Numbers::new();
        let first = numbers.take().expect("room");
        let mut taken = 1;
        while numbers.take().is_some() {
            taken += 1;
        }
        assert_eq!(taken, WINDOW / STRIDE);
        numbers.settle(first, false);
        assert!(numbers.take().is_some(), "a settled number makes room");
        assert!(numbers.take().is_none());
    }
}
