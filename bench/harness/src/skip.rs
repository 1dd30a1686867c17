//! Tests that cannot run on this machine.
//!
//! A test is skipped if the kernel does not offer what it needs, or if a tool is not installed. It
//! prints a line that starts with `skipped:`, which CI counts. CI installs all tools, so there a
//! missing one is a failure.

use std::env;
use std::io::{self, ErrorKind, Write as _};

/// If this environment variable is set, a test fails when a tool is missing.
pub const REQUIRE_TOOLS_VAR: &str = "LEASEHOLD_REQUIRE_TOOLS";

/// Reports that the calling test is skipped because the kernel does not offer something.
pub fn skipped(why: &str) {
    let thread = std::thread::current();
    // The test runner would hide the output of `eprintln!`.
    let _ = writeln!(io::stderr(), "skipped: {}: {why}", thread.name().unwrap_or("a test"));
}

/// Skips the calling test if `error` means that the kernel lacks or forbids `what`. Any other error
/// is a fault of the test, and fails it.
pub fn unavailable(what: &str, error: &io::Error) {
    let is_refusal = matches!(
        error.kind(),
        ErrorKind::PermissionDenied
            | ErrorKind::ReadOnlyFilesystem
            | ErrorKind::ResourceBusy
            | ErrorKind::NotFound
            | ErrorKind::Unsupported
    );
    assert!(is_refusal, "{what}: {error}");
    skipped(&format!("no {what} here: {error}"));
}

/// Skips the calling test because `tool` is not installed, or fails it if all tools are required.
pub fn missing(tool: &str) {
    let is_required = env::var_os(REQUIRE_TOOLS_VAR).is_some();
    assert!(!is_required, "{tool} is not installed, and {REQUIRE_TOOLS_VAR} is set");
    skipped(&format!("{tool} is not installed"));
}

/// Returns whether all these programs are on the `PATH`. Reports the first that is [`missing`].
pub fn installed(programs: &[&str]) -> bool {
    let path = env::var_os("PATH").unwrap_or_default();
    let is_found = |name: &str| env::split_paths(&path).any(|dir| dir.join(name).is_file());
    programs.iter().find(|name| !is_found(name)).inspect(|name| missing(name)).is_none()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[should_panic(expected = "control groups: a typo")]
    fn an_unexpected_error_is_not_a_reason_to_skip() {
        unavailable("control groups", &io::Error::other("a typo"));
    }
}
