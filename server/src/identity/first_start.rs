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
    /// The file, and its copy.
    paths: Vec<PathBuf>,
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
        Self { paths: vec![path.to_owned()], until_s: until_s.unwrap_or(0) }
    }

    /// Keeps a copy in the data directory until the cluster is born, because systemd's unit deletes
    /// the file at the first start. A loss of the disk takes the copy along.
    #[must_use]
    pub fn copied_to(mut self, data_dir: &Path) -> Self {
        let copy = data_dir.join(FIRST_START_NAME);
        let copied_s = Self::read(&copy).until_s;
        if self.until_s > copied_s {
            // Without the copy, a restart only costs a quarantine.
            let _ = std::fs::write(&copy, self.until_s.to_string());
        }
        self.until_s = self.until_s.max(copied_s);
        self.paths.push(copy);
        self
    }

    /// Returns whether the file permits a quick start at this time.
    pub const fn is_valid(&self, wall_ms: u64) -> bool {
        wall_ms / 1_000 < self.until_s
    }

    /// Deletes the file, if this process may.
    pub fn use_up(&self) {
        for path in self.paths.iter().filter(|_| self.until_s > 0) {
            if let Err(error) = std::fs::remove_file(path)
                && error.kind() != ErrorKind::NotFound
            {
                tracing::debug!("{} stays until it expires: {error}", path.display());
            }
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

    #[test]
    fn it_outlives_a_restart_until_it_is_used() {
        let (dir, data) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let path = dir.path().join(FIRST_START_NAME);
        let start = || FirstStart::read(&path).copied_to(data.path());
        std::fs::write(&path, FirstStart::text(5_000)).unwrap();
        assert!(start().is_valid(5_000));
        std::fs::remove_file(&path).unwrap();
        assert!(start().is_valid(5_000));
        start().use_up();
        assert!(!start().is_valid(5_000));
    }
}
