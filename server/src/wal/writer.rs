//! The active segment: stores records, syncs them, and switches to the next segment.
//!
//! It is owned by one task (recovery, then the flush task). Several syncs may run at once, each for
//! pages of its own. They count in the order in which they began, whichever ends first.
//!
//! Each payload is copied once, into the segment, and its checksum and `durable_seq` are computed then. Nothing
//! is stored into a page that a sync is writing, because the core's thread could have to wait for the device.
//!
//! When a record does not fit, everything stored is synced and acknowledged. Then a blank segment's header is
//! synced alone. A checkpoint and the rest of the batch follow, with one sync. Room for a seal always remains.
//!
//! # Why overlapping syncs are safe
//!
//! 1. Syncs share no page. A batch ends with *padding* up to the next 4 KiB, or else the next batch waits. So
//!    each sync alone is responsible for its pages.
//! 2. If a later sync ends first, it acknowledges nothing until all earlier ones have succeeded. Nor does it
//!    advance the ledger or `durable_seq`. So what is acknowledged is still a prefix of the log.
//! 3. No sync can miss its own error, because each has its own open file (`disk::segment`). It may also report
//!    another sync's error, which only ends the log a little earlier.
//! 4. Recovery sees nothing new. A power cut may leave any pages of the running syncs. All their records have a
//!    `durable_seq` below the first record of the oldest one, so together they look like one unfinished flush
//!    (`scan`). Padding has the `durable_seq` of its batch, so it proves nothing about that batch.
//! 5. A new segment and the end of the log wait for all syncs, because a header and a seal vouch for what
//!    precedes them.
//!
//! Padding consists of records that every release reads and ignores. A new kind of record would prevent a
//! rollback. A log that is half full gets no padding.
//!
//! # Larger pages
//!
//! Kernels for Arm have pages of 4, 16 or 64 KiB. A sync writes whole pages, and with them the acknowledged
//! records, or even the header, that share a page with new records. A power cut may tear that write, but no
//! stored byte ever changes. So if each sector is either old or new, all that was durable is still there.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::rc::Rc;
use std::task::Poll;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::{LocalBoxFuture, MaybeDone};
use leasehold_protocol::ids::ShardId;
use openraft::AsyncRuntime;
use openraft_rt::Instant;

use super::checkpoint::Checkpoint;
use super::error::Failure;
use super::header::{Cut, HEADER_LEN, Header, segment_name};
use super::inner::Inner;
use super::overlap::SyncTimes;
use super::record::{Op, Padding, Record, SEAL_LEN, encode_seals};
use crate::env::{Disk, Env, Segment};

type SegmentOf<E> = <<E as Env>::Disk as Disk>::Segment;
type InstantOf<E> = <<E as Env>::Rt as AsyncRuntime>::Instant;

/// Syncs overlap only with pages of this length. Larger ones would be mostly padding.
const PADDED_PAGE_LEN: u64 = 4096;

/// A sync that does not count yet.
struct Flight<E: Env> {
    /// Its duration, if it succeeds.
    result: MaybeDone<LocalBoxFuture<'static, io::Result<Duration>>>,
    began: InstantOf<E>,
    /// See `SyncTimes`.
    waited: Duration,
    overlapped: bool,
    /// The offset and the number of the first record that it does not cover.
    end: u64,
    next_seq: u64,
    /// The number of its records in `unsynced`.
    records: usize,
    /// The number of staged items that it makes durable.
    staged: usize,
}

/// See the module documentation.
pub(crate) struct Writer<E: Env> {
    inner: Rc<Inner<E>>,
    segment: SegmentOf<E>,
    number: u64,
    salt: u64,
    /// Offset of the next record.
    offset: u64,
    /// Everything before this offset is durable.
    synced_offset: u64,
    next_seq: u64,
    durable_seq: u64,
    /// The records that are not durable yet, without padding.
    unsynced: VecDeque<(ShardId, Op)>,
    /// The oldest first.
    flights: VecDeque<Flight<E>>,
    sealed: bool,
}

