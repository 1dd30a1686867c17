//! One request from `submit` to its final answer: how to treat it, where it is, and how often it was tried.

use std::time::Duration;

use leasehold_protocol::error::{ErrorClass, ErrorCode};
use leasehold_protocol::ids::ShardId;

use super::ConnId;
use super::backlog::{QueueKey, Ticket};
use super::conn::Lane;
use super::detector::Service;
use crate::clock::BootTime;
use crate::error::Failure;

/// How the transport treats a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Class {
    /// Must not be under way to two nodes at once.
    Call,
    /// Has the same result at every node, and may be sent twice.
    Idempotent,
    /// Prepares for other requests, and may be sent twice.
    Setup,
    /// May be answered `queued`, and get its final answer much later.
    Blocking,
    /// Changes something that the client has in the cluster.
    Update,
    /// Gives something up. Bulk traffic must not delay it.
    Control,
    /// Is needed for a keepalive to count.
    Upkeep,
    /// Like `Control`, but it has short attempts, and takes any connected node.
    Keepalive,
    /// Is answered again and again, by one node at a time.
    Stream,
    /// Is not sent any more, but its copies may still be answered.
    Stray,
}

impl Class {
    pub(super) const fn lane(self) -> Lane {
        match self {
            Self::Call
            | Self::Idempotent
            | Self::Setup
            | Self::Blocking
            | Self::Update
            | Self::Stray => Lane::Bulk,
            Self::Control | Self::Upkeep | Self::Keepalive => Lane::Control,
            Self::Stream => Lane::Stream,
        }
    }

    /// Whether it can wait in the `backlog`. Keepalives must not, and streams are few.
    pub(super) const fn needs_permit(self) -> bool {
        !matches!(self, Self::Keepalive | Self::Stream | Self::Stray)
    }

    /// Whether it only asks for something, so that its answer may be large.
    pub(super) const fn is_read(self) -> bool {
        matches!(self, Self::Call | Self::Idempotent)
    }

