//! When a closed cluster may be opened without waiting for an earlier one's leases. Like `start`, this does no I/O, so
//! that the search over all starts can call it.

use leasehold_protocol::ids::ClusterId;
use leasehold_protocol::quarantine::Closure;

/// Returns whether a cluster accepts the statement that the one `named` is a new installation. A script that runs
/// again after a loss cannot name the new cluster. And once `reopen` has told of a loss, the cluster is no longer
/// closed, so nothing skips its wait.
pub fn accepts_as_installation(own: ClusterId, closure: Option<Closure>, named: ClusterId) -> bool {
    closure == Some(Closure::Empty) && named == own
}

/// What the directory of `init` knows about its installation.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Installation {
    /// It has had no cluster yet.
    Unopened,
    /// It has begun to open the cluster with this id, and was interrupted.
    Opening(String),
    /// It has had a cluster, or an earlier release has written it.
    Used,
    /// It is a copy of an unopened directory.
    Copied,
}

impl Installation {
    /// Checks that the directory can state that this cluster is its first one. Fails with the reason why not.
    pub fn vouches_for(&self, cluster_id: &str) -> Result<(), &'static str> {
        match self {
            Self::Unopened => Ok(()),
            Self::Opening(id) if id == cluster_id => Ok(()),
            Self::Opening(_) => Err("this directory has had a cluster before"),
            Self::Used => {
                Err("this directory has had a cluster before, or an earlier release wrote it")
            }
            Self::Copied => {
                Err("this is a copy of the directory, and another copy may have opened a cluster")
            }
        }
    }
}
