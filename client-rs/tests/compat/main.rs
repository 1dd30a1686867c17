//! Programs that were written against earlier releases still compile and run.
//!
//! The files in `golden/RELEASE/` are frozen. If one no longer compiles, the library has broken its
//! users: restore what was removed, and do not edit the file.
//!
//! Each `api.rs` names every public item of a release with its signature, as far as
//! `CHANGELOG.md` does not list it as changed. From 40add644 on, it has only the new
//! items. `freeze_api.py` generates it for a new release.

mod deprecated;
mod programs;

#[allow(warnings, clippy::all, clippy::pedantic, reason = "frozen, and only compiled")]
mod api_f5a26d6 {
    include!("golden/f5a26d6/api.rs");
}

#[allow(warnings, clippy::all, clippy::pedantic, reason = "frozen, and only compiled")]
mod api_36b3356 {
    include!("golden/36b3356/api.rs");
}

#[allow(warnings, clippy::all, clippy::pedantic, reason = "frozen, and only compiled")]
mod api_80800250 {
    include!("golden/80800250/api.rs");
}

#[allow(warnings, clippy::all, clippy::pedantic, reason = "frozen, and only compiled")]
mod api_647c72dd {
    include!("golden/647c72dd/api.rs");
}

#[allow(warnings, clippy::all, clippy::pedantic, reason = "frozen, and only compiled")]
mod api_40add644 {
    include!("golden/40add644/api.rs");
}

#[allow(warnings, clippy::all, clippy::pedantic, reason = "frozen, and only compiled")]
mod api_22606210 {
    include!("golden/22606210/api.rs");
}

#[allow(warnings, clippy::all, clippy::pedantic, reason = "frozen, and only compiled")]
mod api_188f71dd {
    include!("golden/188f71dd/api.rs");
}

#[allow(warnings, clippy::all, clippy::pedantic, reason = "frozen, and only compiled")]
mod api_a0df6476 {
    include!("golden/a0df6476/api.rs");
}

#[allow(warnings, clippy::all, clippy::pedantic, clippy::unwrap_used, reason = "a frozen test")]
mod standby_a0df6476 {
    include!("golden/a0df6476/standby.rs");
}

#[allow(warnings, clippy::all, clippy::pedantic, reason = "frozen, and only compiled")]
mod api_5e50e06b {
    include!("golden/5e50e06b/api.rs");
}

#[test]
fn released_features_remain() {
    let manifest = include_str!("../../Cargo.toml");
    let table = manifest.lines().skip_while(|line| *line != "[features]").skip(1);
    let table = table.take_while(|line| !line.starts_with('['));
    let features: Vec<_> = table.filter_map(|line| Some(line.split_once(" = ")?.0)).collect();
    for feature in include_str!("golden/5e50e06b/features.txt").lines() {
        assert!(features.contains(&feature), "{feature} is not among {features:?}");
    }
}
