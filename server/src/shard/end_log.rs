//! The leader's log lines about holds that their holders did not choose to end.

use std::borrow::Cow;
use std::time::Duration;

use leasehold_core::Change;
use leasehold_protocol::command::Command;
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
    /// Any candidate may order a switch-over, so those lines must not use up the others.
    switch_overs: Throttle,
}

impl Default for EndLog {
    fn default() -> Self {
        let orders = || Throttle::with_burst(Duration::from_secs(1), FORCED_BURST);
        Self { expiries: Throttle::new(EXPIRED_EVERY), forced: orders(), switch_overs: orders() }
    }
}

impl<E: Env> Shard<E> {
    /// Logs a lock whose holder was silent for too long. Where many expire, the metrics count them
    /// and the log names a few.
    pub(super) fn log_expired(&self, change: &Change, token: Token) {
        if let Some(unnamed) = self.end_log.expiries.pass(self.clock.now()) {
            let (shard, [key, holder]) = (self.id.0, key_and_holder(change));
            let unnamed = (unnamed > 0).then_some(unnamed);
            tracing::info!(shard, ?key, token = token.0, ?holder, unnamed, "a lock expired");
        }
    }

    /// Logs what an operator did to a hold. Texts are quoted, so that none of them can pass for a line of
    /// the log.
    pub(super) fn log_forced(
        &self,
        what: &str,
        change: &Change,
        token: Token,
        (who, why): (&[u8], &[u8]),
    ) {
        if let Some(unnamed) = self.end_log.forced.pass(self.clock.now()) {
            let [key, holder] = key_and_holder(change);
            let [by, reason] = [who, why].map(String::from_utf8_lossy);
            let unnamed = (unnamed > 0).then_some(unnamed);
            tracing::warn!(?key, token = token.0, ?by, ?reason, ?holder, unnamed, "{what}");
        }
    }

    /// Logs a switch-over that this leader is about to propose.
    pub(super) fn log_switch_over(&self, command: &Command) {
        if let Command::SwitchOver { key, token, who, why, successor, .. } = command
            && let Some(unnamed) = self.end_log.switch_overs.pass(self.clock.now())
        {
            let state = self.state.borrow();
            let to = state.lease(*successor).map_or_default(|lease| lease.label());
            let [key, by, reason] = [key, who, why].map(|text| String::from_utf8_lossy(text));
            let (token, unnamed) = (token.0, (unnamed > 0).then_some(unnamed));
            tracing::warn!(?key, token, ?by, ?reason, ?to, unnamed, "a switch-over is ordered");
        }
    }

    /// Logs how many lines `log_forced` has left out, if no later one has said that.
    pub(super) fn log_unnamed_forced(&self) {
        if let Some(unnamed) = self.end_log.forced.take_unreported(self.clock.now()) {
            tracing::warn!(shard = self.id.0, unnamed, "an operator forced further holds");
        }
    }
}

fn key_and_holder(change: &Change) -> [Cow<'_, str>; 2] {
    let texts = [change.what.key(), change.label.as_deref()];
    texts.map(|text| String::from_utf8_lossy(text.unwrap_or_default()))
}
