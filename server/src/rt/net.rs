//! Production sockets: TCP on a core, with connections accepted by a separate thread.
//!
//! An accepted socket is an `OwnedFd` until a core adopts it.

mod listener;
mod tcp;
mod uring;

pub use listener::{AcceptCounters, Acceptor, ListenError, Listener};
pub use tcp::{TcpNet, TcpReader, TcpWriter, adopt, traffic};

#[cfg(test)]
mod tests;
