//! Tests Leasehold from outside: starts real nodes, puts load on them, injects faults, records what
//! clients saw, and checks it.
//!
//! The checkers (`check`) and the history that they read are pure, so the simulator uses them too.
//! Everything else here works on real processes, on loopback or on a private network.

pub mod actor;
pub mod allocations;
pub mod cgroup;
pub mod check;
pub mod clock;
pub mod cluster;
pub mod compare;
pub mod contention;
pub mod costs;
pub mod deny;
pub mod documents;
pub mod failover;
pub mod finals;
pub mod history;
pub mod http;
pub mod judge;
pub mod keys;
pub mod links;
pub mod load;
pub mod network;
pub mod ports;
pub mod probe;
pub mod process;
pub mod proxy;
pub mod random;
pub mod skip;
mod slots;
pub mod slow_disk;
pub mod stats;
pub mod store;
pub mod syscalls;
pub mod usage;
pub mod watching;
pub mod wire;
pub mod worker;
