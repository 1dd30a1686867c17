//! The requests of a client: one body type per frame kind.

use alloc::vec::Vec;

use rkyv::{Archive, Deserialize, Serialize};

use crate::access::{AccessAction, AccessRequest};
use crate::command::Command;
use crate::history::HistoryRequest;
use crate::ids::{
    ClusterId, HoldSetVersion, LeaseId, NodeId, Number, RequestId, Secret, ShardId, Token,
};
use crate::load::{LabelRequest, LoadRequest};
use crate::member::{GroupStepRequest, MemberChangeRequest, MembersRequest};
use crate::packed::Packed;
use crate::proof::{self, Proof};
use crate::watch::{UnwatchRequest, WatchRequest};

/// First frame of a client connection.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct ClientHello {
    /// `crate::frame::MAGIC`.
    #[rkyv(with = Packed)]
    pub magic: u64,
    /// Lowest protocol version spoken.
    pub version_min: u8,
    /// Highest protocol version spoken.
    pub version_max: u8,
    /// The cluster that is expected, or `ClusterId::UNKNOWN` for any.
    pub cluster: ClusterId,
    /// Requested optional features, one bit each; none is defined yet.
    #[rkyv(with = Packed)]
    pub features: u64,
    /// The client's access token; empty if it has none.
    #[rkyv(with = Packed)]
    pub auth: Vec<u8>,
}

/// A command for one shard.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct CommandRequest {
    /// The shard; checked against the command's key.
    pub shard: ShardId,
    /// The server answers an error within this time, in milliseconds; a `Queued` reply counts as
    /// an answer.
    #[rkyv(with = Packed)]
    pub timeout_ms: u32,
    /// The command.
    pub command: Command,
}

/// One lease of a `Renew`.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub struct RenewItem {
    /// The lease.
    pub lease: LeaseId,
    /// Its secret.
    pub secret: Secret,
    /// The version of the lease's hold set that the client knows.
    pub version: HoldSetVersion,
}

/// Restarts the TTL of leases. The client counts each TTL from just before it sends the request.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct RenewRequest {
    /// The shard of all items.
    pub shard: ShardId,
    /// See `CommandRequest::timeout_ms`.
    #[rkyv(with = Packed)]
    pub timeout_ms: u32,
    /// At most `RENEW_BATCH_MAX`.
    #[rkyv(with = Packed)]
    pub items: Vec<RenewItem>,
}

/// How fresh a read must be (G7).
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub enum Freshness {
    /// Includes every change that was acknowledged before the read was sent.
    Linearizable,
    /// Returns what the contacted node has applied; the reply is marked as stale.
    Stale,
}

/// Reads one key.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct GetRequest {
    /// The key.
    #[rkyv(with = Packed)]
    pub key: Vec<u8>,
    /// Return only holders whose lease is above this one; 0 for the first page.
    pub holders_after: LeaseId,
    /// How fresh.
    pub freshness: Freshness,
    /// See `CommandRequest::timeout_ms`.
    #[rkyv(with = Packed)]
    pub timeout_ms: u32,
}

/// Reads a page of the keys of one shard that are held or waited for, in byte order.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct ListRequest {
    /// The shard.
    pub shard: ShardId,
    /// Only keys that start with this; empty for all.
    #[rkyv(with = Packed)]
    pub prefix: Vec<u8>,
    /// Only keys above this; empty for the first page.
    #[rkyv(with = Packed)]
    pub after: Vec<u8>,
    /// Maximum number of keys in the page, `1..=PAGE_LEN_MAX`.
    #[rkyv(with = Packed)]
    pub limit: u32,
    /// How fresh.
    pub freshness: Freshness,
    /// See `CommandRequest::timeout_ms`.
    #[rkyv(with = Packed)]
    pub timeout_ms: u32,
}

/// Reads a later page, so that a client can ask for it before it has the one before.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct ListAheadRequest {
    /// The page, if nothing were skipped.
    pub list: ListRequest,
    /// Number of keys to pass over first, at most `PAGE_SKIP_MAX`.
    #[rkyv(with = Packed)]
    pub skip: u32,
}

/// Reads a page of the live leases of one shard, in id order.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct SessionsRequest {
    /// The shard.
    pub shard: ShardId,
    /// Only leases above this.
    pub after: LeaseId,
    /// Maximum number of leases in the page, `1..=PAGE_LEN_MAX`.
    #[rkyv(with = Packed)]
    pub limit: u32,
    /// See `CommandRequest::timeout_ms`.
    #[rkyv(with = Packed)]
    pub timeout_ms: u32,
}

/// Reads linearizably what one lease holds and waits for. A client needs this after a hold-set
/// version that it did not expect.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct HoldsRequest {
    /// The shard.
    pub shard: ShardId,
    /// The lease.
    pub lease: LeaseId,
    /// Its secret.
    pub secret: Secret,
    /// See `CommandRequest::timeout_ms`.
    #[rkyv(with = Packed)]
    pub timeout_ms: u32,
}

