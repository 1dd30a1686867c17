//! The metrics and log messages of a client.
//!
//! Only what is rare is logged: connections, and holds that are at risk or lost. Nothing is logged
//! while the client's lock is held, because a subscriber is the program's own code.

use std::sync::Arc;

use leasehold_input::show::printable;

pub use crate::core::Latency;
use crate::core::{Event, HoldChange, LossCause};
use crate::engine::Engine;

/// Counters of a client since it was created, see `Client::metrics`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Metrics {
    /// Requests for locks that wait for an answer now.
    pub waiting: u64,
    /// Locks that were granted.
    pub grants: u64,
    /// Renewals of leases that the cluster acknowledged.
    pub renewals: u64,
    /// From the first attempt of a renewal to its answer. One message may renew several leases.
    /// With many holders, it includes up to 4 ms of batching.
    pub renewal_latency: Latency,
    /// How often a hold became at risk.
    pub at_risk: u64,
    /// Holds that were lost, other than by closing their session.
    pub lost: u64,
    /// Connections that were opened.
    pub connects: u64,
    /// Connections that failed or ended. More and more of them point to a network problem.
    pub disconnects: u64,
}

impl Metrics {
    pub(crate) fn read(engine: &Arc<Engine>) -> Self {
        engine.enter(|inner, _| Self {
            waiting: inner.waiting() as u64,
            renewals: inner.core.renewals_total(),
            renewal_latency: inner.core.renewal_latency(),
            ..inner.counters
        })
    }

    pub(crate) const fn count(&mut self, event: &Event) {
        match event {
            Event::Acquired { result: Ok(_), .. } => self.grants += 1,
            Event::Hold { change: HoldChange::AtRisk, .. } => self.at_risk += 1,
            Event::Hold { change: HoldChange::Lost(LossCause::SessionClosed), .. } => {}
            Event::Hold { change: HoldChange::Lost(_), .. } => self.lost += 1,
            _ => {}
        }
    }
}

/// The changes of holds that one event caused. However many they are, they make one line of the log
/// for each kind.
#[derive(Debug, Default)]
pub(crate) struct HoldLog {
    at_risk: Option<(String, u64)>,
    lost: Option<(String, LossCause, u64)>,
}

impl HoldLog {
    pub(crate) fn add(&mut self, key: &[u8], change: HoldChange) {
        let name = || printable(&String::from_utf8_lossy(key)).into_owned();
        match change {
            HoldChange::AtRisk => self.at_risk.get_or_insert_with(|| (name(), 0)).1 += 1,
            HoldChange::Lost(LossCause::SessionClosed) | HoldChange::Safe => {}
            HoldChange::Lost(cause) => {
                self.lost.get_or_insert_with(|| (name(), cause, 0)).2 += 1;
            }
        }
    }

    pub(crate) const fn is_empty(&self) -> bool {
        self.at_risk.is_none() && self.lost.is_none()
    }

    pub(crate) fn write(self) {
        if let Some((key, holds)) = self.at_risk {
            tracing::warn!(
                key,
                holds,
                "a lock is at risk: its renewal is overdue, or the cluster is about to end it"
            );
        }
        if let Some((key, cause, holds)) = self.lost {
            tracing::warn!(key, %cause, holds, "a lock was lost");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_holds_make_one_line_that_names_the_first() {
        let mut log = HoldLog::default();
        log.add(b"closed", HoldChange::Lost(LossCause::SessionClosed));
        log.add(b"safe", HoldChange::Safe);
        assert!(log.is_empty());
        for key in ["a", "b", "c"] {
            log.add(key.as_bytes(), HoldChange::Lost(LossCause::Expired));
        }
        assert_eq!(log.lost, Some(("a".to_owned(), LossCause::Expired, 3)));
        assert_eq!(log.at_risk, None);
    }
}
