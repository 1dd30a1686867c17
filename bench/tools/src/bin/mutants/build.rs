//! Builds one test program in the copy of the workspace.

use std::io;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use serde::Deserialize;

use crate::patches::Program;

/// Cargo's JSON message about one build artifact.
#[derive(Deserialize)]
struct Artifact {
    manifest_path: PathBuf,
    profile: Profile,
    executable: PathBuf,
}

#[derive(Deserialize)]
struct Profile {
    test: bool,
}

/// Builds a test program and the binaries that it starts. Returns the program, and the directory in
/// which cargo would run it.
pub(crate) fn build(
    tree: &Path,
    target: &Path,
    program: &Program,
) -> io::Result<(PathBuf, PathBuf)> {
    if program.needs_bins() {
        cargo(tree, target, &["build", "--workspace", "--bins"])?;
    }
    // With `--workspace` all programs share one build of the dependencies. But together with
    // `--lib` it would build the unit tests of every crate.
    let messages = match program.target.as_str() {
        "lib" => cargo(tree, target, &["test", "--no-run", "-p", &program.package, "--lib"])?,
        test => cargo(tree, target, &["test", "--no-run", "--workspace", "--test", test])?,
    };
    let name = format!("name = \"{}\"", program.package);
    for line in messages.split(|byte| *byte == b'\n') {
        let Ok(artifact) = serde_json::from_slice::<Artifact>(line) else { continue };
        let manifest = std::fs::read_to_string(&artifact.manifest_path)?;
        let package = manifest.lines().find(|line| line.starts_with("name = "));
        if artifact.profile.test && package == Some(name.as_str()) {
            let dir = artifact.manifest_path.parent().unwrap_or(tree).to_owned();
            return Ok((artifact.executable, dir));
        }
    }
    Err(io::Error::other(format!("{} has no test program {}", program.package, program.target)))
}

/// Runs cargo and returns its JSON messages.
fn cargo(tree: &Path, target: &Path, arguments: &[&str]) -> io::Result<Vec<u8>> {
    let output = Command::new(std::env::var_os("CARGO").unwrap_or("cargo".into()))
        .args(arguments)
        .args(["--quiet", "--message-format=json-render-diagnostics"])
        .current_dir(tree)
        .env("CARGO_TARGET_DIR", target)
        // Debug information would not be used.
        .env("CARGO_PROFILE_DEV_DEBUG", "0")
        .env("CARGO_INCREMENTAL", "1")
        .stderr(Stdio::inherit())
        .output()?;
    if !output.status.success() {
        return Err(io::Error::other(format!("cargo {} failed", arguments.join(" "))));
    }
    Ok(output.stdout)
}
