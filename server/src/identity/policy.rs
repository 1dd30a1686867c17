//! The data directory's copy of the cluster's access policy. With it, a node enforces the policy from
//! its start, before it has applied the log. A restore uses it to hand the policy to the new cluster.

use std::path::Path;

use super::file::{self, FileError, FileKind};

pub(super) const POLICY: &str = "policy";

/// Returns what `store_policy` has last stored, if anything.
pub fn load_policy(data_dir: &Path) -> Result<Option<Vec<u8>>, FileError> {
    let path = data_dir.join(POLICY);
    let Some(bytes) = file::read(&path)? else { return Ok(None) };
    Ok(Some(file::decode(&path, FileKind::Policy, &bytes)?.to_vec()))
}

/// Replaces the copy durably.
pub fn store_policy(data_dir: &Path, policy: &[u8]) -> Result<(), FileError> {
    file::replace(data_dir, POLICY, &file::encode(FileKind::Policy, policy))
}

/// Deletes the copy durably, if there is one.
pub fn delete_policy(dir: &Path) -> Result<(), FileError> {
    let path = dir.join(POLICY);
    if file::exists(&path)? {
        std::fs::remove_file(&path).map_err(FileError::io(&path))?;
    }
    file::sync_dir(dir)
}
