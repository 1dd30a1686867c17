//! Everything that runs tasks in production: the runtime, timers, sockets, clocks and executors.
//!
//! This is the only module that knows whether a core uses `io_uring` (glommio) or epoll (tokio). It
//! does not depend on Raft, locks or frames.

pub mod barrier;
pub mod clock;
mod driver;
pub mod executor;
pub mod file;
pub mod inbox;
pub mod net;
pub(crate) mod page;
pub(crate) mod polling;
mod ring;
pub mod runtime;
mod select;
mod timers;
mod wakers;

pub(crate) use driver::after_turn;
