//! The holds of a shard that have ended, bounded in bytes. Losses have their own memory, so that
//! ordinary traffic cannot displace them. Every node derives both lists from what it applies,
//! and also when revisions were made and when the present waits began.

mod recalled;

use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};

use leasehold_core::{Change, Changes, EndedHold};
use leasehold_protocol::event::{EndReason, EventKind};
use leasehold_protocol::history::{HistoryPosition, HistoryRequest, PastHold, WaitStart};
use leasehold_protocol::ids::{LeaseId, Number, Revision};

pub(crate) use self::recalled::Recalled;
use super::endings::{Announced, Ending};
use super::sizes::Sizes;
use super::times::RevisionTimes;

/// Memory of a record besides its texts, with unused places and the allocator's share.
const FIXED_COST: usize = size_of::<Record>() * 5 / 4 + 48;
/// A wait's share of `Past::bytes_max`. Its entry takes less than half of this.
const WAIT_COST: usize = 128;
/// Number of the latest losses that a late announcement can still explain.
const LATE_MAX: usize = 4096;

struct Record {
    hold: EndedHold,
    /// See `HistoryPosition::index`.
    index: u32,
    /// Why its lease ended, if that ended the hold and this node was told.
    ending: Option<Box<Ending>>,
}

impl Record {
    fn position(&self) -> HistoryPosition {
        HistoryPosition { revision: self.hold.revision, index: self.index }
    }

    fn ended_ms(&self) -> u64 {
        self.hold.since_ms + self.hold.lasted_ms
    }

    fn is_minimum_hold(&self) -> bool {
        self.ending.as_deref() == Some(&Ending::MinimumHold)
    }

    fn is_unexplained(&self) -> bool {
        self.ending.is_none() && self.hold.reason == EndReason::LeaseExpired
    }

    /// Returns whether the holder is known to have fallen silent or crashed.
    fn has_expired(&self) -> bool {
        self.hold.reason == EndReason::LeaseExpired && self.ending.is_some() && self.may_be_loss()
    }

    fn cause(&self) -> Option<&String> {
        match self.ending.as_deref()? {
            Ending::Abandoned(cause) if self.hold.reason == EndReason::LeaseExpired => Some(cause),
            _ => None,
        }
    }

    fn may_be_loss(&self) -> bool {
        !self.is_minimum_hold()
            && matches!(self.hold.reason, EndReason::LeaseExpired | EndReason::Forced { .. })
    }

    fn label(&self) -> &[u8] {
        self.hold.label.as_deref().unwrap_or_default()
    }

    fn cost(&self) -> usize {
        let reason = match &self.hold.reason {
            EndReason::Forced { who, why } => who.len() + why.len(),
            _ if self.ending.is_none() => 0,
            _ => size_of::<Ending>() + self.cause().map_or(0, String::len),
        };
        FIXED_COST + self.hold.key.len() + self.label().len() + reason
    }

    fn to_wire(&self) -> PastHold {
        PastHold {
            key: String::from_utf8_lossy(&self.hold.key).into_owned(),
            lease: self.hold.lease,
            label: String::from_utf8_lossy(self.label()).into_owned(),
            token: self.hold.token,
            mode: self.hold.mode,
            since_ms: self.hold.since_ms,
            ended_ms: self.ended_ms(),
            reason: self.hold.reason.clone(),
            lost: self.may_be_loss() && !self.is_unexplained(),
            minimum_hold: self.is_minimum_hold(),
            cause: self.cause().cloned(),
        }
    }
}

/// The latest records of one kind, the oldest first.
#[derive(Default)]
struct Ring {
    records: VecDeque<Record>,
    bytes: usize,
    /// No hold that ended after this time is missing.
    complete_since_ms: u64,
}

