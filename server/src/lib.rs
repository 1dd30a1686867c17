//! Leasehold's server: see `docs/contributing/ARCHITECTURE.md` for how the parts fit.

pub mod access;
pub mod admin;
pub mod allocations;
pub mod audited;
pub mod cli;
pub mod config;
pub mod disk;
pub mod doctor;
pub mod error;
pub mod exit;
pub mod health;
pub mod heap;
pub mod identity;
pub mod lease;
pub mod member;
pub mod net;
pub mod node;
pub mod policy;
pub mod prefixes;
pub mod quorum;
pub mod raft;
pub mod reload;
pub mod reply;
pub mod restore;
pub mod rt;
pub mod shard;
pub mod shutdown;
pub mod threads;
pub mod tls;
pub mod trace;
pub mod wal;
pub mod watch;

pub use leasehold_env as env;

#[cfg(test)]
#[global_allocator]
static ALLOCATOR: leasehold_testkit::hostile::Counting = leasehold_testkit::hostile::Counting;
