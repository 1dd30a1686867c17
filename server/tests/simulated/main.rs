//! Raft groups and shards on simulated nodes and virtual time.

mod raft;
mod raft_support;
mod shard;
mod takeover;
