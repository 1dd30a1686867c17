//! Connects the parts of the core. It asks one part what is to be done, and has the others do it.
//!
//! The parts decide, and the order of their steps is fixed here. That order matters: it is the order of the requests.
//!
//! Each file calls only itself and those above it in this list, which `tests/layers.rs` checks:
//!
//! | File | Holds |
//! |---|---|
//! | `state` | `Core` |
//! | `send` | starts the requests of an op |
//! | `turns` | an op enters its lease and local queues, and leaves them |
//! | `ends` | an op is given up or lost; a lease ends |
//! | `close` | the close of a lease, a session or the client |
//! | `answers` | the answers to an op's requests |
//! | `renewals` | the answers to a lease's requests |
//! | `timers` | what each timer does |
//! | `exchange` | the loop over the transport's events, and `tick` |
//! | `entries`, `locks` | what the user and the driver call |

mod answers;
mod close;
mod ends;
mod entries;
mod exchange;
mod locks;
mod renewals;
mod send;
mod state;
mod timers;
mod turns;

pub(crate) use self::locks::WaitStatus;
pub(crate) use self::state::Core;