/// Reads the present state of one acquire, linearizably: its position in the queue and the holders,
/// or its hold with the slots of its permits.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct ClaimRequest {
    /// The shard.
    pub shard: ShardId,
    /// The lease that holds or waits. For a hold with a lease of its own, that lease.
    pub lease: LeaseId,
    /// Its secret.
    pub secret: Secret,
    /// The acquire's number.
    pub number: Number,
    /// See `CommandRequest::timeout_ms`.
    #[rkyv(with = Packed)]
    pub timeout_ms: u32,
}

/// The cause of an `AbandonRequest` whose holder has stopped for lack of a renewal. The history records
/// an ordinary expiry.
pub const CAUSE_RAN_OUT: &str = "its lease ran out";
/// The cause of an `AbandonRequest` whose program lives on, and has given up unfinished work.
pub const CAUSE_INTERRUPTED: &str = "interrupted work";

/// Ends a lease as if it had expired, because every process that knew its secret has ended. Answered
/// like a `Close`.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct AbandonRequest {
    /// The shard.
    pub shard: ShardId,
    /// The lease.
    pub lease: LeaseId,
    /// Its secret.
    pub secret: Secret,
    /// How the process ended, for people; at most `REASON_LEN_MAX` bytes of UTF-8.
    #[rkyv(with = Packed)]
    pub cause: Vec<u8>,
    /// See `CommandRequest::timeout_ms`.
    #[rkyv(with = Packed)]
    pub timeout_ms: u32,
}

/// Brings the end of a lease forward, because no process relies on the lease any more. Answered by the
/// outcome `Changed`, or refused with `lease_dead`.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub struct ShortenRequest {
    /// The shard.
    pub shard: ShardId,
    /// The lease.
    pub lease: LeaseId,
    /// Its secret.
    pub secret: Secret,
    /// The longest time that the lease lasts from now on, in milliseconds.
    #[rkyv(with = Packed)]
    pub remaining_ms: u32,
    /// Whether the lease is then closed, so that no lock-delay begins. Otherwise it expires.
    pub close: bool,
    /// See `CommandRequest::timeout_ms`.
    #[rkyv(with = Packed)]
    pub timeout_ms: u32,
}

/// Abandons a lease at the end of its minimum hold. Answered like a `ShortenRequest`.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct AbandonLaterRequest {
    /// The lease, and why it is abandoned.
    pub abandon: AbandonRequest,
    /// See `ShortenRequest::remaining_ms`.
    #[rkyv(with = Packed)]
    pub remaining_ms: u32,
}

/// Asks whether the last hold of a key ended by an `AbandonRequest`.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct CauseRequest {
    /// The key.
    #[rkyv(with = Packed)]
    pub key: Vec<u8>,
    /// The token of its last hold that ended.
    pub token: Token,
    /// See `CommandRequest::timeout_ms`.
    #[rkyv(with = Packed)]
    pub timeout_ms: u32,
}

impl CauseRequest {
    /// In place of a token, asks what `SetLimit` has done to the key. No hold has this token.
    pub const OF_CAPACITY: Token = Token(u64::MAX);
}

/// Reads linearizably what a `Get` does not say about the first waiters of a key.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct WaitersRequest {
    /// The key.
    #[rkyv(with = Packed)]
    pub key: Vec<u8>,
    /// See `CommandRequest::timeout_ms`.
    #[rkyv(with = Packed)]
    pub timeout_ms: u32,
}

/// Asks for the cluster's state as the contacted node sees it. The node asks its peers for theirs.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub struct StatusRequest {
    /// See `CommandRequest::timeout_ms`.
    #[rkyv(with = Packed)]
    pub timeout_ms: u32,
}

/// Moves a shard's leadership.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub struct TransferRequest {
    /// The shard.
    pub shard: ShardId,
    /// To this node; `NodeId(0)` lets the leader choose.
    pub to: NodeId,
    /// See `CommandRequest::timeout_ms`.
    #[rkyv(with = Packed)]
    pub timeout_ms: u32,
}

/// Reads the next part of a shard's state for a backup. At the first request, the leader freezes
/// the state as of a linearizable read. It then returns the state part by part.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub struct BackupRequest {
    /// The shard.
    pub shard: ShardId,
    /// 0 to start; then the ticket of the first reply.
    #[rkyv(with = Packed)]
    pub ticket: u64,
    /// Number of the part: 0 to start, then one more than the last. The last part may be requested
    /// again.
    #[rkyv(with = Packed)]
    pub part: u32,
    /// See `CommandRequest::timeout_ms`.
    #[rkyv(with = Packed)]
    pub timeout_ms: u32,
}

