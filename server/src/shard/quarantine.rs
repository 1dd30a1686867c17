//! The first command of a shard, and the quarantine after a restore or a loss of all disks (docs/operate/restore.md).
//!
//! The state stores that nothing may be granted, and for how long. Each leader waits that long from
//! the start of its term, and then ends the quarantine by a command in the same term. Meanwhile it
//! records the remaining time, so that a change of leader adds at most `RECORD_EVERY`. Acquires are
//! refused here already, so that repeated attempts add no log entries; `apply` refuses them in any
//! case.
//!
//! In a closed cluster, no time counts, because the old cluster may run until an operator says that it
//! is gone. `end-quarantine` skips the wait, and `reopen` begins it.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use leasehold_protocol::birth::{BirthRecord, Restored};
use leasehold_protocol::command::Command;
use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::{NodeId, Token};
use leasehold_protocol::quarantine::Quarantine;
use leasehold_protocol::reply::Reply;

use super::Shard;
use super::level::needs_upgrade;
use crate::env::{Clock, Env};
use crate::identity::QuarantineAdvice;
use crate::lease::TimerKind;
use crate::raft::Leadership;
use crate::reply::error;

/// Time after which a refused client may try again.
const RETRY_AFTER_MS: u32 = 1_000;
/// How often a leader records the remaining quarantine.
const RECORD_EVERY: Duration = Duration::from_secs(10);
/// How often the leader of a closed shard looks whether it was reopened. That command has no event.
const LOOK_EVERY: Duration = Duration::from_millis(100);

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

/// See `Restored::has_had_holders`. It is assumed until the shard's beginning is known.
pub(super) struct HadHolders(Cell<bool>);

impl Default for HadHolders {
    fn default() -> Self {
        Self(Cell::new(true))
    }
}

impl HadHolders {
    pub(super) fn learn(&self, beginning: Beginning) {
        self.0.set(beginning.restored.is_some_and(|it| it.has_had_holders()));
    }
}

impl<E: Env> Shard<E> {
    /// Lets the leader check a client's command against the quarantine and the rules, and returns its refusal, if any.
    pub(super) fn check_quarantine(&self, command: &mut Command) -> Result<(), Reply> {
        let (has_begun, keeps_out) = {
            let state = self.state.borrow();
            (state.begun(), state.keeps_out(command))
        };
        let code = ErrorCode::NOT_READY;
        let not_ready = || error(code, code.text().to_owned(), NodeId(0), 0);
        match command {
            _ if keeps_out => Err(self.quarantined()),
            _ if needs_upgrade(command) && !self.is_upgraded() => Err(not_ready()),
            // The command that begins the quarantine may still be on its way.
            Command::EndQuarantine | Command::ShortenQuarantine { .. } if !has_begun => {
                Err(not_ready())
            }
            // The options of `restore` shorten such a quarantine. An installer must not end it by mistake.
            Command::EndQuarantine if self.had_holders.0.get() && self.still_quarantined() => {
                let text = format!("The quarantine cannot be ended: {}", self.advice());
                Err(error(ErrorCode::INTERNAL_COMMAND, text, NodeId(0), 0))
            }
            // So an operator can only begin the wait, and a second request changes nothing.
            Command::ShortenQuarantine { remaining_ms } => {
                *remaining_ms = self.recorded_quarantine().wait_ms;
                Ok(())
            }
            _ => Ok(()),
        }
    }

    fn quarantined(&self) -> Reply {
        let code = ErrorCode::QUARANTINED;
        let Quarantine { closure, wait_ms } = self.quarantine();
        let message = if closure.is_some() {
            self.advice().to_string()
        } else {
            format!("{}: in {} s", code.text().trim_end_matches('.'), wait_ms / 1_000 + 1)
        };
        error(code, message, NodeId(0), RETRY_AFTER_MS)
    }

    fn advice(&self) -> QuarantineAdvice {
        QuarantineAdvice(self.recorded_quarantine().closure)
    }

    fn recorded_quarantine(&self) -> Quarantine {
        Quarantine::decode(self.state.borrow().quarantine_ms())
    }

    /// Returns what is left of the quarantine; its wait is zero only if keys are granted. The leader
    /// knows that exactly. Another node returns how long the next leader would wait.
    pub fn quarantine(&self) -> Quarantine {
        if !self.still_quarantined() {
            return Quarantine::default();
        }
        let recorded = self.recorded_quarantine();
        let is_closed = self.timers.borrow().when(&TimerKind::Closed).is_some();
        let wait_ms = if self.term.leadership().is_some() && !is_closed {
            self.quarantine_timer().unwrap_or_default().as_millis() as u32
        } else {
            recorded.wait_ms
        };
        // The command that ends the quarantine may still be on its way.
        Quarantine { wait_ms: wait_ms.max(1), ..recorded }
    }

    fn quarantine_timer(&self) -> Option<Duration> {
        let at = self.timers.borrow().when(&TimerKind::Quarantine)?;
        Some(at.since(self.clock.slow_now()))
    }

    /// Sets the timers if there is a quarantine: for the time that former leaders left, from the
    /// start of this term.
    pub(super) fn set_quarantine(&self) {
        if self.still_quarantined() {
            tracing::warn!(shard = self.id.0, "{}", self.advice());
            self.wait_unless_closed();
        }
    }

    /// Begins the wait for the old leases, or else looks again later.
    pub(super) fn wait_unless_closed(&self) {
        let Quarantine { closure, wait_ms } = self.recorded_quarantine();
        let now = self.clock.slow_now();
        if closure.is_some() {
            return self.set_timer(now.after(LOOK_EVERY), TimerKind::Closed);
        }
        tracing::info!(shard = self.id.0, quarantine_ms = wait_ms, "waits for the old leases");
        let wait = Duration::from_millis(u64::from(wait_ms));
        self.set_timer(now.after(wait), TimerKind::Quarantine);
        self.set_timer(now.after(RECORD_EVERY), TimerKind::QuarantineRecord);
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
        timers.cancel(&TimerKind::Closed);
        timers.cancel(&TimerKind::Quarantine);
        timers.cancel(&TimerKind::QuarantineRecord);
        tracing::info!(shard = self.id.0, "keys are granted from now on");
    }
}
