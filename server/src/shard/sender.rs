//! Finds out whose share of the fair queue a command uses.
//!
//! A client is a connection. A node that forwards a command does not say from which connection it came, so
//! the leader tells that node's clients apart by the labels of their sessions.

use leasehold_core::State;
use leasehold_protocol::command::Command;

use super::Shard;
use crate::access::{Sender, number_of};
use crate::env::{Clock, Env};
use crate::reply::ReplyTo;

/// A client with this many commands in the queue is named in the log.
const BUSY_LEN: usize = 256;

impl<E: Env> Shard<E> {
    pub(super) fn sender_of(&self, command: &Command, to: &ReplyTo) -> Sender {
        let pass = to.pass().unwrap_or_default();
        pass.sender.unwrap_or_else(|| {
            let state = self.state.borrow();
            let label = label_of(command, &state);
            let identity = self.usage.owner(label);
            let identity = identity.as_ref().map_or("", |identity| &identity.name);
            Sender { identity: number_of(identity), client: number_of((pass.via, label)) }
        })
    }

    /// Names the heaviest user of a long queue in the log, at most once a minute.
    pub(super) fn log_busy_client(&self) {
        let now = self.clock.now();
        let proposer = self.proposer.borrow();
        if proposer.pending().len() >= BUSY_LEN
            && let Some((oldest, commands @ BUSY_LEN..)) = proposer.pending().heaviest()
            && oldest.slot.sender.is_some()
            && self.busy_clients.pass(now).is_some()
        {
            let state = self.state.borrow();
            let label = label_of(&oldest.command, &state);
            let waited_ms = now.since(oldest.since).as_millis() as u64;
            tracing::info!(shard = self.id.0, ?label, commands, waited_ms, "a client is busy");
        }
    }
}

/// Returns the label of a command's session, or what its sender calls itself. Both begin with the identity.
fn label_of<'a>(command: &'a Command, state: &'a State) -> &'a str {
    let lease = match command {
        Command::Open { label: text, .. }
        | Command::ForceRelease { who: text, .. }
        | Command::SetLimit { who: text, .. }
        | Command::AskYield { who: text, .. }
        | Command::SwitchOver { who: text, .. } => return str::from_utf8(text).unwrap_or_default(),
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
        _ => None,
    };
    // Without the secret, nobody can use up the share of another's session.
    lease.map_or("", |lease| lease.label())
}
