//! What the transport reports to its owner. Some events ask for a decision, which the owner makes by
//! passing their content back.

use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::NodeId;
use leasehold_protocol::reply::{Reply, ServerHello};

use super::{ConnId, ExchangeId};
use crate::clock::BootTime;
use crate::error::Failure;

#[derive(Debug)]
pub(crate) enum Event<T> {
    /// A connection can take the request. Build it now, and call `send`; or call `suspend` or `cancel`.
    ReadyToSend(Slot),
    /// An answer after which the exchange goes on: `queued`, a frame of a stream, or one of several
    /// answers to stray copies.
    Progress {
        answer: Answer,
        reply: Reply,
    },
    /// A node has refused an attempt, but may accept a later one. Call `retry` or `give_up`.
    AttemptFailed(Box<Refusal>),
    /// An attempt has got no answer, or cannot be made. The transport tries again by itself.
    Interrupted {
        id: ExchangeId,
        cause: ErrorCode,
    },
    Finished(Finished<T>),
    /// Another cluster has taken the place of the client's own. Call `follow` or `decline`.
    Replaced(Box<Successor>),
}

/// The permission to send one attempt.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Slot {
    pub(crate) id: ExchangeId,
    /// The time that the node has for its answer.
    pub(crate) timeout_ms: u32,
    pub(super) conn: ConnId,
}

/// Where an answer comes from, and to which attempt it belongs.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Answer {
    pub(crate) id: ExchangeId,
    pub(crate) node: Option<NodeId>,
    /// When that attempt was sent.
    pub(crate) sent_at: BootTime,
    /// Whether no later attempt was made.
    pub(crate) is_to_last_attempt: bool,
    pub(super) conn: ConnId,
}

/// An error of a node, or a refusal by the state machine.
#[derive(Debug)]
pub(crate) struct Refusal {
    pub(crate) answer: Answer,
    pub(crate) reply: Reply,
    pub(crate) why: Failure,
}

/// The end of an exchange.
#[derive(Debug)]
pub(crate) struct Finished<T> {
    pub(crate) id: ExchangeId,
    pub(crate) tag: T,
    pub(crate) result: Result<Reply, Failure>,
    /// `None` if no node has ended it.
    pub(crate) answer: Option<Answer>,
    pub(crate) first_sent: BootTime,
    pub(crate) deadline: BootTime,
    pub(crate) was_retried: bool,
    /// Whether some attempt may have had an effect that is not known.
    pub(crate) is_uncertain: bool,
}

/// The hello of a cluster that the client could follow.
#[derive(Debug)]
pub(crate) struct Successor {
    pub(super) conn: ConnId,
    pub(super) hello: ServerHello,
}
