//! Tokio runtimes for tests.

use tokio::runtime::{Builder, Runtime};

/// Returns a runtime whose tasks run only while the calling thread blocks on it.
pub fn on_this_thread() -> Runtime {
    Builder::new_current_thread().enable_all().build().expect("a runtime")
}

/// Returns a runtime with threads of its own.
pub fn with_workers(workers: usize) -> Runtime {
    Builder::new_multi_thread().worker_threads(workers).enable_all().build().expect("a runtime")
}
