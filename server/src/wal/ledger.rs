//! What is durable, and which segments are needed for it: the basis of checkpoints, deletion and
//! pinning.
//!
//! Records are applied in log order and only *after* they became durable. If a segment were deleted
//! because of a purge that a crash then loses, the log would have a gap. Recovery uses the same
//! code, so both agree on the meaning of a record. The ledger holds no payloads of entries.

use std::collections::BTreeMap;

use leasehold_protocol::ids::ShardId;

use super::checkpoint::{Checkpoint, ShardState};
use super::header::Cut;
use super::record::Op;

/// First and last index of one shard's live entries in one segment.
type Span = (u64, u64);

/// A segment on disk that is part of the log.
#[derive(Clone, Debug, Default)]
struct Segment {
    /// Offset at which its durable records end.
    end: u64,
    next_seq: u64,
    base: u64,
    live: BTreeMap<ShardId, Span>,
}

/// The durable state of all shards and of the segments.
#[derive(Clone, Debug, Default)]
pub(crate) struct Ledger {
    shards: BTreeMap<ShardId, ShardState>,
    segments: BTreeMap<u64, Segment>,
    /// The newest segment. Nothing is deleted until its opening is durable.
    active: u64,
    opening_pending: bool,
}

impl Ledger {
    /// Starts a new segment; the records applied from now on are in it.
    pub(crate) fn begin_segment(&mut self, number: u64, base: Cut) {
        assert!(number > self.active, "segment numbers rise");
        let segment = Segment { base: base.number, ..Segment::default() };
        self.segments.insert(number, segment);
        self.active = number;
        self.opening_pending = true;
    }

    /// Notes that the active segment's records up to `end` are durable and were applied.
    pub(crate) fn advance(&mut self, end: u64, next_seq: u64) {
        let segment = self.segments.get_mut(&self.active).expect("the active segment is known");
        assert!(end >= segment.end && next_seq >= segment.next_seq, "a log only grows");
        (segment.end, segment.next_seq) = (end, next_seq);
        self.opening_pending = false;
    }

    /// Adds a segment on disk that contributes nothing to the log; it is deleted in its turn.
    pub(crate) fn add_void_segment(&mut self, number: u64) {
        self.segments.entry(number).or_default();
    }

    /// Whether the segment is known to be on disk.
    pub(crate) fn has_segment(&self, number: u64) -> bool {
        self.segments.contains_key(&number)
    }

    /// Applies one durable record of the active segment. Fails if it contradicts earlier ones.
    pub(crate) fn apply(&mut self, shard: ShardId, op: &Op) -> Result<(), String> {
        if let Op::Checkpoint(checkpoint) = op {
            return self.apply_checkpoint(checkpoint);
        }
        if matches!(op, Op::Seal) {
            return Ok(());
        }
        let state = self.shards.entry(shard).or_default();
        match op {
            Op::Entry { index, .. } => return self.add_entry(shard, *index),
            Op::Vote(blob) => state.vote = Some(blob.clone()),
            Op::Committed(blob) => state.committed = Some(blob.clone()),
            Op::Snapshot(blob) => state.snapshot = Some(blob.clone()),
            Op::Truncate(last_kept) => {
                let next = last_kept.map_or(0, |index| index.saturating_add(1));
                self.keep(shard, 0, next);
            }
            Op::Purge { index, log_id } => {
                state.purged = Some((*index, log_id.clone()));
                self.keep(shard, index.saturating_add(1), u64::MAX);
            }
            Op::Seal | Op::Checkpoint(_) => unreachable!("handled above"),
        }
        Ok(())
    }

    fn add_entry(&mut self, shard: ShardId, index: u64) -> Result<(), String> {
        let range = &mut self.shards.get_mut(&shard).expect("inserted by the caller").range;
        if !range.push(index) {
            return Err(format!("shard {shard} has entry {index} where {} comes next", range.next));
        }
        let segment = self.segments.get_mut(&self.active).expect("the active segment is known");
        segment.live.entry(shard).and_modify(|span| span.1 = index).or_insert((index, index));
        Ok(())
    }

