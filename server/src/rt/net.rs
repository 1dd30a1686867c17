//! Production sockets: TCP on a core, with connections accepted by a separate thread.
//!
//! Listening sockets are created here and not by glommio, whose `bind` sets `SO_REUSEPORT` (a
//! second server on the port would silently take half of the connections) and whose accepted
//! sockets leak when dropped. An accepted socket is an `OwnedFd` until a core adopts it.

mod listener;
mod tcp;

pub use listener::{AcceptCounters, Acceptor, ListenError, Listener};
pub use tcp::{TcpNet, TcpReader, TcpWriter, adopt, traffic};

#[cfg(test)]
mod tests;
