//! Imports between the server's top-level modules run one way.

use std::fs;
use std::path::Path;

/// Each module may use only those before it.
const ORDER: &str = "env allocations exit reload trace threads shutdown prefixes quorum lease wal rt heap \
                     disk admin tls access reply config identity error raft health watch audited shard member policy \
                     net node restore doctor cli";

fn check(path: &Path, allowed: &[&str]) {
    if path.is_dir() {
        let entries = fs::read_dir(path).expect("readable");
        return entries.for_each(|entry| check(&entry.expect("readable").path(), allowed));
    }
    if path.extension().is_none_or(|extension| extension != "rs") || path.ends_with("tests.rs") {
        return;
    }
    let text = fs::read_to_string(path).expect("text");
    let product = text.split("\nmod tests {").next().unwrap_or_default();
    let code = product.lines().filter(|line| !line.trim_start().starts_with("//"));
    for rest in code.flat_map(|line| line.split("crate::").skip(1)) {
        let used = rest.split(|c: char| !c.is_alphanumeric()).next().unwrap_or_default();
        assert!(allowed.contains(&used), "{} uses `{used}`, which is above it", path.display());
    }
}

#[test]
fn no_module_uses_one_above_it() {
    let order: Vec<&str> = ORDER.split_whitespace().collect();
    for entry in fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/src")).expect("readable") {
        let path = entry.expect("readable").path();
        let name = path.file_stem().and_then(|name| name.to_str()).expect("a name");
        if !["lib", "main"].contains(&name) {
            let place = order.iter().position(|module| *module == name);
            check(&path, &order[..=place.unwrap_or_else(|| panic!("`{name}` has no place"))]);
        }
    }
}
