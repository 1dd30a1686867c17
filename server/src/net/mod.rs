//! Connections: frames in, requests routed to their shards, replies out. Knows frames and request
//! ids; never Raft.

mod backlog;
mod connection;
mod front;
mod lanes;
mod load;
mod news;
mod peer_service;
mod router;
mod sockets;
mod status;
mod watching;

pub use backlog::Reservation;
pub use connection::{Asked, ConnectionLimits, Connections, Front};
pub use front::{ClosedFront, NodeFront};
pub use peer_service::{BirthService, CoreService};
pub use router::{Hop, Hops, Router};
pub use sockets::Socket;
