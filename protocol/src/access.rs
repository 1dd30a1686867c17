//! The access policy that a cluster carries, the credentials in use, and the end of an identity's
//! sessions.
//!
//! A policy is larger than a frame. So a client uploads it in parts to the leader of shard 0, which
//! checks it and only then writes it to the log, again in parts.
#![expect(missing_docs, reason = "rkyv gives an enum a resolver whose fields take no docs")]

use alloc::string::String;
use alloc::vec::Vec;

use rkyv::with::Map;
use rkyv::{Archive, Deserialize, Serialize};

use crate::ids::{LeaseId, NodeId, Number, ShardId};
use crate::packed::{Each, Packed, Second};

/// Begins a line of `Applied::changes` that names something which stays as it is.
pub const UNCHANGED: &str = "= ";

/// Ends the permissions of a policy that a directory of `leaseholdd init` has applied. To nodes it is a comment.
pub const DIRECTORY_MARK: &str = "\n# This policy is kept in a directory of `leaseholdd init`.\n";

/// A request about who may use the cluster.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct AccessRequest {
    /// Time limit in milliseconds; 0 for the default.
    #[rkyv(with = Packed)]
    pub timeout_ms: u32,
    /// What to do.
    pub action: AccessAction,
}

/// See `AccessRequest`.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub enum AccessAction {
    /// Reads the policy. The answer is `Policy`.
    Show {
        /// Whether the answer includes the text of the permissions.
        with_permissions: bool,
    },
    /// Sends a part of an encoded `Proposal`. The answer is `Done`.
    Upload {
        /// A random number that identifies the proposal.
        #[rkyv(with = Packed)]
        upload: u64,
        /// Where the part begins.
        #[rkyv(with = Packed)]
        offset: u32,
        /// At most `POLICY_PART_LEN_MAX` bytes.
        #[rkyv(with = Packed)]
        bytes: Vec<u8>,
    },
    /// Makes an uploaded proposal the policy. The answer is `Applied` or `UploadMissing`.
    Apply(Apply),
    /// Lists the credentials in use at all nodes. The answer is `Credentials`.
    Credentials,
    /// Ends some sessions of an identity in one shard. The answer is `Ended`.
    EndSessions(EndSessions),
    /// From a node to another only.
    Internal(InternalAction),
    /// Asks from which clusters the policy descends.
    Ancestors,
}

/// What nodes ask of each other.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub enum InternalAction {
    /// Asks about the receiving node. The answer is `Node`.
    Describe {
        /// Whether the answer includes the credentials in use.
        with_credentials: bool,
    },
    /// Has a shard's leader propose a command. The answer is `Done`.
    Propose {
        /// The shard.
        shard: ShardId,
        /// The command.
        command: PolicyCommand,
    },
    /// Has a shard's leader cancel waits that were sent with a revoked credential, unless they have
    /// been sent again through another node. The answer is `Done`.
    DropWaits {
        /// The shard.
        shard: ShardId,
        /// The leases and the numbers of their acquires.
        #[rkyv(with = Packed)]
        waits: Vec<(LeaseId, Number)>,
    },
}

/// A policy as an administrator proposes it.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub struct Proposal {
    /// The text of a permissions file.
    #[rkyv(with = Packed)]
    pub permissions: String,
    /// Certificate revocation lists in DER.
    #[rkyv(with = Each<Packed>)]
    pub revocation_lists: Vec<Vec<u8>>,
}

/// See `AccessAction::Apply`.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub struct Apply {
    /// The upload.
    #[rkyv(with = Packed)]
    pub upload: u64,
    /// Its length in bytes.
    #[rkyv(with = Packed)]
    pub len: u32,
    /// The edition that the proposal is based on; any other is not replaced.
    #[rkyv(with = Map<Packed>)]
    pub replaces: Option<u64>,
    /// Only checks the proposal.
    pub is_dry_run: bool,
    /// Allows the proposal to make revoked credentials valid again.
    pub allows_revival: bool,
    /// Has no meaning, and only keeps the layout.
    pub reserved: bool,
    /// Filled in by the node to which the client is connected.
    pub author: Author,
}

/// The administrator who changes the policy.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub struct Author {
    /// The identity.
    #[rkyv(with = Packed)]
    pub name: String,
    /// The SHA-256 of the access token, if one was used.
    pub token_sha256: Option<[u8; 32]>,
    /// The certificates in DER, if they were used.
    #[rkyv(with = Each<Packed>)]
    pub chain: Vec<Vec<u8>>,
    /// Whether a node's rescue token was used, which no policy can withdraw.
    pub is_rescuer: bool,
}

/// See `AccessAction::EndSessions`.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct EndSessions {
    /// The shard.
    pub shard: ShardId,
    /// Only leases above this one are examined.
    pub after: LeaseId,
    /// The identity.
    #[rkyv(with = Packed)]
    pub identity: String,
    /// Name of the operator, for events and listings.
    #[rkyv(with = Packed)]
    pub who: Vec<u8>,
    /// The operator's reason, for events and listings.
    #[rkyv(with = Packed)]
    pub why: Vec<u8>,
    /// Passes the keys on at once, as with `Command::ForceRelease`.
    pub now: bool,
}

