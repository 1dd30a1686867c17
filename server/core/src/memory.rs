//! A lease's retry memory (G5): which numbers were used, for what, and with which outcome.
//!
//! Two tables. `records` holds every number that was executed above the floor, and, below it, the
//! acquires that had to wait. `late` holds the few cancels and releases that were executed below
//! the floor, under the numbers that their acquire reserved.
//!
//! Invariants:
//! - A record above the floor is never dropped, so no number is executed twice.
//! - An acquire that waited (`keep`) outlives the floor: its client may have moved the floor before
//!   it received the outcome. The record is dropped when the outcome is acknowledged: by `acks`, by
//!   the release of its hold (a client that names the token has read the grant), or together with
//!   the record of its cancel (which has the same outcome).
//! - `kept` counts the records with `keep`; at most `OPEN_WAITS_MAX`.
//! - `late` has at most `OPEN_WAITS_MAX` records; the lowest number is evicted, so a reserved
//!   cancel or release always fits. A client that acknowledges outcomes never loses a record that
//!   way.
//! - There are at most `WINDOW` records above the floor, because higher numbers are refused.

use alloc::vec::Vec;
use core::ops::Bound;

use leasehold_protocol::ids::{LeaseId, Number};
use leasehold_protocol::limits::{OPEN_WAITS_MAX, WINDOW};
use leasehold_protocol::outcome::Outcome;

use crate::cow::Map;
use crate::digest;
use crate::hash::Sum;
use crate::rare::Rare;

/// What a number was used for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// An acquire.
    Acquire,
    /// An acquire whose cancel arrived first. It is refused, whatever its body.
    Forestalled,
    /// A cancel.
    Cancel,
    /// A release.
    Release,
    /// A change of a hold's mode.
    Convert,
    /// A change of a hold's value.
    SetValue,
}

/// The answer to a retry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Answer {
    /// The acquire is queued; the answer is its present position.
    Waiting,
    Done(Outcome),
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Record {
    pub(crate) kind: Kind,
    /// Hash of the request's body, without floor and acknowledgements.
    pub(crate) print: u64,
    pub(crate) answer: Answer,
    /// Whether the record outlives the floor.
    pub(crate) keep: bool,
}

impl Record {
    /// Whether a request of this kind and body is a retry of the remembered one.
    pub(crate) fn is_retried_by(&self, kind: Kind, print: u64) -> bool {
        match self.kind {
            Kind::Forestalled => kind == Kind::Acquire,
            own => own == kind && self.print == print,
        }
    }
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Memory {
    pub(crate) floor: u64,
    pub(crate) records: Map<u64, Record>,
    pub(crate) late: Rare<Map<u64, Record>>,
    pub(crate) kept: usize,
}

impl Memory {
    pub(crate) fn get(&self, number: Number) -> Option<&Record> {
        self.records.get(&number.0).or_else(|| self.late.get(&number.0))
    }

    /// Whether a fresh number, and the `reserved` numbers after it, lie within the window.
    pub(crate) fn in_window(&self, number: Number, reserved: u64) -> bool {
        let last = number.0.saturating_add(reserved);
        last <= self.floor.saturating_add(WINDOW)
    }

    /// Whether this floor drops at least `count` records.
    pub(crate) fn drops(&self, floor: Number, count: usize) -> bool {
        let above = self.records.iter_from(Bound::Excluded(&self.floor));
        let below = above.take_while(|(number, _)| **number <= floor.0);
        below.filter(|(_, record)| !record.keep).take(count).count() == count
    }

    /// Whether another acquire may wait. Its record will outlive the floor.
    pub(crate) fn has_room_to_wait(&self) -> bool {
        self.kept < OPEN_WAITS_MAX
    }

    /// Remembers an executed request.
    pub(crate) fn put(&mut self, lease: LeaseId, number: Number, record: Record, sum: &mut Sum) {
        if record.kind != Kind::Acquire && number.0 <= self.floor {
            return self.put_late(lease, number, record, sum);
        }
        sum.add(digest::record(lease, number.0, &record));
        self.kept += usize::from(record.keep);
        let former = self.records.insert(number.0, record);
        assert!(former.is_none(), "a number is executed once");
    }

