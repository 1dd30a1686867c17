//! Keeps a lock of another system by Leasehold's rule: it is lost one TTL after the last confirmed request was sent,
//! however often the connection breaks before that.

use std::time::Duration;

use leasehold_harness::clock::Deadline;
use leasehold_workload::Kept;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

/// The pause between two attempts.
pub(super) const PAUSE: Duration = Duration::from_millis(20);

/// Confirms a lock three times per TTL. Attempts overlap, so that one at a dead node delays no other.
pub(super) fn keep<F>(ttl: Duration, confirm: impl Fn(usize) -> F + Send + 'static) -> Kept
where
    F: Future<Output = bool> + Send + 'static,
{
    let keeper = tokio::spawn(async move {
        let (mut valid, mut attempts) = (Deadline::after(ttl), JoinSet::new());
        for turn in 0.. {
            if valid.passed() {
                return;
            }
            let (until, attempt) = (Deadline::after(ttl), confirm(turn));
            attempts.spawn(async move {
                if attempt.await { until } else { std::future::pending().await }
            });
            if let Ok(Some(Ok(until))) =
                timeout(PAUSE.min(valid.left()), attempts.join_next()).await
            {
                (valid, attempts) = (until, JoinSet::new());
                sleep(valid.left().saturating_sub(ttl * 2 / 3)).await;
            }
        }
    });
    Box::new(move || keeper.is_finished())
}
