//! The transport knows nothing of the lock logic. Privacy already keeps the lock logic out of the transport.

use std::fs;
use std::path::Path;

const ALLOWED: [&str; 8] = [
    "clock",
    "credentials",
    "error",
    "core::id_table",
    "core::limit",
    "core::rng",
    "core::timers",
    "core::transport",
];

/// `depth` is the number of `super`s that lead out of the transport from a file of this directory.
fn check(directory: &Path, depth: usize) {
    for entry in fs::read_dir(directory).expect("readable") {
        let path = entry.expect("readable").path();
        if path.is_dir() {
            check(&path, depth + 1);
            continue;
        }
        let text = fs::read_to_string(&path).expect("text");
        let way_out = "super::".repeat(depth - usize::from(path.ends_with("mod.rs")));
        assert!(!text.contains(&way_out), "{} uses `{way_out}`", path.display());
        for used in text.lines().flat_map(|line| line.split("crate::").skip(1)) {
            let is_allowed = ALLOWED.iter().any(|module| used.starts_with(module));
            assert!(is_allowed, "{} uses `crate::{used}`", path.display());
        }
    }
}

#[test]
fn the_transport_imports_no_lock_logic() {
    check(Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/src/core/transport")), 2);
}
