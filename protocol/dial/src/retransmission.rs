//! TCP's retransmissions: whether they happen, and their minimum timeout. That is 200 ms, and can be shortened on
//! Linux 6.15 and later.
//!
//! The timeout must exceed the time for which the other end delays an acknowledgement, or the last
//! message before each pause is sent twice. Linux delays by 40 ms unless it is told otherwise.
//!
//! If only some nodes can shorten the timeout, they harmlessly retransmit some small packets.

use std::os::fd::{AsFd, RawFd};

#[cfg(target_os = "linux")]
mod linux;
#[cfg(target_os = "linux")]
pub use linux::can_shorten_retransmission_timeout;

/// What a socket connects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Link {
    /// Two nodes: 5 ms. Both ends normally set this, and so acknowledge in time.
    Peer,
    /// A client's own end: 5 ms. It sends only requests, and each reply is an acknowledgement too.
    ToNode,
    /// A node's or gateway's end towards a client: 50 ms, because the client may be any program on
    /// any kernel.
    Client,
}

/// Shortens a socket's timeout and its delay of acknowledgements, if the kernel allows it.
///
/// Call it before `connect`, or on a listener: later the timeout shrinks only over many round trips.
/// Accepted sockets inherit the setting. It does not change when a connection gives up.
pub fn shorten_retransmission_timeout(socket: &impl AsFd, link: Link) {
    #[cfg(target_os = "linux")]
    linux::shorten(socket.as_fd(), link);
    #[cfg(not(target_os = "linux"))]
    let _ = (socket, link);
}

/// Returns whether the other host has left bytes unacknowledged for longer than the timeout; `None` if the system
/// does not tell. A host acknowledges even while the receiving process is stalled.
pub fn is_retransmitting(socket: RawFd) -> Option<bool> {
    #[cfg(target_os = "linux")]
    return linux::is_retransmitting(socket);
    #[cfg(not(target_os = "linux"))]
    {
        let _ = socket;
        None
    }
}
