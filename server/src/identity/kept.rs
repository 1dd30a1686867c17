//! The part of a `Heritage` that release 0.6.0 stored. It is only read.

use std::path::Path;

use leasehold_protocol::ids::ClusterId;

use super::file::{self, FileError, FileKind};

/// The name of the file.
pub(crate) const KEPT: &str = "kept";

/// The last cluster that a node has belonged to.
#[derive(rkyv::Archive, rkyv::Serialize, rkyv::Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct Kept {
    /// The cluster's name.
    pub name: String,
    /// The cluster.
    pub cluster: ClusterId,
    /// Its tokens began above this.
    pub token_base: u64,
    /// The longest TTL that this node, or a peer before it joined, has ever allowed.
    /// A session keeps its TTL when the limit is lowered.
    pub ttl_ms: u32,
}

impl Kept {
    /// Reads the file in a directory, if it is there.
    pub fn load(dir: &Path) -> Result<Option<Self>, FileError> {
        file::load(dir, KEPT, FileKind::Kept)
    }
}
