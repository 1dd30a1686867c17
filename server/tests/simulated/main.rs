//! Raft groups and shards on simulated nodes and virtual time.
//!
//! These tests start parts of a node themselves, because `node::run_core` starts more than they can use:
//!
//! | tests | need |
//! |---|---|
//! | `raft` | groups without shards, which would write entries of their own; a group added later, or none |
//! | `takeover` | a leader without a shard, which leaves waits and leases untouched for its successor |
//! | `shard::members` | a cluster without a member table |
//!
//! So they cannot notice a fault in a node's wiring, which the simulator and the tests of real processes cover.
//! The other `shard` tests add a shard through the node's own `start_shards`, so a shard's tasks are listed
//! once. Moving them to `run_core` would take about 140 lines of setup, and the present helper would remain.
//! Switches in `Setup` that leave parts out would put test machinery into the product.

mod raft;
mod raft_support;
mod shard;
mod takeover;
