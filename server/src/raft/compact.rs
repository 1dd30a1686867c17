//! Log compaction. After every snapshot, purges the entries that followers with a small lag no
//! longer need. When the log has become long, purges everything up to the previous snapshot.
//!
//! This bounds what the log takes on disk and in memory. Only this module asks openraft to purge;
//! openraft ignores a request for less than an earlier one. It also keeps entries that are on their
//! way to a follower, however long that takes: a follower that is alive but slower than the writes
//! would hold the log until the disk is full. So if openraft has not made a cut by the next run,
//! the cut is **forced**: replication streams that still start before it end, and openraft sends a
//! snapshot instead.
//!
//! A follower that gets a snapshot also needs the entries after it. openraft does not keep them, and
//! under load it may take longer to send a large state than to write two newer snapshots: the
//! follower would then need another one, again and again. So these entries are kept until it has
//! caught up, as long as they leave half of the log free.
//!
//! A slow follower thus pins at most `pin_bytes_max` and about two segments, which is 10 of the 64. A follower
//! that is down pins nothing, unless it was getting a snapshot.
//!
//! Nothing else is decided here, and whatever is purged is covered by a snapshot.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use openraft::AsyncRuntime;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::Fatal;

use super::group::Engine;
use super::snapshot::Snapshots;
use super::storage::Log;
use super::types::{RaftTypes, SnapshotMeta};
use crate::env::Env;
use crate::env::channels::Notify;

/// Longest wait for a new snapshot before the log is cut. After that the cut is skipped, but the
/// snapshot continues.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_mins(1);

/// The last forced cut, and who needs the entries after a snapshot; shared with those who send to
/// followers.
#[derive(Default)]
pub(crate) struct Cuts {
    /// Entries up to this index are purged, even if a follower still needs them.
    upto: Cell<u64>,
    forced: Notify,
    /// Followers that get or got a snapshot and have not caught up yet, each with the last index that
    /// it covers.
    restored: RefCell<BTreeMap<u64, u64>>,
}

impl Cuts {
    /// Keeps the entries after a snapshot that is being sent, until the follower has caught up.
    pub(crate) fn keep_after(&self, covered: u64, follower: u64) {
        self.restored.borrow_mut().insert(follower, covered);
    }

    /// Keeps nothing more for a follower to which a snapshot could not be sent.
    pub(crate) fn give_up(&self, follower: u64) {
        self.restored.borrow_mut().remove(&follower);
    }

    fn give_up_all(&self) {
        self.restored.borrow_mut().clear();
    }

    /// Returns up to where nobody needs the log, at most `wanted`. `matched` returns how far a
    /// follower's log is known to match; `None` if this node does not replicate to it.
    fn unneeded(&self, wanted: u64, matched: impl Fn(u64) -> Option<u64>) -> u64 {
        let mut restored = self.restored.borrow_mut();
        restored.retain(|follower, covered| {
            matched(*follower).is_some_and(|matched| matched < wanted.max(*covered))
        });
        let needed =
            restored.iter().map(|(follower, covered)| matched(*follower).max(Some(*covered)));
        needed.flatten().fold(wanted, u64::min)
    }

    fn force(&self, upto: u64) {
        self.upto.set(self.upto.get().max(upto));
        self.forced.notify_all();
    }

    /// Returns how often a cut was forced. A stream remembers this number when it begins.
    pub(crate) fn version(&self) -> u64 {
        self.forced.version()
    }

    /// Waits until the version differs from `version`.
    pub(crate) fn since(&self, version: u64) -> impl Future<Output = ()> + '_ {
        self.forced.since(version)
    }

    /// Returns whether a stream must end that began at `version` and waits for the acknowledgement
    /// of entries from `first` on. Only a cut that was forced after the stream began ends it:
    /// openraft knows of earlier ones, so streams are not ended again and again.
    pub(crate) fn overtook(&self, version: u64, first: u64) -> bool {
        self.version() != version && first <= self.upto.get()
    }
}

/// Compacts one group's log.
pub(crate) struct Compactor<E: Env> {
    raft: Engine<E>,
    snapshots: Rc<Snapshots<E>>,
    log: Log<E>,
    cuts: Rc<Cuts>,
    /// See `GroupSpec`.
    log_keep: u64,
    /// Index of the last cut that `run` requested.
    asked: Cell<Option<u64>>,
}

impl<E: Env> Compactor<E> {
    pub(crate) fn new(
        raft: Engine<E>,
        snapshots: Rc<Snapshots<E>>,
        log: Log<E>,
        cuts: Rc<Cuts>,
        log_keep: u64,
    ) -> Rc<Self> {
        Rc::new(Self { raft, snapshots, log, cuts, log_keep, asked: Cell::new(None) })
    }

    /// Purges the log after each snapshot, whatever triggered it. Keeps every entry after the
    /// previous snapshot, so that the log continues that one as well. Ends when openraft stops.
    pub(crate) async fn follow(&self) -> Result<(), Fatal<RaftTypes<E>>> {
        loop {
            let published = self.snapshots.published.version();
            if let Some(upto) = self.spare() {
                self.raft.trigger().purge_log(self.allowed(upto)).await?;
            }
            self.snapshots.published.since(published).await;
        }
    }

    /// Returns the last entry that neither the previous snapshot nor a follower with a small lag
    /// needs.
    fn spare(&self) -> Option<u64> {
        let last = |meta: SnapshotMeta| Some(meta.last_log_id?.index);
        let older = last(self.snapshots.previous()?)?;
        let newest = last(self.snapshots.current()?.meta)?;
        Some(older.min(newest.checked_sub(self.log_keep)?))
    }

    /// Takes a snapshot of everything applied now, and purges the log up to the previous snapshot:
    /// before as well, because the new snapshot may need the disk space.
    pub(crate) async fn run(&self) -> Result<(), Fatal<RaftTypes<E>>> {
        self.force_overdue();
        self.cut().await?;
        let published = self.snapshots.published.version();
        self.snapshots.is_needed.set(true);
        self.raft.trigger().snapshot().await?;
        let taken = self.snapshots.published.since(published);
        if E::Rt::timeout(SNAPSHOT_TIMEOUT, taken).await.is_ok() {
            self.cut().await?;
        }
        Ok(())
    }

    async fn cut(&self) -> Result<(), Fatal<RaftTypes<E>>> {
        if let Some(previous) = self.snapshots.previous().and_then(|meta| meta.last_log_id) {
            let upto = self.allowed(previous.index);
            self.raft.trigger().purge_log(upto).await?;
            self.asked.set(self.asked.get().max(Some(upto)));
        }
        Ok(())
    }

    /// Returns how far the log may be purged now, at most up to `wanted`.
    fn allowed(&self, wanted: u64) -> u64 {
        if self.log.wal().is_half_full() {
            self.cuts.give_up_all();
        }
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        self.cuts.unneeded(wanted, |follower| {
            let matched = metrics.replication.as_ref()?.get(&follower)?;
            Some(matched.map_or(0, |log_id| log_id.index))
        })
    }

    /// Forces the last requested cut if openraft has not made it yet, because a follower still
    /// needs those entries.
    fn force_overdue(&self) {
        let purged = self.log.purged().map(|purged| purged.index);
        if self.asked.get() > purged {
            let upto = self.asked.get().expect("it is more than something");
            self.cuts.force(upto);
        }
    }
}
