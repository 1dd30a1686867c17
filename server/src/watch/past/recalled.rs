//! Merges the losses that a peer remembers into this node's own.
//!
//! A `PastHold` has no position. So the losses from before this node's gap are all placed at the end
//! of the gap, in the order of their times.

use std::collections::BTreeMap;
use std::rc::Rc;

use leasehold_core::EndedHold;
use leasehold_protocol::event::EndReason;
use leasehold_protocol::history::{HistoryPosition, HistoryReply, PastHold};
use leasehold_protocol::ids::{Revision, Token};
use leasehold_protocol::work::Unfinished;

use super::{Ending, Part, Past, Record};

/// The losses of a peer up to one revision.
pub(crate) struct Recalled {
    until: Revision,
    /// The peer misses no loss after this time.
    complete_since_ms: u64,
    records: BTreeMap<(Token, Rc<[u8]>), Record>,
}

impl Recalled {
    pub(crate) const fn until(until: Revision) -> Self {
        Self { until, complete_since_ms: 0, records: BTreeMap::new() }
    }

    /// Returns the position before which the first page begins.
    pub(crate) const fn end(&self) -> HistoryPosition {
        HistoryPosition { revision: Revision(self.until.0 + 1), index: 0 }
    }

    pub(crate) fn add(&mut self, page: HistoryReply) {
        self.complete_since_ms = self.complete_since_ms.max(page.losses_since_ms);
        let records = page.holds.into_iter().map(Record::from_wire);
        self.records.extend(records.map(|record| (record.name(), record)));
    }

    /// Takes the peer's record of the same hold out, and completes `own` from it.
    fn explain(&mut self, own: &mut Record) {
        let theirs = self.records.remove(&own.name());
        let is_covered = own.hold.revision <= self.until && own.ended_ms() > self.complete_since_ms;
        if own.is_unexplained() {
            own.ending = match theirs {
                Some(theirs) => theirs.ending,
                // Any other expiry would be among the peer's losses.
                None => is_covered.then(|| Box::new(Ending::MinimumHold)),
            };
        }
    }
}

impl Record {
    fn name(&self) -> (Token, Rc<[u8]>) {
        (self.hold.token, Rc::clone(&self.hold.key))
    }

    fn from_wire(past: PastHold) -> Self {
        let is_silence = past.lost && past.reason == EndReason::LeaseExpired;
        let ending = past.cause.map(Ending::Abandoned).or(is_silence.then_some(Ending::Silence));
        let hold = EndedHold {
            revision: Revision(0),
            key: past.key.as_bytes().into(),
            lease: past.lease,
            label: Some(past.label.as_bytes().into()),
            token: past.token,
            mode: past.mode,
            forced: matches!(past.reason, EndReason::Forced { .. }),
            unfinished: (past.lost && past.reason == EndReason::Released)
                .then_some(Unfinished::Failed),
            reason: past.reason,
            since_ms: past.since_ms,
            lasted_ms: past.ended_ms.saturating_sub(past.since_ms),
        };
        Self { hold, index: 0, ending: ending.map(Box::new) }
    }
}

impl Past {
    /// Returns the position from which on a page can have the losses before the gap.
    pub(crate) const fn gap(&self) -> HistoryPosition {
        HistoryPosition { revision: self.skipped, index: 1 }
    }

    /// Adds a peer's losses, unless a later snapshot has left a gap after them.
    pub(crate) fn adopt(&mut self, mut recalled: Recalled) {
        if recalled.until < self.skipped {
            return;
        }
        let mut records = Vec::new();
        for Part { losses, .. } in &mut self.parts {
            records.extend(std::mem::take(&mut losses.records));
            losses.bytes = 0;
            losses.complete_since_ms = losses.complete_since_ms.min(recalled.complete_since_ms);
        }
        records.sort_by_key(Record::position);
        for record in &mut records {
            recalled.explain(record);
        }
        let later =
            records.split_off(records.partition_point(|it| it.hold.revision <= self.skipped));
        let mut earlier: Vec<_> =
            records.into_iter().chain(recalled.records.into_values()).collect();
        earlier.sort_by_key(Record::ended_ms);
        // Counted from the latest, so that still earlier losses move no page that a client is reading.
        for (record, index) in earlier.iter_mut().rev().zip((0..=u32::MAX).rev()) {
            (record.hold.revision, record.index) = (self.skipped, index);
        }
        for record in earlier.into_iter().chain(later) {
            self.part_of(&record.hold.key).losses.push(record);
        }
    }
}

