//! State shared by the handles and the tasks of one WAL.
//!
//! No `RefCell` is borrowed across an await or while a callback runs. A failure is recorded here:
//! set once, never cleared, and checked by every operation.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use leasehold_protocol::ids::ShardId;
use openraft::{AsyncRuntime, Instant as _};

use super::config::{WalConfig, WalIdentity};
use super::error::{Failure, TornTail, WalFailed};
use super::ledger::Ledger;
use super::metrics::{Counters, WalMetrics};
use super::overlap::Overlap;
use super::spares::Spares;
use super::staging::Staging;
use crate::env::channels::Notify;
use crate::env::{Disk, Env};
use crate::trace::SlowLog;

/// Called with a shard that pins too many bytes, and their number.
pub(crate) type OnPin = Rc<dyn Fn(ShardId, u64)>;

/// Shared state.
pub(crate) struct Inner<E: Env> {
    pub(crate) config: WalConfig,
    pub(crate) identity: WalIdentity,
    pub(crate) disk: E::Disk,
    salts: RefCell<Box<dyn FnMut() -> u64>>,
    pub(crate) staging: RefCell<Staging>,
    pub(crate) ledger: RefCell<Ledger>,
    pub(crate) spares: RefCell<Spares<<E::Disk as Disk>::Segment>>,
    pub(crate) counters: RefCell<Counters>,
    pub(crate) overlap: RefCell<Overlap>,
    /// Since when the next batch has waited for its sync. Set only while syncs may overlap.
    pub(crate) waiting_since: Cell<Option<<E::Rt as AsyncRuntime>::Instant>>,
    slow_syncs: SlowLog<E>,
    /// Throttled apart from those, which must not hide a warning.
    alarming_syncs: SlowLog<E>,
    /// When the oldest running flush began.
    pub(crate) flushing_since: Cell<Option<<E::Rt as AsyncRuntime>::Instant>>,
    /// The part that was cut off when the log was opened.
    pub(crate) torn_tail: Option<TornTail>,
    failure: RefCell<Option<Arc<Failure>>>,
    pub(crate) on_pin: RefCell<Option<OnPin>>,
    pub(crate) closing: Cell<bool>,
    pub(crate) closed: Cell<bool>,
    /// Notifies the flush task that something was staged, or that the log is closing.
    pub(crate) work: Notify,
    /// Notifies waiting callers that something became durable or failed.
    pub(crate) progress: Notify,
    /// Notifies of a failure alone, so that no commit wakes the task that waits for one.
    pub(crate) failed: Notify,
    /// Notifies the spares and deletion tasks, and the segment switch, that spares or deletable
    /// segments changed.
    pub(crate) upkeep: Notify,
}

impl<E: Env> Inner<E> {
    pub(crate) fn new(
        config: WalConfig,
        identity: WalIdentity,
        disk: E::Disk,
        salts: Box<dyn FnMut() -> u64>,
        ledger: Ledger,
        spares: Spares<<E::Disk as Disk>::Segment>,
    ) -> Self {
        let ranges = ledger.shards().iter().map(|(shard, state)| (*shard, state.range)).collect();
        Self {
            staging: RefCell::new(Staging::new(config.staged_len_max, ranges)),
            counters: RefCell::new(Counters::new(disk.written_bytes(), disk.page_len())),
            config,
            identity,
            disk,
            salts: RefCell::new(salts),
            ledger: RefCell::new(ledger),
            spares: RefCell::new(spares),
            overlap: RefCell::default(),
            waiting_since: Cell::new(None),
            slow_syncs: SlowLog::new(),
            alarming_syncs: SlowLog::new(),
            torn_tail: None,
            flushing_since: Cell::new(None),
            failure: RefCell::new(None),
            on_pin: RefCell::new(None),
            closing: Cell::new(false),
            closed: Cell::new(false),
            work: Notify::default(),
            progress: Notify::default(),
            failed: Notify::default(),
            upkeep: Notify::default(),
        }
    }

    pub(crate) fn log_if_slow(&self, sync: Duration) {
        /// Such a sync holds up all locks of the core for longer than a failover.
        const ALARMING: Duration = Duration::from_millis(500);
        let took_ms = sync.as_millis() as u64;
        if sync >= ALARMING {
            if let Some(suppressed) = self.alarming_syncs.pass(sync) {
                tracing::warn!(took_ms, suppressed, "a sync of the log was slow");
            }
        } else if let Some(suppressed) = self.slow_syncs.pass(sync) {
            tracing::info!(took_ms, suppressed, "a sync of the log was slow");
        }
    }

    pub(crate) fn new_salt(&self) -> u64 {
        (*self.salts.borrow_mut())()
    }

    pub(crate) fn failure(&self) -> Option<Arc<Failure>> {
        self.failure.borrow().clone()
    }

    pub(crate) fn has_failed(&self) -> bool {
        self.failure.borrow().is_some()
    }

