//! Imports between the library's layers run one way.

use std::fs;
use std::path::{Path, PathBuf};

/// A module may use its own layer, and those before it. Names with a capital are exported from the crate's root.
const LAYERS: [(&str, &str); 6] = [
    ("basics", "clock credentials error fence ids shield stream users ErrorKind"),
    ("the core, without I/O", "core"),
    ("settings", "config threads tls"),
    ("the driver", "engine metrics process_guard timer"),
    (
        "the async API",
        "admin client election history keys lock process_guard/ledger session watch \
         Client Error Guard HoldState Leadership LeaseState LossCause Session Token",
    ),
    ("users of that API", "blocking group sans_io testing lib"),
];

fn layer_of(name: &str) -> Option<usize> {
    LAYERS.iter().position(|(_, names)| names.split_whitespace().any(|listed| listed == name))
}

fn files_in(directory: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(directory).expect("readable");
    let entries = entries.map(|entry| entry.expect("readable").path());
    let product = entries.filter(|path| path.file_stem().is_some_and(|stem| stem != "tests"));
    product.flat_map(|path| if path.is_dir() { files_in(&path) } else { vec![path] }).collect()
}

/// Returns the names that follow `crate::`, outside comments and tests.
fn imports(source: &str) -> Vec<&str> {
    let product = source.split("\nmod tests {").next().unwrap_or_default();
    let code = product.lines().filter(|line| !line.trim_start().starts_with("//"));
    let paths = code.flat_map(|line| line.split("crate::").skip(1));
    let lists = paths.map(|path| match path.strip_prefix('{') {
        Some(list) => list.split('}').next().unwrap_or_default(),
        None => path
            .split(|letter: char| !letter.is_alphanumeric() && letter != '_')
            .next()
            .unwrap_or_default(),
    });
    lists.flat_map(|list| list.split(", ")).collect()
}

#[test]
fn imports_are_found() {
    let source =
        "use crate::{A, B};\n// crate::c\nfn f(_: crate::d_e::F) {}\nmod tests { crate::g }";
    assert_eq!(imports(source), ["A", "B", "d_e"]);
}

#[test]
fn no_module_uses_a_layer_above_its_own() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    for file in files_in(&root) {
        let module = file.strip_prefix(&root).unwrap().with_extension("").display().to_string();
        let top_module = module.split('/').next().unwrap();
        let own = layer_of(&module).or_else(|| layer_of(top_module));
        let own = own.unwrap_or_else(|| panic!("`{module}` is in no layer"));
        for name in imports(&fs::read_to_string(&file).unwrap()) {
            let used = layer_of(name).unwrap_or_else(|| panic!("`{name}` is in no layer"));
            let (own_name, used_name) = (LAYERS[own].0, LAYERS[used].0);
            assert!(used <= own, "`{module}` ({own_name}) uses `{name}` ({used_name})");
        }
    }
}
