//! The library over real sockets: against a scripted server, and against real clusters.

mod api;
mod cluster;
mod detached;
mod group;
mod min_hold;
mod package;
mod run;

use std::time::Duration;

/// Polls until `done` returns true. Fails after a time that only a fault exceeds.
async fn eventually(what: &str, mut done: impl AsyncFnMut() -> bool) {
    let patience = Duration::from_secs(20);
    let looking = async {
        while !done().await {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    assert!(tokio::time::timeout(patience, looking).await.is_ok(), "never came: {what}");
}
