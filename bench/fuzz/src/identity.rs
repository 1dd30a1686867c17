//! The small files of a data directory. The input replaces the file of its kind among valid ones.

use std::fs;
use std::path::Path;
use std::sync::LazyLock;

use leasehold_server::config::{Config, Settings};
use leasehold_server::identity::{DataDir, Heritage, load_policy};
use tempfile::TempDir;

use crate::golden;

/// Offsets in the header that all these files have.
const KIND_AT: usize = 9;
const LENGTH_AT: usize = 12;
const CHECKSUM_AT: usize = 16;
const BODY_AT: usize = 20;
const NAMES: [(u8, &str); 7] = [
    (1, "owner"),
    (2, "boot"),
    (5, "restore"),
    (6, "birth"),
    (9, "policy"),
    (10, "kept"),
    (11, "heritage"),
];
const NOW_MS: u64 = 1_800_000_000_000;

static RELEASED: LazyLock<[Vec<u8>; 5]> =
    LazyLock::new(|| ["data/owner", "data/boot", "data/birth", "policy", "kept"].map(released));

/// Returns a file of 0.7.0, without its checksum.
fn released(name: &str) -> Vec<u8> {
    let mut file = golden(&format!("a0df6476/rejoined/node1/{name}"));
    // Golden files are stored without their trailing zeros.
    let length = u32::from_le_bytes(*file[LENGTH_AT..].first_chunk().expect("a header"));
    file.resize(BODY_AT + length as usize, 0);
    file[CHECKSUM_AT..][..4].fill(0);
    file
}

fn place(directory: &Path, file: &[u8]) {
    if let Some((_, name)) = NAMES.iter().find(|(kind, _)| file.get(KIND_AT) == Some(kind)) {
        fs::write(directory.join(name), file).expect("the directory is writable");
    }
}

fn open_with(input: &[u8]) -> Option<(DataDir, TempDir)> {
    // In memory, because a start syncs its files.
    let directory = tempfile::tempdir_in("/dev/shm").expect("a temporary directory");
    RELEASED.iter().for_each(|file| place(directory.path(), file));
    place(directory.path(), input);
    let mut settings = Settings::new();
    let path = directory.path().to_str().expect("an ASCII path");
    for (key, value) in
        [("node-id", "1"), ("cores", "1"), ("cluster", "golden"), ("data-dir", path)]
    {
        settings.add_flag(key, value);
    }
    load_policy(directory.path()).ok()?;
    let config = Config::resolve(&settings).expect("valid settings");
    Some((DataDir::open(&config).ok()?, directory))
}

pub(crate) fn examples() -> Vec<Vec<u8>> {
    let (data, directory) = open_with(&[]).expect("a released directory opens");
    let record = &data.promise().expect("it has a cluster").record;
    data.heritage().successor(record, 30_000).store(directory.path()).expect("it is writable");
    let heritage = fs::read(directory.path().join("heritage")).expect("it was stored");
    RELEASED.iter().cloned().chain([heritage, released("heritage")]).collect()
}

/// Also computes with what was read, as the founding of the next cluster does.
pub(crate) fn check(input: &[u8]) -> bool {
    let Some((data, _directory)) = open_with(input) else { return false };
    let heritage =
        data.heritage().as_of(NOW_MS, 0).merge([&Heritage::of_settings(30_000, 0, NOW_MS)]);
    heritage.terms(None);
    if let Some(promise) = data.promise() {
        heritage.successor(&promise.record, 30_000).kept();
    }
    true
}
