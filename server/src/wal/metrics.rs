//! Metrics of a WAL.

use std::time::Duration;

use hdrhistogram::Histogram;

/// Upper limit of the histogram of sync durations, in microseconds.
const SYNC_MICROS_MAX: u64 = 60_000_000;

/// Metrics of a WAL at one moment.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct WalMetrics {
    /// Completed syncs of segments, including headers and seals.
    pub syncs: u64,
    /// Durations of these syncs, in microseconds.
    pub sync_micros: Histogram<u64>,
    /// Records stored.
    pub records: u64,
    /// Bytes of records and headers stored.
    pub stored_bytes: u64,
    /// Seals among the records.
    pub seals: u64,
    /// Segments in use, without spares.
    pub segments: usize,
    /// Segments created since the start.
    pub segments_made: u64,
    /// Bytes that wait for a flush or are being flushed.
    pub staged_bytes: u64,
    /// Bytes that the block layer wrote for this process since the WAL was opened, divided by the
    /// bytes that had to be written: touched pages and the zeroes of new segments. `None` if the
    /// system does not count them. The value should be about 1; above 8, commits are written in
    /// larger units than pages. It covers the whole process, so snapshots and a second WAL raise
    /// it.
    pub write_amplification: Option<f64>,
}

/// The counters.
pub(crate) struct Counters {
    pub(crate) syncs: u64,
    pub(crate) sync_micros: Histogram<u64>,
    pub(crate) last_sync: Duration,
    /// The number and the total duration of the syncs since they were last taken.
    pub(crate) recent_syncs: (u32, Duration),
    pub(crate) records: u64,
    pub(crate) stored_bytes: u64,
    pub(crate) seals: u64,
    pub(crate) segments_made: u64,
    /// Bytes that had to be written to the device.
    due_bytes: u64,
    written_at_start: Option<u64>,
    page_len: u64,
}

impl Counters {
    pub(crate) fn new(written_at_start: Option<u64>, page_len: u64) -> Self {
        Self {
            syncs: 0,
            sync_micros: Histogram::new_with_max(SYNC_MICROS_MAX, 2).expect("constant bounds"),
            last_sync: Duration::ZERO,
            recent_syncs: (0, Duration::ZERO),
            records: 0,
            stored_bytes: 0,
            seals: 0,
            segments_made: 0,
            due_bytes: 0,
            written_at_start,
            page_len,
        }
    }

    /// Counts a completed sync of the bytes `from..to` of a segment.
    pub(crate) fn synced(&mut self, from: u64, to: u64, took: Duration) {
        self.syncs += 1;
        self.last_sync = took;
        self.recent_syncs = (self.recent_syncs.0.wrapping_add(1), self.recent_syncs.1 + took);
        self.stored_bytes += to - from;
        let pages = to.div_ceil(self.page_len) - from / self.page_len;
        self.due_bytes += pages * self.page_len;
        let micros = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
        self.sync_micros.saturating_record(micros);
    }

    /// Counts a new segment of `len` bytes.
    pub(crate) fn made_segment(&mut self, len: u64) {
        self.segments_made += 1;
        self.due_bytes += len;
    }

    pub(crate) fn write_amplification(&self, written_now: Option<u64>) -> Option<f64> {
        let written = written_now?.checked_sub(self.written_at_start?)?;
        (self.due_bytes > 0).then(|| written as f64 / self.due_bytes as f64)
    }
}
