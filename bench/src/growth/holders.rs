//! Many sessions with one lock each. They live in a process of their own, so that they share no
//! runtime with the load and their processor time can be told from its.

use std::io::{self, BufRead as _, BufReader, Write as _};
use std::net::SocketAddr;
use std::process::{ChildStdout, Command, Stdio};
use std::time::Duration;

use leasehold::{Client, Error, Guard, HoldState};
use leasehold_harness::process::Process;
use serde::{Deserialize, Serialize};
use tokio::runtime::Runtime;

/// The TTL of `Holders::start`.
pub(crate) const TTL: Duration = Duration::from_secs(10);
const CONNECTIONS: usize = 8;
/// Number of sessions that are opened at a time.
pub(crate) const OPENING: usize = 1_024;

/// The sessions of one process.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Crowd {
    pub(crate) addr: SocketAddr,
    pub(crate) is_etcd: bool,
    pub(crate) sessions: usize,
    /// Number of clients that share them, each with its own connections.
    pub(crate) clients: usize,
    pub(crate) ttl: Duration,
}

/// What has happened to the sessions so far.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Counts {
    pub(crate) renewals: u64,
    pub(crate) lost: usize,
}

/// The process of the sessions. Dropping it kills the process.
#[derive(Debug)]
pub struct Holders {
    process: Process,
    output: BufReader<ChildStdout>,
}

impl Holders {
    /// Starts sessions that share a few clients of Leasehold.
    pub fn start(addr: SocketAddr, sessions: usize) -> io::Result<Self> {
        let clients = CONNECTIONS.min(sessions);
        Self::of(Crowd { addr, is_etcd: false, sessions, clients, ttl: TTL })
    }

    /// Returns when all sessions hold their locks.
    pub(crate) fn of(crowd: Crowd) -> io::Result<Self> {
        let mut command = Command::new(std::env::current_exe()?);
        command.args(["hold", &serde_json::to_string(&crowd)?]);
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut process = Process::spawn(command)?;
        let output = BufReader::new(process.child().stdout.take().expect("it is piped"));
        let mut holders = Self { process, output };
        holders.counts()?;
        Ok(holders)
    }

    /// Returns the process id.
    pub fn pid(&self) -> u32 {
        self.process.pid()
    }

    /// Ends the process, and returns the number of sessions that were lost.
    pub fn finish(mut self) -> io::Result<usize> {
        Ok(self.counts()?.lost)
    }

    pub(crate) fn counts(&mut self) -> io::Result<Counts> {
        writeln!(self.process.child().stdin.as_mut().expect("it is piped"))?;
        let mut line = String::new();
        self.output.read_line(&mut line)?;
        serde_json::from_str(&line)
            .map_err(|_| io::Error::other("the process of the sessions has failed"))
    }
}

/// The process itself. Once it holds the locks, it answers each line of its input with the counts.
pub fn hold(crowd_json: &str) -> io::Result<()> {
    let (crowd, runtime) = (serde_json::from_str::<Crowd>(crowd_json)?, Runtime::new()?);
    #[cfg(feature = "peers")]
    if crowd.is_etcd {
        return report(runtime.block_on(super::etcd::hold(crowd)).map_err(io::Error::other)?);
    }
    let (clients, guards) = runtime.block_on(lock_all(crowd)).map_err(io::Error::other)?;
    report(|| Counts {
        renewals: clients.iter().map(|client| client.metrics().renewals).sum(),
        lost: guards.iter().filter(|guard| matches!(guard.state(), HoldState::Lost(_))).count(),
    })
}

fn report(counts: impl Fn() -> Counts) -> io::Result<()> {
    for _ in io::stdin().lines().map_while(Result::ok) {
        println!("{}", serde_json::to_string(&counts())?);
    }
    Ok(())
}

async fn lock_all(crowd: Crowd) -> Result<(Vec<Client>, Vec<Guard>), Error> {
    let mut clients = Vec::new();
    for _ in 0..crowd.clients {
        clients.push(Client::connect(&crowd.addr.to_string()).await?);
    }
    let (process, openers) = (std::process::id(), OPENING.max(crowd.clients).min(crowd.sessions));
    let start = |(first, client): (usize, Client)| {
        tokio::spawn(async move {
            if crowd.clients == crowd.sessions {
                tokio::time::sleep(crowd.start_of(first)).await;
            }
            let mut guards = Vec::new();
            for number in (first..crowd.sessions).step_by(openers) {
                let key = format!("held/{process}/{number:07}");
                guards.push(client.session(crowd.ttl)?.lock(key).await?);
            }
            Ok::<_, Error>(guards)
        })
    };
    let tasks: Vec<_> = (0..openers).zip(clients.iter().cloned().cycle()).map(start).collect();
    let mut guards = Vec::with_capacity(crowd.sessions);
    for task in tasks {
        guards.extend(task.await.expect("it does not panic")?);
    }
    Ok((clients, guards))
}

impl Crowd {
    /// Returns when a session with a client of its own starts. Independent programs do not renew in step,
    /// which would be cheaper.
    pub(crate) fn start_of(&self, session: usize) -> Duration {
        (self.ttl / 3).max(Duration::from_secs(2)).mul_f64(session as f64 / self.sessions as f64)
    }
}
