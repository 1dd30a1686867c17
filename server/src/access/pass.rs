//! Under what terms a client was admitted. Its requests carry that along, so that a shard's leader can
//! refuse those of a node with an old policy, and a wait can be ended when its credential is revoked.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher, Hash};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use leasehold_protocol::ids::NodeId;

use super::{Credential, Remote};
use crate::env::MonoTime;

/// See the module.
#[derive(Clone, Debug, Default)]
pub struct Pass {
    /// The edition of the policy; 0 for a node's own files.
    pub edition: u64,
    /// The node that has forwarded the request; 0 for a client of this node.
    pub via: NodeId,
    /// What a client of this node has shown, if anything.
    pub shown: Option<Arc<Shown>>,
    /// Who a client of this node is.
    pub sender: Option<Sender>,
    /// For a client of this node.
    pub holding: Option<Arc<Holding>>,
}

/// Until when a connection counts as that of a holder or a waiter. The shards, on any core, extend that time.
#[derive(Debug, Default)]
pub struct Holding(AtomicU64);

impl Holding {
    /// Returns that time.
    pub fn until(&self) -> MonoTime {
        MonoTime(self.0.load(Ordering::Relaxed))
    }

    /// Extends it to at least `until`.
    pub fn extend(&self, until: MonoTime) {
        self.0.fetch_max(until.0, Ordering::Relaxed);
    }
}

/// A client and its identity, as the fair queue tells them apart.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sender {
    /// `number_of` the identity's name, which is empty without permissions.
    pub identity: u64,
    /// Different for each client of the identity.
    pub client: u64,
}

/// Returns a number that stands for a name on all cores of a node.
pub fn number_of(name: impl Hash) -> u64 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one(name)
}

/// What a client has shown of itself.
#[derive(Debug)]
pub struct Shown {
    /// `None` if this node has no permissions.
    pub credential: Option<Credential>,
    /// Its connection, with its certificate.
    pub remote: Remote,
}
