//! The write-ahead log of one core, shared by its shards: entries, votes and marks as bytes, made
//! durable in groups.
//!
//! It stores bytes and knows nothing of locks or Raft. It owns the segment files `wal-….seg` of its
//! directory and touches no other files. Its guarantees:
//!
//! - records count in the order in which they were staged, over all shards; a record is reported
//!   durable only after everything staged before it is (G5);
//! - after a crash every record that was reported durable is there, and so is a prefix of the
//!   others: never a later one without an earlier one;
//! - the first failed write or sync is final: nothing is reported durable afterwards, and no
//!   operation is repeated;
//! - both the waiting bytes and the used disk space are bounded (G9).
//!
//! The modules: `record`, `header` and `checkpoint` define the format; `scan`, `replay` and `survey` read it;
//! `ledger` tracks what is durable and which segments are needed for that; `staging`, `writer`, `flush` and
//! `overlap` write; `spares` creates and deletes segments; `recover` opens a log.
//! docs/contributing/FORMATS.md#the-write-ahead-log has the bytes.
//!
//! # Failure
//!
//! The first failed write, sync, rename or deletion ends the log. All waiting callbacks and all later calls get
//! the error, and the node exits with `storage_failed`. Repeating a failed `fdatasync` would be unsafe: Linux
//! has marked the pages as clean, so a second one "succeeds" without writing them.
//!
//! # Disk use
//!
//! A log uses at most `(segments_max + spare_segments + 3) × segment_len`, which is 68 × 16 MiB by default. The
//! three are the blank segment for the next start, one in the making, and a start's new segment. In practice it
//! uses the live entries, up to two more segments, and two blank ones. In memory it has the mapped active
//! segment, the spare and the staged records. At the start it has one segment at a time, and all live entries.
//!
//! At the start and after every new segment, a shard that alone pins more than `pin_bytes_max` of older
//! segments takes a snapshot, and purges its log up to the previous one. An idle shard stores the same snapshot
//! twice, so that its whole log can go. `raft::compact` bounds what followers pin.
//!
//! If the log grows all the same, these steps follow:
//!
//! 1. When less than a quarter of `segments_max` is left, every shard that keeps anything is asked for a
//!    snapshot, every two seconds. The same happens if the disk was full when a segment was created in advance.
//! 2. While few segments are left, leaders refuse what adds to their state, with `busy`.
//! 3. If the log grows by another sixth, a follower refuses new entries. The leader sends them again later.
//! 4. A log that reaches `segments_max` fails, and names the shards and what they pin. It can always be opened
//!    again, with one more segment, and purged.
//!
//! Steps 2 and 3 come earlier on a node with little memory, because entries are also kept there (`memory_max`).
//!
//! If the disk is too full for a snapshot, the log is purged up to the previous one, and the snapshot is tried
//! again later. A node with peers refuses nothing on that account. It continues until its log needs the space,
//! and then fails, so that another node can lead. A single node refuses what adds to its state once half of its
//! last segment is used.
//!
//! # Tests
//!
//! `cargo test --workspace --test wal -- --include-ignored` runs those in `server/tests/wal`. `hostile` mutates
//! logs, `raft/snapshot/crash.rs` cuts the power during snapshots, and `server/tests/simulated/raft/pins.rs`
//! checks the bounds on disk use.

mod checkpoint;
mod config;
mod error;
mod flush;
#[cfg(test)]
mod golden;
mod header;
#[cfg(test)]
mod hostile;
mod inner;
mod ledger;
mod metrics;
mod overlap;
mod record;
mod recover;
mod replay;
mod scan;
mod spares;
mod staging;
mod survey;
mod writer;

use std::collections::BTreeMap;
use std::fmt;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use leasehold_protocol::ids::ShardId;
use openraft::AsyncRuntime;

pub use self::config::{BLOB_LEN_MAX, WalConfig, WalIdentity};
pub use self::error::{Failure, TornTail, WalError, WalFailed};
pub use self::metrics::WalMetrics;

use self::checkpoint::ShardState;
use self::inner::Inner;
use self::record::Op;
use self::recover::Opened;
use self::replay::Replay;
use self::survey::Survey;
use crate::env::{Env, within};

