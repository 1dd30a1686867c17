//! Parts of messages that another program looks for. Released programs know them, so they never change.

/// In `quota_reached`, if the quota is a rate. All quotas have one code.
pub const REQUESTS_PER_SECOND: &str = "requests per second";
/// The same for the limit on renewals and releases.
pub const ON_ONE_CONNECTION: &str = "on one connection";

/// Ends the message with which a node refuses a credential that the policy lacks.
pub const OF_THE_POLICY: &str = " of the access policy";
/// Begins a line of `Applied::changes` that names something which stays as it is.
pub const UNCHANGED: &str = "= ";

/// In a node's report of a permissions file that is newer than the policy's edition, and differs from it.
/// Whoever wrote the file may believe that a credential is revoked.
pub const PERMISSIONS_IGNORED: &str = "the access policy overrides the changed permissions file";
/// The name of a setting with which a node tells its peers of a risk.
pub const RISK: &str = "risk";
/// The same for the warning that short TTLs would not outlast a failover.
pub const SLOW_FAILOVER: &str = "slow-failover";