/// An operator's request with a proof of the cluster secret; see `Request::is_operator`.
///
/// The proof is `proof::prove` for the purpose `OPERATOR` over the connection's nonce, the frame's
/// request id, `kind` and `body`. So it is not valid on another connection, nor a second time.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct ProvedRequest {
    /// The proof described above.
    pub proof: Proof,
    /// The kind of the wrapped request.
    pub kind: u8,
    /// The body of the wrapped request.
    #[rkyv(with = Packed)]
    pub body: Vec<u8>,
}

/// The purpose of a `ProvedRequest`'s proof.
pub const OPERATOR: &str = "leasehold operator";

impl ProvedRequest {
    /// Wraps a request that is sent under `id` on the connection with this nonce.
    pub fn new(secret: &[u8], nonce: &[u8; 32], id: RequestId, request: &Request) -> Self {
        let (kind, mut body) = (request.kind(), Vec::new());
        request.encode_body(&mut body);
        let proof = proof::prove(secret, OPERATOR, &[nonce, &id.0.to_le_bytes(), &[kind], &body]);
        Self { proof, kind, body }
    }

    /// Whether the proof is valid for this connection and request id.
    pub fn is_right(&self, secret: &[u8], nonce: &[u8; 32], id: RequestId) -> bool {
        let parts: &[&[u8]] = &[nonce, &id.0.to_le_bytes(), &[self.kind], &self.body];
        proof::is_proved(secret, OPERATOR, parts, &self.proof)
    }
}

/// Any request of a client, named by its frame's kind.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Request {
    /// Kind 1.
    Hello(ClientHello),
    /// Kind 2.
    Command(CommandRequest),
    /// Kind 3.
    Renew(RenewRequest),
    /// Kind 4.
    Get(GetRequest),
    /// Kind 5.
    List(ListRequest),
    /// Kind 6.
    Sessions(SessionsRequest),
    /// Kind 7.
    Holds(HoldsRequest),
    /// Kind 8.
    Status(StatusRequest),
    /// Kind 9.
    Transfer(TransferRequest),
    /// Kind 10: an empty body.
    Ping,
    /// Kind 11.
    Claim(ClaimRequest),
    /// Kind 12.
    Watch(WatchRequest),
    /// Kind 13.
    Unwatch(UnwatchRequest),
    /// Kind 14: an empty body.
    WhoAmI,
    /// Kind 15.
    Abandon(AbandonRequest),
    /// Kind 16.
    Cause(CauseRequest),
    /// Kind 17.
    Shorten(ShortenRequest),
    /// Kind 18.
    History(HistoryRequest),
    /// Kind 19.
    AbandonLater(AbandonLaterRequest),
    /// Kind 20.
    Members(MembersRequest),
    /// Kind 21.
    MemberChange(MemberChangeRequest),
    /// Kind 22.
    GroupStep(GroupStepRequest),
    /// Kind 23: an empty body.
    Health,
    /// Kind 24.
    Waiters(WaitersRequest),
    /// Kind 25.
    Backup(BackupRequest),
    /// Kind 26: an empty body.
    Challenge,
    /// Kind 27.
    Proved(ProvedRequest),
    /// Kind 28.
    Access(AccessRequest),
    /// Kind 29.
    Label(LabelRequest),
    /// Kind 30.
    Load(LoadRequest),
    /// Kind 31.
    ListAhead(ListAheadRequest),
}

impl Request {
    /// Whether only nodes may send the request.
    pub const fn is_internal(&self) -> bool {
        matches!(
            self,
            Self::GroupStep(_)
                | Self::Access(AccessRequest { action: AccessAction::Internal(_), .. })
        )
    }

    /// Whether the request changes what belongs to all clients, or reads all of it. Its sender must
    /// prove the cluster secret, or be permitted to do this where nodes have a permissions file.
    pub const fn is_operator(&self) -> bool {
        match self {
            Self::Transfer(_) | Self::MemberChange(_) | Self::Backup(_) | Self::Access(_) => true,
            Self::Command(request) => {
                matches!(
                    request.command,
                    Command::ForceRelease { .. }
                        | Command::SetLimit { .. }
                        | Command::EndQuarantine
                        | Command::ShortenQuarantine { .. }
                        | Command::OpenInstallation { .. }
                        | Command::RestoreLimit(_)
                )
            }
            Self::Hello(_)
            | Self::Renew(_)
            | Self::Get(_)
            | Self::List(_)
            | Self::ListAhead(_)
            | Self::Sessions(_)
            | Self::Holds(_)
            | Self::Status(_)
            | Self::Ping
            | Self::Claim(_)
            | Self::Watch(_)
            | Self::Unwatch(_)
            | Self::WhoAmI
            | Self::Health
            | Self::Label(_)
            | Self::Load(_)
            | Self::Abandon(_)
            | Self::Shorten(_)
            | Self::AbandonLater(_)
            | Self::Cause(_)
            | Self::Waiters(_)
            | Self::History(_)
            | Self::Members(_)
            | Self::GroupStep(_)
            | Self::Challenge
            | Self::Proved(_) => false,
        }
    }
}
