//! Where a reply goes: a connection of this core, another core, or a peer that forwarded the
//! request.

use std::rc::Rc;

use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::NodeId;
use leasehold_protocol::outcome::Outcome;
use leasehold_protocol::reply::{ErrorReply, OutcomeReply, Reply};

/// Receives replies. A reply to a request that is no longer open is dropped.
pub trait ReplySink {
    /// Sends `reply` under the request's id. Of these replies, only `Outcome::Queued` may be
    /// followed by another.
    fn reply(&self, id: u64, reply: &Reply);

    /// Sends `reply`, which another one follows. If the receiver is too slow, drops `reply` instead
    /// and returns false.
    fn offer(&self, id: u64, reply: &Reply) -> bool {
        self.reply(id, reply);
        true
    }

    /// Returns false if the reply to a read would only be dropped or replaced by `busy`.
    fn takes_reads(&self) -> bool {
        true
    }
}

/// The address for the replies to one request.
#[derive(Clone)]
pub struct ReplyTo {
    sink: Rc<dyn ReplySink>,
    id: u64,
}

impl ReplyTo {
    /// Returns an address that sends replies to `sink` under `id`.
    pub fn new(sink: Rc<dyn ReplySink>, id: u64) -> Self {
        Self { sink, id }
    }

    /// Sends a reply.
    pub fn send(&self, reply: &Reply) {
        self.sink.reply(self.id, reply);
    }

    /// Sends a reply, or drops it and returns false if the client is too slow.
    pub fn offer(&self, reply: &Reply) -> bool {
        self.sink.offer(self.id, reply)
    }

    /// Returns whether the reply to a read is worth computing.
    pub fn takes_reads(&self) -> bool {
        self.sink.takes_reads()
    }

    /// Sends a command's outcome.
    pub fn outcome(&self, outcome: Outcome, leader: NodeId) {
        self.send(&Reply::Outcome(OutcomeReply { outcome, leader }));
    }

    /// Sends an error with the code's own text.
    pub fn error(&self, code: ErrorCode, leader: NodeId) {
        self.send(&error(code, code.text().to_owned(), leader, 0));
    }
}

/// Creates an error reply.
pub fn error(code: ErrorCode, message: String, leader: NodeId, retry_after_ms: u32) -> Reply {
    Reply::Error(ErrorReply { code, message, leader, retry_after_ms })
}