    /// Replaces the state by that of a checkpoint, which is complete: anything else in older
    /// segments was void or was carried forward.
    fn apply_checkpoint(&mut self, checkpoint: &Checkpoint) -> Result<(), String> {
        if let Some(lost) = self.shards.keys().find(|shard| !checkpoint.shards.contains_key(shard))
        {
            return Err(format!("the checkpoint does not know shard {lost}"));
        }
        for (shard, state) in &checkpoint.shards {
            self.keep(*shard, state.range.first, state.range.next);
        }
        self.shards.clone_from(&checkpoint.shards);
        Ok(())
    }

    /// Marks the entries outside `first..next` as dead.
    fn keep(&mut self, shard: ShardId, first: u64, next: u64) {
        if let Some(state) = self.shards.get_mut(&shard) {
            state.range.keep(first, next);
        }
        for segment in self.segments.values_mut() {
            let Some(span) = segment.live.get_mut(&shard) else { continue };
            *span = (span.0.max(first), span.1.min(next.saturating_sub(1)));
            if span.0 > span.1 || next == 0 {
                segment.live.remove(&shard);
            }
        }
    }

    /// Returns every shard's state, in the form that a checkpoint has.
    pub(crate) fn shards(&self) -> &BTreeMap<ShardId, ShardState> {
        &self.shards
    }

    /// Returns the end of the active segment.
    pub(crate) fn active_cut(&self) -> Cut {
        self.cut(self.active)
    }

    /// Returns the end of the newest segment, including the active one, that has an entry still
    /// needed.
    pub(crate) fn newest_needed_cut(&self) -> Cut {
        let needed = self.segments.iter().rev().find(|(_, segment)| !segment.live.is_empty());
        needed.map_or_else(Cut::default, |(number, _)| self.cut(*number))
    }

    fn cut(&self, number: u64) -> Cut {
        let segment = self.segments.get(&number);
        segment.map_or_else(Cut::default, |segment| Cut {
            number,
            end: segment.end,
            next_seq: segment.next_seq,
        })
    }

    /// Iterates over the segments with live entries, from the newest to the oldest: each with its
    /// end and the ranges of its live entries.
    pub(crate) fn chain_of_needed(&self) -> impl Iterator<Item = (Cut, &BTreeMap<ShardId, Span>)> {
        let needed = self.segments.iter().rev().filter(|(_, segment)| !segment.live.is_empty());
        needed.map(|(number, segment)| (self.cut(*number), &segment.live))
    }

    /// Returns the oldest segment that may be deleted now.
    ///
    /// Its entries must be dead, the active segment's opening must be durable, and no older segment
    /// that is still needed may be reachable only through it. Because the oldest segment is deleted
    /// first, a missing base with an older segment present always proves a loss.
    pub(crate) fn deletable(&self) -> Option<u64> {
        if self.opening_pending {
            return None;
        }
        let needed_min = self.segments.iter().find(|(_, segment)| !segment.live.is_empty());
        let needed_min = needed_min.map_or(u64::MAX, |(number, _)| *number);
        let mut linked = vec![self.active];
        while let Some(segment) = linked.last().and_then(|number| self.segments.get(number))
            && segment.base != 0
        {
            linked.push(segment.base);
        }
        let is_free = |number: &u64| {
            *number != self.active && (*number < needed_min || !linked.contains(number))
        };
        let free = self.segments.keys().copied().find(is_free)?;
        assert!(self.segments[&free].live.is_empty(), "a needed segment is always linked");
        Some(free)
    }

    /// Removes a segment that was deleted.
    pub(crate) fn forget_segment(&mut self, number: u64) {
        assert_ne!(number, self.active, "the active segment stays");
        self.segments.remove(&number);
    }

    /// Number of segments on disk that are part of the log.
    pub(crate) fn segments_len(&self) -> usize {
        self.segments.len()
    }

    /// Number of segments that are kept because of the shard: from the oldest one with an entry of
    /// the shard to the newest, excluding the active one, which is kept anyway.
    pub(crate) fn pinned_segments(&self, shard: ShardId) -> usize {
        let mut numbers = self.segments.iter();
        let oldest = numbers.find(|(_, segment)| segment.live.contains_key(&shard));
        oldest.map_or(0, |(oldest, _)| self.segments.range(oldest..&self.active).count())
    }
}
