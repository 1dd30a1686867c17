//! Drives Leasehold from outside: starts real nodes, on loopback or on a private network, talks to
//! them, injects faults, and records what clients saw for the checkers of `leasehold-check`.

pub use leasehold_check::clock;

pub mod actor;
pub mod bare;
pub mod cgroup;
pub mod cluster;
pub mod command;
pub mod contention;
pub mod deny;
pub mod doctor;
pub mod documents;
pub mod finals;
pub mod gateway;
pub mod http;
pub mod judge;
pub mod key_exchange;
pub mod keys;
pub mod languages;
pub mod links;
pub mod loop_disk;
pub mod mounts;
pub mod names;
pub mod network;
pub mod pipe;
pub mod ports;
pub mod process;
pub mod proxy;
pub mod random;
pub mod released;
pub mod runtime;
pub mod sickness;
pub mod skip;
mod slots;
pub mod slow_disk;
pub mod stall;
pub mod states;
pub mod store;
pub mod wire;
pub mod worker;