/// Changes the policy in a shard's state, to which it is only bytes.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub enum PolicyCommand {
    /// Appends to the draft of a later edition. The part at offset 0 discards any other draft.
    Part {
        /// A random number that identifies the draft.
        #[rkyv(with = Packed)]
        draft: u64,
        /// The edition that the draft will be.
        #[rkyv(with = Packed)]
        edition: u64,
        /// The length of the draft so far.
        #[rkyv(with = Packed)]
        offset: u32,
        /// At most `POLICY_PART_LEN_MAX` bytes.
        #[rkyv(with = Packed)]
        bytes: Vec<u8>,
    },
    /// Makes a draft the policy.
    Commit {
        /// The draft.
        #[rkyv(with = Packed)]
        draft: u64,
        /// Its length.
        #[rkyv(with = Packed)]
        len: u32,
        /// The present edition.
        #[rkyv(with = Packed)]
        replaces: u64,
        /// The new edition, which is higher.
        #[rkyv(with = Packed)]
        edition: u64,
    },
    /// From now on, the shard serves only clients that were admitted under this edition or a later one.
    Fence {
        /// The edition.
        #[rkyv(with = Packed)]
        edition: u64,
    },
}

/// The answer to an `AccessRequest`.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub enum AccessReply {
    /// It was done.
    Done,
    /// The present policy.
    Policy(PolicyStatus),
    /// The proposal was accepted.
    Applied(Applied),
    /// The leader does not have the whole upload, for example because it is a new one.
    UploadMissing,
    /// The credentials in use.
    Credentials(CredentialsInUse),
    /// What was ended.
    Ended {
        /// The numbers.
        ended: EndedSessions,
        /// The last lease that was examined, if more follow.
        last: Option<LeaseId>,
    },
    /// One node.
    Node(NodeAccess),
    /// Earlier clusters, each with the last of its editions that this one has inherited.
    Ancestors(#[rkyv(with = Each<Second<Packed>>)] Vec<(crate::ids::ClusterId, u64)>),
}

/// The cluster's policy, and who enforces it.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub struct PolicyStatus {
    /// Rises with every change; 0 while the nodes use their files.
    #[rkyv(with = Packed)]
    pub edition: u64,
    /// The identity that applied it.
    #[rkyv(with = Packed)]
    pub author: String,
    /// When it was applied, in Unix milliseconds.
    #[rkyv(with = Packed)]
    pub applied_ms: u64,
    /// The text of the permissions, if it was requested.
    #[rkyv(with = Packed)]
    pub permissions: String,
    /// Number of revoked certificates.
    #[rkyv(with = Packed)]
    pub revoked_certificates: u64,
    /// Whether all shards refuse the requests of nodes that have an earlier edition.
    pub is_in_force: bool,
    /// The members, each with the edition that it enforces; `None` if it does not answer.
    #[rkyv(with = Each<Second<Map<Packed>>>)]
    pub nodes: Vec<(NodeId, Option<u64>)>,
}

/// The result of `AccessAction::Apply`.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub struct Applied {
    /// The edition before.
    #[rkyv(with = Packed)]
    pub replaced: u64,
    /// The edition that has the proposal, or would have it after a dry run. It equals `replaced` if
    /// nothing changes.
    #[rkyv(with = Packed)]
    pub edition: u64,
    /// The difference, one change per line.
    #[rkyv(with = Each<Packed>)]
    pub changes: Vec<String>,
}

/// The credentials that clients have used lately.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub struct CredentialsInUse {
    /// At most `CREDENTIALS_LISTED_MAX`; those that expire first come first.
    #[rkyv(with = Packed)]
    pub credentials: Vec<CredentialUse>,
    /// Whether there are more.
    pub more: bool,
    /// The members that did not answer. Their clients are missing.
    #[rkyv(with = Packed)]
    pub unanswered: Vec<NodeId>,
}

/// A certificate or an access token that clients have used lately.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct CredentialUse {
    /// Its identity.
    #[rkyv(with = Packed)]
    pub identity: String,
    /// The serial number of a certificate, or the first 8 digits of an access token's SHA-256.
    #[rkyv(with = Packed)]
    pub name: String,
    /// When a certificate or one of its chain expires, in Unix seconds; `None` for an access token.
    #[rkyv(with = Map<Packed>)]
    pub expires_s: Option<i64>,
    /// Number of open connections.
    #[rkyv(with = Packed)]
    pub connections: u32,
    /// Seconds since the last connection ended; 0 while there is one.
    #[rkyv(with = Packed)]
    pub idle_s: u32,
}

/// What `AccessAction::EndSessions` has ended.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct EndedSessions {
    /// Number of leases. A session has one in each shard that it uses.
    #[rkyv(with = Packed)]
    pub leases: u64,
    /// Number of holds.
    #[rkyv(with = Packed)]
    pub holds: u64,
    /// Number of waits.
    #[rkyv(with = Packed)]
    pub waits: u64,
    /// The longest time until a key is passed on, without its lock-delay, in milliseconds.
    #[rkyv(with = Packed)]
    pub longest_ms: u32,
}

/// The answer to `InternalAction::Describe`.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeAccess {
    /// The edition that the node enforces.
    #[rkyv(with = Packed)]
    pub edition: u64,
    /// Whether it asks clients who they are.
    pub is_restricted: bool,
    /// Its own certificates in DER.
    #[rkyv(with = Each<Packed>)]
    pub chain: Vec<Vec<u8>>,
    /// Those of its clients, if they were requested.
    pub credentials: CredentialsInUse,
}
