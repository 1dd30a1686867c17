//! The question of a node with an empty data directory: what has become of its seat?
//!
//! Its id is spent, so its peers would refuse it. It therefore asks as `doctor` does.

use std::cell::RefCell;
use std::rc::Rc;

use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::{ClusterId, NodeId};
use leasehold_protocol::member::seat_of;
use leasehold_protocol::peer::PeerIdentity;

use super::examine::{DOCTOR, SEAT, read_answer};
use super::lane::LOOK_UP_WAIT;
use super::{Class, HandshakeError, Identity, Known, Peers};
use crate::env::Env;
use crate::identity::Kept;

/// What a peer knows about the seat of the node that asks.
#[derive(rkyv::Archive, rkyv::Serialize, rkyv::Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub enum Seat {
    /// The peer belongs to no cluster itself.
    Blank,
    /// The peer has no other id for the node.
    Unchanged,
    /// A voter has the seat, and the next free id for it is this one.
    Next(NodeId),
}

/// The answer to the question.
#[derive(rkyv::Archive, rkyv::Serialize, rkyv::Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct SeatAnswer {
    /// See `Seat`.
    pub seat: Seat,
    /// What the peer remembers of its last cluster.
    pub kept: Option<Kept>,
}

/// What a core needs for seats.
#[derive(Debug, Default)]
pub struct Seats {
    /// Whether this node has the key `rejoin`, so that a configured id stands for a seat.
    pub are_used: std::cell::Cell<bool>,
    /// What this node remembers of its last cluster.
    pub kept: RefCell<Option<Kept>>,
}

impl<E: Env> Peers<E> {
    /// Asks the peer in a seat about this node's seat.
    pub async fn ask_about_seat(self: &Rc<Self>, peer: NodeId) -> Option<SeatAnswer> {
        let (addr, me) = (self.address(peer)?, self.identity.borrow().clone());
        let (cluster, client_addr) = (ClusterId::UNKNOWN, SEAT.to_owned());
        let doctor = Identity { cluster, node: DOCTOR, boot: me.node.0, client_addr, ..me };
        let refused =
            self.dial_as(doctor, peer, Class::Forward, &addr, LOOK_UP_WAIT).await.err()?;
        refused.errors.iter().find_map(|error| match error {
            // A node before 0.6.0 does not understand the question.
            HandshakeError::RefusedByPeer { code: ErrorCode::MALFORMED, message } => Some(
                read_answer(SEAT, message)
                    .unwrap_or(SeatAnswer { seat: Seat::Unchanged, kept: None }),
            ),
            _ => None,
        })
    }

    pub(super) fn answer_about_seat(&self, asked: &PeerIdentity) -> SeatAnswer {
        let next = || self.service().ok()?.next_id(NodeId(asked.boot), asked.disk);
        let seat = if self.identity.borrow().cluster == ClusterId::UNKNOWN {
            Seat::Blank
        } else {
            next().map_or(Seat::Unchanged, Seat::Next)
        };
        SeatAnswer { seat, kept: self.seats.kept.borrow().clone() }
    }

    /// Returns the id under which a node is configured, and appears in the labels of metrics.
    pub fn configured_id(&self, node: NodeId) -> NodeId {
        if self.seats.are_used.get() { seat_of(node) } else { node }
    }

    /// Returns the member that an operator means: by its id, or else by its seat.
    pub fn member_called(&self, name: NodeId) -> NodeId {
        let members = self.members.borrow();
        members.iter().copied().find(|node| self.configured_id(*node) == name).unwrap_or(name)
    }

    /// Returns the peer address of a node.
    pub fn address(&self, node: NodeId) -> Option<String> {
        self.book.borrow().get(&node).and_then(Known::address)
    }
}
