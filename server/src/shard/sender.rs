//! Finds out whose share of the fair queue a command uses.
//!
//! A client is known by its label, which by default names its program and its process. So a program gains
//! nothing by more processes or connections. A connection keeps its first label, so that its commands stay in one line and in order.
//! A node that forwards a command does not say from which connection it came, and so counts as the connection.

use std::time::Duration;

use leasehold_core::State;
use leasehold_protocol::command::Command;

use super::Shard;
use crate::access::{Label, number_of};
use crate::env::{Clock, Env};
use crate::reply::ReplyTo;
use crate::trace::Throttle;

/// From this many commands on, the queue is long.
const BUSY_LEN: usize = 256;

/// Names a line of the fair queue. The numbers stand for names.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Sender {
    pub(super) identity: u64,
    pub(super) label: Label,
    pub(super) connection: u64,
}

/// Limits how often the client that fills the queue is logged.
pub(super) struct BusyLog(Throttle);

impl Default for BusyLog {
    fn default() -> Self {
        Self(Throttle::new(Duration::from_mins(1)))
    }
}

impl<E: Env> Shard<E> {
    pub(super) fn sender_of(&self, command: &Command, to: &ReplyTo) -> Sender {
        let pass = to.pass().unwrap_or_default();
        let state = self.state.borrow();
        let Some(connection) = pass.connection else {
            let label = label_of(command, &state).unwrap_or_default();
            let identity = self.usage.owner(label);
            let identity = number_of(identity.as_ref().map_or("", |identity| &identity.name));
            return Sender { identity, label: Label::of(label), connection: pass.via.0 };
        };
        // A node that has just started may not know the session yet. So a command that names no living session
        // counts as a client by itself, but does not decide for the connection. The leader will refuse it anyway.
        if connection.label.get().is_none()
            && let Some(label) = label_of(command, &state)
        {
            connection.label.get_or_init(|| Label::of(label));
        }
        let by_itself = Label { program: connection.id, process: connection.id };
        let label = connection.label.get().copied().unwrap_or(by_itself);
        Sender { identity: connection.identity, label, connection: connection.id }
    }

    /// Names the heaviest user of a long queue in the log, at most once a minute.
    pub(super) fn log_busy_client(&self) {
        let now = self.clock.now();
        let proposer = self.proposals.queue();
        let commands = proposer.pending().len();
        if commands >= BUSY_LEN
            && let Some(oldest) = proposer.pending().heaviest()
            && oldest.slot.sender.is_some()
            && self.busy_log.0.pass(now).is_some()
        {
            let state = self.state.borrow();
            let label = label_of(&oldest.command, &state).unwrap_or_default();
            let waited_ms = now.since(oldest.since).as_millis() as u64;
            tracing::info!(
                shard = self.id.0,
                ?label,
                commands,
                waited_ms,
                "the queue is long; its heaviest user"
            );
        }
    }
}

/// Returns the label of a command's session, or what its sender calls itself. Both begin with the identity.
fn label_of<'a>(command: &'a Command, state: &'a State) -> Option<&'a str> {
    let lease = match command {
        Command::Open { label: text, .. }
        | Command::ForceRelease { who: text, .. }
        | Command::SetLimit { who: text, .. }
        | Command::AskYield { who: text, .. }
        | Command::SwitchOver { who: text, .. } => return str::from_utf8(text).ok(),
        Command::Acquire { caller, .. }
        | Command::AcquireAll { caller, .. }
        | Command::Cancel { caller, .. }
        | Command::Release { caller, .. }
        | Command::ReleaseAll { caller, .. }
        | Command::Convert { caller, .. }
        | Command::SetValue { caller, .. } => state.lease_of(caller.lease, &caller.secret),
        Command::ReleaseOwn { lease, secret, .. } | Command::Close { lease, secret } => {
            state.lease_of(*lease, secret)
        }
        // An abandon, whose secret has been checked.
        Command::Expire { lease } => state.lease(*lease),
        _ => None,
    };
    // Without the secret, nobody can use up the share of another's session.
    lease.map(|lease| lease.label())
}
