//! The C and Python programs in the documents of the repository.

use std::fs;
use std::process::Command;

use leasehold_harness::cluster::{Cluster, Spec};
use leasehold_harness::documents::{self, Block, TESTED_ELSEWHERE};
use leasehold_harness::process::beside_others;

use crate::support::{
    Build, build, command, is_installed, lib_dir, package_dir, run_to_end, work_dir,
};

/// Returns the blocks of a language that can be run.
fn blocks(language: &str) -> Vec<Block> {
    let documents = documents::all().expect("readable").into_iter();
    let own = documents.filter(|document| !TESTED_ELSEWHERE.contains(&document.path.as_str()));
    let blocks = own.flat_map(|document| document.blocks());
    blocks.filter(|block| block.language == language && block.not_run.is_none()).collect()
}

/// Writes each block to a file, with the addresses of this cluster, and runs the commands that
/// `run` makes of the files.
fn run_all(language: &str, run: impl Fn(&std::path::Path) -> Command) {
    let _slot = beside_others();
    let cluster = Cluster::start(Spec::default()).expect("it starts");
    fs::create_dir_all(work_dir()).expect("writable");
    let blocks = blocks(language);
    assert!(!blocks.is_empty(), "no document has an example in {language}");
    for (block, number) in blocks.into_iter().zip(1..) {
        let file = work_dir().join(format!("document{number}.{language}"));
        let text = block.text.replace("127.0.0.1:7400", &cluster.endpoint_list());
        fs::write(&file, text).expect("writable");
        println!("{}", block.place);
        run_to_end(run(&file));
    }
}

#[test]
fn c_programs_in_documents_run() {
    run_all("c", |file| command(&build(file, Build::CShared)));
}

#[test]
#[ignore = "external"]
fn cpp_programs_in_documents_run() {
    run_all("cpp", |file| command(&build(file, Build::CppStatic)));
}

#[test]
#[ignore = "external"]
fn python_programs_in_documents_run() {
    if !is_installed("python3") {
        return;
    }
    run_all("python", |file| {
        let mut python = Command::new("python3");
        // Without files of compiled code in the repository.
        python.arg("-B").arg(file).env("PYTHONPATH", package_dir().join("python"));
        python.env("LD_LIBRARY_PATH", lib_dir());
        python
    });
}
