//! Builds programs that use the Java and Go libraries. A build that fails panics with the
//! compiler's output.

use std::fs;
use std::path::{Path, PathBuf};

use tempfile::TempDir;

use crate::documents::root;

pub mod go;
pub mod java;

/// Returns the directory for a language's build output.
fn output_dir(language: &str) -> PathBuf {
    let dir = root().join("target/tmp").join(language);
    fs::create_dir_all(&dir).and_then(|()| dir.canonicalize()).expect("target is writable")
}

fn scratch_dir(parent: &Path) -> TempDir {
    tempfile::tempdir_in(parent).expect("target is writable")
}
