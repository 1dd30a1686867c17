//! The leader's log lines about holds that their holders have not released.

use std::time::Duration;

use leasehold_protocol::ids::Token;

use super::Shard;
use crate::env::{Clock, Env};
use crate::trace::Throttle;

/// How often a shard names an expired lock in the log.
const EXPIRED_EVERY: Duration = Duration::from_mins(1);
/// Number of forced holds that are logged at once. `end-sessions` can force so many that their lines would
/// crowd out all others.
const FORCED_BURST: u32 = 500;

/// Limits the number of lines.
pub(super) struct EndLog {
    expiries: Throttle,
    forced: Throttle,
}

impl Default for EndLog {
    fn default() -> Self {
        let forced = Throttle::with_burst(Duration::from_secs(1), FORCED_BURST);
        Self { expiries: Throttle::new(EXPIRED_EVERY), forced }
    }
}

impl<E: Env> Shard<E> {
    /// Logs a lock whose holder was silent for too long. Where many expire, the metrics count them
    /// and the log names a few.
    pub(super) fn log_expired(&self, key: &[u8], token: Token) {
        if let Some(unnamed) = self.end_log.expiries.pass(self.clock.now()) {
            let (shard, key) = (self.id.0, String::from_utf8_lossy(key));
            let unnamed = (unnamed > 0).then_some(unnamed);
            tracing::info!(shard, ?key, token = token.0, unnamed, "a lock expired");
        }
    }

    /// Logs what an operator did to a hold. Texts are quoted, so that none of them can pass for a line of
    /// the log.
    pub(super) fn log_forced(
        &self,
        what: &str,
        key: &[u8],
        token: Token,
        (who, why): (&[u8], &[u8]),
    ) {
        if let Some(unnamed) = self.end_log.forced.pass(self.clock.now()) {
            let [key, by, reason] = [key, who, why].map(String::from_utf8_lossy);
            let unnamed = (unnamed > 0).then_some(unnamed);
            tracing::warn!(?key, token = token.0, ?by, ?reason, unnamed, "{what}");
        }
    }

    /// Logs how many lines `log_forced` has left out, if no later one has said that.
    pub(super) fn log_unnamed_forced(&self) {
        if let Some(unnamed) = self.end_log.forced.take_unreported(self.clock.now()) {
            tracing::warn!(shard = self.id.0, unnamed, "an operator forced further holds");
        }
    }
}