impl Ring {
    fn push(&mut self, record: Record, bytes_max: usize) {
        self.bytes += record.cost();
        while let Some(oldest) = self.records.pop_front_if(|_| self.bytes > bytes_max) {
            self.bytes -= oldest.cost();
            self.complete_since_ms = self.complete_since_ms.max(oldest.ended_ms());
        }
        // Doubling could leave half of the memory unused.
        if self.records.len() == self.records.capacity() {
            self.records.reserve_exact(self.records.len() / 4 + 64);
        }
        self.records.push_back(record);
    }

    /// Returns the latest matching records: one more than the page takes, if there are so many.
    fn find(&self, request: &HistoryRequest, since_ms: u64) -> Vec<&Record> {
        let is_earlier = |record: &Record| request.before.is_none_or(|at| record.position() < at);
        let matches = |record: &&Record| {
            let (key, wanted) = (&*record.hold.key, request.key.as_slice());
            record.ended_ms() >= since_ms
                && (!request.losses_only || record.may_be_loss())
                && if request.prefix { key.starts_with(wanted) } else { key == wanted }
        };
        let earlier = self.records.range(..self.records.partition_point(is_earlier));
        earlier.rev().filter(matches).take(request.limit as usize + 1).collect()
    }
}

/// See the module.
#[derive(Default)]
pub struct Past {
    ordinary: Ring,
    losses: Ring,
    /// The limit of each ring.
    bytes_max: usize,
    last: HistoryPosition,
    /// The revision up to which this node may have missed the ends of holds.
    skipped: Revision,
    times: RevisionTimes,
    /// The time of the entry that is being applied.
    wall_ms: u64,
    /// When the present waits began.
    waits: BTreeMap<(LeaseId, Number), u64>,
    announced: Announced,
}

impl Past {
    /// Creates the empty past of a state at `head`.
    pub fn new(sizes: Sizes, head: Revision, now_ms: u64) -> Self {
        let mut past = Self { bytes_max: sizes.past(), ..Self::default() };
        if head > Revision(0) {
            past.skipped(head, now_ms);
        }
        past
    }

    /// Notes that holds and waits may have ended unseen, because the state came from the disk or from
    /// a snapshot.
    pub fn skipped(&mut self, head: Revision, now_ms: u64) {
        (self.ordinary.complete_since_ms, self.losses.complete_since_ms) = (now_ms, now_ms);
        self.skipped = head;
        self.waits.clear();
        self.times = RevisionTimes::default();
        self.times.mark(head, now_ms);
    }

    /// Notes the time of the entry that is applied after `head`.
    pub fn dated(&mut self, head: Revision, wall_ms: u64) {
        self.wall_ms = wall_ms;
        self.times.mark(head, wall_ms);
    }

    /// Notes why leases end. This node may have applied their ends already. `expired` is as for
    /// `applied`.
    pub(crate) fn announce(
        &mut self,
        endings: Vec<(LeaseId, Ending)>,
        is_live: impl Fn(LeaseId) -> bool,
        expired: impl Fn(&[u8]),
    ) {
        let is_late = endings.iter().any(|(lease, _)| !is_live(*lease));
        self.announced.add(endings, is_live);
        if is_late {
            let latest = self.losses.records.iter_mut().rev().take(LATE_MAX);
            for record in latest.filter(|record| record.is_unexplained()) {
                self.losses.bytes -= record.cost();
                record.ending =
                    self.announced.endings.get(&record.hold.lease).cloned().map(Box::new);
                self.losses.bytes += record.cost();
                if record.has_expired() {
                    expired(record.label());
                }
            }
        }
    }

    /// Returns why a live lease will end, if that was announced.
    pub(crate) fn announced(&self, lease: LeaseId) -> Option<&Ending> {
        self.announced.endings.get(&lease)
    }

