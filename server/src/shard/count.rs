//! Derives metrics from events.

use std::time::Duration;

use leasehold_core::{Changes, What};
use leasehold_protocol::event::{EndReason, EventKind};
use leasehold_protocol::outcome::Outcome;

use crate::admin::{CoreHandle, Counter, Distribution};

/// Counts events, and records how long the holds lasted that they ended.
pub(super) fn count_events(metrics: &CoreHandle, changes: &Changes) {
    for hold in &changes.ended_holds {
        metrics.record(Distribution::Hold, hold.lasted_ms.saturating_mul(1_000));
    }
    let mut ended = changes.ended_holds.iter();
    let mut end = |reason: &EndReason| {
        // Also if the holder has released the lock itself, as it was asked to.
        let was_forced = ended.next().is_some_and(|hold| hold.forced);
        match reason {
            EndReason::Forced { .. } => Counter::EndForced,
            _ if was_forced => Counter::EndForced,
            EndReason::LeaseExpired => Counter::EndExpired,
            EndReason::SessionClosed => Counter::EndClosed,
            _ => Counter::EndReleased,
        }
    };
    for change in &changes.list {
        metrics.count(match (&change.what, change.other()) {
            (What::Locked { .. }, _) | (_, Some(EventKind::Granted { .. })) => Counter::Grants,
            (What::Released { .. }, _) => end(&EndReason::Released),
            (_, Some(EventKind::Ended { reason, .. })) => end(reason),
            (_, Some(EventKind::Queued { .. })) => Counter::Queued,
            (_, Some(EventKind::LeaseEnded { reason: EndReason::LeaseExpired, .. })) => {
                Counter::Expiries
            }
            _ => continue,
        });
    }
}

/// Records how long an acquire was queued.
pub(super) fn count_wait(metrics: &CoreHandle, outcome: &Outcome, took: Duration) {
    let result = match outcome {
        Outcome::Granted(_) => Distribution::WaitGranted,
        Outcome::TimedOut { .. } => Distribution::WaitTimedOut,
        _ => Distribution::WaitAbandoned,
    };
    metrics.record(result, took.as_micros() as u64);
}
