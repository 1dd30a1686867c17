//! Tells the first start of a cluster from a start after the loss of all disks.
//!
//! Both begin with empty data directories and the same configuration. But after a loss, clients may
//! still hold locks. So `init` writes a file that permits one quick start. The node deletes it once it
//! belongs to a cluster. Many nodes cannot write to their files, so it also expires.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The name under which `init` writes the file.
pub const FIRST_START_NAME: &str = "first-start";
/// Long enough to copy the files to the nodes, and too short for a cluster to be in production.
const VALID_FOR: Duration = Duration::from_hours(1);

/// What a node has found in its `first-start-file` at its start.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FirstStart {
    path: PathBuf,
    /// The Unix time at which the file expires, in seconds; 0 if there is none.
    pub until_s: u64,
}

impl FirstStart {
    /// Returns the text of a new file.
    pub fn text(wall_ms: u64) -> String {
        let until_s = wall_ms / 1_000 + VALID_FOR.as_secs();
        format!("# Until this Unix time, a new cluster grants locks at once.\n{until_s}\n")
    }

    /// Reads the file. One that cannot be used permits nothing, which is always safe.
    pub fn read(path: &Path) -> Self {
        let bytes = leasehold_input::file::read(path).unwrap_or_default();
        let bytes = leasehold_input::text::to_utf8(&bytes).unwrap_or_default();
        let text = String::from_utf8_lossy(&bytes);
        let until_s = text.split(['\r', '\n']).find_map(|line| line.trim().parse().ok());
        Self { path: path.to_owned(), until_s: until_s.unwrap_or(0) }
    }

    /// Returns whether the file permits a quick start at this time.
    pub const fn is_valid(&self, wall_ms: u64) -> bool {
        wall_ms / 1_000 < self.until_s
    }

    /// Deletes the file, if this process may.
    pub fn use_up(&self) {
        if self.until_s > 0
            && let Err(error) = std::fs::remove_file(&self.path)
            && error.kind() != ErrorKind::NotFound
        {
            tracing::debug!("{} stays until it expires: {error}", self.path.display());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_permits_one_start_within_an_hour() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join(FIRST_START_NAME);
        std::fs::write(&path, FirstStart::text(5_000).replace('\n', "\r\n")).unwrap();
        let read = FirstStart::read(&path);
        assert_eq!([3_604_999, 3_605_000].map(|ms| read.is_valid(ms)), [true, false]);
        read.use_up();
        assert!(!FirstStart::read(&path).is_valid(5_000));
    }
}