#[cfg(test)]
mod tests {
    use leasehold_core::Changes;
    use leasehold_protocol::history::HistoryRequest;
    use leasehold_protocol::ids::LeaseId;

    use super::super::tests::{expired, request};
    use super::*;
    use crate::prefixes::Prefixes;
    use crate::watch::Sizes;

    fn prefixes() -> Prefixes {
        Prefixes::parse("1").unwrap()
    }

    /// Every second hold has an audited key.
    fn apply(past: &mut Past, leases: impl Iterator<Item = u64>) {
        let key = |lease: u64| (lease % 2).to_string().as_bytes().into();
        let ended_holds =
            leases.map(|it| EndedHold { key: key(it), lasted_ms: it, ..expired(it) }).collect();
        past.applied(&mut Changes { list: Vec::new(), ended_holds }, |_| {});
    }

    /// Reads all losses before a position, two at a time.
    fn pages(past: &Past, end: HistoryPosition) -> Vec<HistoryReply> {
        let (mut pages, mut before) = (Vec::new(), Some(end));
        while before.is_some() {
            let request = HistoryRequest { losses_only: true, before, ..request("", true) };
            let ((holds, next), reach) = (past.page(&request, 0), past.reach_ms(&request));
            before = next;
            pages.push(HistoryReply {
                now_ms: 0,
                complete_since_ms: reach.0,
                losses_since_ms: reach.1,
                watch_after: Revision(0),
                holds,
                next,
                waits: Vec::new(),
                minimum_holds: Vec::new(),
            });
        }
        pages
    }

    fn recall(past: &mut Past, peer: &Past, until: u64) {
        let mut recalled = Recalled::until(Revision(until));
        for page in pages(peer, recalled.end()) {
            recalled.add(page);
        }
        past.adopt(recalled);
    }

    #[test]
    fn a_peer_fills_the_gap_and_explains_what_was_replayed() {
        let mut peer = Past::new(Sizes::of(1), prefixes(), Revision(0), 0);
        let ending = |lease| if lease == 6 { Ending::MinimumHold } else { Ending::Silence };
        peer.announce((1..=7).map(|it| (LeaseId(it), ending(it))).collect(), |_| true, |_| {});
        apply(&mut peer, 1..=7);
        let mut past = Past::new(Sizes::of(1), prefixes(), Revision(0), 0);
        apply(&mut past, 1..=1);
        past.skipped(Revision(4), 100);
        apply(&mut past, 5..=8);

        recall(&mut past, &peer, 3);
        assert_eq!(
            past.reach_ms(&request("", true)),
            (100, 100),
            "those losses do not reach the end of the gap"
        );
        recall(&mut past, &Past::new(Sizes::of(1), prefixes(), Revision(7), 200), 7);
        for _ in 0..2 {
            recall(&mut past, &peer, 7);
            let all = pages(&past, Recalled::until(Revision(8)).end());
            let all = all.iter().flat_map(|page| &page.holds);
            let (lost, unknown): (Vec<_>, Vec<_>) = all.partition(|hold| hold.lost);
            let leases = |holds: Vec<&PastHold>| holds.iter().map(|it| it.lease.0).collect();
            assert_eq!((leases(lost), leases(unknown)), (vec![7, 5, 4, 3, 2, 1], vec![8]));
            assert_eq!(past.reach_ms(&request("", true)), (100, 0));
        }
    }
}
