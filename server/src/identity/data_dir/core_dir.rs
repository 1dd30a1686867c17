//! The directories of the cores' logs and snapshots.
//!
//! A missing log looks like one that was never started. But with a new log a node would forget its votes and
//! entries, and a single node would reissue its tokens. So once the log is durable, and before its first vote,
//! the node creates `core-N.begun` outside the log's directory.

use std::path::{Path, PathBuf};
use std::{fs, io};

use super::DataDirError;
use super::files::make;
use crate::disk::linux::delete_drafts;
use crate::identity::file::{self, FileError, FileKind};

/// The directory of one core's log and snapshots.
#[derive(Clone, Debug)]
pub struct CoreDir {
    data_dir: PathBuf,
    core: u32,
    has_log: bool,
}

impl CoreDir {
    /// Creates the directory durably. If a log was started in it, it must already exist.
    pub(super) fn open(data_dir: &Path, core: u32) -> Result<Self, DataDirError> {
        let has_log = file::exists(&data_dir.join(begun(core)))?;
        let dir = Self { data_dir: data_dir.to_owned(), core, has_log };
        if !has_log {
            make(&dir.path())?;
        } else if !file::exists(&dir.path())? {
            return Err(dir.log_missing());
        }
        Ok(dir)
    }

    /// Fails if a log was started and is missing. Changes nothing.
    pub(super) fn check(data_dir: &Path, core: u32) -> Result<(), DataDirError> {
        let has_log = file::exists(&data_dir.join(begun(core)))?;
        let dir = Self { data_dir: data_dir.to_owned(), core, has_log };
        let is_empty = match fs::read_dir(dir.path()) {
            Ok(mut entries) => entries.next().is_none(),
            Err(error) => error.kind() == io::ErrorKind::NotFound,
        };
        if has_log && is_empty { Err(dir.log_missing()) } else { Ok(()) }
    }

    /// Returns the directory's path.
    pub fn path(&self) -> PathBuf {
        self.data_dir.join(format!("core-{}", self.core))
    }

    /// Returns whether a log was started in it.
    pub fn has_log(&self) -> bool {
        self.has_log
    }

    /// Records durably that the log exists. From now on a missing log is an error.
    pub fn mark_log_begun(&self) -> Result<(), FileError> {
        if self.has_log {
            return Ok(());
        }
        file::replace(&self.data_dir, &begun(self.core), &file::encode(FileKind::LogBegun, &[]))
    }

    /// Returns the error for a log that was started and is missing.
    pub fn log_missing(&self) -> DataDirError {
        DataDirError::LogMissing { path: self.path() }
    }
}

/// Returns the name of the file that marks a core's log as started.
pub(super) fn begun(core: u32) -> String {
    format!("core-{core}.begun")
}

/// Deletes what a node left unfinished when it ended, perhaps because it filled the disk with that:
/// the boot number needs a little space.
pub(super) fn free_space(dir: &Path, cores: u32) -> Result<(), FileError> {
    for core in (0..cores).map(|core| dir.join(format!("core-{core}"))) {
        match delete_drafts(&core) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                return Err(FileError::io(&core)(error));
            }
            _ => {}
        }
    }
    Ok(())
}
