//! The core's parts, and the files of each part, use each other in one direction only.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

/// A module may use the layers before its own, and within the first layer also its neighbours.
const LAYERS: [&str; 9] = [
    "acquisition cell id_table ids key latency limit member rng table timers",
    "transport",
    "event options owner",
    "context",
    "call op watch",
    "lease",
    "sharing",
    "flow",
    "mod",
];

/// What the transport may use. It knows nothing of locks.
const FOR_TRANSPORT: [&str; 4] = ["id_table", "limit", "rng", "timers"];

/// The files of each part. Each may use and call only those before it.
const PARTS: [(&str, &str); 4] = [
    (
        "op",
        "phase waiting state limits restart requeue acquire cancel hold change release handover roll_call",
    ),
    ("lease", "numbers versions state table progress batch settle renew claims requests closing"),
    ("sharing", "sessions local_queues deadlock side_sessions pool lobby lending mod"),
    ("flow", "state send turns ends close answers renewals timers exchange entries locks"),
];

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("src/core")
}

fn files_in(directory: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(directory).expect("readable");
    let entries = entries.map(|entry| entry.expect("readable").path());
    let product = entries.filter(|path| path.file_stem().is_some_and(|stem| stem != "tests"));
    product.flat_map(|path| if path.is_dir() { files_in(&path) } else { vec![path] }).collect()
}

/// Returns a file without its comments and tests.
fn code_of(file: &Path) -> String {
    let source = fs::read_to_string(file).expect("text");
    let product = source.split("\nmod tests {").next().unwrap_or_default();
    product
        .lines()
        .filter(|line| !line.trim_start().starts_with("//"))
        .collect::<Vec<_>>()
        .join("\n")
}

/// Returns the word after each occurrence of `prefix`, with the text that follows it.
fn words_after<'a>(code: &'a str, prefix: &str) -> Vec<(&'a str, &'a str)> {
    let is_end = |letter: char| !letter.is_alphanumeric() && letter != '_';
    let rests = code.match_indices(prefix).map(|(at, _)| &code[at + prefix.len()..]);
    rests.map(|rest| rest.split_at(rest.find(is_end).unwrap_or(rest.len()))).collect()
}

fn layer_of(module: &str) -> usize {
    let layer = LAYERS.iter().position(|names| names.split(' ').any(|name| name == module));
    layer.unwrap_or_else(|| panic!("`{module}` is in no layer: import from the module itself"))
}

#[test]
fn no_module_uses_its_own_layer_or_one_above() {
    for file in files_in(&root()) {
        let path = file.strip_prefix(root()).expect("inside").with_extension("");
        let module = path.iter().next().and_then(|name| name.to_str()).expect("a name");
        let code = code_of(&file);
        let depth = path.iter().count() - usize::from(path.ends_with("mod"));
        let mut used = words_after(&code, "crate::core::");
        if depth > 0 {
            used.extend(words_after(&code, &"super::".repeat(depth)));
        }
        for (other, _) in used.into_iter().filter(|(other, _)| *other != module) {
            let is_below = layer_of(other) < layer_of(module).max(1);
            let is_allowed = is_below && (module != "transport" || FOR_TRANSPORT.contains(&other));
            assert!(is_allowed, "{} uses `{other}`", path.display());
        }
    }
}

#[test]
fn only_flow_changes_a_part_from_outside() {
    for (part, others) in [("lease", "Op Ops"), ("sharing", "Op Ops Lease Leases")] {
        for file in files_in(&root().join(part)) {
            for (changed, _) in words_after(&code_of(&file), "mut ") {
                assert!(
                    !others.split(' ').any(|it| it == changed),
                    "{} changes `{changed}`",
                    file.display()
                );
            }
        }
    }
}

#[test]
fn the_files_of_a_part_form_no_circle() {
    for (part, order) in PARTS {
        let directory = root().join(part);
        let code_in = |file| code_of(&directory.join(format!("{file}.rs")));
        let files: Vec<(&str, String)> = order.split(' ').map(|it| (it, code_in(it))).collect();
        let is_listed = |path: &PathBuf| {
            path.ends_with("mod.rs")
                || files.iter().any(|(name, _)| path.ends_with(format!("{name}.rs")))
        };
        assert!(files_in(&directory).iter().all(is_listed), "`{part}` has a new file");
        let mut homes = BTreeMap::new();
        for (index, (_, code)) in files.iter().enumerate() {
            for (function, _) in words_after(code, " fn ") {
                homes.entry(function).or_insert(index);
            }
        }
        for (index, (name, code)) in files.iter().enumerate() {
            for (import, _) in words_after(code, "use super::") {
                let is_earlier = files[..index].iter().any(|(other, _)| *other == import);
                assert!(is_earlier, "{part}/{name} imports `{import}`");
            }
            for (method, rest) in words_after(code, "self.") {
                let is_later = homes.get(method).is_some_and(|home| *home > index);
                assert!(!(is_later && rest.starts_with('(')), "{part}/{name} calls `{method}`");
            }
        }
    }
}
