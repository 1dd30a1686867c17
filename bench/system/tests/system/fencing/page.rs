//! The code blocks of the documents. Those of a program are in a file that the tests use, and those of
//! the shell are run by the tests.

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;

use leasehold_harness::documents::{self, Block, Document};

/// The page of the recipes, below `docs`.
pub(crate) const FENCING: &str = "fencing/README.md";
/// How many of its commands the tests run.
const COMMANDS: usize = 6;

/// Returns the directory of the recipes.
pub(crate) fn recipes() -> PathBuf {
    documents::root().join("docs/fencing")
}

fn document(name: &str) -> Document {
    let path = format!("docs/{name}");
    let text = fs::read_to_string(documents::root().join(&path)).expect("it is there");
    Document { path, text }
}

/// Returns the code blocks of a section.
pub(crate) fn section(name: &str, heading: &str) -> Vec<Block> {
    let section = document(name).section(heading);
    section.unwrap_or_else(|| panic!("no {heading:?} in {name}")).blocks()
}

/// Returns the only command of a section.
pub(crate) fn command(name: &str, heading: &str) -> String {
    let blocks = section(name, heading).into_iter();
    let commands: Vec<Block> = blocks.filter(|block| block.language == "sh").collect();
    assert_eq!(commands.len(), 1, "{heading}: {commands:?}");
    commands[0].text.clone()
}

/// The text without indentation and the marks of comments.
fn plain(text: &str) -> String {
    let plain = |line: &str| {
        let line = line.trim();
        let marks = ["//! ", "* "];
        marks.iter().find_map(|mark| line.strip_prefix(mark)).unwrap_or(line).trim().to_owned()
    };
    text.lines().map(|line| plain(line) + "\n").collect()
}

#[test]
fn the_code_in_the_page_is_what_is_tested() {
    let files = fs::read_dir(recipes()).expect("it is there");
    let files = files.map(|entry| entry.expect("readable").path());
    let files = files.filter(|file| file.extension().is_some_and(|extension| extension != "md"));
    let clients = ["client-rs/src/fence.rs", "client-c/include/leasehold.h"];
    let files = files.chain(clients.map(|file| documents::root().join(file)));
    let tested: Vec<String> =
        files.map(|file| plain(&fs::read_to_string(file).expect("UTF-8"))).collect();
    let blocks = document(FENCING).blocks();
    assert_eq!(blocks.iter().filter(|block| block.language == "sh").count(), COMMANDS);
    let programs = blocks.iter().filter(|block| !["sh", "text"].contains(&&*block.language));
    let mut languages = BTreeSet::new();
    for Block { place, language, text, .. } in programs {
        let found = tested.iter().any(|file| file.contains(&plain(text)));
        assert!(found, "{place} is in no file, word for word:\n{text}");
        languages.insert(language.as_str());
    }
    assert!(languages.into_iter().eq(["c", "rust", "sql"]));
}