    /// Returns why nothing can be staged any more, if so.
    pub(crate) fn refusal(&self) -> Option<WalFailed> {
        let failed = self.failure().map(WalFailed::Failed);
        failed.or_else(|| self.closing.get().then_some(WalFailed::Closed))
    }

    /// Records the first failure. All waiting callers get it, and nothing is acknowledged any more.
    pub(crate) fn fail(&self, failure: Failure) {
        if self.has_failed() {
            return;
        }
        tracing::error!(%failure, "the WAL failed; this node acknowledges nothing any more");
        let failure = Arc::new(failure);
        *self.failure.borrow_mut() = Some(failure.clone());
        let abandoned = self.staging.borrow_mut().abandon();
        for done in abandoned {
            done(Err(WalFailed::Failed(failure.clone())));
        }
        self.failed.notify_all();
        self.notify_all();
    }

    pub(crate) fn notify_all(&self) {
        self.work.notify_all();
        self.progress.notify_all();
        self.upkeep.notify_all();
    }

    /// Waits until everything up to the ticket is durable.
    pub(crate) async fn durable(&self, ticket: u64) -> Result<(), WalFailed> {
        let is_durable = || self.staging.borrow().is_durable(ticket);
        self.progress.until(|| is_durable() || self.has_failed()).await;
        match self.failure() {
            Some(failure) if !is_durable() => Err(WalFailed::Failed(failure)),
            _ => Ok(()),
        }
    }

    /// Fails if the log may not have another segment.
    pub(crate) fn demand_free_segment(&self) -> Result<(), Failure> {
        let segments = self.ledger.borrow().segments_len();
        if segments < self.config.segments_max {
            return Ok(());
        }
        let pinned = self.pinned_bytes();
        let message = format!("{segments} segments are in use; bytes pinned by shard: {pinned:?}");
        Err(Failure::new("add a segment to", "the log", &std::io::Error::other(message)))
    }

    fn has_many_segments(&self) -> bool {
        self.ledger.borrow().segments_len() > self.config.segments_high()
    }

    /// See `WalShard::is_disk_full`.
    pub(crate) fn is_disk_full(&self) -> bool {
        self.spares.borrow().is_disk_full()
    }

    /// See `WalShard::is_half_full`.
    pub(crate) fn is_half_full(&self) -> bool {
        let half = self.config.segments_high() * 2 / 3;
        self.ledger.borrow().segments_len() > half || self.is_disk_full()
    }

    /// Returns whether the log should be shortened as soon as possible.
    pub(crate) fn is_short_of_room(&self) -> bool {
        self.has_many_segments() || self.is_disk_full()
    }

    /// See `WalShard::is_nearly_full`.
    pub(crate) fn is_nearly_full(&self) -> bool {
        let used = self.ledger.borrow().active_cut().end;
        self.has_many_segments() || (self.is_disk_full() && used > self.config.segment_len / 2)
    }

    /// See `WalShard::needs_pause`.
    pub(crate) fn needs_pause(&self) -> bool {
        let high = self.config.segments_high();
        self.ledger.borrow().segments_len() > high + (high / 6).max(1)
    }

    pub(crate) fn pinned_bytes_of(&self, shard: ShardId) -> u64 {
        self.ledger.borrow().pinned_segments(shard) as u64 * self.config.segment_len
    }

    fn pinned_bytes(&self) -> Vec<(ShardId, u64)> {
        let shards: Vec<ShardId> = self.ledger.borrow().shards().keys().copied().collect();
        shards.into_iter().map(|shard| (shard, self.pinned_bytes_of(shard))).collect()
    }

    /// Requests a snapshot from every shard that pins too many bytes; if the log is short of room,
    /// from every shard that pins any.
    pub(crate) fn report_pins(&self) {
        let Some(on_pin) = self.on_pin.borrow().clone() else { return };
        let bytes_max = if self.is_short_of_room() { 0 } else { self.config.pin_bytes_max };
        for (shard, bytes) in self.pinned_bytes() {
            if bytes > bytes_max {
                on_pin(shard, bytes);
            }
        }
    }

    /// Returns for how long the oldest running flush has lasted; zero if there is none.
    pub(crate) fn unfinished_sync(&self) -> Duration {
        self.flushing_since.get().map_or(Duration::ZERO, |since| since.elapsed())
    }

    pub(crate) fn metrics(&self) -> WalMetrics {
        let counters = self.counters.borrow();
        WalMetrics {
            syncs: counters.syncs,
            sync_micros: counters.sync_micros.clone(),
            records: counters.records,
            stored_bytes: counters.stored_bytes,
            seals: counters.seals,
            segments: self.ledger.borrow().segments_len(),
            segments_made: counters.segments_made,
            staged_bytes: self.staging.borrow().staged_len(),
            write_amplification: counters.write_amplification(self.disk.written_bytes()),
        }
    }
}
