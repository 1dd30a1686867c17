//! The probe's log: one file, filled with zeroes beforehand as Leasehold's segments are, and written
//! from the start again when it is full.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use leasehold_harness::clock::now_ns;

use super::{CONTENT, REQUEST_LEN};
use crate::stats::Latencies;

/// Length of the file, in bytes.
const LOG_LEN: u64 = 16 * 1024 * 1024;

/// Length of the writes that fill it. Larger ones would make each later sync write more than was
/// changed: see the top of `server/src/disk/linux.rs`.
const FILL_LEN: usize = 4096;

/// An open log.
#[derive(Debug)]
pub(super) struct Log {
    file: File,
    /// The offset of the next write. Only one thread at a time writes.
    at: AtomicU64,
}

impl Log {
    /// Creates the file and makes its space durable, so that an append changes nothing but data.
    pub(super) fn create(path: &Path) -> io::Result<Self> {
        let file = File::create(path)?;
        for at in (0..LOG_LEN).step_by(FILL_LEN) {
            file.write_all_at(&[0; FILL_LEN], at)?;
        }
        file.sync_all()?;
        Ok(Self { file, at: AtomicU64::new(0) })
    }

    /// Adds bytes, which the next `sync` makes durable.
    pub(super) fn write(&self, bytes: &[u8]) -> io::Result<()> {
        let (next, len) = (self.at.load(Ordering::Relaxed), bytes.len() as u64);
        let at = if next + len > LOG_LEN { 0 } else { next };
        self.at.store(at + len, Ordering::Relaxed);
        self.file.write_all_at(bytes, at)
    }

    /// Two syncs of one page cannot overlap.
    pub(super) fn skip_to_next_page(&self) {
        let next = self.at.load(Ordering::Relaxed);
        self.at.store(next.next_multiple_of(FILL_LEN as u64), Ordering::Relaxed);
    }

    pub(super) fn sync(&self) -> io::Result<()> {
        self.file.sync_data()
    }

    /// Writes and syncs one request at a time.
    pub(super) fn time_syncs(&self, count: usize) -> io::Result<Latencies> {
        let mut latencies = Latencies::default();
        for _ in 0..count {
            let since_ns = now_ns();
            self.write(&[CONTENT; REQUEST_LEN])?;
            self.sync()?;
            latencies.record(now_ns() - since_ns);
        }
        Ok(latencies)
    }

    /// Measures a few syncs, and leaves the log empty.
    pub(super) fn median_sync(&self, count: usize) -> io::Result<Duration> {
        let median_us = self.time_syncs(count)?.summary().p50_us;
        let written = self.at.swap(0, Ordering::Relaxed);
        self.file.write_all_at(&vec![0; written as usize], 0)?;
        self.sync()?;
        Ok(Duration::from_secs_f64(median_us / 1e6))
    }
}