impl<E: Env> Writer<E> {
    /// Starts to use a blank segment: stores its header and makes it durable, without any records.
    /// The header states where the log so far ends, so everything up to there must be durable
    /// already.
    pub(crate) async fn begin(
        inner: Rc<Inner<E>>,
        (number, mut segment): (u64, SegmentOf<E>),
        prev: Cut,
        base: Cut,
    ) -> Result<Self, Failure> {
        let salt = inner.new_salt();
        let first_seq = prev.next_seq.max(1);
        let identity = inner.identity;
        let segment_len = segment.len();
        let header = Header { identity, number, segment_len, salt, first_seq, prev, base };
        segment.store(0, &header.encode());
        let took = timed_sync::<E>(&segment).await.map_err(|error| sync_failed(number, &error))?;
        inner.counters.borrow_mut().synced(0, HEADER_LEN, took);
        inner.overlap.borrow_mut().is_possible = inner.config.overlaps_syncs
            && segment.syncs_max() > 1
            && inner.disk.page_len() == PADDED_PAGE_LEN;
        inner.ledger.borrow_mut().begin_segment(number, base);
        Ok(Self {
            inner,
            segment,
            number,
            salt,
            offset: HEADER_LEN,
            synced_offset: HEADER_LEN,
            next_seq: first_seq,
            durable_seq: first_seq - 1,
            unsynced: VecDeque::new(),
            flights: VecDeque::new(),
            sealed: false,
        })
    }

    /// Whether the record fits and leaves room for a seal.
    pub(crate) fn fits(&self, op: &Op) -> bool {
        self.offset + op.stored_len() + SEAL_LEN <= self.segment.len()
    }

    /// Returns when the oldest sync began that does not count yet.
    pub(crate) fn syncing_since(&self) -> Option<InstantOf<E>> {
        self.flights.front().map(|oldest| oldest.began)
    }

    /// Returns how soon the next batch may be stored and synced; `None` if a sync must end first.
    pub(crate) fn next_sync_in(&self) -> Option<Duration> {
        let Some(newest) = self.flights.back() else { return Some(Duration::ZERO) };
        let has_room = self.flights.len() < self.segment.syncs_max();
        let has_own_page = self.offset.is_multiple_of(PADDED_PAGE_LEN);
        let interval = self.inner.overlap.borrow().interval().filter(|_| has_room && has_own_page);
        interval.map(|interval| interval.saturating_sub(newest.began.elapsed()))
    }

    /// Whether the newest record is a seal, apart from padding.
    pub(crate) fn is_sealed(&self) -> bool {
        self.sealed
    }

    /// Copies a record into the map.
    pub(crate) fn store(&mut self, shard: ShardId, op: Op) {
        let op = self.write(shard, op);
        self.sealed = matches!(op, Op::Seal);
        let mut counters = self.inner.counters.borrow_mut();
        counters.records += 1;
        counters.seals += u64::from(self.sealed);
        self.unsynced.push_back((shard, op));
    }

    fn write(&mut self, shard: ShardId, op: Op) -> Op {
        let len = op.stored_len();
        assert!(self.offset + len <= self.segment.len(), "the caller checks that it fits");
        let record = Record { shard, seq: self.next_seq, durable_seq: self.durable_seq, op };
        let (head, body) = record.encode(self.salt);
        self.segment.store(self.offset, &head);
        if !body.is_empty() {
            self.segment.store(self.offset + head.len() as u64, body);
        }
        self.offset += len;
        self.next_seq += 1;
        record.op
    }

    /// Fills the last page if the next sync is to overlap this one. A log that is short of room saves
    /// the bytes instead.
    fn pad(&mut self) {
        let inner = &self.inner;
        if inner.overlap.borrow().interval().is_none() || inner.is_half_full() {
            return;
        }
        // A record of a shard that the ledger does not know would contradict the next checkpoint.
        let known = inner.ledger.borrow().shards().keys().next().copied();
        let padding = Padding::after(self.offset, PADDED_PAGE_LEN);
        let has_room = padding.end + SEAL_LEN <= self.segment.len();
        let Some(known) = known.filter(|_| has_room) else { return };
        if let Some(truncation) = padding.truncation {
            self.write(known, truncation);
        }
        if padding.seals > 0 {
            let seqs = self.next_seq..self.next_seq + padding.seals;
            self.segment.store(self.offset, &encode_seals(seqs, self.durable_seq, self.salt));
            self.offset += padding.seals * SEAL_LEN;
            self.next_seq += padding.seals;
        }
        assert_eq!(self.offset, padding.end, "padding fills its page");
    }

