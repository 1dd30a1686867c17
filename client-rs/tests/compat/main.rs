//! Programs that were written against the last release still compile and run.
//!
//! The files in `golden/RELEASE/` are frozen. If one no longer compiles, the library has broken its
//! users: see `bench/tests/compat/README.md`.

mod programs;

/// Every documented item with its signature, from `freeze_api.py`.
#[allow(warnings, clippy::all, clippy::pedantic, reason = "frozen, and only compiled")]
mod api {
    include!("golden/d7bb92dc/api.rs");
}

#[test]
fn released_features_remain() {
    let manifest = include_str!("../../Cargo.toml");
    let table = manifest.lines().skip_while(|line| *line != "[features]").skip(1);
    let table = table.take_while(|line| !line.starts_with('['));
    let features: Vec<_> = table.filter_map(|line| Some(line.split_once(" = ")?.0)).collect();
    for feature in include_str!("golden/d7bb92dc/features.txt").lines() {
        assert!(features.contains(&feature), "{feature} is not among {features:?}");
    }
}
