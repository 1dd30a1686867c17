//! A running `leasehold pipe`: requests, replies and events, each awaited with a limit.

use std::io::{BufRead as _, BufReader, Write as _};
use std::process::{Command, Stdio};
use std::sync::mpsc::{Receiver, channel};

use crate::cluster::{Cluster, PATIENCE};
use crate::process::Process;
use rustix::process::Signal;
use serde_json::Value;

/// A running pipe, which ends when it is dropped.
pub struct Pipe {
    process: Process,
    lines: Receiver<Value>,
    /// Lines that were received but not yet asked for.
    pub kept: Vec<Value>,
    next_id: u64,
}

impl Pipe {
    /// Starts a pipe that connects to these nodes.
    pub fn start(cluster: &Cluster, nodes: &[u64]) -> Self {
        Self::with_options(cluster, nodes, &[])
    }

    /// Starts a pipe with further options.
    pub fn with_options(cluster: &Cluster, nodes: &[u64], options: &[&str]) -> Self {
        let list: Vec<String> = nodes.iter().map(|id| cluster.endpoint(*id).to_string()).collect();
        let mut command = cluster.command_line().expect("built");
        command.args(["pipe", "--label", "by-pipe", "--endpoints"]).arg(list.join(","));
        command.args(options);
        Self::spawn(command)
    }

    /// Starts `command`, a `leasehold pipe`, whose first line must say that it is ready.
    pub fn spawn(mut command: Command) -> Self {
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut process = Process::spawn(command).expect("it starts");
        let out = BufReader::new(process.child().stdout.take().expect("piped"));
        let (send, lines) = channel();
        std::thread::spawn(move || {
            for line in out.lines().map_while(Result::ok) {
                let line = serde_json::from_str(&line).expect("JSON");
                if send.send(line).is_err() {
                    return;
                }
            }
        });
        let mut pipe = Self { process, lines, kept: Vec::new(), next_id: 1 };
        assert_eq!(pipe.line()["event"], "ready");
        pipe
    }

    /// Returns its process id.
    pub fn pid(&self) -> u32 {
        self.process.pid()
    }

    /// Sends a signal to the pipe.
    pub fn signal(&mut self, signal: Signal) {
        self.process.signal(signal).expect("it runs");
    }

    /// Waits until the pipe has ended, and returns its exit code.
    pub fn exit_code(&mut self) -> Option<i32> {
        self.process.wait(PATIENCE).expect("it ends").code()
    }

    /// Closes its input; it must end by itself with 0.
    pub fn end(mut self) {
        self.process.child().stdin = None;
        assert_eq!(self.exit_code(), Some(0));
    }

    /// Sends a request and returns its id: the one that it has, or else the next one.
    pub fn send(&mut self, mut request: Value) -> u64 {
        if request["id"].is_null() {
            request["id"] = self.next_id.into();
            self.next_id += 1;
        }
        self.send_raw(&request.to_string());
        request["id"].as_u64().expect("a whole number")
    }

    /// Sends a line as it is.
    pub fn send_raw(&mut self, line: &str) {
        let input = self.process.child().stdin.as_mut().expect("piped");
        writeln!(input, "{line}").expect("it listens");
    }

    /// Waits for the next line that was not received yet.
    pub fn line(&mut self) -> Value {
        self.lines.recv_timeout(PATIENCE).expect("a line")
    }

    /// Waits for the reply to a request.
    pub fn reply(&mut self, id: u64) -> Value {
        self.until(&format!("a reply to {id}"), |line| line["id"] == id)
    }

    /// Sends a request and waits for its reply.
    pub fn ask(&mut self, request: Value) -> Value {
        let id = self.send(request);
        self.reply(id)
    }

    /// Sends a request that must succeed, and returns its reply.
    pub fn done(&mut self, request: Value) -> Value {
        let asked = request.to_string();
        let reply = self.ask(request);
        assert_eq!(reply["ok"], true, "{asked}: {reply}");
        reply
    }

    /// Waits for the next event of this kind.
    pub fn news(&mut self, event: &str) -> Value {
        self.until(event, |line| line["event"] == event)
    }

    /// Returns the next line that `fits` accepts and keeps the others for later.
    pub fn until(&mut self, what: &str, fits: impl Fn(&Value) -> bool) -> Value {
        if let Some(index) = self.kept.iter().position(&fits) {
            return self.kept.remove(index);
        }
        loop {
            let line = self.lines.recv_timeout(PATIENCE);
            let line = line.unwrap_or_else(|_| panic!("no {what}; but {:?}", self.kept));
            if fits(&line) {
                return line;
            }
            self.kept.push(line);
        }
    }
}
