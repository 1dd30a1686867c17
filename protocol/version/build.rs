//! Finds the commit that is built. `LEASEHOLD_COMMIT` names it where git cannot.

use std::env;
use std::path::Path;
use std::process::Command;

fn main() {
    println!("cargo::rerun-if-env-changed=LEASEHOLD_COMMIT");
    let commit = env::var("LEASEHOLD_COMMIT").unwrap_or_else(|_| {
        // Otherwise every commit would make developers build the server and its tests again.
        if env::var("PROFILE").is_ok_and(|profile| profile == "debug") {
            return "debug build".to_owned();
        }
        checked_out().unwrap_or_else(|| "unknown commit".to_owned())
    });
    println!("cargo::rustc-env=LEASEHOLD_COMMIT={commit}");
}

fn checked_out() -> Option<String> {
    // Unpacked sources may lie within another repository.
    git(&["ls-files", "--error-unmatch", "build.rs"])?;
    for name in ["HEAD", "logs/HEAD"] {
        let path = git(&["rev-parse", "--git-path", name])?;
        if Path::new(&path).exists() {
            println!("cargo::rerun-if-changed={path}");
        }
    }
    git(&["rev-parse", "--short", "HEAD"])
}

fn git(args: &[&str]) -> Option<String> {
    let output = Command::new("git").args(args).output().ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}
