//! Leasehold's deterministic state machine: leases, holds, queues, fencing tokens.
//!
//! `State::apply(command)` returns an outcome and events, which are the same on every node that
//! applies the same log. The crate owns the replicated state, its snapshot format and its
//! invariants, the arithmetic of lease time, and the timing wheel. It does no I/O, reads no clock,
//! uses no randomness and depends on the order of no hash table; `no_std` rules most of that out.
//!
//! Where to start reading: `state` (the entry point), `acquire`, `several`, `release`, `convert`
//! `handover` and `deferred` (the lock itself), `retry` and `memory` (one execution per number), `lifecycle`
//! (leases).
#![no_std]
#![forbid(unsafe_code)]

extern crate alloc;
#[cfg(test)]
extern crate std;

mod acquire;
pub mod backup;
mod batch;
mod blob;
mod change;
mod contention;
mod convert;
mod cow;
mod deferred;
mod delay;
mod digest;
mod ends;
mod handover;
mod hash;
pub mod invariants;
mod keys;
pub mod lease;
mod level;
mod lifecycle;
mod members;
mod memory;
mod policy;
mod quarantine;
mod queue_order;
mod rare;
mod reenter;
mod release;
mod remaining;
mod resize;
mod retry;
mod several;
mod slots;
pub mod snapshot;
mod state;
mod switch_over;
mod table;
mod value;
mod view;
pub mod wheel;

pub use batch::{BATCH_VERSION, Batch, BatchView, BatchWriter, DecodeError};
pub use change::{Change, Changes, EndedHold, What};
pub use contention::{Blocker, Contended, FRONT_LEN};
pub use cow::Map;
pub use deferred::GRANTS_MAX;
pub use members::Members;
pub use memory::Kind;
pub use policy::Policy;
pub use remaining::RemainingTimes;
pub use retry::Growth;
pub use state::State;
pub use view::{KeyCounts, LeaseView, PAGE_BYTES_MAX, Remembered};
