//! The replies of a node: one body type per frame kind. A reply carries its request's id.

use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;

use rkyv::with::Map;
use rkyv::{Archive, Deserialize, Serialize};

use crate::access::AccessReply;
use crate::error::ErrorCode;
use crate::event::EndReason;
use crate::health::HealthReply;
use crate::history::HistoryReply;
use crate::ids::{
    ClusterId, HoldSetVersion, LeaseId, Mode, NodeId, Number, Revision, ShardId, Token,
};
use crate::limits::MESSAGE_LEN_MAX;
use crate::load::LoadReply;
use crate::member::{MemberChangeReply, MembersReply, ShardProgress};
use crate::outcome::Outcome;
use crate::packed::{Each, Packed};
use crate::watch::{WatchEnd, WatchEvents, WatchNotice, WatchState};

/// The leader of a shard, as far as the answering node knows it.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct LeaderHint {
    /// The shard.
    pub shard: ShardId,
    /// The leader, `NodeId(0)` if unknown.
    pub leader: NodeId,
}

/// One node of the cluster.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct NodeAddress {
    /// The node.
    pub node: NodeId,
    /// Its advertised client address, `HOST:PORT`.
    #[rkyv(with = Packed)]
    pub client_addr: String,
}

/// In a hello's `features`: the cluster may replace an earlier one, so it began with a quarantine.
pub const RESTORED: u64 = 1;
/// In a hello's `features`: the node has the timers of fast failover, so clients that wait for news
/// should notice a silent node within the shortest TTL.
pub const FAST_FAILOVER: u64 = 2;
/// In a hello's `features`: the node knows `LabelRequest`.
pub const TAKES_LABEL: u64 = 4;

/// The text of a `resync` by which a switch-over asks whether a waiter's program runs.
pub const ROLL_CALL: &str = "Show that you are alive: send the request again under its number.";
/// The time for the answer. A waiter whose node has just died needs up to a second to find another. The refusal
/// must still arrive within the 2 s that a client allows for one attempt.
pub const ROLL_CALL_MS: u64 = 1_500;

/// The answer to a `ClientHello`.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct ServerHello {
    /// The protocol version of all further frames.
    pub version: u8,
    /// The cluster.
    pub cluster: ClusterId,
    /// The cluster's name from the nodes' configuration.
    #[rkyv(with = Packed)]
    pub cluster_name: String,
    /// The answering node.
    pub node: NodeId,
    /// Number of shards; a key's shard is `shard_of(key, shards)`.
    #[rkyv(with = Packed)]
    pub shards: u32,
    /// Number of the key hash in use: 1 is CRC-32C (see `crate::shard`).
    pub key_hash: u8,
    /// What else is true: `RESTORED`, `FAST_FAILOVER` and `TAKES_LABEL`. Clients ignore other bits.
    #[rkyv(with = Packed)]
    pub features: u64,
    /// Every node's client address.
    #[rkyv(with = Packed)]
    pub nodes: Vec<NodeAddress>,
    /// Every shard's leader.
    #[rkyv(with = Packed)]
    pub leaders: Vec<LeaderHint>,
    /// The server's version, for people.
    #[rkyv(with = Packed)]
    pub server_version: String,
}

/// The outcome of a command.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct OutcomeReply {
    /// The outcome. After `Queued` another reply follows under the same request id.
    pub outcome: Outcome,
    /// The node that leads the shard, if it is not the answering one; else `NodeId(0)`.
    pub leader: NodeId,
}

/// The result for one lease of a `Renew`.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub struct RenewResult {
    /// The lease.
    pub lease: LeaseId,
    /// `None` if the lease was renewed; otherwise `lease_dead` or a retryable error.
    pub error: Option<ErrorCode>,
    /// The lease's time to live, in milliseconds, counted from the request's send.
    #[rkyv(with = Packed)]
    pub ttl_ms: u32,
    /// The version of its hold set.
    pub version: HoldSetVersion,
}

/// The answer to a `Renew`.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct RenewReply {
    /// In the request's order.
    #[rkyv(with = Packed)]
    pub results: Vec<RenewResult>,
    /// See `OutcomeReply::leader`.
    pub leader: NodeId,
}