/// The contents of the log for one shard, when it is opened.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Recovered {
    /// The last vote that was saved.
    pub vote: Option<Vec<u8>>,
    /// The last purge point: index and log id.
    pub purged: Option<(u64, Vec<u8>)>,
    /// The newest commit position on disk, which may be older than the last one saved.
    pub committed: Option<Vec<u8>>,
    /// The last snapshot mark.
    pub snapshot: Option<Vec<u8>>,
    /// The entries, contiguous and ascending.
    pub entries: Vec<(u64, Rc<[u8]>)>,
}

/// A core's log. Clones are handles to the same log.
pub struct Wal<E: Env> {
    inner: Rc<Inner<E>>,
}

impl<E: Env> Wal<E> {
    /// Opens the log in `disk`'s directory, or starts one if there is none, and starts its tasks.
    /// Everything that is returned is durable. `salts` yields random numbers.
    pub async fn open(
        config: WalConfig,
        identity: WalIdentity,
        disk: E::Disk,
        salts: impl FnMut() -> u64 + 'static,
    ) -> Result<(Self, BTreeMap<ShardId, Recovered>), WalError> {
        let Opened { inner, writer, mut entries } =
            recover::open::<E>(config, identity, disk, Box::new(salts)).await?;
        let states = inner.ledger.borrow().shards().clone();
        let recovered = states.iter().map(|(shard, state)| {
            let entries = entries.remove(shard).unwrap_or_default();
            (*shard, Recovered::new(state, entries.into()))
        });
        let recovered = recovered.collect();
        // The tasks continue without their handles, and end with the log or the executor.
        drop(E::Rt::spawn(flush::run(inner.clone(), writer)));
        drop(E::Rt::spawn(spares::make_spares(inner.clone())));
        drop(E::Rt::spawn(spares::delete_segments(inner.clone())));
        drop(E::Rt::spawn(spares::get_room(inner.clone())));
        Ok((Self { inner }, recovered))
    }

    /// Reads the contents of a log that is no longer in use, without opening it. The disk is not
    /// changed, so the result may include entries that were never acknowledged and may still
    /// vanish. Fails if there is no log.
    pub async fn inspect(
        identity: &WalIdentity,
        disk: &E::Disk,
    ) -> Result<BTreeMap<ShardId, Recovered>, WalError> {
        // The segment length matters only for unused segments, so any value will do here.
        let survey = Survey::take(disk, identity, 0).await?;
        if survey.is_empty() {
            return Err(WalError::Missing);
        }
        let Replay { ledger, mut entries } = survey::load(disk, &survey).await?.replay;
        let recovered = ledger.shards().iter().map(|(shard, state)| {
            let entries = entries.remove(shard).unwrap_or_default();
            (*shard, Recovered::new(state, entries.into()))
        });
        Ok(recovered.collect())
    }

    /// Returns a shard's part of the log.
    pub fn shard(&self, shard: ShardId) -> WalShard<E> {
        WalShard { inner: self.inner.clone(), shard }
    }

    /// Returns what was cut off the log's end when it was opened, if anything was.
    pub fn torn_tail(&self) -> Option<&TornTail> {
        self.inner.torn_tail.as_ref()
    }

    /// Returns the failure that ended the log, if there was one. The node must then exit with the
    /// exit code for it.
    pub fn failed(&self) -> Option<Arc<Failure>> {
        self.inner.failure()
    }

    /// Resolves when the log has failed.
    pub async fn until_failed(&self) -> Arc<Failure> {
        self.inner.failed.until(|| self.inner.has_failed()).await;
        self.inner.failure().expect("waited for it")
    }

    /// Sets the function that requests a snapshot from a shard that pins more than `pin_bytes_max`.
    /// The shard should take a snapshot and purge its log up to that. The function is called now,
    /// and after each segment switch, as long as the shard pins too much; while the log is short of
    /// room, every two seconds for every shard that pins anything.
    pub fn on_pin(&self, ask: impl Fn(ShardId, u64) + 'static) {
        *self.inner.on_pin.borrow_mut() = Some(Rc::new(ask));
        self.inner.report_pins();
    }

    /// Returns the metrics.
    pub fn metrics(&self) -> WalMetrics {
        self.inner.metrics()
    }

