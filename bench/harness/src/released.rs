//! Source files of earlier releases. They are read from git's history, so that no copy is kept.

use std::process::Command;

use crate::command::{Printed as _, Run as _};
use crate::documents::root;
use crate::skip;

/// Returns a file as it was in the commit `release`. In a shallow clone, reports the calling test
/// as skipped and returns `None`.
pub fn file(release: &str, path: &str) -> Option<String> {
    let git = || {
        let mut git = Command::new("git");
        git.arg("-C").arg(root()).arg("cat-file");
        git
    };
    if !git().args(["-e", release]).run().status.success() {
        skip::missing(&format!("commit {release} (run `git fetch --unshallow`)"));
        return None;
    }
    Some(git().arg("blob").arg(format!("{release}:{path}")).succeeds().stdout())
}
