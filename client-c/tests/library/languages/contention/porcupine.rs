//! Records calls for Porcupine, and runs it. The model and the format are in `bench/porcupine`.

use std::fs::File;
use std::io::Write as _;
use std::path::PathBuf;
use std::process::Command;
use std::sync::Mutex;

use leasehold_harness::command::{Printed as _, Run as _};
use leasehold_harness::documents::root;
use leasehold_harness::languages::go;
use leasehold_harness::skip;
use serde_json::Value;
use tempfile::TempDir;

use crate::languages::driver::Language;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Accepted,
    Rejected,
    TooFewCalls,
}

/// A history in a directory of its own, which is kept if the test fails.
pub(super) struct Journal {
    dir: TempDir,
    file: Mutex<File>,
}

impl Journal {
    pub(super) fn new() -> Self {
        let dir = TempDir::with_prefix_in("porcupine-", env!("CARGO_TARGET_TMPDIR"));
        let dir = dir.expect("target is writable");
        let file = File::create(dir.path().join("history.jsonl")).expect("target is writable");
        Self { dir, file: file.into() }
    }

    pub(super) fn record(&self, call: &Value) {
        let mut file = self.file.lock().expect("not poisoned");
        file.write_all(format!("{call}\n").as_bytes()).expect("the disk has room");
    }

    /// Prints Porcupine's report, and panics if it reaches no verdict. All calls must have ended.
    pub(super) fn judge(&self, languages: &[Language]) -> Verdict {
        let program = self.dir.path().join("porcupine");
        go().args(["build", "-o"]).arg(&program).succeeds();
        let languages: Vec<_> = languages.iter().map(|it| format!("{it:?}")).collect();
        let mut command = Command::new(program);
        command.args(["-languages", &languages.join(",")]);
        let output = command.arg(self.dir.path().join("history.jsonl")).run();
        println!("{}", output.text());
        match output.status.code() {
            Some(0) => Verdict::Accepted,
            Some(1) => Verdict::Rejected,
            Some(4) => Verdict::TooFewCalls,
            _ => panic!("Porcupine has no verdict: {}", output.status),
        }
    }

    /// Returns the file into which a rejected history is drawn.
    pub(super) fn picture(&self) -> PathBuf {
        self.dir.path().join("history.html")
    }
}

impl Drop for Journal {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.dir.disable_cleanup(true);
            println!("Porcupine's history is kept in {}", self.dir.path().display());
        }
    }
}

/// Returns whether Go is installed and can get Porcupine. If not, reports a skip.
pub(super) fn installed() -> bool {
    if !go::installed() {
        return false;
    }
    let download = go().args(["mod", "download"]).run();
    if !download.status.success() {
        skip::missing(&format!("Porcupine ({})", download.stderr().trim()));
    }
    download.status.success()
}

fn go() -> Command {
    let mut go = Command::new("go");
    go.current_dir(root().join("bench/porcupine")).env("CGO_ENABLED", "0");
    go
}

#[test]
#[ignore = "external"]
fn the_model_passes_its_own_tests() {
    if installed() {
        go().args(["test", "-vet=off", "-count=1"]).succeeds();
    }
}
