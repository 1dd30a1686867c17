//! Messages between nodes: frame kinds and bodies of the peer port.
//!
//! The frames are the same as on client connections (`frame`), with the kinds 192..=223. Each
//! request is answered under its id by one `REPLY`, whose body type follows from the request's
//! kind, or by one `ERROR`. The write-ahead log and snapshots store the types of the Raft log
//! (`Position`, `Ballot`, `LogEntry`, `Members`) too, each after a version byte.
#![expect(missing_docs, reason = "rkyv gives an enum a resolver whose fields take no docs")]

use alloc::string::String;
use alloc::vec::Vec;

use rkyv::{Archive, Deserialize, Serialize};

use crate::error::ErrorCode;
use crate::ids::{ClusterId, DiskId, NodeId, ShardId};
use crate::packed::{Each, Packed};
use crate::proof::Proof;

pub mod envelope;
pub mod special;

/// Defines the kinds together with their list, so that the list cannot miss one.
macro_rules! kinds {
    ($($(#[$doc:meta])* $name:ident = $number:literal;)*) => {
        $($(#[$doc])* pub const $name: u8 = $number;)*

        /// Every kind of the peer port, in ascending order.
        pub const KINDS: &[u8] = &[$($name),*];
    };
}

// A new message gets a subkind of `ENVELOPE`, and no kind of its own.
kinds! {
    /// First frame of the side that connected: a `PeerHello`.
    HELLO = 192;
    /// Its answer: a `PeerWelcome`.
    WELCOME = 193;
    /// The connecting side's proof of the cluster secret: a `PeerProof`.
    PROOF = 194;
    /// The accepting side's own proof and its decision: a `PeerReady`.
    READY = 195;
    /// A `PeerRefusal`; the connection closes. It is ignored until both sides have proved the secret.
    REFUSAL = 196;

    /// An `AppendRequest`, answered by an `AppendAnswer`. Also a heartbeat, without entries.
    APPEND = 197;
    /// A `VoteRequest`, answered by a `VoteAnswer`.
    VOTE = 198;
    /// A `VoteRequest` that changes nothing, answered by a `VoteAnswer`.
    PRE_VOTE = 199;
    /// A `TransferRequest`, answered by a `TransferAnswer`.
    TRANSFER = 200;
    /// A `SnapshotBegin`, answered by a `SnapshotAnswer`.
    SNAPSHOT_BEGIN = 201;
    /// A `SnapshotChunk`, answered by a `SnapshotAnswer`.
    SNAPSHOT_CHUNK = 202;
    /// A `SnapshotEnd`, answered by a `SnapshotAnswer`.
    SNAPSHOT_END = 203;

    /// Empty, from either side: asks for a sign of life. Answered by an empty `REPLY`.
    PING = 204;
    /// `KnownProcesses`, answered by `Copies`.
    PROCESSES = 205;
    /// The answer to a request.
    REPLY = 206;
    /// A `PeerRefusal` instead of an answer.
    ERROR = 207;

    /// Empty: asks for a peer's identity, configuration and promise. Answered by a `BirthAnswer`.
    BIRTH_QUERY = 208;
    /// Names a `BirthAnswer`, which travels in a `REPLY`.
    BIRTH_ANSWER = 209;
    // 210 and 211 are spent.

    /// A client's request for the leader: the request's kind, then its body. The reply has the same
    /// form.
    FORWARD = 212;
    /// A message to the same shard on another node, with an empty reply.
    NOTICE = 213;
    /// Empty: asks for all health reports that a node has, and for its settings.
    REPORTS = 214;
    /// Says why the leadership is about to be transferred, with an empty reply.
    SUCCESSION = 215;
    /// A message with a subkind: see `envelope`.
    ENVELOPE = 216;
    /// Empty, from a leader: the receiver has lost entries that it acknowledged. Answered by an empty
    /// `REPLY`; 36b3356 answers with an `ERROR`.
    ROLLED_BACK = 222;
    /// A `BirthMember` that requests admission to a cluster, answered by a `JoinAnswer`.
    JOIN = 223;
}

/// Lowest kind for the birth of a cluster. Only these kinds and the exchange of capabilities are
/// accepted while a side has no cluster.
pub const BIRTH_MIN: u8 = BIRTH_QUERY;
/// Highest kind that the birth of a cluster uses.
pub const BIRTH_MAX: u8 = BIRTH_ANSWER;
/// Lowest kind of the services above Raft (forwarded requests, status).
pub const SERVICE_MIN: u8 = FORWARD;
/// Highest kind of the services above Raft.
pub const SERVICE_MAX: u8 = ROLLED_BACK;

/// True for the kinds that Raft itself answers.
pub const fn is_raft(kind: u8) -> bool {
    APPEND <= kind && kind <= SNAPSHOT_END
}

/// True for the kinds of a cluster's birth.
pub const fn is_birth(kind: u8) -> bool {
    (BIRTH_MIN <= kind && kind <= BIRTH_MAX) || kind == JOIN
}

/// Longest address that a hello or a membership may carry, in bytes.
pub const ADDR_LEN_MAX: usize = 255;
/// Longest body of a handshake's frame, in bytes; small, because the other side has proved nothing
/// yet.
pub const HANDSHAKE_BODY_MAX: usize = 4 * 1024;
/// Most bytes of a snapshot in one frame.
pub const SNAPSHOT_CHUNK_MAX: usize = 256 * 1024;

/// The identity of one side of a peer connection.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct PeerIdentity {
    /// Its cluster, `ClusterId::UNKNOWN` before its birth or admission.
    pub cluster: ClusterId,
    /// Its node id.
    pub node: NodeId,
    /// Its data directory.
    pub disk: DiskId,
    /// How often a server was started on that data directory.
    #[rkyv(with = Packed)]
    pub boot: u64,
    /// A random number that identifies the process. It distinguishes a copied data directory from a
    /// restart.
    pub nonce: [u8; 16],
    /// Its advertised peer address.
    #[rkyv(with = Packed)]
    pub peer_addr: String,
    /// Its advertised client address.
    #[rkyv(with = Packed)]
    pub client_addr: String,
}

/// The processes that are connected to the sender: are some of them copies?
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct KnownProcesses {
    /// At most one or two for each node.
    #[rkyv(with = Packed)]
    pub processes: Vec<KnownProcess>,
}

/// A process that is connected to the sender.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub struct KnownProcess {
    /// Its data directory.
    pub disk: DiskId,
    /// The random number that identifies it.
    pub nonce: [u8; 16],
    /// How long it has been connected, in milliseconds.
    #[rkyv(with = Packed)]
    pub age_ms: u64,
}

/// The answer: which of the processes use a directory that an older process, connected here, uses too.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct Copies {
    /// The numbers that identify them.
    #[rkyv(with = Packed)]
    pub nonces: Vec<[u8; 16]>,
}

/// First frame of a peer connection.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct PeerHello {
    /// `crate::frame::MAGIC`.
    #[rkyv(with = Packed)]
    pub magic: u64,
    /// Lowest protocol version spoken.
    pub version_min: u8,
    /// Highest protocol version spoken.
    pub version_max: u8,
    /// What the connection is for: 0 bulk, 1 heartbeats and votes, 2 snapshots, 3 forwarding.
    pub lane: u8,
    /// A shard of the core that connected. Nodes serve all peer connections on their first core.
    pub shard: ShardId,
    /// The connecting node.
    pub from: PeerIdentity,
    /// The node that should answer.
    pub to: NodeId,
    /// Random.
    pub challenge: [u8; 32],
}

