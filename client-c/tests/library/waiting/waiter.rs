//! A process that asks for one lock, in any language.
//!
//! The programs in `tests/waiters` take the endpoints, a key, a limit in milliseconds (-1 for none)
//! and whether to be patient (0 or 1). They connect, print `ready`, wait for a line of input, ask for
//! the lock with a TTL of 3 s, and print the outcome as one word.

use std::fs;
use std::io::{BufRead as _, BufReader, Write as _};
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::OnceLock;
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};

use leasehold_harness::cluster::{Cluster, PATIENCE};
use leasehold_harness::process::{Process, tool};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};

use crate::support::{Build, build, command, package_dir};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Language {
    Rust,
    BlockingRust,
    C,
    Python,
    Lock,
    Elect,
    Pipe,
}

impl Language {
    /// Whether requests can also be made without `patient`.
    pub(super) const fn is_library(self) -> bool {
        matches!(self, Self::Rust | Self::BlockingRust | Self::C | Self::Python)
    }

    /// Whether the program connects and asks in one step.
    const fn is_verb(self) -> bool {
        matches!(self, Self::Lock | Self::Elect)
    }
}

pub(super) struct Waiter {
    pub(super) key: String,
    language: Language,
    limit_ms: Option<u64>,
    /// The command, until it is started.
    command: Option<Command>,
    running: Option<(Process, Receiver<String>)>,
    first_line: Option<String>,
    paused: Vec<Pid>,
}

impl Waiter {
    /// Connects, but does not ask yet.
    pub(super) fn new(
        cluster: &Cluster,
        language: Language,
        key: String,
        limit_ms: Option<u64>,
        patient: bool,
    ) -> Self {
        let mut command = program(cluster, language);
        if language.is_library() {
            let limit = limit_ms.map_or_else(|| "-1".to_owned(), |ms| ms.to_string());
            command.args([&cluster.endpoint_list(), &key, &limit, &u8::from(patient).to_string()]);
        } else if language.is_verb() {
            let limit = limit_ms.map_or_else(|| "forever".to_owned(), |ms| format!("{ms}ms"));
            let rest: &[&str] =
                if language == Language::Lock { &["--", "echo", "granted"] } else { &["me"] };
            command.args(["--wait", &limit, &key]).args(rest);
        }
        let (command, paused) = (Some(command), Vec::new());
        let mut waiter =
            Self { key, language, limit_ms, command, running: None, first_line: None, paused };
        if !language.is_verb() {
            waiter.start();
            let (_, lines) = waiter.running();
            assert!(lines.recv_timeout(PATIENCE).expect("it connects").contains("ready"));
        }
        waiter
    }

    fn start(&mut self) {
        let mut command = self.command.take().expect("it starts once");
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut process = Process::spawn(command).expect("it starts");
        let output = BufReader::new(process.child().stdout.take().expect("piped"));
        let (sender, lines) = channel();
        std::thread::spawn(move || {
            output.lines().map_while(Result::ok).try_for_each(|line| sender.send(line))
        });
        self.running = Some((process, lines));
    }

    fn running(&mut self) -> &mut (Process, Receiver<String>) {
        self.running.as_mut().expect("it was started")
    }

    pub(super) fn ask(&mut self) {
        if self.language.is_verb() {
            return self.start();
        }
        let line = match self.language {
            Language::Pipe => {
                json!({ "id": 1, "op": "acquire", "key": self.key, "wait_ms": self.limit_ms })
            }
            _ => json!(0),
        };
        let input = self.running().0.child().stdin.as_mut().expect("piped");
        writeln!(input, "{line}").expect("it reads");
    }

    /// Whether the request has ended.
    pub(super) fn is_over(&mut self) -> bool {
        if self.first_line.is_none() {
            self.first_line = self.running().1.try_recv().ok();
        }
        self.first_line.is_some() || self.running().0.try_wait().expect("a child").is_some()
    }

    /// Waits for the outcome: `granted`, `taken`, `away`, `expired`, or whatever else was reported.
    pub(super) fn outcome(&mut self) -> String {
        let line =
            self.first_line.take().map_or_else(|| self.running().1.recv_timeout(PATIENCE), Ok);
        let word = match (line, self.language) {
            (Err(RecvTimeoutError::Timeout), _) => "it still waits",
            (Err(RecvTimeoutError::Disconnected), _) => {
                match self.running().0.wait(PATIENCE).expect("it ends").code() {
                    Some(120) => "taken",
                    Some(122 | 124) => "away",
                    code => return format!("exit code {code:?}"),
                }
            }
            (Ok(line), Language::Elect) if line.starts_with("leads ") => "granted",
            (Ok(line), Language::Pipe) => {
                match serde_json::from_str::<Value>(&line).expect("JSON")["error"].as_str() {
                    None => "granted",
                    Some("held" | "timed_out") => "taken",
                    Some("no_quorum" | "unreachable" | "deadline") => "away",
                    Some(_) => return line,
                }
            }
            (Ok(line), _) => return line,
        };
        word.to_owned()
    }

    /// Stops the process and its descendants, as if their machine stood still.
    pub(super) fn pause(&mut self) {
        let mut left = vec![self.running().0.pid().cast_signed()];
        while let Some(raw) = left.pop() {
            let pid = Pid::from_raw(raw).expect("not 0");
            kill_process(pid, Signal::STOP).expect("it runs");
            self.paused.push(pid);
            left.extend(children(raw));
        }
    }

    pub(super) fn resume(&mut self) {
        // Children first: their ids stay theirs while their parents are stopped.
        for pid in self.paused.drain(..).rev() {
            let _ = kill_process(pid, Signal::CONT);
        }
    }
}

impl Drop for Waiter {
    fn drop(&mut self) {
        self.resume();
    }
}

fn children(parent: i32) -> Vec<i32> {
    let child = |entry: fs::DirEntry| {
        let pid = entry.file_name().to_str()?.parse().ok()?;
        let stat = fs::read_to_string(entry.path().join("stat")).ok()?;
        let its_parent = stat.rsplit(')').next()?.split_whitespace().nth(1)?;
        (its_parent.parse() == Ok(parent)).then_some(pid)
    };
    fs::read_dir("/proc").expect("it is mounted").flatten().filter_map(child).collect()
}

fn program(cluster: &Cluster, language: Language) -> Command {
    static C: OnceLock<PathBuf> = OnceLock::new();
    let sources = package_dir().join("tests/waiters");
    let rust = || Command::new(tool("examples/waiter").expect("it is built"));
    let shell = || cluster.command_line().expect("it is built");
    let (mut program, arguments): (Command, &[&str]) = match language {
        Language::Rust => (rust(), &["async"]),
        Language::BlockingRust => (rust(), &["blocking"]),
        Language::C => {
            (command(C.get_or_init(|| build(&sources.join("waiter.c"), Build::CShared))), &[])
        }
        Language::Python => {
            let mut python = command("python3".as_ref());
            python.arg("-B").arg(sources.join("waiter.py"));
            python.env("PYTHONPATH", package_dir().join("python"));
            (python, &[])
        }
        Language::Lock => (shell(), &["lock", "--ttl", "3s"]),
        Language::Elect => (shell(), &["elect", "--ttl", "3s"]),
        Language::Pipe => (shell(), &["pipe", "--ttl", "3s"]),
    };
    program.args(arguments);
    program
}
