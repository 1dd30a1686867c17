//! The file in which a restore leaves the operators' limits, until the new cluster has them (`node::limits`).

use std::path::Path;

use leasehold_protocol::command::Limit;
use leasehold_protocol::ids::ClusterId;
use rkyv::{Archive, Deserialize, Serialize};

use super::file::{self, FileError, FileKind};

pub(super) const LIMITS: &str = "limits";

/// See the module.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct RestoredLimits {
    /// The cluster in which they were set.
    pub from: ClusterId,
    /// The limits of all its shards.
    pub limits: Vec<Limit>,
}

impl RestoredLimits {
    /// Reads the file in a directory, if it has one.
    pub fn load(dir: &Path) -> Result<Option<Self>, FileError> {
        file::load(dir, LIMITS, FileKind::Limits)
    }

    /// Replaces the file durably. Without limits, there is none.
    pub fn store(&self, dir: &Path) -> Result<(), FileError> {
        if self.limits.is_empty() {
            return Self::delete(dir);
        }
        file::store(dir, LIMITS, FileKind::Limits, self)
    }

    /// Deletes the file durably, if there is one.
    pub fn delete(dir: &Path) -> Result<(), FileError> {
        file::remove(&dir.join(LIMITS))?;
        file::sync_dir(dir)
    }
}
