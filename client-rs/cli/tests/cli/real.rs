//! A real node, and the command line for it.

use std::process::{Command, Output};

use leasehold_harness::cluster::{Cluster, Spec};
use leasehold_harness::pipe::Pipe;
use serde_json::Value;

pub(crate) struct Real(pub(crate) Cluster);

impl Real {
    pub(crate) fn start() -> Self {
        Self(Cluster::start(Spec { nodes: 1, shards: 2, ..Spec::default() }).expect("a cluster"))
    }

    pub(crate) fn command(&self, arguments: &[&str]) -> Command {
        let mut command = self.0.command_line().expect("it is built");
        command.args(arguments).current_dir(self.0.path());
        command.env("LEASEHOLD", env!("CARGO_BIN_EXE_leasehold"));
        command
    }

    pub(crate) fn run(&self, arguments: &[&str]) -> Output {
        self.command(arguments).output().expect("it runs")
    }

    pub(crate) fn json(&self, arguments: &[&str]) -> Value {
        crate::json(&self.command(arguments).arg("--json").output().expect("it runs"))
    }

    pub(crate) fn pipe(&self, arguments: &[&str]) -> Pipe {
        Pipe::spawn(self.command(arguments))
    }

    /// Waits for a file in the working directory of the commands, and returns the ids in it.
    pub(crate) fn pids(&self, name: &str) -> Vec<i32> {
        crate::pids(&self.0.path().join(name))
    }
}

pub(crate) fn kill(pid: i32, signal: rustix::process::Signal) {
    let pid = rustix::process::Pid::from_raw(pid).expect("not 0");
    rustix::process::kill_process(pid, signal).expect("it runs");
}
