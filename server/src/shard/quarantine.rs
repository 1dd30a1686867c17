//! The first command of a shard, and the quarantine after a restore or a loss of all disks (docs/operate/restore.md).
//!
//! The state stores that nothing may be granted, and for how long. Each leader waits that long from
//! the start of its term, and then ends the quarantine by a command in the same term. Meanwhile it
//! records the remaining time, so that a change of leader adds at most `RECORD_EVERY`. Acquires are
//! refused here already, so that repeated attempts add no log entries; `apply` refuses them in any
//! case.

use std::rc::Rc;
use std::time::Duration;

use leasehold_protocol::birth::{BirthRecord, Restored};
use leasehold_protocol::command::Command;
use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::{NodeId, Token};
use leasehold_protocol::reply::Reply;

use super::Shard;
use crate::env::{Clock, Env};
use crate::lease::TimerKind;
use crate::raft::Leadership;
use crate::reply::error;

/// Time after which a refused client may try again.
const RETRY_AFTER_MS: u32 = 1_000;
/// How often a leader records the remaining quarantine.
const RECORD_EVERY: Duration = Duration::from_secs(10);

const IF_FIRST: &str = "if it is the first with these files, run `leasehold end-quarantine`";

/// How a shard begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Beginning {
    /// The first token is above this.
    pub token_base: Token,
    /// The cluster from which this one was restored, if any.
    pub restored: Option<Restored>,
}

impl From<Token> for Beginning {
    fn from(token_base: Token) -> Self {
        Self { token_base, restored: None }
    }
}

impl From<&BirthRecord> for Beginning {
    fn from(record: &BirthRecord) -> Self {
        Self { token_base: Token(record.token_base), restored: record.restored }
    }
}

impl Beginning {
    pub(super) fn command(&self) -> Command {
        let token_base = self.token_base;
        match self.restored {
            None => Command::Begin { token_base },
            Some(Restored { lease_base, revision_base, quarantine_ms, .. }) => {
                Command::BeginRestored { token_base, lease_base, revision_base, quarantine_ms }
            }
        }
    }
}

impl<E: Env> Shard<E> {
    /// Returns the refusal of a command that could lead to a grant during the quarantine.
    pub(super) fn quarantined(&self, command: &Command) -> Option<Reply> {
        if !self.state.borrow().keeps_out(command) {
            return None;
        }
        let code = ErrorCode::QUARANTINED;
        let left_s = self.quarantine_left().as_secs() + 1;
        let message = if self.is_restored.get() {
            format!("{}: in {left_s} s", code.text().trim_end_matches('.'))
        } else {
            format!("{} for {left_s} s; {IF_FIRST}", self.quarantine_reason())
        };
        Some(error(code, message, NodeId(0), RETRY_AFTER_MS))
    }

    fn quarantine_reason(&self) -> &'static str {
        if self.is_restored.get() {
            "this cluster replaces an earlier one: no key is granted until the old leases are over"
        } else {
            "this cluster may replace a lost one, whose clients still hold locks: no key is granted"
        }
    }

    /// Returns the refusal of an operator's command to end the quarantine of a restore. The options of
    /// `restore` shorten that one, and an installer must not end it by mistake.
    pub(super) fn protects_restore(&self, command: &Command) -> Option<Reply> {
        // The command that begins the quarantine may still be on its way.
        let is_pending = || self.still_quarantined() || !self.state.borrow().begun();
        let ends = matches!(command, Command::EndQuarantine) && is_pending();
        let text = "This cluster has lost its data or was restored from a backup, so its quarantine cannot be ended.";
        let refusal = || error(ErrorCode::INTERNAL_COMMAND, text.to_owned(), NodeId(0), 0);
        (ends && self.is_restored.get()).then(refusal)
    }

    /// Returns for how long no key is granted after a restore; zero only if keys are granted. The
    /// leader knows it exactly. Another node returns how long the next leader would wait.
    pub fn quarantine_left(&self) -> Duration {
        let recorded_ms = self.state.borrow().quarantine_ms();
        if recorded_ms == 0 {
            return Duration::ZERO;
        }
        let left = match self.leading.get() {
            Some(_) => self.quarantine_timer().unwrap_or_default(),
            None => Duration::from_millis(recorded_ms.into()),
        };
        // The command that ends the quarantine may still be on its way.
        left.max(Duration::from_millis(1))
    }

    fn quarantine_timer(&self) -> Option<Duration> {
        let at = self.timers.borrow().when(&TimerKind::Quarantine)?;
        Some(at.since(self.clock.slow_now()))
    }

    /// Sets the timers if there is a quarantine: for the time that former leaders left, from the
    /// start of this term.
    pub(super) fn set_quarantine(&self) {
        let quarantine_ms = self.state.borrow().quarantine_ms();
        if quarantine_ms > 0 {
            let advice =
                if self.is_restored.get() { String::new() } else { format!("; {IF_FIRST}") };
            tracing::warn!(
                shard = self.id.0,
                quarantine_ms,
                "{}{advice}",
                self.quarantine_reason()
            );
            let wait = Duration::from_millis(u64::from(quarantine_ms));
            let now = self.clock.slow_now();
            self.set_timer(now.after(wait), TimerKind::Quarantine);
            self.set_timer(now.after(RECORD_EVERY), TimerKind::QuarantineRecord);
        }
    }

    /// Records the remaining time for the next leader. The quarantine never becomes longer, so the
    /// command may come late or be lost.
    pub(super) fn record_quarantine(self: &Rc<Self>, leadership: Leadership) {
        let Some(left) = self.quarantine_timer() else { return };
        let remaining_ms = u32::try_from(left.as_millis() + 1).unwrap_or(u32::MAX);
        self.propose_internal(leadership, Command::ShortenQuarantine { remaining_ms }, |_| {});
        self.set_timer(self.clock.slow_now().after(RECORD_EVERY), TimerKind::QuarantineRecord);
    }

    pub(super) fn still_quarantined(&self) -> bool {
        self.state.borrow().quarantine_ms() > 0
    }

    /// Removes the timers of the quarantine, which is over, and logs that.
    pub(super) fn quarantine_ended(&self) {
        let mut timers = self.timers.borrow_mut();
        timers.cancel(&TimerKind::Quarantine);
        timers.cancel(&TimerKind::QuarantineRecord);
        tracing::info!(shard = self.id.0, "keys are granted from now on");
    }
}
