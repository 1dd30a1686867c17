//! Everything that runs tasks in production: the runtime, timers, sockets, clocks and executors.
//!
//! This is the only module that knows whether a core uses `io_uring` (glommio) or epoll (tokio). It
//! does not depend on Raft, locks or frames.
//!
//! # glommio
//!
//! The crate is `glommio-ng`, one contributor's release of the fork to which development has moved. It compiles
//! no C. glommio 0.9.0 needs `git` to build, and its liburing does not compile with glibc 2.43. A compiler flag
//! would help, but `cargo install --git` cannot take one from the repository. A patched copy would be tens of
//! thousands of lines to maintain for one include, and a git dependency would need more than crates.io. Return
//! to the name `glommio` when the fork is released under it.
//!
//! It is pinned to 0.12.0, to guard against unreviewed changes. Its build script, run loop, tasks, rings,
//! timers, TCP streams, shared channels and files were compared with 0.9.0. The rest was checked only for its
//! use of processes, the network and the environment. `driver` relies on a FIFO run queue, so compare the
//! source again before you change the pin.
//!
//! Spawn tasks only through `OsRt`. Never use glommio's timers, sockets, files or channels, because its reactor
//! runs only once a minute. Its timers (0.10 to 0.12) are also unfit for a server: a core's 257th timer makes
//! it step through every millisecond since its start, which in time would outlast the watchdog.
//!
//! # Where the time goes
//!
//! A lone acquire with the data in memory takes about 370 µs, with three nodes on two cores of a 2 GHz Xeon.
//! These are the medians of timestamps around each poll of a task (`wakers`) and each system call of the ring:
//!
//! | step | µs | of which in openraft |
//! |---|--:|--:|
//! | the leader decodes the request and proposes it | 13 | |
//! | it appends the entry, and prepares it for the followers | 39 | 23 |
//! | it sends to both followers | 27 | |
//! | a follower decodes and appends the entry | 70 | 32 |
//! | it sends its answer | 23 | |
//! | the leader commits, applies and encodes the reply | 42 | 20 |
//! | it sends the reply | 15 | |
//! | the rest: the client, receiving, and threads that wake up or wait for a CPU | 140 | |
//!
//! A follower applies the previous entry, in another 10 µs, only after it has answered (`Env::after_output`).
//!
//! These changes were tried, and do not pay:
//!
//! - Pinning and polling by default. The kernel's sync worker shares the pinned CPU.
//! - Link-time optimisation outside `make dist`. It gains 2 %, for minutes of build time.
//! - Encoding an entry only once. All copying together takes under 3 %.
//! - The crate `crc-fast`. It cuts each checksum by only a third, which is 1.5 % of the leader's instructions.
//! - Polling a stream only after its own wake-up. For a follower's entries, a lone request then costs the
//!   leader 5 % more instructions. For a client's connection, it gains nothing.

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
