//! Today's programs open what earlier releases stored, and still offer their interface. The files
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