/// The answer to a hello.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct PeerWelcome {
    /// The protocol version of all further frames.
    pub version: u8,
    /// The answering node.
    pub from: PeerIdentity,
    /// Random.
    pub challenge: [u8; 32],
}

/// The connecting side's proof.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct PeerProof {
    /// Proves that the connecting side knows the cluster secret.
    pub proof: Proof,
}

/// The last message of the handshake, from the accepting side.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct PeerReady {
    /// Proves that the accepting side knows the cluster secret. Also covers `refusal`.
    pub proof: Proof,
    /// Why the accepting side refuses the other one. `None` if requests may follow.
    pub refusal: Option<PeerRefusal>,
}

/// Why a handshake or a request failed.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct PeerRefusal {
    /// The code.
    pub code: ErrorCode,
    /// The message for operators.
    #[rkyv(with = Packed)]
    pub message: String,
}

/// A position in a Raft log, with the leader that wrote it.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub struct Position {
    /// The leader's term.
    #[rkyv(with = Packed)]
    pub term: u64,
    /// The leader.
    pub leader: NodeId,
    /// The index.
    #[rkyv(with = Packed)]
    pub index: u64,
}

/// A Raft vote.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ballot {
    /// The term.
    #[rkyv(with = Packed)]
    pub term: u64,
    /// The candidate.
    pub node: NodeId,
    /// Whether a quorum granted it, so that the candidate leads.
    pub committed: bool,
}

/// One member.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct MemberEntry {
    /// The node.
    pub node: NodeId,
    /// Its data directory.
    pub disk: DiskId,
    /// Its advertised peer address.
    #[rkyv(with = Packed)]
    pub peer_addr: String,
    /// Its advertised client address.
    #[rkyv(with = Packed)]
    pub client_addr: String,
}

/// A group's membership.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct Members {
    /// The sets of voters: one, or two while a change is under way.
    #[rkyv(with = Each<Each<Packed>>)]
    pub configs: Vec<Vec<u64>>,
    /// Voters and learners.
    #[rkyv(with = Packed)]
    pub nodes: Vec<MemberEntry>,
}

