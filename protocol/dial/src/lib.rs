//! From a host name to a connection, for nodes and clients alike. Works on any runtime: the caller
//! supplies the timer, and the attempt to connect to one address.
//!
//! Invariants:
//! - A name has at most one look-up at a time, on a thread that nobody joins. Its answer is kept,
//!   however late it is. A look-up that fails takes no address away.
//! - A caller that can recognise its peer never waits for a look-up while an untried address is
//!   known.
//! - An address counts as working only after the caller's own handshake has succeeded.
//!
//! Literal addresses and the simulator bypass all this. For a name:
//!
//! - The time limit for connecting applies to each address, and never to the look-up.
//! - The address that worked last is tried first if DNS still names it, and otherwise no later than second.
//! - The look-up comes early: for a node's peers when it learns of them, and for a client's nodes a second
//!   after it has connected.
//! - A client that has not met its cluster yet could not tell if an old address now belongs to another one. So
//!   it uses only an answer of the last 30 s, after waiting up to 500 ms for a new one.
#![deny(unsafe_code)]

mod addresses;
#[cfg(target_os = "linux")]
mod descriptors;
mod name;
mod race;
mod retransmission;
mod table;
#[cfg(test)]
mod tests;
#[cfg(feature = "turns")]
mod turns;

#[cfg(target_os = "linux")]
pub use descriptors::reserve_descriptors;
pub use name::{Name, NameError, Spawn};
pub use race::{Plan, Unreached};
#[cfg(target_os = "linux")]
pub use retransmission::can_shorten_retransmission_timeout;
pub use retransmission::{Link, is_retransmitting, shorten_retransmission_timeout};
#[cfg(feature = "turns")]
pub use turns::in_turns;

/// For errors of a TLS handshake that TCP has let begin. A hello with a post-quantum key share fills more than one packet.
pub const LARGE_PACKETS_HINT: &str =
    "the path may also lose large packets, such as the TLS hello: check its MTU and firewalls";