    /// Takes the holds that some commands have ended, and follows their waits. Calls `expired` with the
    /// label of each hold whose holder is known to have fallen silent or crashed.
    pub fn applied(&mut self, changes: &mut Changes, expired: impl Fn(&[u8])) {
        for hold in changes.ended_holds.drain(..) {
            let index = if hold.revision == self.last.revision { self.last.index + 1 } else { 0 };
            let ending = match hold.reason {
                EndReason::LeaseExpired | EndReason::SessionClosed => {
                    self.announced(hold.lease).cloned().map(Box::new)
                }
                _ => None,
            };
            let record = Record { hold, index, ending };
            self.last = record.position();
            if record.has_expired() {
                expired(record.label());
            }
            let ring = if record.may_be_loss() { &mut self.losses } else { &mut self.ordinary };
            ring.push(record, self.bytes_max);
        }
        for event in changes.list.iter().filter_map(Change::other) {
            let has_room = self.waits.len() < self.bytes_max / WAIT_COST;
            match event {
                EventKind::Queued { lease, number, .. } if has_room => {
                    self.waits.insert((*lease, *number), self.wall_ms);
                }
                EventKind::WaitEnded { lease, number, .. } => {
                    self.waits.remove(&(*lease, *number));
                }
                EventKind::LeaseEnded { lease, .. } => {
                    self.announced.endings.remove(lease);
                }
                _ => {}
            }
        }
    }

    /// Returns when a present wait began, if that is known.
    pub fn wait_start(&self, lease: LeaseId, number: Number) -> Option<WaitStart> {
        Some(WaitStart { lease, number, since_ms: *self.waits.get(&(lease, number))? })
    }

    /// Returns the last revision that is known to be older than a time; 0 if there is none.
    pub fn revision_before(&self, wall_ms: u64, head: Revision) -> Revision {
        self.times.before(wall_ms, head)
    }

    /// Returns the times after which no hold is missing, and no loss.
    pub fn reach_ms(&self) -> (u64, u64) {
        let losses = self.losses.complete_since_ms;
        (losses.max(self.ordinary.complete_since_ms), losses)
    }

    /// Returns a page of the holds that ended at `since_ms` or later, and where the next one begins.
    pub fn page(
        &self,
        request: &HistoryRequest,
        since_ms: u64,
    ) -> (Vec<PastHold>, Option<HistoryPosition>) {
        let mut found = self.losses.find(request, since_ms);
        if !request.losses_only {
            found.extend(self.ordinary.find(request, since_ms));
        }
        found.sort_by_key(|record| Reverse(record.position()));
        let more = found.len() > request.limit as usize;
        found.truncate(request.limit as usize);
        let next = found.last().filter(|_| more).map(|record| record.position());
        (found.into_iter().map(Record::to_wire).collect(), next)
    }
}

#[cfg(test)]
mod tests {
    use leasehold_protocol::ids::{Mode, Token};

    use super::*;

    pub(super) fn expired(lease: u64) -> EndedHold {
        EndedHold {
            revision: Revision(lease),
            key: b"k"[..].into(),
            lease: LeaseId(lease),
            label: None,
            token: Token(lease),
            mode: Mode::EXCLUSIVE,
            reason: EndReason::LeaseExpired,
            since_ms: 0,
            lasted_ms: 1,
            forced: false,
        }
    }

    #[test]
    fn a_late_notice_explains_the_expiries_that_it_names() {
        let mut past = Past::new(Sizes::of(1), Revision(0), 0);
        let counted = std::cell::Cell::new(0);
        let count = |_: &[u8]| counted.set(counted.get() + 1);
        let ended_holds = (1..=4).map(expired).collect();
        past.applied(&mut Changes { list: Vec::new(), ended_holds }, count);
        let endings = [Ending::Silence, Ending::MinimumHold, Ending::Abandoned("signal 9".into())];
        past.announce((1..).map(LeaseId).zip(endings).collect(), |_| false, count);
        assert_eq!(counted.get(), 2);

        let holds = past.losses.records.iter().map(Record::to_wire);
        let seen: Vec<_> = holds.map(|hold| (hold.lost, hold.minimum_hold, hold.cause)).collect();
        let crash = (true, false, Some("signal 9".to_owned()));
        assert_eq!(seen, [(true, false, None), (false, true, None), crash, (false, false, None)]);
        assert_eq!(past.losses.bytes, past.losses.records.iter().map(Record::cost).sum::<usize>());
    }
}
