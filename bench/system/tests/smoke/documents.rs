//! The documents are right: their links lead somewhere, their commands do what they say, and their
//! programs and configurations work. Programs in C and Python are tested with the C library.

mod links;
mod reference;
mod rust;
mod shell;

use std::path::Path;
use std::process::Command;

use leasehold_harness::command::Run as _;
use leasehold_harness::documents::{self, Block, Document, TESTED_ELSEWHERE};
use leasehold_harness::process::tool;

/// Languages of blocks that some test runs, or that cannot be run.
const LANGUAGES: [&str; 14] = [
    "console",
    "sh",
    "toml",
    "rust",
    "rust,no_run",
    "c",
    "cpp",
    "python",
    "java",
    "xml",
    "yaml",
    "ini",
    "text",
    "",
];

fn documents() -> Vec<Document> {
    documents::all().expect("they can be read")
}

/// Returns the blocks of these languages that can be run, each document's together.
fn blocks(languages: &[&str]) -> Vec<Vec<Block>> {
    let documents = documents().into_iter();
    let own = documents.filter(|document| !TESTED_ELSEWHERE.contains(&document.path.as_str()));
    let runnable =
        |block: &Block| block.not_run.is_none() && languages.contains(&block.language.as_str());
    let blocks = own.map(|document| document.blocks().into_iter().filter(runnable).collect());
    let pages: Vec<_> = blocks.filter(|blocks: &Vec<Block>| !blocks.is_empty()).collect();
    assert!(!pages.is_empty(), "no document has an example in {languages:?}");
    pages
}

#[test]
fn every_block_is_run_or_says_why_not() {
    let blocks = documents().into_iter().flat_map(|document| {
        let others = TESTED_ELSEWHERE.contains(&document.path.as_str());
        if others { Vec::new() } else { document.blocks() }
    });
    let blocks: Vec<Block> = blocks.collect();
    let strange = |block: &&Block| {
        let language = block.language.as_str();
        !LANGUAGES.contains(&language) && !language.starts_with("bytes ")
    };
    let strange: Vec<_> = blocks.iter().filter(strange).map(|block| &block.place).collect();
    assert!(strange.is_empty(), "blocks in languages that no test knows: {strange:?}");
    let not_run: Vec<_> = blocks.iter().filter(|block| block.not_run.is_some()).collect();
    println!("{} of {} blocks cannot be run:", not_run.len(), blocks.len());
    for block in not_run {
        println!("  {}: {}", block.place, block.not_run.as_deref().unwrap_or_default());
    }
}

#[test]
fn every_result_of_the_benchmarks_names_a_command_that_exists() {
    let page = std::fs::read_to_string(documents::root().join("docs/reference/benchmarks.md"))
        .expect("text");
    let places = page.lines().filter_map(|line| line.strip_prefix("<!-- results: bench "));
    let commands: Vec<&str> = places.filter_map(|rest| rest.strip_suffix(" -->")).collect();
    assert!(commands.iter().any(|command| command.starts_with("compare")), "{commands:?}");
    let exists = |command: &str| {
        let mut bench = Command::new(tool("bench").expect("it is built"));
        bench.args(command.split(' ')).arg("--help").run().status.success()
    };
    assert!(!exists("compare --cases none"));
    for command in commands {
        assert!(exists(command), "bench {command}");
        assert!(page.contains(&format!("`bench {command}`")), "the text omits `bench {command}`");
    }
}

/// Replaces the paths of a real installation by those below `home`.
fn moved(text: &str, home: &Path) -> String {
    let home = home.display().to_string();
    text.replace("/etc/leasehold", &format!("{home}/etc"))
        .replace("/var/lib/leasehold", &format!("{home}/data"))
}
