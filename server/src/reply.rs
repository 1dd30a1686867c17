//! Where a reply goes: a connection of this core, another core, or a peer that forwarded the
//! request.

use std::cell::RefCell;
use std::rc::Rc;

use leasehold_protocol::access::AccessReply;
use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::NodeId;
use leasehold_protocol::limits::{LABEL_LEN_MAX, REASON_LEN_MAX};
use leasehold_protocol::outcome::Outcome;
use leasehold_protocol::reply::{
    Claimed, ErrorReply, HeldKey, Holder, KeyInfo, OutcomeReply, Reply, Waiting,
};

use crate::access::Pass;
use crate::env::channels::{OneshotReceiver, OneshotSender, oneshot};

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

    /// Returns how the sender of the requests was admitted; `None` if it is this node itself.
    fn pass(&self) -> Option<Pass> {
        None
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

    /// Returns how the sender of the request was admitted; `None` if it is this node itself.
    pub fn pass(&self) -> Option<Pass> {
        self.sink.pass()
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

/// Passes one reply to a waiting task.
pub(crate) struct OneReply {
    sender: RefCell<Option<OneshotSender<Reply>>>,
    pass: Option<Pass>,
}

impl OneReply {
    /// Returns an address for one reply, and the receiver of that reply.
    pub(crate) fn pair() -> (ReplyTo, OneshotReceiver<Reply>) {
        Self::pair_with(None)
    }

    /// Like `pair`, for a request that another node has forwarded.
    pub(crate) fn pair_with(pass: Option<Pass>) -> (ReplyTo, OneshotReceiver<Reply>) {
        let (sender, receiver) = oneshot();
        (ReplyTo::new(Rc::new(Self { sender: RefCell::new(Some(sender)), pass }), 0), receiver)
    }
}

impl ReplySink for OneReply {
    fn reply(&self, _id: u64, reply: &Reply) {
        if let Some(sender) = self.sender.borrow_mut().take() {
            // The waiting task may have ended.
            let _ = sender.send(reply.clone());
        }
    }

    fn pass(&self) -> Option<Pass> {
        self.pass.clone()
    }
}

/// Returns about how much memory the reply to a read or a watch takes; 0 for other replies.
pub(crate) fn size_of_reply(reply: &Reply) -> usize {
    let holder = |holder: &Holder| holder.label.len() + holder.value.len() + holder.slots.len();
    let held = |held: &HeldKey| held.key.len();
    let waiting = |waiting: &Waiting| waiting.key.len() + sum(&waiting.holders, holder);
    let key = |info: &KeyInfo| {
        let waiters = sum(&info.waiters, |waiter| waiter.label.len());
        info.key.len() + sum(&info.holders, holder) + waiters + sum(&info.delays, |_| 0)
    };
    match reply {
        Reply::Keys(page) => sum(&page.keys, key),
        Reply::WatchState(page) => sum(&page.keys, key),
        Reply::WatchEvents(frame) => sum(&frame.events, |event| {
            event.kind.key().map_or(0, <[u8]>::len) + event.label.len() + event.value.len()
        }),
        Reply::Sessions(page) => sum(&page.sessions, |session| session.label.len()),
        Reply::Holds(reply) => sum(&reply.holds, held) + sum(&reply.waits, |_| 0),
        Reply::Claim(reply) => match &reply.claim {
            Claimed::Waits(one) => waiting(one),
            Claimed::WaitsAll(all) => sum(all, waiting),
            Claimed::HoldsAll(all) => sum(all, held),
            Claimed::Holds(_) | Claimed::Over => 0,
        },
        Reply::History(page) => {
            // At most this much explains a loss.
            let reason = |lost| if lost { LABEL_LEN_MAX + REASON_LEN_MAX } else { 0 };
            sum(&page.holds, |hold| hold.key.len() + hold.label.len() + reason(hold.lost))
                + sum(&page.waits, |_| 0)
        }
        Reply::Waiters(page) => sum(&page.waiters, |waiter| waiter.value.len()),
        Reply::Load(load) => {
            sum(&load.clients, |client| client.identity.len() + client.label.len())
        }
        Reply::Backup(part) => part.bytes.len(),
        Reply::Access(AccessReply::Policy(policy)) => policy.permissions.len(),
        Reply::Access(AccessReply::Credentials(list)) => {
            sum(&list.credentials, |it| it.identity.len() + it.name.len())
        }
        _ => 0,
    }
}

/// Returns the size of the items and of what each of them owns.
fn sum<T>(items: &[T], owned: impl Fn(&T) -> usize) -> usize {
    size_of_val(items) + items.iter().map(owned).sum::<usize>()
}
