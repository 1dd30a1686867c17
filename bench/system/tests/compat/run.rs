//! Runs programs with a time limit, and collects their output.

use std::fs;
use std::process::{Command, Stdio};

use leasehold_harness::bare::until;
use leasehold_harness::cluster::{Cluster, PATIENCE, Spec};
use leasehold_harness::process::{Process, binary};
use rustix::process::Signal;
use tempfile::NamedTempFile;

/// What a program left behind.
#[derive(Debug)]
pub(crate) struct Output {
    pub(crate) code: i32,
    pub(crate) stdout: String,
    pub(crate) stderr: String,
}

/// A running program.
pub(crate) struct Running {
    process: Process,
    stdout: NamedTempFile,
    stderr: NamedTempFile,
}

impl Running {
    pub(crate) fn start(mut command: Command) -> Self {
        let [stdout, stderr] = [(); 2].map(|()| NamedTempFile::new().expect("a temporary file"));
        command.stdin(Stdio::null());
        command.stdout(stdout.reopen().expect("a file")).stderr(stderr.reopen().expect("a file"));
        Self { process: Process::spawn(command).expect("it starts"), stdout, stderr }
    }

    /// Waits until the program has printed this text on either stream.
    pub(crate) fn wait_for(&self, text: &str) {
        until(text, || read(&self.stdout).contains(text) || read(&self.stderr).contains(text));
    }

    pub(crate) fn terminate(mut self) -> Output {
        self.process.signal(Signal::TERM).expect("a signal");
        self.finish()
    }

    pub(crate) fn finish(mut self) -> Output {
        let status = self.process.wait(PATIENCE);
        let (stdout, stderr) = (read(&self.stdout), read(&self.stderr));
        let code = status.as_ref().ok().and_then(std::process::ExitStatus::code);
        let code = code.unwrap_or_else(|| panic!("{status:?}\n{stdout}\n{stderr}"));
        Output { code, stdout, stderr }
    }
}

fn read(file: &NamedTempFile) -> String {
    fs::read_to_string(file).expect("the output is text")
}

/// Runs a program to its end.
pub(crate) fn run(command: Command) -> Output {
    Running::start(command).finish()
}

/// Runs a program that must succeed, and returns its standard output.
pub(crate) fn succeed(command: Command) -> String {
    let line = format!("{command:?}");
    let output = run(command);
    assert_eq!(output.code, 0, "{line}: {output:?}");
    output.stdout
}

/// Returns the command for a line whose first word names a program under test.
pub(crate) fn program(line: &str) -> Command {
    let mut words = line.split(' ');
    let mut command = Command::new(binary(words.next().expect("a program")).expect("it is built"));
    command.args(words);
    command
}

/// Returns the spec of a cluster that starts quickly.
pub(crate) fn spec(nodes: u64) -> Spec {
    Spec { nodes, ..Spec::default() }.flag("wal-segment-mib", 8)
}

pub(crate) fn start_cluster(nodes: u64) -> Cluster {
    Cluster::start(spec(nodes)).expect("a cluster")
}