/// One holder of a key.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct Holder {
    /// The lease that holds.
    pub lease: LeaseId,
    /// The fencing token.
    pub token: Token,
    /// The mode.
    pub mode: Mode,
    /// See `Grant::floor`.
    pub floor: Token,
    /// The label of the session that acquired.
    #[rkyv(with = Packed)]
    pub label: String,
    /// The hold's value.
    #[rkyv(with = Packed)]
    pub value: Vec<u8>,
    /// The proposer's wall time of the grant, in Unix milliseconds; for display only.
    #[rkyv(with = Packed)]
    pub since_ms: u64,
    /// Time until the server may end the lease, in milliseconds; `None` in a stale read.
    #[rkyv(with = Map<Packed>)]
    pub remaining_ms: Option<u32>,
    /// The acquire's number.
    pub number: Number,
    /// The hold has a lease of its own.
    pub own_lease: bool,
    /// Whether an operator has forced its end, which takes effect after the hold's last possible
    /// validity.
    pub forced: bool,
    /// The slots of its permits, see `EventKind::Granted`.
    #[rkyv(with = Packed)]
    pub slots: Vec<u8>,
    /// Number of entries that were not released yet.
    #[rkyv(with = Packed)]
    pub entries: u32,
    /// The lock-delay that follows its loss, in milliseconds.
    #[rkyv(with = Packed)]
    pub delay_ms: u32,
    /// The last request to release the key.
    pub asked: Option<YieldRequest>,
}

/// A request to a holder to release the key.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct YieldRequest {
    /// Name of the requester.
    #[rkyv(with = Packed)]
    pub who: String,
    /// The requester's reason.
    #[rkyv(with = Packed)]
    pub why: String,
    /// Time in which the key should be released, in milliseconds, counted from the request.
    #[rkyv(with = Packed)]
    pub within_ms: u32,
}

/// A lock-delay of a key: a lost hold's place, which stays taken for a while.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct Delay {
    /// The lost hold's token.
    pub token: Token,
    /// The lost hold's mode.
    pub mode: Mode,
    /// Its total length, in milliseconds.
    #[rkyv(with = Packed)]
    pub delay_ms: u32,
    /// Its remaining time, in milliseconds; `None` in a stale read.
    #[rkyv(with = Map<Packed>)]
    pub remaining_ms: Option<u32>,
}

/// One waiter of a key.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct Waiter {
    /// The waiting lease.
    pub lease: LeaseId,
    /// The acquire's number.
    pub number: Number,
    /// The mode.
    pub mode: Mode,
    /// Number of waiters ahead.
    #[rkyv(with = Packed)]
    pub position: u32,
    /// The session's label.
    #[rkyv(with = Packed)]
    pub label: String,
}

/// More about a `Waiter`.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct WaiterDetails {
    /// The waiting lease.
    pub lease: LeaseId,
    /// The acquire's number.
    pub number: Number,
    /// The value that its hold will have.
    #[rkyv(with = Packed)]
    pub value: Vec<u8>,
    /// Number of keys that the acquire asks for.
    #[rkyv(with = Packed)]
    pub keys: u32,
    /// The TTL of its lease, in milliseconds.
    #[rkyv(with = Packed)]
    pub ttl_ms: u32,
    /// Time until the server may end that lease, in milliseconds.
    #[rkyv(with = Packed)]
    pub remaining_ms: u32,
}

/// The answer to a `Waiters`.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct WaitersReply {
    /// The first waiters, in queue order; at most `PAGE_LEN_MAX`.
    #[rkyv(with = Packed)]
    pub waiters: Vec<WaiterDetails>,
}

/// One key that is held or waited for.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct KeyInfo {
    /// The key.
    #[rkyv(with = Packed)]
    pub key: String,
    /// Its holders in the order of their leases, starting after the requested one; at most
    /// `PAGE_LEN_MAX`.
    #[rkyv(with = Packed)]
    pub holders: Vec<Holder>,
    /// Number of all holders.
    #[rkyv(with = Packed)]
    pub holders_total: u32,
    /// The first waiters, in queue order; at most `PAGE_LEN_MAX`.
    #[rkyv(with = Packed)]
    pub waiters: Vec<Waiter>,
    /// Number of all waiters.
    #[rkyv(with = Packed)]
    pub waiters_total: u32,
    /// A semaphore's number of permits; 0 for a lock.
    #[rkyv(with = Packed)]
    pub limit: u32,
    /// Number of a semaphore's permits that are taken, by holds and by lock-delays; 0 for a lock.
    #[rkyv(with = Packed)]
    pub taken: u32,
    /// Its lock-delays, at most `PAGE_LEN_MAX`.
    #[rkyv(with = Packed)]
    pub delays: Vec<Delay>,
    /// Number of all lock-delays.
    #[rkyv(with = Packed)]
    pub delays_total: u32,
    /// How the last hold of the key ended, if the shard still remembers that: it does at least for
    /// the latest `LAST_ENDS_MAX` / 2 keys.
    pub last_end: Option<LastEnd>,
}

