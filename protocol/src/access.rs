//! The access policy that a cluster carries, the credentials in use, and the end of an identity's
//! sessions.
//!
//! A policy is larger than a frame. So a client uploads it in parts to the leader of shard 0, which
//! checks it and only then writes it to the log, again in parts.
#![expect(missing_docs, reason = "rkyv gives an enum a resolver whose fields take no docs")]

use alloc::string::String;
use alloc::vec::Vec;

use rkyv::{Archive, Deserialize, Serialize};

use crate::ids::{LeaseId, NodeId, Number, ShardId};

/// Ends the message with which a node refuses a credential that the policy lacks.
pub const OF_THE_POLICY: &str = " of the access policy";
/// Begins a line of `Applied::changes` that names something which stays as it is.
pub const UNCHANGED: &str = "= ";

/// A request about who may use the cluster.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct AccessRequest {
    /// Time limit in milliseconds; 0 for the default.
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
        upload: u64,
        /// Where the part begins.
        offset: u32,
        /// At most `POLICY_PART_LEN_MAX` bytes.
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
    /// Asks from which clusters the policy descends. A node before 0.7.0 answers `malformed`.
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
        waits: Vec<(LeaseId, Number)>,
    },
}

/// A policy as an administrator proposes it.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub struct Proposal {
    /// The text of a permissions file.
    pub permissions: String,
    /// Certificate revocation lists in DER.
    pub revocation_lists: Vec<Vec<u8>>,
}

/// See `AccessAction::Apply`.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub struct Apply {
    /// The upload.
    pub upload: u64,
    /// Its length in bytes.
    pub len: u32,
    /// The edition that the proposal is based on; any other is not replaced.
    pub replaces: Option<u64>,
    /// Only checks the proposal.
    pub is_dry_run: bool,
    /// Allows the proposal to make revoked credentials valid again.
    pub allows_revival: bool,
    /// Assumes that nodes which do not answer run a release that knows policies.
    pub assumes_upgraded: bool,
    /// Filled in by the node to which the client is connected.
    pub author: Author,
}

/// The administrator who changes the policy.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub struct Author {
    /// The identity.
    pub name: String,
    /// The SHA-256 of the access token, if one was used.
    pub token_sha256: Option<[u8; 32]>,
    /// The certificates in DER, if they were used.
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
    pub identity: String,
    /// Name of the operator, for events and listings.
    pub who: Vec<u8>,
    /// The operator's reason, for events and listings.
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
        draft: u64,
        /// The edition that the draft will be.
        edition: u64,
        /// The length of the draft so far.
        offset: u32,
        /// At most `POLICY_PART_LEN_MAX` bytes.
        bytes: Vec<u8>,
    },
    /// Makes a draft the policy.
    Commit {
        /// The draft.
        draft: u64,
        /// Its length.
        len: u32,
        /// The present edition.
        replaces: u64,
        /// The new edition, which is higher.
        edition: u64,
    },
    /// From now on, the shard serves only clients that were admitted under this edition or a later one.
    Fence {
        /// The edition.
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
    Ancestors(Vec<(crate::ids::ClusterId, u64)>),
}

/// The cluster's policy, and who enforces it.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub struct PolicyStatus {
    /// Rises with every change; 0 while the nodes use their files.
    pub edition: u64,
    /// The identity that applied it.
    pub author: String,
    /// When it was applied, in Unix milliseconds.
    pub applied_ms: u64,
    /// The text of the permissions, if it was requested.
    pub permissions: String,
    /// Number of revoked certificates.
    pub revoked_certificates: u64,
    /// Whether all shards refuse the requests of nodes that have an earlier edition.
    pub is_in_force: bool,
    /// The members, each with the edition that it enforces; `None` if it does not answer.
    pub nodes: Vec<(NodeId, Option<u64>)>,
}

/// The result of `AccessAction::Apply`.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub struct Applied {
    /// The edition before.
    pub replaced: u64,
    /// The edition that has the proposal, or would have it after a dry run. It equals `replaced` if
    /// nothing changes.
    pub edition: u64,
    /// The difference, one change per line.
    pub changes: Vec<String>,
}

/// The credentials that clients have used lately.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub struct CredentialsInUse {
    /// At most `CREDENTIALS_LISTED_MAX`; those that expire first come first.
    pub credentials: Vec<CredentialUse>,
    /// Whether there are more.
    pub more: bool,
    /// The members that did not answer. Their clients are missing.
    pub unanswered: Vec<NodeId>,
}

/// A certificate or an access token that clients have used lately.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct CredentialUse {
    /// Its identity.
    pub identity: String,
    /// The serial number of a certificate, or the first 8 digits of an access token's SHA-256.
    pub name: String,
    /// When a certificate or one of its chain expires, in Unix seconds; `None` for an access token.
    pub expires_s: Option<i64>,
    /// Number of open connections.
    pub connections: u32,
    /// Seconds since the last connection ended; 0 while there is one.
    pub idle_s: u32,
}

/// What `AccessAction::EndSessions` has ended.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct EndedSessions {
    /// Number of leases. A session has one in each shard that it uses.
    pub leases: u64,
    /// Number of holds.
    pub holds: u64,
    /// Number of waits.
    pub waits: u64,
    /// The longest time until a key is passed on, without its lock-delay, in milliseconds.
    pub longest_ms: u32,
}

/// The answer to `InternalAction::Describe`.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeAccess {
    /// The edition that the node enforces.
    pub edition: u64,
    /// Whether it asks clients who they are.
    pub is_restricted: bool,
    /// Its own certificates in DER.
    pub chain: Vec<Vec<u8>>,
    /// Those of its clients, if they were requested.
    pub credentials: CredentialsInUse,
}
