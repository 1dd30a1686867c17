//! The first command of a shard, and the quarantine after a restore or a loss of all disks (docs/operate/restore.md).
//!
//! The state stores that nothing may be granted, and for how long. Each leader waits that long from
//! the start of its term, and then ends the quarantine by a command in the same term. Meanwhile it
//! records the remaining time, so that a change of leader adds at most `RECORD_EVERY`. Acquires are
//! refused here already, so that repeated attempts add no log entries; `apply` refuses them in any
//! case.
//!
//! In a closed cluster, no time counts, because the old cluster may run until an operator says that it
//! is gone. `reopen` begins the wait. Only the statement that this very cluster is a new installation skips it.

use std::rc::Rc;
use std::time::Duration;

use leasehold_protocol::birth::{BirthRecord, Restored};
use leasehold_protocol::command::Command;
use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::{ClusterId, NodeId, Token};
use leasehold_protocol::quarantine::Quarantine;
use leasehold_protocol::reply::Reply;

use super::Shard;
use crate::env::{Clock, Env};
use crate::identity::{
    QuarantineAdvice, QuarantineRefusal, RESTORE_WAIT_MS, accepts_as_installation,
};
use crate::lease::TimerKind;
use crate::raft::Leadership;
use crate::reply::error;

/// Time after which a refused client may try again.
const RETRY_AFTER_MS: u32 = 1_000;
/// How often a leader records the remaining quarantine.
const RECORD_EVERY: Duration = Duration::from_secs(10);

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
    /// Lets the leader check a client's command against the quarantine, and returns its refusal, if any. An
    /// operator's command becomes the one for the log.
    pub(super) fn check_quarantine(&self, command: &mut Command) -> Result<(), Reply> {
        let (has_begun, keeps_out) = {
            let state = self.state.borrow();
            (state.begun(), state.keeps_out(command))
        };
        match command {
            _ if keeps_out => Err(self.quarantined()),
            // The command that begins the quarantine may still be on its way.
            Command::EndQuarantine
            | Command::OpenInstallation { .. }
            | Command::ShortenQuarantine { .. }
                if !has_begun =>
            {
                let code = ErrorCode::NOT_READY;
                Err(error(code, code.text().to_owned(), NodeId(0), 0))
            }
            Command::EndQuarantine => self.check_installation(ClusterId::UNKNOWN),
            Command::OpenInstallation { cluster } => {
                self.check_installation(*cluster)?;
                *command = Command::EndQuarantine;
                Ok(())
            }
            // Any time below that of the closure opens the cluster, so it is also limited to the wait.
            Command::ShortenQuarantine { remaining_ms } => {
                let wait_ms = self.recorded_quarantine().wait_ms;
                *remaining_ms = wait_ms.min(RESTORE_WAIT_MS.max(*remaining_ms));
                Ok(())
            }
            _ => Ok(()),
        }
    }

    fn check_installation(&self, named: ClusterId) -> Result<(), Reply> {
        let (own, closure) = (self.peers.cluster(), self.recorded_quarantine().closure);
        if accepts_as_installation(own, closure, named) || !self.still_quarantined() {
            return Ok(());
        }
        let refusal = QuarantineRefusal(closure, own);
        let text = format!("The quarantine cannot be ended: {refusal}");
        Err(error(ErrorCode::INTERNAL_COMMAND, text, NodeId(0), 0))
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
        let wait_ms = if self.term.leadership().is_some() && recorded.closure.is_none() {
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
            self.follow_quarantine();
        }
    }

    /// Lets a leader's wait end as early as the state allows. `reopen` changes that without an event.
    #[inline]
    pub(super) fn follow_quarantine(&self) {
        let Quarantine { closure: None, wait_ms: wait_ms @ 1.. } = self.recorded_quarantine()
        else {
            return;
        };
        let (now, wait) = (self.clock.slow_now(), Duration::from_millis(wait_ms.into()));
        let is_sooner = self.quarantine_timer().is_none_or(|left| wait < left);
        if self.term.leadership().is_some() && is_sooner {
            tracing::info!(shard = self.id.0, quarantine_ms = wait_ms, "waits for the old leases");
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

    /// Resolves when the next quarantine ends.
    pub async fn until_opened(&self) {
        self.opened.since(self.opened.version()).await;
    }

    pub(super) fn quarantine_ended(&self) {
        self.opened.notify_all();
        // The old cluster may have granted keys since this leader last read the clocks.
        self.tokens.forget_clocks();
        if self.term.leadership().is_some() {
            let mut timers = self.timers.borrow_mut();
            timers.cancel(&TimerKind::Quarantine);
            timers.cancel(&TimerKind::QuarantineRecord);
            tracing::info!(shard = self.id.0, "keys are granted from now on");
        }
    }
}
