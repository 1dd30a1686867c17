//! The little that a node must remember of its cluster so that a later cluster can take its place safely.
//!
//! The file is in `keep-dir`, where it outlives the log. Without that key it is in the data directory,
//! and only tells `doctor` what a loss would cost.

use std::path::Path;

use leasehold_protocol::birth::BirthRecord;
use leasehold_protocol::codec;
use leasehold_protocol::ids::ClusterId;

use super::file::{self, FileError, FileKind};

/// The name of the file.
pub(crate) const KEPT: &str = "kept";

/// See the module.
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
    /// Returns what a member of this cluster must remember.
    pub fn of(record: &BirthRecord, ttl_ms_max: u32, earlier: &[Self]) -> Self {
        let ttl_ms = earlier.iter().map(|it| it.ttl_ms).fold(ttl_ms_max, u32::max);
        let BirthRecord { name, cluster, token_base, .. } = record.clone();
        Self { name, cluster, token_base, ttl_ms }
    }

    /// Returns whether this cluster has replaced that of `record`, whose tokens would now be too low.
    pub(super) fn supersedes(&self, record: &BirthRecord) -> bool {
        self.cluster != record.cluster && self.token_base > record.token_base
    }

    pub(super) fn load(dir: &Path) -> Result<Option<Self>, FileError> {
        let path = dir.join(KEPT);
        let Some(bytes) = file::read(&path)? else { return Ok(None) };
        let kept = codec::decode(file::decode(&path, FileKind::Kept, &bytes)?);
        kept.map(Some).map_err(|_| FileError::Damaged { path, what: "its body is malformed" })
    }

    pub(super) fn store(&self, dir: &Path) -> Result<(), FileError> {
        file::replace(dir, KEPT, &file::encode(FileKind::Kept, &codec::encode(self)))
    }
}
