//! Notices that the files with a node's credentials have changed.
//!
//! Their contents are compared, because tools replace files in many ways: Kubernetes swaps a link to
//! their directory, and `scp -p` keeps their times.

use std::fs;
use std::path::Path;

use sha2::{Digest as _, Sha256};

use super::Files;

/// A digest of each file; `None` for one that cannot be read.
type Contents = Vec<Option<[u8; 32]>>;

/// What the files contained at the last looks.
#[derive(Debug)]
pub struct Follower {
    loaded: Contents,
    seen: Contents,
}

impl Follower {
    /// Call it before the files are loaded.
    pub fn new(files: &Files) -> Self {
        let loaded = contents(files);
        Self { seen: loaded.clone(), loaded }
    }

    /// Returns true once for each change. It must have lasted for two looks, so that whoever writes
    /// the files one after the other has finished.
    pub fn has_changed(&mut self, files: &Files) -> bool {
        let before = std::mem::replace(&mut self.seen, contents(files));
        before == self.seen && std::mem::replace(&mut self.loaded, before) != self.seen
    }

    /// Returns whether the last look has found what was loaded last.
    pub fn is_at_rest(&self) -> bool {
        self.loaded == self.seen
    }
}

fn contents(Files { ca, cert, key, crl }: &Files) -> Contents {
    [ca, cert, key].into_iter().chain(crl).map(|path| digest(path)).collect()
}

/// Reading a pipe would take its contents away, or wait for ever.
fn digest(path: &Path) -> Option<[u8; 32]> {
    fs::metadata(path).ok().filter(fs::Metadata::is_file)?;
    Some(Sha256::digest(leasehold_input::file::read(path).ok()?).into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_counts_once_and_only_when_it_has_come_to_rest() {
        let dir = tempfile::tempdir().unwrap();
        let [ca, cert, key] = ["ca", "cert", "key"].map(|name| dir.path().join(name));
        let files = Files { ca, cert, key, crl: None };
        let mut follower = Follower::new(&files);
        assert!(!follower.has_changed(&files));
        for path in [&files.cert, &files.key] {
            fs::write(path, "new").unwrap();
            assert!(!follower.has_changed(&files));
        }
        assert_eq!([(); 2].map(|()| follower.has_changed(&files)), [true, false]);
    }
}
