//! Today's programs open what any release stored, and offer the last release's interface. The files
//! below `golden` were captured from those releases: see `bench/tests/compat/README.md`.

mod commands;
mod directories;
mod flags;
mod incidents;
mod inquiries;
mod level_2;
mod listing;
mod nodes;
mod peers;
mod pipe_ops;
mod rejoin;
mod rollback;
mod run;
mod special_values;
mod stored;
mod supervisors;

use std::path::{Path, PathBuf};

/// Returns the directory that has a subdirectory for each release.
fn golden() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/compat/golden")
}

/// Returns the releases in whose directory this path exists.
fn releases_with(path: &str) -> Vec<String> {
    let entries = std::fs::read_dir(golden()).expect("the releases were captured");
    let names = entries.map(|entry| entry.expect("readable").file_name());
    let mut releases: Vec<_> = names.filter_map(|name| name.into_string().ok()).collect();
    releases.retain(|release| golden().join(release).join(path).exists());
    releases.sort();
    releases
}
