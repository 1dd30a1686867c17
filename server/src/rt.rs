//! Everything that runs tasks: channels within a core, the glommio runtime, the simulator's
//! runtime, sockets, clocks and executors.
//!
//! This is the only module that depends on glommio's executor, timers and sockets, so that glommio
//! can be replaced. It does not depend on Raft, locks or frames.

pub mod barrier;
pub mod blocking;
pub mod clock;
pub mod executor;
pub mod glommio;
pub mod hop;
pub mod inbox;
pub mod net;
