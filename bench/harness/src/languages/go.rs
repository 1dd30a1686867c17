//! Programs that use the Go library. They are built without a network, against Debian's packages.

use std::ffi::OsString;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

use tempfile::TempDir;

use super::{output_dir, scratch_dir};
use crate::command::{Printed as _, Run as _};
use crate::documents::root;
use crate::skip;

const DEBIAN_GOPATH: &str = "/usr/share/gocode";
/// The oldest minor version of Go that the library supports.
const MINOR: u32 = 22;

/// Returns whether a recent Go and grpc-go are installed. If not, reports the calling test as skipped.
pub fn installed() -> bool {
    let has_grpc = Path::new(DEBIAN_GOPATH).join("src/google.golang.org/grpc").is_dir();
    if !has_grpc {
        skip::missing("golang-google-grpc-dev");
    }
    let version = Command::new("go").env("PATH", path()).arg("version").output().ok();
    let minor = version.and_then(|it| it.stdout().split(['.', ' ']).nth(3)?.parse::<u32>().ok());
    let is_recent = minor >= Some(MINOR);
    if !is_recent {
        skip::missing(&format!("Go 1.{MINOR} or later"));
    }
    has_grpc && is_recent
}

/// Returns a `PATH` that prefers the Go in `target/tools/go`.
pub fn path() -> OsString {
    let mut path = root().join("target/tools/go/bin:").into_os_string();
    path.extend(env::var_os("PATH"));
    path
}

/// An executable, which is deleted when this value is dropped.
#[derive(Debug)]
pub struct Program(TempDir);

/// Builds the source files of a `main` package, which must pass `gofmt` and `go vet`.
pub fn build(sources: &[PathBuf]) -> Program {
    let unformatted =
        Command::new("gofmt").env("PATH", path()).arg("-l").args(sources).succeeds().stdout;
    assert!(unformatted.is_empty(), "run gofmt on {sources:?}");
    let dir = scratch_dir(&output_dir("gopath"));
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

/// Returns `go` with the library on its `GOPATH`, because Debian's packages are not modules.
fn go() -> Command {
    let (library, gopath) = (root().join("client-rs/grpc/go"), output_dir("gopath"));
    let manifest = fs::read_to_string(library.join("go.mod")).expect("the library has a go.mod");
    let module = manifest.lines().find_map(|line| line.strip_prefix("module "));
    let link = gopath.join("src").join(module.expect("go.mod names the module"));
    // The rename replaces an older link without disturbing a build that uses it.
    let scratch = scratch_dir(&gopath);
    let draft = scratch.path().join("link");
    fs::create_dir_all(link.parent().expect("it is below src"))
        .and_then(|()| symlink(library, &draft))
        .and_then(|()| fs::rename(draft, link))
        .expect("target is writable");
    let mut go = Command::new("go");
    go.env("PATH", path()).env("GO111MODULE", "off").env("GOCACHE", output_dir("go"));
    go.env("GOPATH", format!("{}:{DEBIAN_GOPATH}", gopath.display()));
    go
}
