//! A running `workload`.

use std::io::{self, BufRead as _, BufReader, Write as _};
use std::process::{ChildStdout, Command, Stdio};

use leasehold_harness::process::Process;
use leasehold_workload::{Plan, Report, Role};

use super::Version;
use super::stage::Stage;

/// Dropping it kills the process.
pub(super) struct Program {
    role: Role,
    process: Process,
    output: BufReader<ChildStdout>,
}

impl Program {
    /// Returns when the whole load runs.
    pub(super) fn start(role: Role, stage: &Stage, version: &Version) -> io::Result<Self> {
        // Real programs have machines of their own. Here the others run only while the light user is idle.
        let mut command = Command::new("chrt");
        command.args([if role == Role::Light { "--other" } else { "--idle" }, "0"]);
        let plan = Plan { role, shortest_ttl: stage.scenario.short_ttl() };
        command.arg(&version.workload).arg(serde_json::to_string(&plan)?);
        command.envs(stage.environment(role)).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut process = Process::spawn(command)?;
        let output = BufReader::new(process.child().stdout.take().expect("it is piped"));
        let mut program = Self { role, process, output };
        program.read_line()?;
        Ok(program)
    }

    /// Begins the measurement the first time, and ends it the second.
    pub(super) fn signal(&mut self) -> io::Result<()> {
        writeln!(self.process.child().stdin.as_mut().expect("it is piped"))
    }

    /// Waits for the report of a measurement that has ended.
    pub(super) fn report(mut self) -> io::Result<Report> {
        Ok(serde_json::from_str(&self.read_line()?)?)
    }

    fn read_line(&mut self) -> io::Result<String> {
        let mut line = String::new();
        if self.output.read_line(&mut line)? == 0 {
            return Err(io::Error::other(format!("the workload {:?} has ended", self.role)));
        }
        Ok(line)
    }
}
