//! Events as `apply` reports them to the server, which keeps hundreds of thousands for watches.
//!
//! Each carries the label and the value that watchers get with it, shared with the state. Those of a
//! lock that is taken and released share the key too, and allocate nothing.

use alloc::rc::Rc;
use alloc::vec::Vec;

use leasehold_protocol::event::{EndReason, Event, EventKind};
use leasehold_protocol::ids::{LeaseId, Mode, Revision, Token};
use leasehold_protocol::work::Unfinished;

/// What commands have changed. `apply` only appends to it.
#[derive(Debug, Default)]
pub struct Changes {
    /// The events, in order.
    pub list: Vec<Change>,
    /// One for each event that ends a hold, in the same order. For metrics and reports only.
    pub ended_holds: Vec<EndedHold>,
}

impl Changes {
    /// Empties both lists.
    pub fn clear(&mut self) {
        self.list.clear();
        self.ended_holds.clear();
    }
}

/// A hold that a command ended.
#[derive(Clone, Debug)]
pub struct EndedHold {
    /// The revision of the end.
    pub revision: Revision,
    /// The key.
    pub key: Rc<[u8]>,
    /// The lease that held.
    pub lease: LeaseId,
    /// The lease's label; `None` if that is empty.
    pub label: Option<Rc<[u8]>>,
    /// The fencing token.
    pub token: Token,
    /// The hold's last mode.
    pub mode: Mode,
    /// The operator's order if there was one, and otherwise the reason of the event.
    pub reason: EndReason,
    /// The proposer's wall time of the grant, in Unix milliseconds.
    pub since_ms: u64,
    /// How long it had lasted, in milliseconds of the proposers' wall clocks.
    pub lasted_ms: u64,
    /// Whether an operator had forced its end.
    pub forced: bool,
    /// What its release has said about its work.
    pub unfinished: Option<Unfinished>,
}

/// One event. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Change {
    /// The shard's revision.
    pub revision: Revision,
    /// What happened.
    pub what: What,
    /// For an event of a key, the label of the lease that it names; `None` if that is empty.
    pub label: Option<Rc<[u8]>>,
    /// For a grant, the hold's value; `None` if that is empty.
    pub value: Option<Rc<[u8]>>,
}

/// What happened: the most frequent kinds of `EventKind` in short form.
#[derive(Clone, Debug)]
#[expect(missing_docs, reason = "the fields are those of `EventKind`")]
pub enum What {
    /// `Granted`, of a lock.
    Locked { key: Rc<[u8]>, lease: LeaseId, mode: Mode, token: Token },
    /// `Ended`, because it was released.
    Released { key: Rc<[u8]>, lease: LeaseId, token: Token },
    /// `Vacant`.
    Vacant { key: Rc<[u8]> },
    /// Any event that is none of these.
    Other(Rc<EventKind>),
}

impl From<EventKind> for What {
    fn from(kind: EventKind) -> Self {
        Self::Other(Rc::new(kind))
    }
}

impl What {
    /// Returns the key that the event concerns; `None` for events of a lease or of the whole shard.
    #[inline]
    pub fn key(&self) -> Option<&[u8]> {
        match self {
            Self::Locked { key, .. } | Self::Released { key, .. } | Self::Vacant { key } => {
                Some(key)
            }
            Self::Other(kind) => kind.key(),
        }
    }

    /// Returns the lease that the event names.
    #[inline]
    pub fn lease(&self) -> Option<LeaseId> {
        match self {
            Self::Locked { lease, .. } | Self::Released { lease, .. } => Some(*lease),
            Self::Vacant { .. } => None,
            Self::Other(kind) => lease_of(kind),
        }
    }
}

impl Change {
    /// Returns the event, unless it has a short form.
    #[inline]
    pub fn other(&self) -> Option<&EventKind> {
        if let What::Other(kind) = &self.what { Some(kind) } else { None }
    }

    /// Converts the event to the form of the protocol.
    pub fn to_event(&self) -> Event {
        let key = || self.what.key().unwrap_or_default().to_vec();
        let kind = match self.what {
            What::Locked { lease, mode, token, .. } => {
                EventKind::Granted { key: key(), lease, mode, token, slots: Vec::new(), limit: 0 }
            }
            What::Released { lease, token, .. } => {
                EventKind::Ended { key: key(), lease, token, reason: EndReason::Released }
            }
            What::Vacant { .. } => EventKind::Vacant { key: key() },
            What::Other(ref kind) => EventKind::clone(kind),
        };
        Event { revision: self.revision, kind }
    }
}

fn lease_of(kind: &EventKind) -> Option<LeaseId> {
    match kind {
        EventKind::LeaseOpened { lease, .. }
        | EventKind::LeaseEnded { lease, .. }
        | EventKind::Granted { lease, .. }
        | EventKind::Queued { lease, .. }
        | EventKind::WaitEnded { lease, .. }
        | EventKind::Ended { lease, .. }
        | EventKind::ForcedPending { lease, .. }
        | EventKind::Converted { lease, .. }
        | EventKind::ValueChanged { lease, .. }
        | EventKind::YieldAsked { lease, .. } => Some(*lease),
        EventKind::Vacant { .. }
        | EventKind::LimitChanged { .. }
        | EventKind::DelayBegan { .. }
        | EventKind::DelayEnded { .. }
        | EventKind::QuarantineBegan { .. }
        | EventKind::QuarantineEnded => None,
    }
}
