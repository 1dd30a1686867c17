//! Programs that use the Go library. They are built with the dependencies in its `go.mod`.

use std::path::PathBuf;
use std::process::Command;
use std::sync::OnceLock;

use tempfile::TempDir;

use super::{output_dir, scratch_dir};
use crate::command::{Printed as _, Run as _};
use crate::documents::root;
use crate::skip;

/// The oldest minor version of Go that the library supports.
const MINOR: u32 = 27;

/// Returns whether a recent Go is installed and can get grpc-go. If not, reports the calling test as
/// skipped.
pub fn installed() -> bool {
    // Tests that start together would otherwise each compile grpc-go.
    static BUILT: OnceLock<Result<(), String>> = OnceLock::new();
    let version = Command::new("go").arg("version").output().ok();
    let minor = version.and_then(|it| it.stdout().split(['.', ' ']).nth(3)?.parse::<u32>().ok());
    if minor < Some(MINOR) {
        skip::missing(&format!("Go 1.{MINOR} or later"));
        return false;
    }
    let built = BUILT.get_or_init(|| {
        let download = go().args(["mod", "download"]).run();
        if !download.status.success() {
            return Err(format!("grpc-go ({})", download.stderr().trim()));
        }
        go().arg("build").succeeds();
        Ok(())
    });
    built.as_ref().inspect_err(|what| skip::missing(what)).is_ok()
}

/// An executable, which is deleted when this value is dropped.
#[derive(Debug)]
pub struct Program(TempDir);

/// Builds the source files of a `main` package, which must pass `gofmt` and `go vet`. Their paths
/// must be absolute.
pub fn build(sources: &[PathBuf]) -> Program {
    let unformatted = Command::new("gofmt").arg("-l").args(sources).succeeds().stdout;
    assert!(unformatted.is_empty(), "run gofmt on {sources:?}");
    let dir = scratch_dir(&output_dir("go"));
    go().arg("vet").args(sources).succeeds();
    go().args(["build", "-o"]).arg(dir.path().join("program")).args(sources).succeeds();
    Program(dir)
}

impl Program {
    /// Returns a command that runs the program.
    pub fn command(&self) -> Command {
        Command::new(self.0.path().join("program"))
    }
}

/// Returns `go` in the library's module, which also resolves the imports of files outside it.
fn go() -> Command {
    let mut go = Command::new("go");
    go.current_dir(root().join("client-rs/grpc/go")).env("CGO_ENABLED", "0");
    go
}
