//! The client of Leasehold, a distributed lock service with leases and fencing tokens.
//!
//! ```no_run
//! # async fn example() -> Result<(), leasehold::Error> {
//! use std::time::Duration;
//! use leasehold::Client;
//!
//! let client = Client::connect("10.0.0.1:7400,10.0.0.2:7400,10.0.0.3:7400").await?;
//! let session = client.session(Duration::from_secs(15))?;
//!
//! // Waits for the lock, runs the work, and stops it if the lock is lost.
//! session.lock("accounts/42").patient().run(|token| async move {
//!     println!("the token {token} goes into every write that the lock protects");
//! }).await?;
//!
//! // Or step by step.
//! let guard = session.lock("accounts/42").patient().wait(Duration::from_secs(30)).await?;
//! println!("{} is held for at least {:?}", guard.key(), guard.remaining());
//! guard.release().await?;
//!
//! client.close().await?; // waits until the cluster has confirmed all releases
//! # Ok(())
//! # }
//! ```
//!
//! The root has what most programs need. The rest is in modules: [`lock`] for shared locks,
//! semaphores, several keys at once and queue positions, [`election`] and [`watch`], [`group`] to share
//! partitions among workers, [`keys`] to see who holds what, [`history`] to see who held it, and
//! [`admin`] for operators. Every failure is an [`Error`].
//!
//! # The TLS provider
//!
//! The library uses the rustls provider that your program has installed, or else aws-lc-rs. To leave that
//! out of the build, set `default-features = false`, and choose `tls-ring` or `tls-no-provider`.
//!
//! # What a holder may believe
//!
//! A hold is *held*, *at risk* (renewals are overdue or its end is decided), or *lost*: see
//! [`HoldState`]. Its validity counts from before the send of the last acknowledged renewal, less a
//! margin, on a clock that on Linux runs through suspend and that a time service cannot slow down.
//! It is compared with the clock at each call. A hold that was lost never comes back.
//!
//! A lock alone cannot protect a resource from a process that is paused between looking at its guard
//! and acting: it acts late. Only a resource that checks tokens is safe from that.
//!
//! That check is one comparison, which [`fence::Fence`] makes: whatever the lock protects remembers
//! the highest token that it has seen, and refuses lower ones.
//!
//! # What a call costs
//!
//! [`Guard::remaining`], [`Guard::state`], [`Guard::token`] and [`Guard::progress`] take no mutex,
//! allocate nothing and make no system call. The same holds for [`Guard::is_wanted`] after its first
//! call, and for polling a [watch](watch::Watch) or an election's observation again when the nodes have
//! sent nothing for it since the last poll.
//!
//! Starting an acquire or a release never waits for the network. It allocates, and may make a `send`
//! that does not block. An acquire takes the client's mutex, which the client yields after each
//! kibibyte of replies. So does the end of a session. A guard's release that finds the mutex taken is
//! left to the client's tasks.
//!
//! # Retries
//!
//! Every command has a number; a retry repeats it and gets the outcome of the first execution. So
//! calls here hide the loss of connections, nodes and leaders until their deadline, and a request
//! that waits for a lock keeps its place in the queue. A request that is
//! [`patient`](lock::LockRequest::patient) also outlasts long outages, and pauses of its process.
#![deny(unsafe_code)]

pub mod admin;
pub mod blocking;
mod client;
mod clock;
mod config;
mod core;
mod credentials;
pub mod election;
mod engine;
pub mod error;
pub mod fence;
pub mod group;
pub mod history;
pub mod keys;
pub mod lock;
pub mod metrics;
#[cfg(target_os = "linux")]
#[doc(hidden)]
pub mod process_guard;
#[cfg(feature = "sans-io")]
#[doc(hidden)]
pub mod sans_io;
mod session;
mod shield;
mod stream;
pub mod testing;
mod threads;
mod timer;
#[cfg(feature = "tls-no-provider")]
mod tls;
mod users;
pub mod watch;

/// Identifiers and counters: nodes, shards, leases, tokens, revisions.
pub mod ids {
    pub use leasehold_protocol::ids::{
        ClusterId, DiskId, LeaseId, NodeId, Revision, ShardId, Token,
    };
}

#[doc(inline)]
pub use crate::client::Client;
#[doc(inline)]
pub use crate::config::Config;
#[doc(inline)]
pub use crate::core::LeaseState;
#[doc(inline)]
pub use crate::election::{Election, Leadership};
#[doc(inline)]
pub use crate::error::{Error, ErrorKind};
#[doc(inline)]
pub use crate::ids::Token;
#[doc(inline)]
pub use crate::lock::{Guard, HoldState, LossCause, Session};

/// The examples of the crate's page.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