/// What a log entry carries.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub enum EntryBody {
    /// Nothing: a leader's first entry.
    Blank,
    /// An encoded batch of commands.
    Batch(#[rkyv(with = Packed)] Vec<u8>),
    /// A membership, in effect as soon as it is appended.
    Membership(Members),
}

/// One log entry.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct LogEntry {
    /// Its position in the log.
    pub position: Position,
    /// Its content.
    pub body: EntryBody,
}

/// Entries for a follower's log, or a heartbeat.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct AppendRequest {
    /// The shard.
    pub shard: ShardId,
    /// The leader's vote.
    pub vote: Ballot,
    /// The entry before the first of `entries`.
    pub previous: Option<Position>,
    /// The last entry that the leader knows to be committed.
    pub committed: Option<Position>,
    /// Consecutive entries.
    #[rkyv(with = Packed)]
    pub entries: Vec<LogEntry>,
}

/// The answer to an append.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub enum AppendAnswer {
    /// The vote was accepted, all entries match and are durable.
    Accepted,
    /// Like `Accepted`, but only up to this position.
    Partly(Option<Position>),
    /// The log does not contain the entry `previous`.
    Conflict,
    /// The answering node has granted a higher vote.
    HigherVote(Ballot),
}

/// Asks for a vote.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub struct VoteRequest {
    /// The shard.
    pub shard: ShardId,
    /// The requested vote.
    pub vote: Ballot,
    /// The candidate's last entry.
    pub last: Option<Position>,
    /// Whether the present leader asked the candidate to take over.
    pub transfer: bool,
}

/// The answer to a vote request.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub struct VoteAnswer {
    /// The answering node's vote.
    pub vote: Ballot,
    /// Whether the requested vote was granted.
    pub granted: bool,
    /// The answering node's last entry.
    pub last: Option<Position>,
}

/// A leader hands its leadership over to another node.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub struct TransferRequest {
    /// The shard.
    pub shard: ShardId,
    /// The leader's vote.
    pub from: Ballot,
    /// The new leader; all other members receive the request too.
    pub to: NodeId,
    /// The leader's last entry, which the new leader must have.
    pub last: Option<Position>,
}

/// The answer to a transfer request.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub enum TransferAnswer {
    /// Accepted.
    Taken,
    /// The answering node has another vote.
    VoteChanged {
        /// The vote of the request.
        expected: Ballot,
        /// The node's vote.
        actual: Ballot,
    },
    /// The answering node's log is not durable up to that entry.
    NotFlushed {
        /// The last entry of the request.
        expected: Option<Position>,
        /// The node's last durable entry.
        actual: Option<Position>,
    },
}

/// What a snapshot covers.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct SnapshotCover {
    /// The last applied entry.
    pub last: Option<Position>,
    /// The entry in which the membership was written.
    pub members_at: Option<Position>,
    /// The membership.
    pub members: Members,
}

/// Starts the transfer of a snapshot, and drops an unfinished transfer for the same shard.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct SnapshotBegin {
    /// The shard.
    pub shard: ShardId,
    /// The leader's vote.
    pub vote: Ballot,
    /// What the snapshot covers.
    pub cover: SnapshotCover,
}

/// Bytes of the snapshot's file, in order.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct SnapshotChunk {
    /// The shard.
    pub shard: ShardId,
    /// Offset of these bytes in the file.
    #[rkyv(with = Packed)]
    pub offset: u64,
    /// At most `SNAPSHOT_CHUNK_MAX`.
    #[rkyv(with = Packed)]
    pub bytes: Vec<u8>,
}

/// All bytes were sent: verify and install.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub struct SnapshotEnd {
    /// The shard.
    pub shard: ShardId,
    /// The leader's vote.
    pub vote: Ballot,
    /// Length of the file.
    #[rkyv(with = Packed)]
    pub len: u64,
}

/// The answer to each step of a transfer.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub enum SnapshotAnswer {
    /// Send the next part.
    Continue,
    /// The snapshot was installed or is not needed. Contains the receiver's vote.
    Done(Ballot),
    /// The receiver has a higher vote, so the sender no longer leads.
    HigherVote(Ballot),
    /// The bytes do not match those sent before, or are damaged: start the transfer again.
    Restart,
}

#[cfg(test)]
mod tests {
    use super::KINDS;

    #[test]
    fn kinds_are_distinct_and_belong_to_the_peer_port() {
        assert!(KINDS.is_sorted_by(|kind, next| kind < next), "{KINDS:?}");
        assert!(KINDS.iter().all(|kind| crate::kind::is_peer(*kind)), "{KINDS:?}");
    }
}