    /// Begins to sync what was stored since the last call, which is `staged` items of the queue. Returns
    /// how many of them are durable already, because they have no records and no sync is running.
    pub(crate) fn begin_sync(&mut self, staged: usize) -> usize {
        let waited = self.inner.waiting_since.take().map_or(Duration::ZERO, |it| it.elapsed());
        let in_flight: usize = self.flights.iter().map(|flight| flight.records).sum();
        let records = self.unsynced.len() - in_flight;
        if records == 0 {
            let Some(newest) = self.flights.back_mut() else { return staged };
            newest.staged += staged;
            return 0;
        }
        self.pad();
        self.flights.push_back(Flight {
            result: MaybeDone::Future(timed_sync::<E>(&self.segment).boxed_local()),
            began: Instant::now(),
            waited,
            overlapped: !self.flights.is_empty(),
            end: self.offset,
            next_seq: self.next_seq,
            records,
            staged,
        });
        0
    }

    /// Makes everything stored durable. No other sync may be running.
    pub(crate) async fn sync(&mut self) -> Result<(), Failure> {
        self.begin_sync(0);
        self.end_sync().await.map(drop)
    }

    /// Waits for the oldest sync, and only then applies its records to the ledger. Returns the number of
    /// its staged items. Dropping the future loses nothing.
    pub(crate) async fn end_sync(&mut self) -> Result<usize, Failure> {
        let took = poll_fn(|cx| {
            for flight in &mut self.flights {
                let _ = flight.result.poll_unpin(cx);
            }
            let oldest = self.flights.front_mut().expect("a sync was begun");
            Pin::new(&mut oldest.result).take_output().map_or(Poll::Pending, Poll::Ready)
        });
        let took = took.await.map_err(|error| sync_failed(self.number, &error))?;
        let flight = self.flights.pop_front().expect("it has just ended");
        self.inner.counters.borrow_mut().synced(self.synced_offset, flight.end, took);
        let Flight { waited, overlapped, began, .. } = flight;
        let in_order = if overlapped { began.elapsed() } else { took };
        self.inner.overlap.borrow_mut().record(SyncTimes { waited, took: in_order, overlapped });
        self.inner.log_if_slow(took);
        self.synced_offset = flight.end;
        self.durable_seq = flight.next_seq - 1;
        // Only other records change which segments there are, and which of them are needed.
        let is_routine = |(_, op): &(_, Op)| matches!(op, Op::Entry { .. } | Op::Committed(_));
        let needs_upkeep = !self.unsynced.range(..flight.records).all(is_routine);
        let mut ledger = self.inner.ledger.borrow_mut();
        for (shard, op) in self.unsynced.drain(..flight.records) {
            ledger.apply(shard, &op).expect("staging admits no record that contradicts the log");
        }
        ledger.advance(flight.end, flight.next_seq);
        drop(ledger);
        if needs_upkeep {
            self.inner.upkeep.notify_all();
        }
        Ok(flight.staged)
    }

    /// Switches to the next segment and stores its checkpoint, which the next sync makes durable.
    pub(crate) async fn switch(&mut self) -> Result<(), Failure> {
        assert!(self.unsynced.is_empty(), "the next header says that this segment is durable");
        self.inner.demand_free_segment()?;
        let spare = self.inner.take_spare().await?;
        let (prev, base, shards) = {
            let ledger = self.inner.ledger.borrow();
            (ledger.active_cut(), ledger.newest_needed_cut(), ledger.shards().clone())
        };
        *self = Self::begin(self.inner.clone(), spare, prev, base).await?;
        self.store_opening(Checkpoint { carried: 0, shards })
    }

    /// Stores a segment's first record.
    pub(crate) fn store_opening(&mut self, checkpoint: Checkpoint) -> Result<(), Failure> {
        assert_eq!(self.offset, HEADER_LEN, "a checkpoint opens a segment");
        let op = Op::Checkpoint(checkpoint);
        if !self.fits(&op) {
            let error = io::Error::other("segment_len is too small for the shards' state");
            return Err(Failure::new("write the checkpoint of", &self.name(), &error));
        }
        self.store(ShardId(0), op);
        Ok(())
    }

    /// Returns the active segment's file name.
    pub(crate) fn name(&self) -> String {
        segment_name(self.number)
    }
}

fn timed_sync<E: Env>(
    segment: &SegmentOf<E>,
) -> impl Future<Output = io::Result<Duration>> + use<E> {
    let start = InstantOf::<E>::now();
    segment.sync().map(move |synced| synced.map(|()| start.elapsed()))
}

fn sync_failed(number: u64, error: &io::Error) -> Failure {
    Failure::new("sync", &segment_name(number), error)
}
