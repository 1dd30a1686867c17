//! The holds of a shard that have ended, bounded in bytes. Losses have their own memory, so that
//! ordinary traffic cannot displace them, and so has each of `audit-prefixes`. Every node derives the lists
//! from what it applies, and also when revisions were made and when the present waits began.

mod recalled;

use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};

use leasehold_core::{Change, Changes, EndedHold};
use leasehold_protocol::event::{EndReason, EventKind};
use leasehold_protocol::history::{HistoryPosition, HistoryRequest, PastHold, WaitStart};
use leasehold_protocol::ids::{LeaseId, Number, Revision};
use leasehold_protocol::request::CAUSE_INTERRUPTED;
use leasehold_protocol::work::Unfinished;

pub(crate) use self::recalled::Recalled;
use super::endings::{Announced, Ending};
use super::sizes::Sizes;
use super::times::RevisionTimes;
use crate::prefixes::Prefixes;

/// Memory of a record besides its texts, with unused places and the allocator's share.
const FIXED_COST: usize = size_of::<Record>() * 5 / 4 + 48;
/// A wait's share of `Sizes::past`. Its entry takes less than half of this.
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
        self.hold.reason == EndReason::LeaseExpired
            && self.ending.is_some()
            && self.may_be_loss()
            && self.cause() != Some(CAUSE_INTERRUPTED)
    }

    fn is_failed_release(&self) -> bool {
        self.hold.reason == EndReason::Released && self.hold.unfinished == Some(Unfinished::Failed)
    }

    fn cause(&self) -> Option<&str> {
        if self.is_failed_release() {
            return Some(CAUSE_INTERRUPTED);
        }
        match self.ending.as_deref()? {
            Ending::Abandoned(cause) if self.hold.reason == EndReason::LeaseExpired => Some(cause),
            _ => None,
        }
    }

    fn may_be_loss(&self) -> bool {
        self.is_failed_release()
            || !self.is_minimum_hold()
                && matches!(self.hold.reason, EndReason::LeaseExpired | EndReason::Forced { .. })
    }

    fn label(&self) -> &[u8] {
        self.hold.label.as_deref().unwrap_or_default()
    }

    fn cost(&self) -> usize {
        let reason = match &self.hold.reason {
            EndReason::Forced { who, why } => who.len() + why.len(),
            _ if self.ending.is_none() => 0,
            _ => size_of::<Ending>() + self.cause().map_or(0, str::len),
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
            cause: self.cause().map(str::to_owned),
        }
    }
}

/// The latest records of one kind, the oldest first.
#[derive(Default)]
struct Ring {
    records: VecDeque<Record>,
    bytes: usize,
    bytes_max: usize,
    /// No hold that ended after this time is missing.
    complete_since_ms: u64,
}

