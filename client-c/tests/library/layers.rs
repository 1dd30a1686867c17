//! The library's three layers keep to themselves: see `src/lib.rs`.

use std::fs;

use crate::support::package_dir;

/// Each layer, with what its code must not contain.
const LAYERS: [(&str, &[&str]); 3] = [
    ("ffi", &["objects", "exports", "no_mangle"]),
    ("objects", &["exports", "no_mangle", "border", "*const ", "*mut ", "c_char", "c_void"]),
    ("exports", &["unsafe {", "tokio", "async", "Mutex", ".worker", ".tasks"]),
];

/// Returns the forbidden words that a source has outside its comments and tests.
fn offences<'a>(source: &str, forbidden: &[&'a str]) -> Vec<&'a str> {
    let product = source.split("\nmod tests {").next().unwrap_or_default();
    let code: Vec<_> = product.lines().filter_map(|line| line.split("//").next()).collect();
    let is_word = |line: &str, word: &str| {
        let ends_word = |rest: &str| word.ends_with(' ') || !rest.starts_with('_');
        line.match_indices(word).any(|(at, _)| ends_word(&line[at + word.len()..]))
    };
    forbidden.iter().copied().filter(|word| code.iter().any(|line| is_word(line, word))).collect()
}

#[test]
fn offences_are_found() {
    let source =
        "use crate::{objects::A}; // exports\nfn exports_of(_: *mut u8) {}\nmod tests { border }";
    assert_eq!(offences(source, &["objects", "exports", "*mut ", "border"]), ["objects", "*mut "]);
}

#[test]
fn no_layer_does_the_work_of_another() {
    let root = package_dir().join("src");
    let mut names: Vec<_> =
        fs::read_dir(&root).unwrap().map(|it| it.unwrap().file_name()).collect();
    names.sort();
    assert_eq!(names, ["allocator.c", "exports", "ffi", "lib.rs", "objects"]);
    for (layer, forbidden) in LAYERS {
        for file in fs::read_dir(root.join(layer)).unwrap() {
            let path = file.unwrap().path();
            let found = offences(&fs::read_to_string(&path).unwrap(), forbidden);
            assert!(found.is_empty(), "{} has {found:?}", path.display());
        }
    }
}

#[test]
fn the_objects_form_no_circle() {
    let order = "hold task keep_alive notices kinds expiry client lock answer request release call \
                 watch group session standby wanted changes reads close dispatch mod";
    let order: Vec<_> = order.split(' ').collect();
    let directory = package_dir().join("src/objects");
    assert_eq!(fs::read_dir(&directory).unwrap().count(), order.len(), "list each file");
    for (index, file) in order.iter().enumerate() {
        let source = fs::read_to_string(directory.join(format!("{file}.rs"))).unwrap();
        for path in source.lines().filter_map(|line| line.strip_prefix("use super::")) {
            let used = path.split([':', ';']).next().unwrap();
            assert!(order[..index].contains(&used), "`{file}` uses `{used}`");
        }
    }
}
