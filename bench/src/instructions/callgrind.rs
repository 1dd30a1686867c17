//! Runs programs under Valgrind's Callgrind, and reads what it has counted.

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
    "<rustls::*>::process_main_protocol::<*>",
    "<leasehold_server::health::monitor::Monitor<*>>::publish",
    "leasehold_server::node::publish::publish_wal::<*>",
];

/// A core's own caches, as size, ways and line: 32 KiB each for code and data, and then 512 KiB. They are the
/// same on every machine.
const CACHES: [&str; 4] =
    ["--cache-sim=yes", "--I1=32768,8,64", "--D1=32768,8,64", "--LL=524288,8,64"];

/// What is counted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unit {
    /// Instructions in user space.
    Instructions,
    /// Accesses that miss all of `CACHES`. What the kernel and other processes evict is not simulated.
    Misses,
}

impl Unit {
    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Instructions => "instructions",
            Self::Misses => "cache misses",
        }
    }

    /// Returns the names of Callgrind's events that add up to it.
    const fn events(self) -> &'static [&'static str] {
        match self {
            Self::Instructions => &["Ir"],
            Self::Misses => &["ILmr", "DLmr", "DLmw"],
        }
    }
}

/// Fails unless the programs that this module needs are installed.
pub(super) fn require() -> io::Result<()> {
    let version = Command::new("valgrind").arg("--version").output();
    version.map(drop).map_err(|error| io::Error::other(format!("cannot run valgrind: {error}")))
}

/// Returns `program` under Callgrind, which writes its profile to `profile` when the program ends.
pub(super) fn wrap(program: &Command, profile: &Path, unit: Unit) -> Command {
    let mut command = Command::new("valgrind");
    command.args(["--tool=callgrind", "--quiet", "--fair-sched=yes"]);
    command.args(UNCOUNTED.map(|function| format!("--toggle-collect={function}")));
    command.arg("--collect-atstart=yes");
    if unit == Unit::Misses {
        command.args(CACHES);
    }
    // Callgrind would count a copy with `rep movsb` as one instruction for each byte.
    let never = |name| format!("glibc.cpu.x86_rep_{name}_threshold={}", u32::MAX);
    command.env("GLIBC_TUNABLES", ["movsb", "stosb"].map(never).join(":"));
    command.arg(format!("--callgrind-out-file={}", profile.display()));
    command.arg(program.get_program()).args(program.get_args());
    command
}

/// Returns the total of a profile.
pub(super) fn total(profile: &Path, unit: Unit) -> io::Result<u64> {
    let text = fs::read_to_string(profile)?;
    let words = |name| Some(text.lines().find_map(|line| line.strip_prefix(name))?.split(' '));
    let total = words("events: ").zip(words("totals: ")).and_then(|(events, totals)| {
        let wanted = events.zip(totals).filter(|(event, _)| unit.events().contains(event));
        wanted.map(|(_, total)| total.parse::<u64>().ok()).sum()
    });
    total.ok_or_else(|| io::Error::other(format!("{} has no total", profile.display())))
}

/// Moves what a running program has counted since the last call into the file `to`. `profile` is
/// what `wrap` was given.
pub(super) fn take(pid: u32, profile: &Path, to: &Path) -> io::Result<()> {
    let output = Command::new("vgdb").arg(format!("--pid={pid}")).arg("dump").output()?;
    // Callgrind numbers the files of one program from 1 on.
    let numbered = |number| PathBuf::from(format!("{}.{number}", profile.display()));
    let Some(file) = (1..100).map(numbered).find(|file| file.exists()) else {
        let why = String::from_utf8_lossy(&output.stderr);
        return Err(io::Error::other(format!("Callgrind wrote no profile: {why}")));
    };
    fs::rename(file, to)
}
