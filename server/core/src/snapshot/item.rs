//! The items of a snapshot.

use alloc::vec::Vec;

use leasehold_protocol::command::{Level, OwnLease};
use leasehold_protocol::event::EndReason;
use leasehold_protocol::ids::{LeaseId, Mode, Number, Secret, ShardId, Token};
use leasehold_protocol::member::{MemberInfo, MemberOperation};
use leasehold_protocol::outcome::Outcome;
use rkyv::{Archive, Deserialize, Serialize};

/// In this order: header; each lease followed by its records, ascending; remaining TTLs of silent
/// leases, ascending; each key that has any data, followed by its holds in lock-delay, holds and
/// waiters, ascending; the keys whose hand-over is deferred, by turn; the last ends by revision and
/// token; the member table; the access policy; end.
#[derive(Archive, Serialize, Deserialize)]
pub(super) enum Item {
    Header(Header),
    Lease(LeaseItem),
    Record(RecordItem),
    Key(KeyItem),
    DelayedHold(DelayedHoldItem),
    Hold(HoldItem),
    Waiter(WaiterItem),
    End(End),
    LastEnd(LastEndItem),
    /// Near the end, if there is a member table or a fence: first this...
    Members(MembersItem),
    /// ...then each node, ascending.
    Member(MemberInfo),
    /// Directly after the header, during the quarantine of a restored cluster.
    Quarantine(QuarantineItem),
    Remaining(RemainingItem),
    Deferred(DeferredItem),
    /// From version 4: first this...
    Policy(PolicyItem),
    /// ...then the pieces of the policy...
    PolicyPiece(Vec<u8>),
    /// ...and those of its draft.
    DraftPiece(Vec<u8>),
    /// From version 5, directly after the header.
    Level(Level),
    /// From version 5, before the leases.
    Resized(ResizedItem),
}

#[derive(Archive, Serialize, Deserialize)]
pub(super) struct ResizedItem {
    pub(super) key: Vec<u8>,
    pub(super) limit: u32,
    pub(super) replaced: Vec<u32>,
    pub(super) revision: u64,
}

#[derive(Archive, Serialize, Deserialize, Clone, Copy)]
pub(super) struct PolicyItem {
    pub(super) edition: u64,
    pub(super) fence: u64,
    pub(super) draft_id: u64,
}

#[derive(Archive, Serialize, Deserialize)]
pub(super) struct DeferredItem {
    pub(super) turn: u64,
    pub(super) key: Vec<u8>,
}

#[derive(Archive, Serialize, Deserialize, Clone, Copy)]
pub(super) struct RemainingItem {
    pub(super) lease: LeaseId,
    pub(super) remaining_ms: u32,
}

#[derive(Archive, Serialize, Deserialize, Clone, Copy)]
pub(super) struct QuarantineItem {
    pub(super) quarantine_ms: u32,
}

#[derive(Archive, Serialize, Deserialize, Clone, Copy)]
pub(super) struct Header {
    pub(super) shard: ShardId,
    pub(super) revision: u64,
    pub(super) begun: bool,
    pub(super) last_token: u64,
    pub(super) last_lease: u64,
    pub(super) digest: u64,
}

#[derive(Archive, Serialize, Deserialize)]
pub(super) struct LeaseItem {
    pub(super) lease: LeaseId,
    pub(super) ttl_ms: u32,
    pub(super) secret: Secret,
    pub(super) label: Vec<u8>,
    pub(super) own: bool,
    pub(super) version: u64,
    pub(super) floor: u64,
}

#[derive(Archive, Serialize, Deserialize)]
pub(super) struct RecordItem {
    /// The lease to which the record belongs: that of the last lease item.
    pub(super) lease: LeaseId,
    pub(super) number: Number,
    pub(super) late: bool,
    pub(super) kind: ItemKind,
    pub(super) print: u64,
    pub(super) keep: bool,
    /// `None` while the acquire waits.
    pub(super) outcome: Option<Outcome>,
}

#[derive(Archive, Serialize, Deserialize, Clone, Copy)]
pub(super) enum ItemKind {
    Acquire,
    Forestalled,
    Cancel,
    Release,
    Convert,
    SetValue,
}

#[derive(Archive, Serialize, Deserialize)]
pub(super) struct KeyItem {
    pub(super) key: Vec<u8>,
    pub(super) floor: u64,
    pub(super) limit: u32,
}

#[derive(Archive, Serialize, Deserialize)]
pub(super) struct DelayedHoldItem {
    pub(super) key: Vec<u8>,
    pub(super) token: u64,
    pub(super) mode: Mode,
    pub(super) slots: Vec<u8>,
    pub(super) delay_ms: u32,
}

#[derive(Archive, Serialize, Deserialize)]
pub(super) struct HoldItem {
    pub(super) key: Vec<u8>,
    pub(super) lease: LeaseId,
    pub(super) token: Token,
    pub(super) mode: Mode,
    pub(super) number: Number,
    pub(super) value: Vec<u8>,
    pub(super) since_ms: u64,
    pub(super) forced: Option<ForcedItem>,
    pub(super) slots: Vec<u8>,
    pub(super) delay_ms: u32,
    pub(super) again: Vec<u64>,
    pub(super) asked: Option<AskedItem>,
    pub(super) part: u32,
}

#[derive(Archive, Serialize, Deserialize)]
pub(super) struct AskedItem {
    pub(super) who: Vec<u8>,
    pub(super) why: Vec<u8>,
    pub(super) within_ms: u32,
}

#[derive(Archive, Serialize, Deserialize)]
pub(super) struct ForcedItem {
    pub(super) who: Vec<u8>,
    pub(super) why: Vec<u8>,
}

#[derive(Archive, Serialize, Deserialize)]
pub(super) struct WaiterItem {
    pub(super) key: Vec<u8>,
    pub(super) place: u64,
    pub(super) lease: LeaseId,
    pub(super) number: Number,
    pub(super) mode: Mode,
    pub(super) own: Option<OwnLease>,
    pub(super) value: Vec<u8>,
    pub(super) wait_ms: u32,
    pub(super) delay_ms: u32,
    pub(super) part: u32,
    pub(super) parts: u32,
}

#[derive(Archive, Serialize, Deserialize)]
pub(super) struct LastEndItem {
    pub(super) key: Vec<u8>,
    pub(super) lease: LeaseId,
    pub(super) label: Vec<u8>,
    pub(super) token: Token,
    pub(super) mode: Mode,
    pub(super) reason: EndReason,
    pub(super) revision: u64,
    pub(super) at_ms: u64,
    /// Whether it is in the old generation.
    pub(super) old: bool,
}

#[derive(Archive, Serialize, Deserialize, Clone, Copy)]
pub(super) struct MembersItem {
    pub(super) version: u64,
    pub(super) fence: u64,
    pub(super) operation: Option<MemberOperation>,
}

#[derive(Archive, Serialize, Deserialize)]
pub(super) struct End {
    /// Number of items before this one.
    pub(super) items: u64,
}
