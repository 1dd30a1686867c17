//! Takes batches, makes them durable, and finishes them in order. On a slow disk, their syncs overlap.
//!
//! Each thread does all three steps for its batch. So a fast disk, which gets one thread, pays for no
//! hand-over.

use std::io;
use std::sync::{Arc, Condvar, Mutex, mpsc};
use std::time::Duration;

use leasehold_harness::clock::now_ns;

use super::log::Log;
use crate::load::time_until;

/// The least time between the beginnings of overlapping syncs. A basic cloud volume takes 3,000 writes a second.
const INTERVAL: Duration = Duration::from_micros(333);
/// The number of syncs whose median decides whether the disk is slow.
const TRIAL_SYNCS: usize = 15;

/// The first step of a node.
pub(super) trait Source: Send + 'static {
    /// What the last step must know of a batch.
    type Batch;

    /// Waits for bytes, and adds them to `bytes`.
    fn take(&mut self, bytes: &mut Vec<u8>) -> io::Result<Self::Batch>;
}

struct Intake<S> {
    source: S,
    taken: u64,
    /// When the next batch may be taken.
    next_ns: u64,
}

struct Output<F> {
    finish: F,
    finished: u64,
}

struct Pipeline<S, F> {
    log: Log,
    overlaps: bool,
    intake: Mutex<Intake<S>>,
    output: Mutex<Output<F>>,
    has_finished: Condvar,
}

/// Runs until a step fails, and returns that error.
pub(super) fn run<S: Source>(
    log: Log,
    source: S,
    finish: impl FnMut(S::Batch) -> io::Result<()> + Send + 'static,
) -> io::Error {
    let sync = match log.median_sync(TRIAL_SYNCS) {
        Ok(sync) => sync,
        Err(error) => return error,
    };
    let overlaps = sync >= 2 * INTERVAL;
    // A leader's thread also waits for a follower, which takes up to another sync.
    let threads = if overlaps { 2 * sync.div_duration_f64(INTERVAL).ceil() as usize } else { 1 };
    let pipeline = Arc::new(Pipeline {
        log,
        overlaps,
        intake: Mutex::new(Intake { source, taken: 0, next_ns: 0 }),
        output: Mutex::new(Output { finish, finished: 0 }),
        has_finished: Condvar::new(),
    });
    let (failed, failure) = mpsc::channel();
    for _ in 0..threads {
        let (pipeline, failed) = (Arc::clone(&pipeline), failed.clone());
        std::thread::spawn(move || {
            let mut bytes = Vec::new();
            loop {
                if let Err(error) = pipeline.pass_batch(&mut bytes) {
                    return failed.send(error);
                }
            }
        });
    }
    drop(failed);
    failure.recv().expect("a thread ends only with an error")
}

impl<S: Source, F: FnMut(S::Batch) -> io::Result<()>> Pipeline<S, F> {
    fn pass_batch(&self, bytes: &mut Vec<u8>) -> io::Result<()> {
        let (number, batch) = self.take_and_write(bytes)?;
        self.log.sync()?;
        let output = self.output.lock().expect("no thread panics");
        let output = self.has_finished.wait_while(output, |output| output.finished < number);
        let mut output = output.expect("no thread panics");
        (output.finish)(batch)?;
        output.finished += 1;
        drop(output);
        if self.overlaps {
            self.has_finished.notify_all();
        }
        Ok(())
    }

    /// Returns the batch with its number.
    fn take_and_write(&self, bytes: &mut Vec<u8>) -> io::Result<(u64, S::Batch)> {
        let mut intake = self.intake.lock().expect("no thread panics");
        if self.overlaps {
            std::thread::sleep(time_until(intake.next_ns));
        }
        bytes.clear();
        let batch = intake.source.take(bytes)?;
        intake.next_ns = now_ns() + INTERVAL.as_nanos() as u64;
        self.log.write(bytes)?;
        if self.overlaps {
            self.log.skip_to_next_page();
        }
        intake.taken += 1;
        Ok((intake.taken - 1, batch))
    }
}