    /// Returns the mean duration of the syncs since the last call, if there were any, and the age of
    /// the unfinished one.
    pub fn take_sync_times(&self) -> (Option<Duration>, Duration) {
        let (count, sum) = std::mem::take(&mut self.inner.counters.borrow_mut().recent_syncs);
        (sum.checked_div(count), self.inner.unfinished_sync())
    }

    /// Makes everything durable, writes a seal, and closes the log. Later calls return `Closed`.
    pub async fn close(&self) -> Result<(), WalFailed> {
        self.inner.closing.set(true);
        self.inner.work.notify_all();
        let ended = || self.inner.closed.get() || self.inner.has_failed();
        self.inner.progress.until(ended).await;
        match self.inner.failure() {
            Some(failure) => Err(WalFailed::Failed(failure)),
            None => Ok(()),
        }
    }
}

impl Recovered {
    fn new(state: &ShardState, entries: Vec<(u64, Rc<[u8]>)>) -> Self {
        Self {
            vote: state.vote.as_deref().map(<[u8]>::to_vec),
            purged: state.purged.as_ref().map(|(index, log_id)| (*index, log_id.to_vec())),
            committed: state.committed.as_deref().map(<[u8]>::to_vec),
            snapshot: state.snapshot.as_deref().map(<[u8]>::to_vec),
            entries,
        }
    }
}

impl<E: Env> Clone for Wal<E> {
    fn clone(&self) -> Self {
        Self { inner: self.inner.clone() }
    }
}

impl<E: Env> fmt::Debug for Wal<E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Wal").field("failed", &self.failed()).finish_non_exhaustive()
    }
}

/// A shard's part of a log. Clones are handles to the same part.
///
/// Records of all kinds take effect in the order of the calls.
pub struct WalShard<E: Env> {
    inner: Rc<Inner<E>>,
    shard: ShardId,
}

impl<E: Env> WalShard<E> {
    /// Stages entries immediately. `done` is called when all of them, and everything staged
    /// earlier, are durable, or with the failure. If this returns an error, nothing was staged and
    /// `done` is not called.
    ///
    /// The payloads are shared until they are copied into the segment; do not change them. Panics
    /// if the entries do not follow the shard's last entry.
    pub fn append(
        &self,
        entries: impl IntoIterator<Item = (u64, Rc<[u8]>)>,
        done: impl FnOnce(Result<(), WalFailed>) + 'static,
    ) -> Result<(), WalFailed> {
        self.refuse()?;
        let len_max = self.inner.config.entry_len_max();
        let entries = entries.into_iter().map(|(index, payload)| match payload.len() {
            len if len > len_max => Err(WalFailed::TooLong { len, len_max }),
            _ => Ok(Op::Entry { index, payload }),
        });
        let ops = entries.collect::<Result<Vec<Op>, WalFailed>>()?;
        self.inner.staging.borrow_mut().append(self.shard, ops, Box::new(done))?;
        self.inner.work.notify_all();
        Ok(())
    }

    /// Resolves when there is room for at most `entries_len` entries with `payload_len` bytes of
    /// payload in total, or when the log has ended, which `append` then reports. Nothing is
    /// reserved: call `append` before the next await.
    pub async fn room(&self, entries_len: usize, payload_len: usize) {
        let len = payload_len + entries_len * record::ENTRY_OVERHEAD_MAX;
        let has_room = || self.inner.staging.borrow().has_room(len as u64);
        self.inner.progress.until(|| has_room() || self.inner.refusal().is_some()).await;
    }

    /// Saves the shard's vote; it is durable on return.
    pub async fn save_vote(&self, vote: &[u8]) -> Result<(), WalFailed> {
        let ticket = self.control(Op::Vote(blob(vote)))?;
        self.inner.durable(ticket).await
    }

    /// Removes the entries after `last_kept`, or all entries.
    pub fn truncate_after(&self, last_kept: Option<u64>) -> Result<(), WalFailed> {
        self.control(Op::Truncate(last_kept)).map(drop)
    }

    /// Removes the entries up to `index`. Their segments are deleted once this is durable and no
    /// other shard needs them.
    pub fn purge(&self, index: u64, log_id: &[u8]) -> Result<(), WalFailed> {
        self.control(Op::Purge { index, log_id: blob(log_id) }).map(drop)
    }

