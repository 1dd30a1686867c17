//! Tokio runtimes for tests, and waiting on them.

use tokio::runtime::{Builder, Runtime};

use crate::cluster::PATIENCE;
use crate::process::POLL;

/// Returns a runtime whose tasks run only while the calling thread blocks on it.
pub fn on_this_thread() -> Runtime {
    Builder::new_current_thread().enable_all().build().expect("a runtime")
}

/// Returns a runtime with threads of its own.
pub fn with_workers(workers: usize) -> Runtime {
    Builder::new_multi_thread().worker_threads(workers).enable_all().build().expect("a runtime")
}

/// Polls until `done` returns true; panics after a time that only a fault exceeds.
pub async fn eventually(what: &str, mut done: impl AsyncFnMut() -> bool) {
    let polling = async {
        while !done().await {
            tokio::time::sleep(POLL).await;
        }
    };
    assert!(tokio::time::timeout(PATIENCE, polling).await.is_ok(), "within {PATIENCE:?}: {what}");
}
