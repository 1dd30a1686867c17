//! Under what terms a client was admitted. Its requests carry that along, so that a shard's leader can
//! refuse those of a node with an old policy, and a wait can be ended when its credential is revoked.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher, Hash};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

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
    /// The connection of a client of this node.
    pub connection: Option<Arc<Local>>,
}

/// A client's connection to this node, as the shards on all cores know it.
#[derive(Debug)]
pub struct Local {
    /// `number_of` its identity's name, which is empty without permissions.
    pub identity: u64,
    /// Different for each connection.
    pub id: u64,
    /// The label of its first command that had one.
    pub label: OnceLock<Label>,
    holds_until: AtomicU64,
}

impl Local {
    /// Describes a connection that has sent nothing yet.
    pub const fn new(identity: u64, id: u64) -> Self {
        Self { identity, id, label: OnceLock::new(), holds_until: AtomicU64::new(0) }
    }

    /// Returns until when it counts as the connection of a holder or a waiter.
    pub fn holds_until(&self) -> MonoTime {
        MonoTime(self.holds_until.load(Ordering::Relaxed))
    }

    /// Extends that time to at least `until`.
    pub fn extend_holding(&self, until: MonoTime) {
        self.holds_until.fetch_max(until.0, Ordering::Relaxed);
    }
}

/// Who a client says that it is. The numbers stand for names.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Label {
    /// The same for all processes of one program.
    pub program: u64,
    /// The whole label.
    pub process: u64,
}

impl Label {
    /// Reads a label of the form `PROGRAM@HOST:PROCESS-ID`. One without an `@` is a program by itself.
    pub fn of(text: &str) -> Self {
        let program = text.split_once('@').map_or(text, |(program, _)| program);
        Self { program: number_of(program), process: number_of(text) }
    }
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