/// How a hold ended.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct LastEnd {
    /// The lease that held.
    pub lease: LeaseId,
    /// The label of the session that acquired.
    #[rkyv(with = Packed)]
    pub label: String,
    /// The hold's token.
    pub token: Token,
    /// Its mode.
    pub mode: Mode,
    /// Why it ended; for a forced end, also who forced it and why.
    pub reason: EndReason,
    /// The revision of the end.
    pub revision: Revision,
    /// The proposer's wall time of the end, in Unix milliseconds; for display only.
    #[rkyv(with = Packed)]
    pub at_ms: u64,
}

/// The answer to a `Get` (one key, also if vacant) and to a `List`.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct KeysReply {
    /// The shard.
    pub shard: ShardId,
    /// The revision at which the whole page was read.
    pub revision: Revision,
    /// True if the answer may lag behind acknowledged changes.
    pub stale: bool,
    /// The maximum age of a stale answer, in milliseconds: it contains every change that was
    /// acknowledged longer than this before the answer. `None` if the node cannot tell.
    #[rkyv(with = Map<Packed>)]
    pub age_ms: Option<u32>,
    /// The keys.
    #[rkyv(with = Packed)]
    pub keys: Vec<KeyInfo>,
    /// Whether more keys follow. To get them, set `after` to the last key.
    pub more: bool,
}

/// One live lease.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct SessionInfo {
    /// The lease.
    pub lease: LeaseId,
    /// Its label.
    #[rkyv(with = Packed)]
    pub label: String,
    /// Its time to live, in milliseconds.
    #[rkyv(with = Packed)]
    pub ttl_ms: u32,
    /// Time until the server may end it, in milliseconds.
    #[rkyv(with = Map<Packed>)]
    pub remaining_ms: Option<u32>,
    /// Number of keys that it holds.
    #[rkyv(with = Packed)]
    pub holds: u32,
    /// Number of keys that it waits for.
    #[rkyv(with = Packed)]
    pub waits: u32,
    /// Whether it belongs to a single hold.
    pub own_lease: bool,
}

/// The answer to a `Sessions`.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct SessionsReply {
    /// The revision of the page.
    pub revision: Revision,
    /// The leases.
    #[rkyv(with = Packed)]
    pub sessions: Vec<SessionInfo>,
    /// Whether more leases follow.
    pub more: bool,
}

/// One hold of a lease.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct HeldKey {
    /// The key.
    #[rkyv(with = Packed)]
    pub key: Vec<u8>,
    /// The token.
    pub token: Token,
    /// The mode.
    pub mode: Mode,
    /// The acquire's number.
    pub number: Number,
    /// Whether its end is forced and pending. The hold must then not be extended any more.
    pub forced: bool,
    /// The slots of its permits, see `EventKind::Granted`.
    #[rkyv(with = Packed)]
    pub slots: Vec<u8>,
    /// Number of entries that were not released yet.
    #[rkyv(with = Packed)]
    pub entries: u32,
    /// Whether its holder was asked to release it; `Holder::asked` has the request.
    pub asked: bool,
    /// See `Grant::floor`.
    pub floor: Token,
}

/// An acquire that waits.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct Waiting {
    /// The key.
    #[rkyv(with = Packed)]
    pub key: Vec<u8>,
    /// Number of waiters ahead.
    #[rkyv(with = Packed)]
    pub position: u32,
    /// Number of all waiters.
    #[rkyv(with = Packed)]
    pub waiters_total: u32,
    /// The first present holders, at most `CLAIM_HOLDERS_MAX`.
    #[rkyv(with = Packed)]
    pub holders: Vec<Holder>,
}

/// The present state of an acquire.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub enum Claimed {
    /// It neither holds nor waits.
    Over,
    /// It waits.
    Waits(Waiting),
    /// It holds the key. After a re-entry, this has the acquire's own number and the hold's token.
    Holds(HeldKey),
    /// It waits for several keys. Contains the queue and the holders of each, in the order of the
    /// request: at most `CLAIM_HOLDERS_MAX` holders for all keys together, but at least one for
    /// each held key.
    WaitsAll(#[rkyv(with = Packed)] Vec<Waiting>),
    /// It holds several keys, in the request's order.
    HoldsAll(#[rkyv(with = Packed)] Vec<HeldKey>),
}

/// The answer to a `Claim`.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct ClaimReply {
    /// The revision at which it was read.
    pub revision: Revision,
    /// What was found.
    pub claim: Claimed,
}

