//! A place where cores wait for each other, once. They sleep meanwhile, and run their other tasks.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use openraft_rt::AsyncRuntime;

const CHECK_EVERY: Duration = Duration::from_millis(5);

/// Counts the cores that have not arrived yet.
#[derive(Debug)]
pub struct Barrier {
    missing: AtomicUsize,
}

impl Barrier {
    /// Creates a barrier for this many cores.
    pub fn new(cores: usize) -> Self {
        Self { missing: AtomicUsize::new(cores) }
    }

    /// Arrives, and waits for the others.
    pub async fn arrive<R: AsyncRuntime>(&self) {
        self.missing.fetch_sub(1, Ordering::AcqRel);
        while self.missing.load(Ordering::Acquire) > 0 {
            R::sleep(CHECK_EVERY).await;
        }
    }
}
