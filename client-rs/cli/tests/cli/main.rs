//! The command line as a program: output, exit codes, and the processes of `lock`.
#![cfg(unix)]

mod backup;
mod bench;
mod clocks;
mod cluster;
mod containers;
mod correct_programs;
mod elect;
mod endings;
mod group;
mod guard;
mod history;
mod inspect;
mod install;
mod like_flock;
mod lock;
mod pipe;
mod real;
mod refused;
mod round_trips;
mod supervision;
mod switch_over;
mod tenant;
mod tenant_metrics;
mod terminal;
mod top;
mod tree;
mod ui;
mod usage;
mod why;

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpListener;
use std::process::{Child, Command, Output, Stdio};
use std::time::Duration;

use leasehold_fake::TestServer;
use leasehold_harness::bare::until_within;
use leasehold_harness::pipe::Pipe;
use rustix::process::{Pid, Signal, kill_process, test_kill_process};
use serde_json::{Value, json};

const PATIENCE: Duration = Duration::from_secs(20);

fn program(server: &TestServer) -> Command {
    let mut command = Command::new("env");
    // A shell or `nohup` starts background jobs with these ignored, and children inherit that.
    command.args(["--default-signal=HUP,INT,QUIT", env!("CARGO_BIN_EXE_leasehold")]);
    command.env("LEASEHOLD_ENDPOINTS", server.endpoint());
    command
}

fn run(server: &TestServer, arguments: &[&str]) -> Output {
    program(server).args(arguments).output().expect("it runs")
}

/// Runs the program, which must end with `code`.
#[track_caller]
fn exits(server: &TestServer, code: i32, arguments: &[&str]) -> Output {
    let output = run(server, arguments);
    assert_eq!(output.status.code(), Some(code), "{output:?}");
    output
}

fn start(server: &TestServer, arguments: &[&str]) -> Child {
    program(server).args(arguments).spawn().expect("it runs")
}

/// Starts the program with a pipe for its standard output.
fn start_read(server: &TestServer, arguments: &[&str]) -> Child {
    program(server).args(arguments).stdout(Stdio::piped()).spawn().expect("it runs")
}

/// Starts the program with a shell script as its command, and a pipe for its standard error.
fn start_script(server: &TestServer, arguments: &[&str], script: &str) -> Child {
    let mut command = program(server);
    command.args(arguments).args(["--", "sh", "-c", script]);
    command.stderr(Stdio::piped()).spawn().expect("it runs")
}

/// Returns a function that reads the next line as JSON.
fn json_lines(from: impl Read) -> impl FnMut() -> Value {
    let mut lines = BufReader::new(from).lines();
    move || serde_json::from_str(&lines.next().expect("a line").expect("readable")).expect("JSON")
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8(bytes.to_vec()).expect("UTF-8")
}

fn json(output: &Output) -> Value {
    serde_json::from_slice(&output.stdout).unwrap_or_else(|error| panic!("{error}: {output:?}"))
}

/// Polls until `done`; fails after a time that only a fault exceeds.
fn eventually(what: &str, done: impl FnMut() -> bool) {
    until_within(PATIENCE, what, done);
}

/// The kernel's letter for what a process does; `None` if there is none.
fn state(pid: i32) -> Option<char> {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    stat.rsplit(')').next()?.trim_start().chars().next()
}

fn is_running(pid: i32) -> bool {
    // A zombie has ended; only its parent has not noticed.
    !matches!(state(pid), None | Some('Z'))
}

/// A script that writes its process id, and that of a child in its group, to a file.
fn announcing(then: &str) -> (tempfile::TempDir, String, std::path::PathBuf) {
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("pids");
    let script =
        format!("sleep 1000 & echo $$ $! > {0}.tmp; mv {0}.tmp {0}; {then}", file.display());
    (dir, script, file)
}

fn pids(file: &std::path::Path) -> Vec<i32> {
    eventually("the command started", || file.exists());
    let line = std::fs::read_to_string(file).expect("just seen");
    line.split_whitespace().map(|pid| pid.parse().expect("a number")).collect()
}

fn signal(child: &Child, signal: Signal) {
    let pid = Pid::from_raw(child.id().cast_signed()).expect("not 0");
    kill_process(pid, signal).expect("it runs");
}

/// Makes the server answer nobody and keep every hold. What ends now was ended by its client alone,
/// however slow this machine is.
fn silence(server: &TestServer) {
    server.mute(true);
    server.with(|authority| authority.take_over(u64::MAX / 2));
}

fn start_pipe(server: &TestServer, arguments: &[&str]) -> Pipe {
    let mut command = program(server);
    command.arg("pipe").args(arguments);
    Pipe::spawn(command)
}