    /// Whether another node may get a copy while the first has not answered.
    pub(super) const fn is_hedged(self) -> bool {
        !matches!(self, Self::Call | Self::Stream)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum State {
    /// Waits for its timer, or for `poll_event`.
    Resting,
    /// Waits for room, with no timer but its deadline.
    Backlogged(Ticket),
    /// Has just got room, and waits for `poll_event`.
    Admitted,
    /// Waits for its timer after a refusal for load, and then for room.
    Throttled,
    /// Waits for this connection to be set up.
    Parked(ConnId),
    /// Sent, no answer yet.
    Sent(ConnId),
    /// Has had a first answer; the final one comes on the same connection.
    Queued(ConnId),
}

/// See the module.
#[derive(Debug)]
pub(crate) struct Exchange<T> {
    pub(super) tag: T,
    pub(super) class: Class,
    pub(super) shard: Option<ShardId>,
    pub(super) deadline: BootTime,
    /// How long one attempt waits for its answer, if the client's setting is not shorter.
    pub(super) attempt_timeout: Duration,
    /// Number of times that it was sent.
    pub(super) attempts: u32,
    pub(super) failures: u32,
    pub(super) redirects: u32,
    pub(super) is_uncertain: bool,
    pub(super) last_failure: Option<Box<Failure>>,
    pub(super) state: State,
    pub(super) has_permit: bool,
    pub(super) first_sent: BootTime,
    pub(super) last_sent: BootTime,
}

impl<T> Exchange<T> {
    pub(crate) const fn new(
        tag: T,
        class: Class,
        shard: Option<ShardId>,
        deadline: BootTime,
    ) -> Self {
        Self {
            tag,
            class,
            shard,
            deadline,
            attempt_timeout: Duration::MAX,
            attempts: 0,
            failures: 0,
            redirects: 0,
            is_uncertain: false,
            last_failure: None,
            state: State::Resting,
            has_permit: false,
            first_sent: BootTime::NEVER,
            last_sent: BootTime(0),
        }
    }

    pub(crate) const fn with_attempt_timeout(mut self, timeout: Duration) -> Self {
        self.attempt_timeout = timeout;
        self
    }

    pub(crate) const fn tag(&self) -> &T {
        &self.tag
    }

    pub(crate) fn last_failure(&self) -> Option<&Failure> {
        self.last_failure.as_deref()
    }

    /// Whether an attempt may have had an effect that is not known.
    pub(crate) const fn is_uncertain(&self) -> bool {
        self.is_uncertain
    }

    /// Whether its present attempt was answered `queued`.
    pub(crate) const fn is_queued(&self) -> bool {
        matches!(self.state, State::Queued(_))
    }

    pub(crate) const fn is_backlogged(&self) -> bool {
        matches!(self.state, State::Backlogged(_) | State::Admitted)
    }

    /// Whether it waits in the backlog for its first attempt.
    pub(crate) const fn is_unsent(&self) -> bool {
        self.is_backlogged() && self.attempts == 0
    }

    pub(super) fn queue(&self) -> QueueKey {
        QueueKey::new(self.shard, self.class)
    }

    /// Whether the last answer was a refusal, after which the request is sent again.
    pub(crate) fn is_refused(&self) -> bool {
        let may_pass =
            self.last_failure().is_some_and(|last| last.class() == ErrorClass::Retryable);
        self.conn().is_none() && may_pass
    }

    /// Whether it was refused for load, and so holds up its queue.
    pub(crate) fn is_throttled(&self) -> bool {
        self.state == State::Throttled
    }

    /// Returns the error if no further answer arrives.
    pub(super) fn verdict(&self) -> Failure {
        let may_take_effect = self.is_uncertain || self.conn().is_some();
        match (self.last_failure(), may_take_effect) {
            (Some(last), false) => last.clone(),
            (Some(last), true) => {
                let text = format!("{} The last answer was {last}", ErrorCode::DEADLINE.text());
                Failure::new(ErrorCode::DEADLINE, text)
            }
            (None, true) => Failure::of(ErrorCode::DEADLINE),
            (None, false) => Failure::of(ErrorCode::UNREACHABLE),
        }
    }

    /// Returns the connection of the attempt that is under way.
    pub(super) const fn conn(&self) -> Option<ConnId> {
        match self.state {
            State::Sent(conn) | State::Queued(conn) => Some(conn),
            State::Resting
            | State::Backlogged(_)
            | State::Admitted
            | State::Throttled
            | State::Parked(_) => None,
        }
    }

    /// Returns the shard whose leader should get it. Any node can serve a stream.
    pub(crate) fn leader_of(&self) -> Option<ShardId> {
        if self.class == Class::Stream { None } else { self.shard }
    }

    pub(super) const fn service(&self) -> Service {
        match (self.shard, self.class) {
            (Some(shard), Class::Stream) => Service::Stream(shard),
            (Some(shard), _) => Service::Shard(shard),
            (None, _) => Service::Node,
        }
    }

    /// Whether it fails when all nodes refuse the client. Requests about something that the client may
    /// have in the cluster go on.
    pub(super) const fn ends_when_refused(&self) -> bool {
        match self.class {
            Class::Call | Class::Idempotent | Class::Setup | Class::Stream => true,
            Class::Blocking => self.attempts == 0,
            Class::Update | Class::Control | Class::Upkeep | Class::Keepalive | Class::Stray => {
                false
            }
        }
    }

    /// Records that a node did not answer, unless another node has said something about the
    /// cluster, which is more helpful.
    pub(super) fn note_silence(&mut self, why: &Failure) {
        let helps =
            |last: &Failure| matches!(last.code, ErrorCode::NO_QUORUM | ErrorCode::NOT_READY);
        if !self.last_failure().is_some_and(helps) {
            self.last_failure = Some(Box::new(why.clone()));
        }
    }

    pub(super) fn note_refusal(&mut self, why: &Failure) {
        // The final attempt has little time. That it ran out says less than why a transfer was refused.
        let is_explained = self.class == Class::Call
            && self.last_failure().is_some_and(|last| last.code == ErrorCode::UNREACHABLE);
        if !(why.code == ErrorCode::DEADLINE && is_explained) {
            self.last_failure = Some(Box::new(why.clone()));
        }
    }
}