    fn put_late(&mut self, lease: LeaseId, number: Number, record: Record, sum: &mut Sum) {
        if self.late.len() >= OPEN_WAITS_MAX {
            let lowest = self.late.first().map(|(number, _)| *number).expect("the table is full");
            let evicted = self.late.remove(&lowest).expect("it was there");
            sum.sub(digest::late_record(lease, lowest, &evicted));
        }
        sum.add(digest::late_record(lease, number.0, &record));
        let former = self.late.insert(number.0, record);
        assert!(former.is_none(), "a number is executed once");
    }

    /// Records the outcome of a queued acquire.
    pub(crate) fn settle(
        &mut self,
        lease: LeaseId,
        number: Number,
        outcome: Outcome,
        sum: &mut Sum,
    ) {
        let record = self.records.get_mut(&number.0).expect("a waiter has a record");
        assert!(record.answer == Answer::Waiting, "a wait ends once");
        sum.sub(digest::record(lease, number.0, record));
        record.answer = Answer::Done(outcome);
        sum.add(digest::record(lease, number.0, record));
    }

    /// Raises the floor and processes acknowledgements. Returns true if anything changed.
    pub(crate) fn acknowledge(
        &mut self,
        lease: LeaseId,
        floor: Number,
        acks: impl Iterator<Item = Number>,
        sum: &mut Sum,
    ) -> bool {
        let mut changed = false;
        if floor.0 > self.floor {
            self.raise_floor(lease, floor.0, sum);
            changed = true;
        }
        for number in acks {
            changed |= number.0 <= self.floor && self.forget(lease, number.0, sum);
        }
        changed
    }

    /// Raises the floor and drops the records below it. Each record is visited only once in its
    /// life, so the amortised cost per command is constant.
    fn raise_floor(&mut self, lease: LeaseId, floor: u64, sum: &mut Sum) {
        let former = core::mem::replace(&mut self.floor, floor);
        let mut cancels = Vec::new();
        self.records.remove_between((&former, &floor), |number, record| {
            if !record.keep {
                sum.sub(digest::record(lease, *number, record));
                cancels.extend((record.kind == Kind::Cancel).then_some(*number));
            }
            !record.keep
        });
        for number in cancels {
            self.read_otherwise(lease, Number(number - 1), sum);
        }
    }

    /// Drops the record of a number if it has an outcome. Returns whether there was one.
    fn forget(&mut self, lease: LeaseId, number: u64, sum: &mut Sum) -> bool {
        let mut waits = false;
        let has_outcome = |record: &Record| {
            waits = record.answer == Answer::Waiting;
            !waits
        };
        let kind = if let Some(record) = self.records.remove_if(&number, has_outcome) {
            sum.sub(digest::record(lease, number, &record));
            self.kept -= usize::from(record.keep);
            record.kind
        } else if !waits
            && !self.late.is_empty()
            && let Some(record) = self.late.remove(&number)
        {
            sum.sub(digest::late_record(lease, number, &record));
            record.kind
        } else {
            return false;
        };
        if kind == Kind::Cancel {
            self.read_otherwise(lease, Number(number - 1), sum);
        }
        true
    }

    /// Notes that the client knows the outcome of this acquire from another command's outcome. The
    /// floor may then drop the record like any other.
    pub(crate) fn read_otherwise(&mut self, lease: LeaseId, number: Number, sum: &mut Sum) {
        match self.records.get(&number.0) {
            Some(record) if record.keep && record.answer != Answer::Waiting => {}
            _ => return,
        }
        if number.0 <= self.floor {
            self.forget(lease, number.0, sum);
            return;
        }
        let record = self.records.get_mut(&number.0).expect("it was there");
        sum.sub(digest::record(lease, number.0, record));
        record.keep = false;
        self.kept -= 1;
        sum.add(digest::record(lease, number.0, record));
    }
}
