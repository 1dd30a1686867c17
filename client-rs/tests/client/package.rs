//! What the crate promises to those who depend on it: the names in its root, its dependencies, and
//! the Rust version that it needs.

use std::collections::BTreeSet;
use std::process::Command;

use leasehold_harness::command::Run as _;
use serde_json::Value;

const ROOT: &str = include_str!("../../src/lib.rs");
const README: &str = include_str!("../../README.md");

/// A change of this list changes the API: remove or rename nothing without need, and put what few
/// programs use into a module.
const NAMES: &[&str] = &[
    "Client",
    "Config",
    "Election",
    "Error",
    "ErrorKind",
    "Guard",
    "HoldState",
    "Leadership",
    "LeaseState",
    "LossCause",
    "Session",
    "Token",
];
const MODULES: &[&str] = &[
    "admin", "blocking", "election", "error", "fence", "group", "history", "ids", "keys", "lock",
    "metrics", "testing", "watch",
];

#[test]
fn the_root_has_these_names_and_no_others() {
    let hidden = "#[doc(hidden)]\n";
    let public = ROOT.split(hidden).enumerate().map(|(part, text)| {
        // The item after a hidden attribute is not part of the API.
        if part == 0 { text } else { text.split_once('\n').map_or("", |(_, rest)| rest) }
    });
    let public: String = public.collect();
    let after = |start: &str| -> BTreeSet<String> {
        let items = public.lines().filter_map(|line| line.strip_prefix(start));
        let names = items.flat_map(|item| {
            let names = item.rsplit("::").next().unwrap_or(item);
            names.split(|letter: char| !letter.is_alphanumeric()).filter(|name| !name.is_empty())
        });
        names.map(str::to_owned).collect()
    };
    assert_eq!(after("pub use "), NAMES.iter().map(|name| (*name).to_owned()).collect());
    assert_eq!(after("pub mod "), MODULES.iter().map(|name| (*name).to_owned()).collect());
}

fn cargo(arguments: &[&str]) -> String {
    let output = Command::new(env!("CARGO"))
        .args(arguments)
        .args(["--locked", "--offline"])
        .args(["--manifest-path", concat!(env!("CARGO_MANIFEST_DIR"), "/Cargo.toml")])
        .succeeds();
    String::from_utf8(output.stdout).expect("UTF-8")
}

/// The packages that the library needs, by name and version.
fn dependencies(depth: &str) -> BTreeSet<(String, String)> {
    let tree = ["tree", "--edges=normal,build", "--prefix=none", "--depth", depth];
    let package = |line: &str| {
        let mut words = line.split(' ');
        let (name, version) = (words.next()?, words.next()?.strip_prefix('v')?);
        (name != "leasehold").then(|| (name.to_owned(), version.to_owned()))
    };
    cargo(&tree).lines().filter_map(package).collect()
}

#[test]
fn each_dependency_has_a_stated_reason() {
    let direct = dependencies("1");
    let page = include_str!("../../../docs/contributing/DECISIONS.md");
    let table = page.split_once("### The Rust library\n\n").expect("a heading").1;
    let rows = table.lines().skip(2).map_while(|line| line.strip_prefix("| ")?.split_once(' '));
    let rows: Vec<_> = rows.map(|(name, _)| name).collect();
    assert!(direct.iter().all(|(name, _)| rows.contains(&name.as_str())), "{direct:?}");
    assert_eq!(rows.len(), direct.len(), "{rows:?}");
}

#[test]
fn no_dependency_needs_a_newer_rust() {
    let platform = format!("{}-unknown-linux-gnu", std::env::consts::ARCH);
    let metadata = cargo(&["metadata", "--format-version=1", "--filter-platform", &platform]);
    let metadata: Value = serde_json::from_str(&metadata).expect("JSON");
    let packages = metadata["packages"].as_array().expect("a list");
    let needed = |name: &str, version: Option<&str>| {
        let found = packages.iter().find(|package| {
            package["name"] == name && version.is_none_or(|version| package["version"] == version)
        });
        let rust = found.expect("it is in the lock file")["rust_version"].as_str()?;
        Some(rust.split('.').map(|part| part.parse().expect("a number")).collect::<Vec<u32>>())
    };
    let ours = needed("leasehold", None).expect("it is stated");
    assert!(README.contains(&format!("Rust {}.{} or newer", ours[0], ours[1])), "{ours:?}");
    for (name, version) in dependencies("99") {
        let theirs = needed(&name, Some(&version));
        assert!(theirs <= Some(ours.clone()), "{name} {version} needs Rust {theirs:?}");
    }
}

/// Cargo turns these on for the user's whole program, so each may only add items
/// (docs/contributing/DECISIONS.md#the-client-is-a-guest-in-its-process).
#[test]
fn the_library_chooses_no_format_no_provider_and_no_other_behaviour_of_shared_crates() {
    let expected = [
        ("rkyv", "alloc,bytecheck,std"),
        ("rustix", "alloc,fs,net,process,std,system,thread,time"),
        ("rustls", "std"),
        ("tokio", "bytes,default,io-util,libc,macros,mio,net,rt,socket2,sync,time,tokio-macros"),
        ("tracing", "std"),
    ];
    let selection = ["--no-default-features", "--features=tls-no-provider", "--edges=normal"];
    let tree = cargo(&[["tree", "--prefix=none", "--format={lib} {f}"], selection].concat());
    for (name, features) in expected {
        let line = tree.lines().find(|line| line.split(' ').next() == Some(name));
        assert_eq!(line, Some(format!("{name} {features}").as_str()));
    }
}
