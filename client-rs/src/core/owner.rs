//! Who owns a request in the transport. The owner builds the request anew for each attempt, so that it
//! carries the acknowledgements of that moment, and gets its answer.

use leasehold_protocol::command::Command;
use leasehold_protocol::ids::{LeaseId, Number, Secret, ShardId};
use leasehold_protocol::outcome::Outcome;
use leasehold_protocol::reply::{OutcomeReply, Reply};
use leasehold_protocol::request::{CommandRequest, Request};

use super::ids::{BatchId, CallId, LeaseKey, OpId, WatchId};
use super::transport::{Class, Exchange};
use crate::clock::BootTime;
use crate::error::{Failure, unexpected_reply};

/// All that a request needs to renew or end a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LeaseAddress {
    pub(crate) shard: ShardId,
    pub(crate) lease: LeaseId,
    pub(crate) secret: Secret,
}

/// How the client ends a lease. Of the ways that its holds require, the last one counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum LeaseEnd {
    Close,
    Abandon,
    /// It is abandoned because no renewal came in time.
    RanOut,
}

/// The owner of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Owner {
    Open(LeaseKey),
    /// Copies of a request for a lease that is no longer needed: the lease of a session, or that of
    /// an acquire that nobody waits for. Any lease that they open is closed.
    Orphan {
        shard: ShardId,
        secret: Secret,
    },
    Acquire(OpId),
    Cancel(OpId),
    Release(OpId),
    Change(OpId),
    Renew(BatchId),
    Holds(LeaseKey),
    Close {
        address: LeaseAddress,
        /// The lease is in the tables only if it is closing.
        key: LeaseKey,
        end: LeaseEnd,
    },
    Call {
        call: CallId,
        is_idempotent: bool,
    },
    Watch(WatchId, ShardId),
}

impl Owner {
    /// Whether the request ends a hold or a wait of this client.
    pub(crate) const fn gives_back(&self) -> bool {
        matches!(self, Self::Close { .. } | Self::Cancel(_) | Self::Release(_))
    }

    /// Returns an exchange for its request.
    #[inline]
    pub(crate) fn exchange(self, shard: Option<ShardId>, deadline: BootTime) -> Exchange<Tag> {
        let class = match self {
            Self::Call { is_idempotent: false, .. } => Class::Call,
            Self::Call { is_idempotent: true, .. } => Class::Idempotent,
            Self::Open(_) => Class::Setup,
            Self::Holds(_) => Class::Upkeep,
            Self::Acquire(_) => Class::Blocking,
            Self::Change(_) => Class::Update,
            Self::Cancel(_) | Self::Release(_) | Self::Close { .. } => Class::Control,
            Self::Renew(_) => Class::Keepalive,
            Self::Watch(..) => Class::Stream,
            Self::Orphan { .. } => Class::Stray,
        };
        Exchange::new(Tag { owner: self, acks: None }, class, shard, deadline)
    }
}

/// What the lock logic keeps with an exchange.
#[derive(Debug)]
pub(crate) struct Tag {
    pub(crate) owner: Owner,
    pub(crate) acks: Option<Acks>,
}

/// The results that an attempt acknowledges.
#[derive(Debug)]
pub(crate) struct Acks {
    pub(crate) lease: LeaseKey,
    pub(crate) numbers: Vec<Number>,
}

pub(super) const fn as_request(shard: ShardId, timeout_ms: u32, command: Command) -> Request {
    Request::Command(CommandRequest { shard, timeout_ms, command })
}

/// Returns the failure that a reply other than the expected one stands for.
pub(super) fn refusal_of(reply: &Reply) -> Failure {
    match reply {
        Reply::Outcome(OutcomeReply { outcome: Outcome::Refused { code, token, .. }, .. }) => {
            Failure { token: *token, ..Failure::of(*code) }
        }
        _ => unexpected_reply(),
    }
}

/// Returns the outcome in the answer to a command.
#[inline]
pub(super) fn outcome_of(result: Result<Reply, Failure>) -> Result<Outcome, Failure> {
    match result? {
        Reply::Outcome(OutcomeReply { outcome, .. }) => Ok(outcome),
        _ => Err(unexpected_reply()),
    }
}
