//! Fuzzes the parser that `FUZZ_FORMAT` names, after writing valid examples into `FUZZ_CORPUS`. One
//! program serves all formats, so that the server is linked only once.

#![no_main]

mod frames;
mod identity;
mod log;
mod state;

use std::path::Path;
use std::sync::LazyLock;
use std::{env, fs};

use leasehold_testkit::hostile::Counting;

#[global_allocator]
static ALLOCATOR: Counting = Counting;

/// Returns whether the input is valid, and panics if it has revealed a fault.
type Check = fn(&[u8]) -> bool;
type Examples = fn() -> Vec<Vec<u8>>;

static FORMAT: LazyLock<(Check, Examples)> =
    LazyLock::new(|| match env::var("FUZZ_FORMAT").unwrap_or_default().as_str() {
        "client" => (frames::check_client, frames::of_clients),
        "peer" => (frames::check_peer, leasehold_testkit::hostile::peers::all_frames),
        "batch" => (state::check_batch, state::batches),
        "log" => (log::check, log::examples),
        "snapshot" => (state::check_snapshot, state::snapshots),
        "backup" => (state::check_backup, state::backups),
        "identity" => (identity::check, identity::examples),
        other => panic!("there is no format {other:?}"),
    });

libfuzzer_sys::fuzz_target!(init: write_examples(), |input: &[u8]| {
    FORMAT.0(input);
});

fn write_examples() {
    let (check, examples) = *FORMAT;
    let corpus = env::var("FUZZ_CORPUS").expect("FUZZ_CORPUS names a directory");
    for (number, example) in examples().iter().enumerate() {
        assert!(check(example), "example {number} is refused, so its mutations would not get far");
        fs::write(format!("{corpus}/example-{number}"), example).expect("the corpus is writable");
    }
}

/// Returns a file that a release has written.
fn golden(path: &str) -> Vec<u8> {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/compat/golden");
    fs::read(directory.join(path)).expect(path)
}

/// Sets the checksums of a valid input to zero. `check` computes them, which tells where they are.
fn without_checksums(mut input: Vec<u8>, check: Check) -> Vec<u8> {
    let (is_valid, checksums) = crc32c::with_real_checksums(|| check(&input));
    assert!(is_valid, "a released file is refused");
    for checksum in checksums {
        if let Some(at) = input.windows(4).position(|word| word == checksum.to_le_bytes()) {
            input[at..at + 4].fill(0);
        }
    }
    input
}
