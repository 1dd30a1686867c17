//! Leases: those of sessions, one for each shard that a session uses, opened when first needed; and those that
//! belong to a single hold.
//!
//! This part opens, renews and closes them, and knows which ops each one has. It reads those ops, and never changes
//! them: it returns the ops that are concerned, and `flow` takes it from there.
//!
//! Invariants:
//! - The validity of a lease is only ever extended from the send time of the very request that was
//!   acknowledged, and only while the hold-set version is the one this client knows (G1).
//! - A lease that ended stays ended, and is never renewed again. Its session opens another when it needs one.

mod batch;
mod claims;
mod closing;
mod numbers;
mod progress;
mod renew;
mod requests;
mod settle;
mod state;
mod table;
mod versions;

pub(super) use self::closing::Claims;
pub(super) use self::renew::{Extended, Renewal, risk_of};
pub(super) use self::settle::{Extension, Settled};
pub use self::state::LeaseState;
pub(super) use self::state::{Lease, SessionTerms};
pub(crate) use self::table::LeaseReport;
pub(super) use self::table::Leases;
