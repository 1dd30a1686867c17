//! What a node says about itself to a peer that looks for its cluster.

use leasehold_protocol::birth::{BirthMember, BirthRecord, Plan};
use leasehold_protocol::ids::NodeId;
use rkyv::{Archive, Deserialize, Serialize};

use super::heritage::Heritage;

/// How far a data directory has come.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub enum Stage {
    /// It belongs to no cluster.
    Empty,
    /// It has promised itself to this record, and waits for the other founders.
    Promised(BirthRecord),
    /// It belongs to this cluster. The record is always there.
    Member(Option<BirthRecord>),
}

/// The settings that matter for a start.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, Default, PartialEq, Eq)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent settings")]
pub struct Settings {
    /// The key `join`.
    pub join: bool,
    /// The key `rejoin`.
    pub rejoin: bool,
    /// Whether the key `keep-dir` is set.
    pub has_keep_dir: bool,
    /// Whether the data of an empty node is certain to be gone, and not on a volume that may return.
    pub is_ephemeral: bool,
    /// The key `ttl-max-s`, in milliseconds.
    pub ttl_ms_max: u32,
    /// The key `token-floor`.
    pub token_floor: u64,
}

/// What a member says about the node that asks.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub struct Offer {
    /// The id under which it can replace the voter that has its configured id.
    pub id: Option<NodeId>,
    /// Why its last request to do so has failed.
    pub refusal: Option<String>,
}

/// A node's files and settings, and whether its cluster works.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct Report {
    /// The node and its data directory.
    pub member: BirthMember,
    /// The cluster that it is configured for.
    pub plan: Plan,
    /// Always there. Read it with `settings()`.
    pub settings: Option<Settings>,
    /// How far its data directory has come.
    pub stage: Stage,
    /// Whether it has data but no vote, because it is still rejoining, or was removed, rolled back or superseded.
    pub lacks_vote: bool,
    /// Whether it leads with a majority, or hears a leader. `Facts::works` weighs that.
    pub has_quorum: bool,
    /// What it has stored, as of now.
    pub heritage: Heritage,
    /// Why it cannot store that.
    pub fault: Option<String>,
    /// Whether an operator has run `leaseholdd bootstrap` for this directory.
    pub has_consent: bool,
    /// What it says about the node that asks.
    pub offer: Offer,
}

impl Report {
    /// Returns whether it has the data of a cluster.
    pub const fn is_member(&self) -> bool {
        matches!(self.stage, Stage::Member(_))
    }

    /// Returns whether a running node has a reason to ask its peers. Without a vote, it is no evidence of a
    /// majority itself.
    pub const fn needs_answers(&self) -> bool {
        !self.has_quorum || self.lacks_vote
    }

    /// Returns the settings that matter for its start.
    pub fn settings(&self) -> Settings {
        self.settings.unwrap_or_default()
    }

    /// Returns whether it has no data, and could store the heritage of a new cluster.
    pub(super) const fn is_empty(&self) -> bool {
        !self.is_member() && self.fault.is_none()
    }

    /// Returns whether it is empty, and has made no promise yet.
    pub(super) const fn can_promise(&self) -> bool {
        self.is_empty() && self.record().is_none()
    }

    /// Returns the record that it has promised itself to.
    pub const fn record(&self) -> Option<&BirthRecord> {
        match &self.stage {
            Stage::Empty | Stage::Member(None) => None,
            Stage::Promised(record) | Stage::Member(Some(record)) => Some(record),
        }
    }
}
