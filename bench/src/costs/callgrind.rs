//! Runs programs under Valgrind's Callgrind, and reads how many instructions they have executed.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Functions that are not counted. None of them may call another, which would turn the counting on again.
const UNCOUNTED: [&str; 5] = [
    // The C program's formatting of keys and results is no work of the library.
    "printf",
    "snprintf",
    // These run by the clock, so their share of an operation would depend on the machine's speed. The first
    // has the handshakes with which nodes test their links.
    "rustls::*::process_main_protocol",
    "*::Monitor<E>::publish",
    "*::publish_wal",
];

/// Fails unless the programs that this module needs are installed.
pub(super) fn require() -> io::Result<()> {
    let version = Command::new("valgrind").arg("--version").output();
    version.map(drop).map_err(|error| io::Error::other(format!("cannot run valgrind: {error}")))
}

/// Returns `program` under Callgrind, which writes its profile to `profile` when the program ends.
pub(super) fn wrap(program: &Command, profile: &Path) -> Command {
    let mut command = Command::new("valgrind");
    command.args(["--tool=callgrind", "--quiet", "--fair-sched=yes"]);
    command.args(UNCOUNTED.map(|function| format!("--toggle-collect={function}")));
    command.arg("--collect-atstart=yes");
    // Callgrind would count a copy with `rep movsb` as one instruction for each byte.
    let never = |name| format!("glibc.cpu.x86_rep_{name}_threshold={}", u32::MAX);
    command.env("GLIBC_TUNABLES", ["movsb", "stosb"].map(never).join(":"));
    command.arg(format!("--callgrind-out-file={}", profile.display()));
    command.arg(program.get_program()).args(program.get_args());
    command
}

/// Returns the number of instructions in a profile.
pub(super) fn instructions(profile: &Path) -> io::Result<u64> {
    let text = fs::read_to_string(profile)?;
    let total = text.lines().find_map(|line| line.strip_prefix("totals: ")?.parse().ok());
    total.ok_or_else(|| io::Error::other(format!("{} has no total", profile.display())))
}

/// Moves what a running program has counted since the last call into the file `to`. `profile` is
/// what `wrap` was given.
pub(super) fn take(pid: u32, profile: &Path, to: &Path) -> io::Result<u64> {
    let output = Command::new("vgdb").arg(format!("--pid={pid}")).arg("dump").output()?;
    // Callgrind numbers the files of one program from 1 on.
    let numbered = |number| PathBuf::from(format!("{}.{number}", profile.display()));
    let Some(file) = (1..100).map(numbered).find(|file| file.exists()) else {
        let why = String::from_utf8_lossy(&output.stderr);
        return Err(io::Error::other(format!("Callgrind wrote no profile: {why}")));
    };
    fs::rename(file, to)?;
    instructions(to)
}