/// The answer to a `Holds`.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct HoldsReply {
    /// The revision at which it was read.
    pub revision: Revision,
    /// The version of the hold set at that revision.
    pub version: HoldSetVersion,
    /// All holds of the lease.
    #[rkyv(with = Packed)]
    pub holds: Vec<HeldKey>,
    /// The numbers of its waiting acquires.
    #[rkyv(with = Packed)]
    pub waits: Vec<Number>,
}

/// The role of a node in a shard.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub enum Role {
    /// Leads.
    Leader,
    /// Follows.
    Follower,
    /// Campaigns.
    Candidate,
    /// Receives the log without a vote.
    Learner,
    /// Is not a member (yet).
    Outside,
}

/// One shard of one node.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct ShardStatus {
    /// The shard.
    pub shard: ShardId,
    /// The node's role in it.
    pub role: Role,
    /// The Raft term.
    #[rkyv(with = Packed)]
    pub term: u64,
    /// The leader as this node knows it, `NodeId(0)` if none. A leader without a majority names
    /// none.
    pub leader: NodeId,
    /// Raft's last log index.
    #[rkyv(with = Packed)]
    pub last_index: u64,
    /// Raft's applied index.
    #[rkyv(with = Packed)]
    pub applied_index: u64,
    /// The applied revision.
    pub applied_revision: Revision,
    /// The same on all nodes that have applied the same state.
    #[rkyv(with = Packed)]
    pub digest: u64,
    /// Raft index of the newest snapshot, 0 if none.
    #[rkyv(with = Packed)]
    pub snapshot_index: u64,
    /// For how long the shard grants no key after a restore, in milliseconds; 0 if there was none.
    /// The leader's value is exact. While the cluster is closed, it is weeks: see `Quarantine::decode`.
    #[rkyv(with = Packed)]
    pub quarantine_ms: u32,
    /// Whether the node would refuse what adds to the shard, because its state or log is full.
    pub is_full: bool,
}

/// One node.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct NodeStatus {
    /// The node.
    pub node: NodeId,
    /// Its advertised client address.
    #[rkyv(with = Packed)]
    pub client_addr: String,
    /// Whether it answered.
    pub reachable: bool,
    /// Its version. A `+` may follow, with marks separated by dots: `epoll` if it does not use
    /// `io_uring`, `stuck` if it cannot commit or makes no progress, and `rolled-back` if it has lost
    /// entries and must be replaced.
    #[rkyv(with = Packed)]
    pub version: String,
    /// Its shards.
    #[rkyv(with = Packed)]
    pub shards: Vec<ShardStatus>,
    /// The first 64 bits of the SHA-256 of its permissions file; 0 if it has none.
    #[rkyv(with = Packed)]
    pub permissions: u64,
}

/// The answer to a `Status`.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct StatusReply {
    /// The cluster.
    pub cluster: ClusterId,
    /// Number of shards.
    #[rkyv(with = Packed)]
    pub shards: u32,
    /// All nodes.
    #[rkyv(with = Packed)]
    pub nodes: Vec<NodeStatus>,
}

/// The description of a shard in a backup, in addition to its state.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct BackupShard {
    /// The shard.
    pub shard: ShardId,
    /// The revision at which its state was frozen.
    pub revision: Revision,
    /// The token of its last grant.
    pub last_token: Token,
    /// The last lease that was created.
    pub last_lease: LeaseId,
    /// Number of live leases.
    #[rkyv(with = Packed)]
    pub leases: u64,
    /// Number of keys that are held or waited for.
    #[rkyv(with = Packed)]
    pub keys: u64,
}

/// A part of a shard's state for a backup.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct BackupReply {
    /// The shard, the same in all parts.
    pub about: BackupShard,
    /// Identifies the backup in requests for further parts.
    #[rkyv(with = Packed)]
    pub ticket: u64,
    /// Number of this part.
    #[rkyv(with = Packed)]
    pub part: u32,
    /// Whether this is the last part.
    pub last: bool,
    /// Part of a snapshot without secrets.
    #[rkyv(with = Packed)]
    pub bytes: Vec<u8>,
}

/// An error instead of an answer.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct ErrorReply {
    /// The code; its class says whether the request was applied.
    pub code: ErrorCode,
    /// The message for users: it names the thing and the allowed range.
    #[rkyv(with = Packed)]
    pub message: String,
    /// The leader of the shard concerned, `NodeId(0)` if unknown.
    pub leader: NodeId,
    /// Minimum time before a retry, in milliseconds.
    #[rkyv(with = Packed)]
    pub retry_after_ms: u32,
}

