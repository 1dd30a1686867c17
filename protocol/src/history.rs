//! The recent past of a shard's keys, as its leader remembers it. All times are Unix milliseconds
//! by the wall clocks of the shard's leaders, and are for display only.

use alloc::string::String;
use alloc::vec::Vec;

use rkyv::with::Map;
use rkyv::{Archive, Deserialize, Serialize};

use crate::event::EndReason;
use crate::ids::{LeaseId, Mode, Number, Revision, ShardId, Token};
use crate::packed::Packed;

/// Reads a page of the holds that have ended in one shard, linearizably.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct HistoryRequest {
    /// The shard.
    pub shard: ShardId,
    /// Whether to read all keys that begin with `key`.
    pub prefix: bool,
    /// The key.
    #[rkyv(with = Packed)]
    pub key: Vec<u8>,
    /// Only holds that ended at most this many milliseconds ago.
    #[rkyv(with = Packed)]
    pub within_ms: u64,
    /// Only holds that were lost, or may have been.
    pub losses_only: bool,
    /// `HistoryReply::next` of the previous page.
    pub before: Option<HistoryPosition>,
    /// Maximum number of holds in the page, `0..=PAGE_LEN_MAX`.
    #[rkyv(with = Packed)]
    pub limit: u32,
    /// See `CommandRequest::timeout_ms`.
    #[rkyv(with = Packed)]
    pub timeout_ms: u32,
}

/// The place of a hold's end in the order of its shard, which is the same on every node.
#[derive(
    Archive, Serialize, Deserialize, Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord,
)]
pub struct HistoryPosition {
    /// The revision of the end.
    pub revision: Revision,
    /// Number of holds that the same revision ended earlier.
    #[rkyv(with = Packed)]
    pub index: u32,
}

/// A hold that has ended.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct PastHold {
    /// The key.
    #[rkyv(with = Packed)]
    pub key: String,
    /// The lease that held.
    pub lease: LeaseId,
    /// The label of the session that acquired.
    #[rkyv(with = Packed)]
    pub label: String,
    /// The fencing token.
    pub token: Token,
    /// The hold's last mode.
    pub mode: Mode,
    /// The time of the grant, in Unix milliseconds.
    #[rkyv(with = Packed)]
    pub since_ms: u64,
    /// The time of the end, in Unix milliseconds.
    #[rkyv(with = Packed)]
    pub ended_ms: u64,
    /// Why the hold ended. `Forced` also if its holder released it after an operator's order.
    pub reason: EndReason,
    /// Whether the hold expired, was abandoned, or was forced to end. If `reason` is `LeaseExpired`
    /// and neither this nor `minimum_hold` is set, the node does not know why the lease ended.
    pub lost: bool,
    /// Whether the hold was released early, and ended with its minimum hold.
    pub minimum_hold: bool,
    /// Why the hold was abandoned, such as `signal 9`. If its lease went on, `reason` is `Released`.
    #[rkyv(with = Map<Packed>)]
    pub cause: Option<String>,
}

/// When a present waiter entered the queue.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct WaitStart {
    /// The waiting lease.
    pub lease: LeaseId,
    /// The acquire's number.
    pub number: Number,
    /// The time, in Unix milliseconds.
    #[rkyv(with = Packed)]
    pub since_ms: u64,
}

/// The answer to a `History`.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub struct HistoryReply {
    /// The time of the answer.
    #[rkyv(with = Packed)]
    pub now_ms: u64,
    /// The node remembers every hold that ended after this time; 0 if it has forgotten none.
    #[rkyv(with = Packed)]
    pub complete_since_ms: u64,
    /// The same for lost holds.
    #[rkyv(with = Packed)]
    pub losses_since_ms: u64,
    /// A watch after this revision gets the changes of the last `within_ms`.
    pub watch_after: Revision,
    /// The holds, the latest end first.
    #[rkyv(with = Packed)]
    pub holds: Vec<PastHold>,
    /// Where the next page begins, if there is one.
    pub next: Option<HistoryPosition>,
    /// For a single key: those of its first waiters whose arrival the node remembers.
    #[rkyv(with = Packed)]
    pub waits: Vec<WaitStart>,
    /// For a single key: the holds that were given up, and last until their minimum hold ends.
    #[rkyv(with = Packed)]
    pub minimum_holds: Vec<Token>,
}