    /// Saves the shard's commit position lazily: it is written with the next record, or with the
    /// seal after a quiet time. A crash may lose it.
    pub fn committed(&self, committed: &[u8]) -> Result<(), WalFailed> {
        self.refuse()?;
        let mut staging = self.inner.staging.borrow_mut();
        let first = !staging.has_committed();
        staging.set_committed(self.shard, blob(committed));
        drop(staging);
        if first {
            self.inner.work.notify_all();
        }
        Ok(())
    }

    /// Records which published snapshot is the shard's newest.
    pub fn snapshot_mark(&self, mark: &[u8]) -> Result<(), WalFailed> {
        self.control(Op::Snapshot(blob(mark))).map(drop)
    }

    /// Resolves when everything staged so far, commit positions included, is durable.
    pub async fn flush(&self) -> Result<(), WalFailed> {
        self.refuse()?;
        let ticket = {
            let mut staging = self.inner.staging.borrow_mut();
            staging.promote_committed();
            staging.issued()
        };
        self.inner.work.notify_all();
        self.inner.durable(ticket).await
    }

    /// Returns whether everything of all shards is durable, apart from commit positions.
    pub fn is_idle(&self) -> bool {
        self.inner.staging.borrow().is_empty()
    }

    /// Returns the age of the unfinished sync; zero if there is none.
    pub fn unfinished_sync(&self) -> Duration {
        self.inner.unfinished_sync()
    }

    /// Returns the time of the last sync, or the age of the unfinished one if that is longer.
    pub(crate) fn latest_sync(&self) -> Duration {
        self.inner.counters.borrow().last_sync.max(self.inner.unfinished_sync())
    }

    /// Waits for the end of the running sync, for at most 2 ms, unless the previous sync took longer or
    /// the next one may overlap it. Returns as soon as other records are staged, because their sync will
    /// follow without a pause.
    pub(crate) async fn await_quick_sync(&self) {
        const QUICK: Duration = Duration::from_millis(2);
        let Inner { staging, counters, overlap, progress, work, .. } = &*self.inner;
        let overlaps = overlap.borrow().interval().is_some();
        if !self.is_idle() && !overlaps && counters.borrow().last_sync < QUICK {
            let has_next =
                || self.inner.flushing_since.get().is_some() && staging.borrow().has_next_batch();
            let staged = work.until(has_next);
            within::<E, _>(QUICK, E::Rt::select2(staged, progress.since(progress.version()))).await;
        }
    }

    /// Returns whether the disk had no room when the next segment was created in advance.
    pub fn is_disk_full(&self) -> bool {
        self.inner.is_disk_full()
    }

    /// Returns whether the log has two thirds of the segments with which it is nearly full, or the disk
    /// is full.
    pub fn is_half_full(&self) -> bool {
        self.inner.is_half_full()
    }

    /// Returns whether the log should not grow until snapshots have shortened it: it has three
    /// quarters of its segments, takes all its memory, or has less than half a segment left that fits
    /// on the disk.
    pub fn is_nearly_full(&self) -> bool {
        self.inner.is_nearly_full()
    }

    /// Returns whether the log exceeds a limit of `is_nearly_full` by more than a sixth. New entries
    /// must then wait until snapshots have shortened it.
    pub fn needs_pause(&self) -> bool {
        self.inner.needs_pause()
    }

    /// Returns the number of bytes in older segments that are kept because of this shard.
    pub fn pinned_bytes(&self) -> u64 {
        self.inner.pinned_bytes_of(self.shard)
    }

    fn control(&self, op: Op) -> Result<u64, WalFailed> {
        self.refuse()?;
        let ticket = self.inner.staging.borrow_mut().control(self.shard, op)?;
        self.inner.work.notify_all();
        Ok(ticket)
    }

    fn refuse(&self) -> Result<(), WalFailed> {
        self.inner.refusal().map_or(Ok(()), Err)
    }
}

fn blob(bytes: &[u8]) -> Rc<[u8]> {
    assert!(bytes.len() <= BLOB_LEN_MAX, "votes, log ids and marks are short");
    bytes.into()
}

impl<E: Env> Clone for WalShard<E> {
    fn clone(&self) -> Self {
        Self { inner: self.inner.clone(), shard: self.shard }
    }
}

impl<E: Env> fmt::Debug for WalShard<E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WalShard").field("shard", &self.shard).finish_non_exhaustive()
    }
}
