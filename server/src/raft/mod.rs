//! Raft: openraft on this server's runtime, WAL, disk and network.
//!
//! Most of this module is glue. Four things are not left to openraft:
//!
//! - **Read-index rounds** (`rounds`, docs/contributing/PROOFS.md#renewal-a-read-index-round). A renewal or
//!   a read must know that no other leader was elected before it arrived. Our transport stamps each frame
//!   with a counter when it is handed to the kernel, and only the accepting answer to that very frame
//!   credits the follower. Unlike openraft's read index, this needs no clock.
//! - **Identity** (`peers`, `serving`). Nodes prove to each other that they know the cluster
//!   secret. A data directory that the membership does not know takes no part, so a wiped voter
//!   cannot vote. Messages from peers are checked before openraft sees them, because it panics on
//!   impossible ones.
//! - **Elections** (`elections`, `silence`, `ticks`). openraft's own election times are fixed when
//!   a group opens. Ours follow what the node measures, so that slow disks or links make the service
//!   slower and do not end it. A leader whose process is gone is replaced at once (`peers::gone`),
//!   and one whose entries reach no majority gives way (`followers`).
//! - **Leadership** as the rest of the server understands it: a node leads once it has applied the
//!   first entry of its present leadership, and a restarted node never leads without a new
//!   election.
//!
//! The parts: `group` is the interface for a shard; `storage` is the log over the WAL, `machine`
//! the state machine over `leasehold_core`, and `snapshot` their files; `compact` purges the log;
//! `spread` moves a new group's leadership, and `placement` a slow leader's; `succession` takes one
//! over; `network` sends openraft's messages, and `serving`
//! answers those of peers; `peers` are the connections; `convert` encodes openraft's types;
//! `checks` validates the messages of peers. Everything is generic in `E: Env`, so production and
//! the simulator run the same code.
//!
//! This module never looks into a batch beyond passing its commands to `State::apply`, never
//! compares clocks, and never answers for a write that is not applied. Bounds: `peers::link` limits
//! what waits on a connection, `network` what one stream has in flight, and the WAL what waits for
//! a flush; callers limit their own proposals and confirmations.
//!
//! # What openraft costs
//!
//! A lone entry takes about 134,000 instructions at the leader and 66,000 at a follower (`make instructions`),
//! of which the lock takes 2,700. Under load, dozens of commands share this cost. These parts are inside
//! openraft, which we do not fork:
//!
//! | part | instructions | what would save them |
//! |---|--:|---|
//! | the leader's core loop | 52,000 | skipping those of its 4.7 rounds that change nothing |
//! | of that, rebuilding metrics | 17,000 | updating only what has changed |
//! | the two replication streams | 30,000 | polling only the channel that woke them |
//! | a follower's core loop | 29,000 | not rebuilding the vote and the server's state for each message |
//!
//! Holding back the slower follower's answer or the local sync's result would save a round each. But a commit
//! would then depend on guessing which of them is needed.

mod checks;
mod compact;
mod convert;
mod delays;
mod elections;
mod followers;
mod group;
mod machine;
mod member;
mod message;
mod network;
pub mod peers;
mod placement;
mod quorum_check;
mod remains;
mod rounds;
mod serving;
mod silence;
mod snapshot;
mod spec;
mod spread;
mod storage;
mod succession;
#[cfg(test)]
pub(crate) mod suite;
mod ticks;
pub mod types;

pub use group::{
    BATCH_LEN_MAX, CommitTimes, ConfirmError, Group, GroupError, GroupFailed, GroupStatus,
    InitError, ProposeError, TransferError,
};
pub use machine::ApplySink;
pub use member::{GroupMembers, MemberError};
pub use message::{Notice, RaftMessage};
pub use peers::{Class, Identity, PeerAnswer, PeerError, PeerInfo, PeerService, Peers, seal};
pub use placement::{Cause, TransferReason, Voter, is_clearly_slower};
pub use remains::{RemainsError, remains};
pub use spec::{GroupSpec, SpecError, Timings};
pub use spread::first_leader;
pub use types::{EntryData, EntryPrint, Leadership, Member};
