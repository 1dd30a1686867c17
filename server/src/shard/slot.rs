//! The pending answer to a command.
//!
//! Invariant: each accepted command gets exactly one answer: its outcome, the error of a failed
//! proposal, or an error at its deadline.

use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::outcome::Outcome;

use crate::access::Seat;
use crate::env::MonoTime;
use crate::raft::Leadership;
use crate::reply::ReplyTo;
use crate::shard::sender::Sender;
use crate::shard::waits::Wait;

/// Who receives a command's result.
pub(super) enum Recipient {
    /// A request.
    Request {
        /// Where its answer goes.
        to: ReplyTo,
        /// The registration of the wait, if the command is an acquire that may wait.
        wait: Option<Wait>,
    },
    /// The leader itself.
    Internal(Box<dyn FnOnce(Result<Outcome, ErrorCode>)>),
}

/// The pending answer to one command.
pub(super) struct Slot {
    /// The receiver; `None` once answered.
    pub(super) recipient: Option<Recipient>,
    /// The only leadership under which the command may be proposed; `None` for any. An expiry that
    /// was decided under an earlier leadership must not end a lease that has got its full TTL
    /// since.
    pub(super) under: Option<Leadership>,
    /// The latest time for an answer; after it, the command is answered with an error.
    pub(super) deadline: MonoTime,
    /// The seat of the session that the command opens, if its identity is known.
    pub(super) seat: Option<Seat>,
    /// Whose share of the queue the command uses; `None` for the leader's.
    pub(super) sender: Option<Sender>,
}

impl Slot {
    /// Returns the slot of a command that uses the leader's share.
    pub(super) fn internal(
        under: Option<Leadership>,
        deadline: MonoTime,
        done: impl FnOnce(Result<Outcome, ErrorCode>) + 'static,
    ) -> Self {
        let recipient = Some(Recipient::Internal(Box::new(done)));
        Self { recipient, under, deadline, seat: None, sender: None }
    }
}
