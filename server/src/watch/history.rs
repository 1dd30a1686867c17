//! The last events of a shard, bounded in bytes. A watch that starts at a past position gets them
//! first. They are kept in pieces of whole revisions, and the oldest piece is dropped as a whole.
//!
//! A node divides its memory for them evenly among the shards. Each gets room for at least about 8,000 events
//! of ordinary size.

use std::collections::VecDeque;

use leasehold_core::Change;
use leasehold_protocol::ids::Revision;

use super::stored::{FIXED_COST, cost};

/// A piece is complete with this many bytes of events, or in a short history with its share of them.
const PIECE_BYTES: usize = 48 * 1024;
const PIECES_MIN: usize = 64;

/// The events of some revisions, at least one.
#[derive(Debug)]
struct Piece {
    events: Vec<Change>,
    bytes: usize,
    last: Revision,
}

/// See the module.
#[derive(Debug)]
pub(super) struct History {
    pieces: VecDeque<Piece>,
    bytes: usize,
    bytes_max: usize,
    /// All events above this revision are in `pieces`.
    floor: Revision,
    /// The last applied revision.
    head: Revision,
}

impl History {
    /// Creates the empty history of a state at `revision`.
    pub(super) fn new(bytes_max: usize, revision: Revision) -> Self {
        Self { pieces: VecDeque::new(), bytes: 0, bytes_max, floor: revision, head: revision }
    }

    pub(super) fn floor(&self) -> Revision {
        self.floor
    }

    pub(super) fn head(&self) -> Revision {
        self.head
    }

    pub(super) fn len(&self) -> usize {
        self.pieces.iter().map(|piece| piece.events.len()).sum()
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Adds an event above all present ones.
    #[inline]
    pub(super) fn push(&mut self, event: Change) {
        debug_assert!(event.revision > self.head, "events of one step come before its end");
        let piece_bytes = PIECE_BYTES.min(self.bytes_max / PIECES_MIN);
        let is_complete = |piece: &Piece| piece.bytes >= piece_bytes && piece.last < event.revision;
        if self.pieces.back().is_none_or(is_complete) {
            // Large events leave many places unused, which nothing counts.
            let is_sparse =
                |piece: &&mut Piece| piece.events.len() < piece.events.capacity() * 3 / 4;
            if let Some(complete) = self.pieces.back_mut().filter(is_sparse) {
                complete.events.shrink_to_fit();
            }
            let events = Vec::with_capacity(piece_bytes / FIXED_COST + 2);
            self.pieces.push_back(Piece { events, bytes: 0, last: event.revision });
        }
        let (piece, bytes) = (self.pieces.back_mut().expect("there is a piece"), cost(&event));
        self.bytes += bytes;
        piece.bytes += bytes;
        piece.last = event.revision;
        piece.events.push(event);
    }

    /// Marks all events up to `revision` as added, and drops the oldest ones if there are too many.
    pub(super) fn advance(&mut self, revision: Revision) {
        self.head = revision;
        while let Some(oldest) = self.pieces.pop_front_if(|_| self.bytes > self.bytes_max) {
            self.bytes -= oldest.bytes;
            self.floor = oldest.last;
        }
    }

    /// Starts again at `revision`, because events were skipped.
    pub(super) fn reset(&mut self, revision: Revision) {
        *self = Self::new(self.bytes_max, revision);
    }

    /// Returns the events above a revision, which must not be below the floor.
    pub(super) fn after(&self, revision: Revision) -> impl Iterator<Item = &Change> {
        assert!(revision >= self.floor, "the caller looked");
        let from = self.pieces.partition_point(|piece| piece.last <= revision);
        let events = self.pieces.range(from..).flat_map(|piece| &piece.events);
        events.skip_while(move |event| event.revision <= revision)
    }
}

#[cfg(test)]
mod tests {
    use leasehold_core::What;

    use super::*;

    fn event(revision: u64) -> Change {
        let what = What::Vacant { key: [b'k'; 10].into() };
        Change { revision: Revision(revision), what, label: None, value: None }
    }

    fn revisions(history: &History, after: u64) -> Vec<u64> {
        history.after(Revision(after)).map(|event| event.revision.0).collect()
    }

    #[test]
    fn a_long_history_drops_little_at_a_time_and_splits_no_revision() {
        let (each, bytes_max) = (3 * cost(&event(1)), 256 * 1024);
        let mut history = History::new(bytes_max, Revision(0));
        for revision in 1..=1_000 {
            (0..3).for_each(|_| history.push(event(revision)));
            history.advance(Revision(revision));
            assert_eq!(history.bytes(), (revision - history.floor().0) as usize * each);
            let least = if history.floor().0 > 0 { bytes_max * 31 / 32 } else { 0 };
            assert!((least..=bytes_max).contains(&history.bytes()), "{}", history.bytes());
        }
        assert!(history.floor().0 > 0);
        for after in history.floor().0..=1_000 {
            let expected = (after + 1..=1_000).flat_map(|revision| [revision; 3]);
            assert!(revisions(&history, after).into_iter().eq(expected), "after {after}");
        }
    }

    #[test]
    fn whole_revisions_go_and_the_floor_says_so() {
        let each = cost(&event(1));
        let mut history = History::new(4 * each, Revision(10));
        assert!(revisions(&history, 10).is_empty());
        for (revision, count) in [(11, 2), (13, 1), (14, 1)] {
            (0..count).for_each(|_| history.push(event(revision)));
            history.advance(Revision(revision));
        }
        assert_eq!(revisions(&history, 10), [11, 11, 13, 14]);
        assert_eq!(revisions(&history, 12), [13, 14]);
        assert_eq!((history.floor(), history.head()), (Revision(10), Revision(14)));
        history.push(event(15));
        history.advance(Revision(16));
        assert_eq!(history.floor(), Revision(11), "both events of 11 went");
        assert_eq!(revisions(&history, 11), [13, 14, 15]);
        (0..5).for_each(|_| history.push(event(17)));
        history.advance(Revision(17));
        assert_eq!((history.len(), history.bytes()), (0, 0), "more at once than all of it");
        assert_eq!(history.floor(), Revision(17));
        history.reset(Revision(40));
        assert_eq!((history.floor(), history.head()), (Revision(40), Revision(40)));
    }
}
