//! What a node runs with, in the form in which nodes compare it (`health::agreement`).
//!
//! Only peers that have proved the cluster secret get a `Setting::digest`. The texts reach every client.

use rkyv::{Archive, Deserialize, Serialize};

/// The name of a setting with which a node tells its peers of a risk.
pub const RISK: &str = "risk";
/// The same for the warning that short TTLs would not outlast a failover.
pub const SLOW_FAILOVER: &str = "slow-failover";
/// Describes a permissions file that is newer than the policy's edition, and differs from it. Whoever wrote
/// the file may believe that it counts.
pub const PERMISSIONS_IGNORED: &str = "the access policy overrides the changed permissions file";

/// What a node runs with.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub struct ActiveSettings {
    /// The settings that should be equal on all nodes.
    pub shared: Vec<Setting>,
    /// One sentence for each change that the last reload could not apply.
    pub unapplied: Vec<String>,
}

/// One setting that should be equal on all nodes.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct Setting {
    /// Its configuration key, or `policy`.
    pub name: String,
    /// Equal for equal values.
    pub digest: u64,
    /// Higher for newer values: a number if the value has one, then a time.
    pub version: (u64, u64),
    /// The value for people; empty if clients must not see it.
    pub shown: String,
    /// Whether a node without this value may admit a client that this node refuses.
    pub guards_access: bool,
}
