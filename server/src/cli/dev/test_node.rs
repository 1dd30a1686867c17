//! `leaseholdd test-node`: the throw-away node behind every library's test helper.
//!
//! The node lives as long as this process's standard input, so it also ends when the test is killed.

use std::io::{self, BufRead as _, IsTerminal as _, Read as _, Write as _};
use std::net::TcpStream;
use std::path::PathBuf;
use std::time::Duration;
use std::{fs, thread};

use data_encoding::HEXLOWER_PERMISSIVE;
use leasehold_log::STDOUT;
use leasehold_protocol::command::Command;
use leasehold_protocol::conn::{ClientConn, ClientEvent};
use leasehold_protocol::ids::{ClusterId, LeaseId, Token};
use leasehold_protocol::reply::Reply;
use leasehold_protocol::request::{CommandRequest, Freshness, GetRequest, Request};
use leasehold_protocol::shard::shard_of;
use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process, waitid};

use super::Options;
use crate::cli::cert;
use crate::exit::Exit;
use crate::shutdown::Shutdown;

const TIMEOUT_MS: u32 = 10_000;

pub(in crate::cli) fn command() -> clap::Command {
    clap::Command::new("test-node")
        .about("Run a throw-away node for a program's tests")
        .long_about(
            "Run a throw-away node for a program's tests\n\n\
         Prints the node's address when it is ready, and then reads commands from standard input. \
         The line `lose HEX` ends all holds of the key with these bytes. After `pause`, the node \
         answers no client until `resume`. Each command is answered with `ok` or an error. At the \
         end of the input, the node stops and its data is deleted.",
        )
        .arg(super::shards_arg())
}

/// Runs the node until the input ends or a signal arrives.
pub fn run(shards: u32, shutdown: &Shutdown) -> Exit {
    if !io::stdin().is_terminal() {
        // Test runners kill whole process groups, and the node must outlive that to delete its data.
        // This fails only if the node already leads a group.
        let _ = rustix::process::setsid();
    }
    // A lone node holds no elections, so this only lets programs use their short TTLs.
    let options = Options {
        nodes: 1,
        shards,
        dir: None,
        port: 0,
        secure: false,
        is_exposed: false,
        fast_failover: true,
    };
    super::run_with(&options, shutdown, |layout, cluster| {
        let mut node = Node {
            address: layout.endpoints(),
            secret: layout.dir.join(cert::SECRET),
            shards,
            pid: cluster.pids().next().expect("the node is ready"),
            is_paused: false,
        };
        STDOUT.send(format!("{}\n", node.address));
        let shutdown = shutdown.clone();
        thread::spawn(move || {
            for line in io::stdin().lock().split(b'\n').map_while(Result::ok) {
                let answer = node.obey(line.trim_ascii()).err().map(|error| error.to_string());
                STDOUT.send(answer.as_deref().unwrap_or("ok").replace('\n', " ") + "\n");
            }
            shutdown.request();
        });
    })
}

struct Node {
    address: String,
    secret: PathBuf,
    shards: u32,
    pid: Pid,
    is_paused: bool,
}

impl Node {
    fn obey(&mut self, line: &[u8]) -> io::Result<()> {
        match line {
            b"pause" => {
                kill_process(self.pid, Signal::STOP)?;
                self.is_paused = true;
                // Until all its threads have stopped, it could still answer.
                let until = WaitIdOptions::STOPPED | WaitIdOptions::EXITED | WaitIdOptions::NOWAIT;
                waitid(WaitId::Pid(self.pid), until)?;
            }
            b"resume" => {
                kill_process(self.pid, Signal::CONT)?;
                self.is_paused = false;
            }
            _ => {
                let hex = line.strip_prefix(b"lose").map(<[u8]>::trim_ascii);
                let key = hex.and_then(|hex| HEXLOWER_PERMISSIVE.decode(hex).ok());
                let usage = "expected `pause`, `resume`, or `lose` and a key in hexadecimal";
                self.lose(&key.ok_or_else(|| io::Error::other(usage))?)?;
            }
        }
        Ok(())
    }

    fn lose(&self, key: &[u8]) -> io::Result<()> {
        if self.is_paused {
            return Err(io::Error::other("the node is paused; resume it first"));
        }
        let mut operator = Operator::connect(self)?;
        let tokens = operator.holders(key)?;
        if tokens.is_empty() {
            let key = String::from_utf8_lossy(key);
            return Err(io::Error::other(format!("nobody holds {key:?}")));
        }
        let shard = shard_of(key, self.shards);
        for token in tokens {
            let (who, why) = (b"test-node".to_vec(), b"lost in a test".to_vec());
            let command = Command::ForceRelease { key: key.to_vec(), token, who, why, now: true };
            let request = CommandRequest { shard, timeout_ms: TIMEOUT_MS, command };
            // If the outcome is a refusal, the hold has ended meanwhile.
            operator.call(&Request::Command(request))?;
        }
        Ok(())
    }
}

/// A blocking connection with an operator's rights. It is too short-lived to need the protocol's timers.
struct Operator {
    stream: TcpStream,
    conn: ClientConn,
}

impl Operator {
    fn connect(node: &Node) -> io::Result<Self> {
        let stream = TcpStream::connect(&node.address)?;
        stream.set_read_timeout(Some(2 * Duration::from_millis(TIMEOUT_MS.into())))?;
        let mut conn =
            ClientConn::new(ClusterId::UNKNOWN, Vec::new(), 0).map_err(io::Error::other)?;
        conn.prove(fs::read(&node.secret)?.trim_ascii());
        let mut operator = Self { stream, conn };
        while !matches!(operator.next_event()?, ClientEvent::Hello(_)) {}
        Ok(operator)
    }

    fn holders(&mut self, key: &[u8]) -> io::Result<Vec<Token>> {
        let (mut tokens, mut holders_after) = (Vec::new(), LeaseId(0));
        loop {
            let (key, freshness) = (key.to_vec(), Freshness::Linearizable);
            let request = GetRequest { key, holders_after, freshness, timeout_ms: TIMEOUT_MS };
            let Reply::Keys(page) = self.call(&Request::Get(request))? else {
                return Err(io::Error::other("the node gave an unexpected reply"));
            };
            let holders = page.keys.iter().flat_map(|key| &key.holders);
            tokens.extend(holders.clone().map(|holder| holder.token));
            let Some(last) = holders.map(|holder| holder.lease).max() else { return Ok(tokens) };
            holders_after = last;
        }
    }

    fn call(&mut self, request: &Request) -> io::Result<Reply> {
        self.conn.request(request).map_err(io::Error::other)?;
        loop {
            match self.next_event()? {
                ClientEvent::Reply { reply: Reply::Error(error), .. } => {
                    return Err(io::Error::other(error.to_string()));
                }
                ClientEvent::Reply { reply, .. } => return Ok(reply),
                _ => {}
            }
        }
    }

    fn next_event(&mut self) -> io::Result<ClientEvent> {
        let mut input = [0; 4096];
        loop {
            match self.conn.poll_event() {
                Some(ClientEvent::Closed(why)) => return Err(io::Error::other(format!("{why:?}"))),
                Some(event) => return Ok(event),
                None => self.stream.write_all(&self.conn.take_output(Vec::new()))?,
            }
            match self.stream.read(&mut input)? {
                0 => return Err(io::Error::other("the node has closed the connection")),
                len => self.conn.feed(&input[..len], 0),
            }
        }
    }
}
