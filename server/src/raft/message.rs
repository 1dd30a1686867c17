//! Decodes Raft's requests between nodes.

use leasehold_protocol::codec::{self, Body};
use leasehold_protocol::ids::{NodeId, ShardId};
use leasehold_protocol::peer::{
    self, AppendRequest, SnapshotBegin, SnapshotChunk, SnapshotEnd, TransferRequest, VoteRequest,
    envelope,
};
use rkyv::{Archive, Deserialize, Serialize};

use super::placement::{Moves, TransferReason};

/// A message to the same shard on another node, which Raft only delivers.
#[derive(Archive, Serialize, Deserialize, Clone, Debug)]
pub struct Notice {
    /// The shard.
    pub shard: ShardId,
    /// See `Group::on_notice`.
    pub body: Vec<u8>,
}

/// Tells a node why the leadership is about to be transferred to it.
#[derive(Archive, Serialize, Deserialize, Clone, Debug)]
pub struct Succession {
    pub(super) shard: ShardId,
    pub(super) reason: TransferReason,
    pub(super) moves: Moves,
}

/// Asks a node to try whether these sets of voters could commit under it.
#[derive(Archive, Serialize, Deserialize, Clone, Debug)]
pub struct Canvass {
    pub(super) shard: ShardId,
    pub(super) voters: Vec<Vec<NodeId>>,
}

/// A message for one shard: a notice, a question, a succession, or a request of one of the kinds for which `peer::is_raft` holds.
#[derive(Clone, Debug)]
pub enum RaftMessage {
    /// Entries or a heartbeat.
    Append(AppendRequest),
    /// Asks for a vote.
    Vote(VoteRequest),
    /// Asks whether a vote would be given.
    PreVote(VoteRequest),
    /// Hands the leadership over.
    Transfer(TransferRequest),
    /// Announces a snapshot.
    SnapshotBegin(SnapshotBegin),
    /// A part of it.
    SnapshotChunk(SnapshotChunk),
    /// Its end.
    SnapshotEnd(SnapshotEnd),
    /// For the shard above the group.
    Notice(Notice),
    /// For that shard too: see `Group::ask_for_deadlines`.
    Deadlines(Notice),
    /// For that shard too: see `Group::call_roll`.
    RollCall(Notice),
    /// Asks when the receiver will write its snapshot: see `Turns`. The body is empty.
    SnapshotPlace(Notice),
    /// Precedes a transfer or a change of members.
    Canvass(Canvass),
    /// Precedes a transfer.
    Succession(Succession),
}

impl RaftMessage {
    /// Decodes a request; `None` if the bytes are not a body of this kind.
    pub(crate) fn decode(kind: u8, body: &[u8]) -> Option<Self> {
        Some(match kind {
            peer::APPEND => Self::Append(read(body)?),
            peer::VOTE => Self::Vote(read(body)?),
            peer::PRE_VOTE => Self::PreVote(read(body)?),
            peer::TRANSFER => Self::Transfer(read(body)?),
            peer::SNAPSHOT_BEGIN => Self::SnapshotBegin(read(body)?),
            peer::SNAPSHOT_CHUNK => Self::SnapshotChunk(read(body)?),
            peer::SNAPSHOT_END => Self::SnapshotEnd(read(body)?),
            peer::NOTICE => Self::Notice(read(body)?),
            peer::SUCCESSION => Self::Succession(read(body)?),
            peer::ENVELOPE => match envelope::open(body)? {
                (envelope::DEADLINES, question) => Self::Deadlines(read(question)?),
                (envelope::SNAPSHOT_PLACE, question) => Self::SnapshotPlace(read(question)?),
                (envelope::ROLL_CALL, wait) => Self::RollCall(read(wait)?),
                (envelope::CANVASS, question) => Self::Canvass(read(question)?),
                _ => return None,
            },
            _ => return None,
        })
    }

    pub(crate) fn shard(&self) -> ShardId {
        match self {
            Self::Append(request) => request.shard,
            Self::Vote(request) | Self::PreVote(request) => request.shard,
            Self::Transfer(request) => request.shard,
            Self::SnapshotBegin(request) => request.shard,
            Self::SnapshotChunk(request) => request.shard,
            Self::SnapshotEnd(request) => request.shard,
            Self::Notice(notice)
            | Self::Deadlines(notice)
            | Self::RollCall(notice)
            | Self::SnapshotPlace(notice) => notice.shard,
            Self::Canvass(question) => question.shard,
            Self::Succession(succession) => succession.shard,
        }
    }
}

fn read<T: Body>(body: &[u8]) -> Option<T> {
    codec::decode(body).ok()
}
