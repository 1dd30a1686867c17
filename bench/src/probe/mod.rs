//! The limit probe: measures what replicating and syncing cost on this machine if nothing else is
//! done.
//!
//! Three processes on the same kind of sockets and the same disk as a Leasehold cluster, without
//! Raft, state machine, leases or retries. A client sends a request; the leader appends it to its
//! log and syncs that, while its two followers do the same; the leader answers once it and one
//! follower have it on disk. Requests that arrive during a sync share the next one. On a slow disk, syncs
//! overlap, up to 3,000 a second.

mod load;
mod log;
pub mod node;
mod pipeline;

use std::io;
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use tempfile::TempDir;

use self::log::Log;
use crate::load::{Outcome, Plan};
use crate::stats::Summary;
use crate::storage::Disks;
use leasehold_harness::clock::Deadline;
use leasehold_harness::ports;
use leasehold_harness::process::{POLL, Process, tool};

/// Length of a request, in bytes: about that of an acquire.
pub const REQUEST_LEN: usize = 128;
/// Length of an answer, in bytes: about that of a grant.
const ANSWER_LEN: usize = 64;
/// What requests consist of: anything but the log's own zeroes.
const CONTENT: u8 = b'r';

/// Time limit for the start of a node, which fills its log.
const START_LIMIT: Duration = Duration::from_secs(30);
/// Number of syncs that are measured for comparison.
const SYNCS: usize = 200;

/// A running probe.
#[derive(Debug)]
pub struct Probe {
    leader: SocketAddr,
    /// The leader, and its followers.
    processes: Vec<Process>,
    dir: TempDir,
}

impl Probe {
    /// Starts the nodes.
    pub fn start() -> io::Result<Self> {
        Self::start_on(None)
    }

    /// The same, with the logs on these disks.
    pub fn start_on(disks: Option<&Disks>) -> io::Result<Self> {
        let dir = tempfile::Builder::new().prefix("leasehold-probe-").tempdir()?;
        if let Some(disks) = disks {
            for (node, log) in ["1", "2", "3"].into_iter().enumerate() {
                std::os::unix::fs::symlink(disks.dir(node).join("log"), dir.path().join(log))?;
            }
        }
        let mut taken = Vec::new();
        let mut processes = Vec::new();
        let mut start = |log: &str, followers: &[SocketAddr], follows: bool| {
            let addr = ports::free(&mut taken)?;
            let mut command = Command::new(tool("bench")?);
            command.args(["probe-node", "--listen"]).arg(addr.to_string());
            command.arg("--log").arg(dir.path().join(log));
            for follower in followers {
                command.arg("--follower").arg(follower.to_string());
            }
            if follows {
                command.arg("--follows");
            }
            command.stdin(Stdio::null());
            processes.push(Process::spawn(command)?);
            io::Result::Ok(addr)
        };
        let followers = [start("2", &[], true)?, start("3", &[], true)?];
        let leader = start("1", &followers, false)?;
        connect(leader)?;
        // They end in this order: a leader without followers would complain.
        processes.reverse();
        Ok(Self { leader, processes, dir })
    }

    /// Runs a plan.
    pub fn run(&self, plan: Plan) -> io::Result<Outcome> {
        let nodes: Vec<u32> = self.processes.iter().map(Process::pid).collect();
        load::run(self.leader, plan, &nodes)
    }

    /// Returns the paths of the nodes' logs, the leader's first.
    pub fn logs(&self) -> [PathBuf; 3] {
        ["1", "2", "3"].map(|log| self.dir.path().join(log))
    }
}

/// Measures a plain `fdatasync` of one request in `dir`, which may be on a slow disk.
pub fn plain_sync(dir: &Path) -> io::Result<Summary> {
    Ok(Log::create(&dir.join("plain"))?.time_syncs(SYNCS)?.summary())
}

/// Connects to a node, which may still be starting.
fn connect(addr: SocketAddr) -> io::Result<TcpStream> {
    let deadline = Deadline::after(START_LIMIT);
    loop {
        match TcpStream::connect(addr) {
            Ok(stream) => {
                stream.set_nodelay(true)?;
                return Ok(stream);
            }
            Err(error) if deadline.passed() => return Err(error),
            Err(_) => std::thread::sleep(POLL),
        }
    }
}
