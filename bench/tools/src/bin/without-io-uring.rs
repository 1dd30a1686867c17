//! Runs a command under a seccomp filter that denies `io_uring`, as containers do by default.

use std::ffi::OsString;
use std::os::unix::process::CommandExt as _;
use std::process::{Command, ExitCode};

use clap::Parser;
use leasehold_harness::deny::deny_io_uring;

#[derive(Parser)]
#[command(about = "Runs a command for which io_uring fails with EPERM, as under Docker")]
struct Cli {
    /// Fail with ENOSYS instead, as under Podman.
    #[arg(long)]
    enosys: bool,
    /// The command and its arguments.
    #[arg(required = true, trailing_var_arg = true)]
    command: Vec<OsString>,
}

fn main() -> ExitCode {
    let cli = Cli::parse();
    let mut command = Command::new(&cli.command[0]);
    command.args(&cli.command[1..]);
    deny_io_uring(&mut command, if cli.enosys { libc::ENOSYS } else { libc::EPERM });
    let error = command.exec();
    eprintln!("{}: {error}", cli.command[0].display());
    ExitCode::FAILURE
}