impl ErrorReply {
    /// The `retry_after_ms` of a quota on a rate, and of no other quota: the time between two refills.
    pub const REFILL_MS: u32 = 500;

    /// Whether the client sends too many requests, as opposed to holding too much.
    pub fn is_rate_limit(&self) -> bool {
        self.code == ErrorCode::QUOTA_REACHED && self.retry_after_ms == Self::REFILL_MS
    }

    /// Creates an error without a leader and a time to wait. A message over `MESSAGE_LEN_MAX` is
    /// cut.
    pub fn new(code: ErrorCode, message: impl Into<String>) -> Self {
        let mut message = message.into();
        let mut ends = (0..=message.len().min(MESSAGE_LEN_MAX)).rev();
        message.truncate(ends.find(|end| message.is_char_boundary(*end)).unwrap_or(0));
        Self { code, message, leader: NodeId(0), retry_after_ms: 0 }
    }
}

impl fmt::Display for ErrorReply {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.code, self.message)
    }
}

/// The nonce for proofs on a connection.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub struct ChallengeReply {
    /// Random, and different on each connection.
    pub nonce: [u8; 32],
}

/// Who the node takes the client for, and what its permissions file allows that identity.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct IdentityReply {
    /// The identity; empty if the node has no permissions file, so that every client may do
    /// everything, and operators prove the cluster secret.
    #[rkyv(with = Packed)]
    pub name: String,
    /// Patterns of keys that may be read.
    #[rkyv(with = Each<Packed>)]
    pub read: Vec<String>,
    /// Patterns of keys that may be locked and read.
    #[rkyv(with = Each<Packed>)]
    pub lock: Vec<String>,
    /// Patterns of keys whose holds may be ended, and which may be read.
    #[rkyv(with = Each<Packed>)]
    pub force: Vec<String>,
    /// May change members and leaders, list sessions, and make backups.
    pub admin: bool,
}

/// The answer to a `Cause`.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct CauseReply {
    /// The cause that the `AbandonRequest` gave; `None` if the shard's leader knows of no such request.
    #[rkyv(with = Map<Packed>)]
    pub cause: Option<String>,
}

/// Any answer of a node, named by its frame's kind.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    /// Kind 129.
    Hello(ServerHello),
    /// Kind 130.
    Outcome(OutcomeReply),
    /// Kind 131.
    Renewed(RenewReply),
    /// Kind 132: to `Get` and `List`.
    Keys(KeysReply),
    /// Kind 134.
    Sessions(SessionsReply),
    /// Kind 135.
    Holds(HoldsReply),
    /// Kind 136.
    Status(StatusReply),
    /// Kind 139.
    Claim(ClaimReply),
    /// Kind 150.
    Members(MembersReply),
    /// Kind 151.
    MemberChanged(MemberChangeReply),
    /// Kind 152: to `GroupStep`.
    GroupStepped(ShardProgress),
    /// Kind 155.
    Backup(BackupReply),
    /// Kind 156.
    Nonce(ChallengeReply),
    /// Kind 137: an empty body, leadership moved.
    Transferred,
    /// Kind 138: an empty body.
    Pong,
    /// Kind 140.
    WatchEvents(WatchEvents),
    /// Kind 141.
    WatchState(WatchState),
    /// Kind 142.
    WatchNotice(WatchNotice),
    /// Kind 143: the last answer to a `Watch`.
    WatchEnd(WatchEnd),
    /// Kind 144: an empty body, to `Unwatch`.
    Unwatched,
    /// Kind 145: to `WhoAmI`.
    Identity(IdentityReply),
    /// Kind 146.
    Cause(CauseReply),
    /// Kind 147.
    History(HistoryReply),
    /// Kind 148.
    Waiters(WaitersReply),
    /// Kind 153: to `Health`.
    Health(HealthReply),
    /// Kind 157.
    Access(AccessReply),
    /// Kind 158.
    Load(LoadReply),
    /// Kind 255.
    Error(ErrorReply),
}

impl Reply {
    /// Returns whether no other reply follows under the same request id, as one does after
    /// `Queued`.
    pub const fn is_final(&self) -> bool {
        !matches!(
            self,
            Self::Outcome(OutcomeReply { outcome: Outcome::Queued { .. }, .. })
                | Self::WatchEvents(_)
                | Self::WatchState(_)
                | Self::WatchNotice(_)
        )
    }
}
