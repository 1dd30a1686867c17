//! The ids by which the parts of the core refer to each other's objects. One counter yields them all,
//! so a lower id is an older object.

use super::id_table::{Id, ids};

ids! {
    /// A session.
    SessionId
    /// An acquire and its hold.
    OpId
    /// A lease as this client knows it, from before the cluster gave it an id.
    LeaseKey
    /// Leases that are renewed together.
    BatchId
    /// Sessions of a pool that can replace each other.
    CohortId
    /// A read, an operator's request, or a requested renewal or change.
    CallId
    /// A watch.
    WatchId
}

/// The lease of an acquire that has none. No table has it.
pub(super) const NO_LEASE: LeaseKey = LeaseKey(0);
/// The session of a hold that another client has acquired and handed over. No table has it.
pub(super) const NO_SESSION: SessionId = SessionId(0);
