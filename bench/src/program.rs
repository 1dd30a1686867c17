//! A child process that is asked and answers in lines.

use std::io::{self, BufRead as _, BufReader, Write as _};
use std::process::{ChildStdout, Command, Stdio};

use leasehold_harness::process::Process;

/// Dropping it kills the process.
pub(crate) struct Program {
    pub(crate) process: Process,
    output: BufReader<ChildStdout>,
}

impl Program {
    pub(crate) fn start(mut command: Command) -> io::Result<Self> {
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut process = Process::spawn(command)?;
        let output = BufReader::new(process.child().stdout.take().expect("it is piped"));
        Ok(Self { process, output })
    }

    pub(crate) fn write(&mut self, lines: &str) -> io::Result<()> {
        self.process.child().stdin.as_mut().expect("it is piped").write_all(lines.as_bytes())
    }

    pub(crate) fn read(&mut self) -> io::Result<String> {
        (&mut self.output).lines().next().ok_or_else(|| io::Error::other("a program has ended"))?
    }
}