impl Ring {
    fn push(&mut self, record: Record) {
        self.bytes += record.cost();
        while let Some(oldest) = self.records.pop_front_if(|_| self.bytes > self.bytes_max) {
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

/// The past of keys that share their memory.
struct Part {
    ordinary: Ring,
    losses: Ring,
}

impl Part {
    fn new(bytes_max: usize) -> Self {
        let ring = || Ring { bytes_max, ..Ring::default() };
        Self { ordinary: ring(), losses: ring() }
    }
}

/// See the module.
#[derive(Default)]
pub struct Past {
    prefixes: Prefixes,
    /// One for each prefix, and a last one for all other keys.
    parts: Vec<Part>,
    waits_max: usize,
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
    pub fn new(sizes: Sizes, prefixes: Prefixes, head: Revision, now_ms: u64) -> Self {
        let shares = prefixes.all().iter().map(|_| sizes.past() / prefixes.all().len());
        let parts = shares.chain([sizes.past()]).map(Part::new).collect();
        let waits_max = sizes.past() / WAIT_COST;
        let mut past = Self { prefixes, parts, waits_max, ..Self::default() };
        if head > Revision(0) {
            past.skipped(head, now_ms);
        }
        past
    }

    /// Notes that holds and waits may have ended unseen, because the state came from the disk or from
    /// a snapshot.
    pub fn skipped(&mut self, head: Revision, now_ms: u64) {
        for Part { ordinary, losses } in &mut self.parts {
            (ordinary.complete_since_ms, losses.complete_since_ms) = (now_ms, now_ms);
        }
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
        if !is_late {
            return;
        }
        for Part { losses, .. } in &mut self.parts {
            let latest = losses.records.iter_mut().rev().take(LATE_MAX);
            for record in latest.filter(|record| record.is_unexplained()) {
                losses.bytes -= record.cost();
                record.ending =
                    self.announced.endings.get(&record.hold.lease).cloned().map(Box::new);
                losses.bytes += record.cost();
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
            let Part { ordinary, losses } = self.part_of(&record.hold.key);
            if record.may_be_loss() { losses } else { ordinary }.push(record);
        }
        for event in changes.list.iter().filter_map(Change::other) {
            let has_room = self.waits.len() < self.waits_max;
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

    fn place_of(&self, key: &[u8]) -> usize {
        self.prefixes.of(key).unwrap_or(self.prefixes.all().len())
    }

    fn part_of(&mut self, key: &[u8]) -> &mut Part {
        let place = self.place_of(key);
        &mut self.parts[place]
    }

    /// Iterates over the parts that may have keys which a request asks for.
    fn parts_for(&self, request: &HistoryRequest) -> impl Iterator<Item = &Part> {
        let own = self.place_of(&request.key);
        let is_below = move |place: usize| {
            let prefix = self.prefixes.all().get(place).filter(|_| request.prefix);
            prefix.is_some_and(|prefix| prefix.as_bytes().starts_with(&request.key))
        };
        let places = (0..self.parts.len()).filter(move |place| *place == own || is_below(*place));
        places.map(|place| &self.parts[place])
    }

    /// Returns the times after which no hold of the requested keys is missing, and no loss.
    pub fn reach_ms(&self, request: &HistoryRequest) -> (u64, u64) {
        self.parts_for(request).fold((0, 0), |(holds, losses), part| {
            let losses = losses.max(part.losses.complete_since_ms);
            (losses.max(holds).max(part.ordinary.complete_since_ms), losses)
        })
    }

    /// Returns a page of the holds that ended at `since_ms` or later, and where the next one begins.
    pub fn page(
        &self,
        request: &HistoryRequest,
        since_ms: u64,
    ) -> (Vec<PastHold>, Option<HistoryPosition>) {
        let mut found = Vec::new();
        for Part { ordinary, losses } in self.parts_for(request) {
            found.extend(losses.find(request, since_ms));
            if !request.losses_only {
                found.extend(ordinary.find(request, since_ms));
            }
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
    use leasehold_protocol::ids::{Mode, ShardId, Token};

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
            unfinished: None,
        }
    }

    #[test]
    fn a_late_notice_explains_the_expiries_that_it_names() {
        let mut past = Past::new(Sizes::of(1), Prefixes::default(), Revision(0), 0);
        let counted = std::cell::Cell::new(0);
        let count = |_: &[u8]| counted.set(counted.get() + 1);
        let ended_holds = (1..=4).map(expired).collect();
        past.applied(&mut Changes { list: Vec::new(), ended_holds }, count);
        let endings = [Ending::Silence, Ending::MinimumHold, Ending::Abandoned("signal 9".into())];
        past.announce((1..).map(LeaseId).zip(endings).collect(), |_| false, count);
        assert_eq!(counted.get(), 2);

        let losses = &past.parts[0].losses;
        let holds = losses.records.iter().map(Record::to_wire);
        let seen: Vec<_> = holds.map(|hold| (hold.lost, hold.minimum_hold, hold.cause)).collect();
        let crash = (true, false, Some("signal 9".to_owned()));
        assert_eq!(seen, [(true, false, None), (false, true, None), crash, (false, false, None)]);
        assert_eq!(losses.bytes, losses.records.iter().map(Record::cost).sum::<usize>());
    }

    pub(super) fn request(key: &str, prefix: bool) -> HistoryRequest {
        HistoryRequest {
            shard: ShardId(0),
            prefix,
            key: key.into(),
            within_ms: u64::MAX,
            losses_only: false,
            before: None,
            limit: 2,
            timeout_ms: 0,
        }
    }

    #[test]
    fn no_traffic_displaces_the_holds_of_another_prefix() {
        let sizes = Sizes { history: 1 << 16, ..Sizes::of(1) };
        let prefixes = Prefixes::parse("a/busy/,a/quiet/").unwrap();
        let mut past = Past::new(sizes, prefixes, Revision(0), 0);
        let busy = ["a/busy/k", "a/other"].into_iter().cycle().take(500);
        for (index, key) in (1..).zip(["a/quiet/k"].into_iter().chain(busy)) {
            let lost = EndedHold { key: key.as_bytes().into(), ..expired(2 * index) };
            let (revision, reason) = (Revision(2 * index + 1), EndReason::Released);
            let ended_holds = vec![lost.clone(), EndedHold { revision, reason, ..lost }];
            past.applied(&mut Changes { list: Vec::new(), ended_holds }, |_| {});
        }
        for (key, prefix) in [("a/quiet/k", false), ("a/quiet/", true)] {
            let request = request(key, prefix);
            assert_eq!((past.page(&request, 0).0.len(), past.reach_ms(&request)), (2, (0, 0)));
        }
        assert_eq!(past.page(&request("a/q", true), 0).0.len(), 2);
        for key in ["a/", "a/busy/", "a/other"] {
            assert_eq!(past.reach_ms(&request(key, true)), (1, 1), "{key}");
        }
    }
}
