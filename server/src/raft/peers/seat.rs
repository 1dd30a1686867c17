//! With `rejoin`, a configured id is a *seat*, in which nodes with different ids follow each other.

use leasehold_protocol::ids::NodeId;
use leasehold_protocol::member::seat_of;

use super::{Known, Peers};
use crate::env::Env;

/// What a core needs for seats.
#[derive(Debug, Default)]
pub struct Seats {
    /// Whether this node has the key `rejoin`, so that a configured id stands for a seat.
    pub are_used: std::cell::Cell<bool>,
}

impl<E: Env> Peers<E> {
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
