//! The queue for flushes: records in order, their callbacks, and tickets to wait for.
//!
//! It does no I/O; payloads are shared with the caller, not copied. The front of the queue is in
//! flight, and new records are added behind it. A lazily saved commit position is queued
//! only when a batch takes everything before it, so it is never written before its entries.
//!
//! `append` refuses with `Busy` while more than `staged_len_max` bytes wait, and `room` waits for space. An
//! empty queue takes an append of any length. Votes and marks have 1 MiB more room.

use std::collections::{BTreeMap, VecDeque};

use leasehold_protocol::ids::ShardId;

use super::checkpoint::Range;
use super::error::WalFailed;
use super::record::{Blob, Op};

/// Called once, when the record is durable or has failed.
pub(crate) type Done = Box<dyn FnOnce(Result<(), WalFailed>)>;

/// Number of bytes that votes, truncations, purges and marks may stage beyond the limit for
/// entries, so that a vote is not refused because of a full queue.
const CONTROL_RESERVE: u64 = 1024 * 1024;

struct Staged {
    shard: ShardId,
    /// `None` for a callback without a record.
    op: Option<Op>,
    done: Option<Done>,
}

impl Staged {
    fn stored_len(&self) -> u64 {
        self.op.as_ref().map_or(0, Op::stored_len)
    }
}

/// The queue.
pub(crate) struct Staging {
    queue: VecDeque<Staged>,
    in_flight: usize,
    staged_len: u64,
    staged_len_max: u64,
    committed: BTreeMap<ShardId, Blob>,
    /// The entries that each shard will have once the whole queue is durable.
    ranges: BTreeMap<ShardId, Range>,
    issued: u64,
    durable: u64,
}

impl Staging {
    /// Creates an empty queue. `ranges` are the present entries of each shard.
    pub(crate) fn new(staged_len_max: u64, ranges: BTreeMap<ShardId, Range>) -> Self {
        Self {
            queue: VecDeque::new(),
            in_flight: 0,
            staged_len: 0,
            staged_len_max,
            committed: BTreeMap::new(),
            ranges,
            issued: 0,
            durable: 0,
        }
    }

    /// Whether `len` more bytes of entries may be staged. If the queue is empty, a single append of
    /// any length may be.
    pub(crate) fn has_room(&self, len: u64) -> bool {
        self.staged_len == 0 || self.staged_len + len <= self.staged_len_max
    }

    fn busy(&self) -> WalFailed {
        WalFailed::Busy { staged_len: self.staged_len, staged_len_max: self.staged_len_max }
    }

    /// Stages entries; `done` is called when the last one is durable. Panics if they do not follow
    /// the shard's last entry, because recovery would refuse such a log.
    pub(crate) fn append(
        &mut self,
        shard: ShardId,
        ops: Vec<Op>,
        done: Done,
    ) -> Result<u64, WalFailed> {
        if !self.has_room(ops.iter().map(Op::stored_len).sum()) {
            return Err(self.busy());
        }
        let range = self.ranges.entry(shard).or_default();
        for op in &ops {
            let Op::Entry { index, .. } = op else { unreachable!("only entries are appended") };
            assert!(range.push(*index), "shard {shard}: entry {index} does not follow {range:?}");
        }
        for op in ops {
            self.push(shard, Some(op), None);
        }
        match self.queue.back_mut() {
            // If there were no entries, the last staged record is older than this call. The
            // callback must still not be called before that record is durable.
            Some(last) if last.done.is_none() => last.done = Some(done),
            _ => self.push(shard, None, Some(done)),
        }
        Ok(self.issued)
    }

    /// Stages any record that is not an entry. Returns its ticket.
    pub(crate) fn control(&mut self, shard: ShardId, op: Op) -> Result<u64, WalFailed> {
        if self.staged_len > self.staged_len_max + CONTROL_RESERVE {
            return Err(self.busy());
        }
        let range = self.ranges.entry(shard).or_default();
        match &op {
            Op::Truncate(kept) => range.keep(0, kept.map_or(0, |index| index.saturating_add(1))),
            Op::Purge { index, .. } => range.keep(index.saturating_add(1), u64::MAX),
            _ => {}
        }
        self.push(shard, Some(op), None);
        Ok(self.issued)
    }

    fn push(&mut self, shard: ShardId, op: Option<Op>, done: Option<Done>) {
        let staged = Staged { shard, op, done };
        self.staged_len += staged.stored_len();
        self.issued += 1;
        self.queue.push_back(staged);
    }

    /// Stores a commit position to be written together with the next record.
    pub(crate) fn set_committed(&mut self, shard: ShardId, blob: Blob) {
        self.committed.insert(shard, blob);
    }

    /// Whether a commit position waits for another record to be written.
    pub(crate) fn has_committed(&self) -> bool {
        !self.committed.is_empty()
    }

    /// Whether there are records that no batch has taken yet.
    pub(crate) fn has_next_batch(&self) -> bool {
        self.in_flight < self.queue.len()
    }

    /// Queues the waiting commit positions.
    pub(crate) fn promote_committed(&mut self) {
        while let Some((shard, blob)) = self.committed.pop_first() {
            self.push(shard, Some(Op::Committed(blob)), None);
        }
    }

    /// Returns the next batch: at least one record if there is one, and otherwise at most `len_max`
    /// bytes.
    pub(crate) fn begin_batch(&mut self, len_max: u64) -> Vec<(ShardId, Option<Op>)> {
        let (first, mut len) = (self.in_flight, 0);
        let fits = |staged: &&Staged| {
            let is_first = len == 0;
            len += staged.stored_len();
            is_first || len <= len_max
        };
        self.in_flight += self.queue.range(first..).take_while(fits).count();
        if self.in_flight == self.queue.len() {
            self.promote_committed();
            self.in_flight = self.queue.len();
        }
        let batch = self.queue.range(first..self.in_flight);
        batch.map(|staged| (staged.shard, staged.op.clone())).collect()
    }

    /// Marks the first `count` records in flight as durable. Returns their callbacks, to be
    /// called in order.
    #[must_use]
    pub(crate) fn complete(&mut self, count: usize) -> Vec<Done> {
        assert!(count <= self.in_flight, "only what is in flight becomes durable");
        self.in_flight -= count;
        self.durable += count as u64;
        self.staged_len -= self.queue.range(..count).map(Staged::stored_len).sum::<u64>();
        self.queue.drain(..count).filter_map(|staged| staged.done).collect()
    }

    /// Drops everything after a failure. Returns the callbacks, to be called in order.
    #[must_use]
    pub(crate) fn abandon(&mut self) -> Vec<Done> {
        self.in_flight = 0;
        self.staged_len = 0;
        self.committed.clear();
        self.queue.drain(..).filter_map(|staged| staged.done).collect()
    }

    /// Whether the queue is empty.
    pub(crate) fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    /// Returns the ticket of the newest staged record.
    pub(crate) fn issued(&self) -> u64 {
        self.issued
    }

    /// Whether everything up to the ticket is durable.
    pub(crate) fn is_durable(&self, ticket: u64) -> bool {
        ticket <= self.durable
    }

    /// Number of bytes that wait or are in flight.
    pub(crate) fn staged_len(&self) -> u64 {
        self.staged_len
    }
}
