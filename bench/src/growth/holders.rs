//! Many sessions with one lock each. They live in a process of their own, so that they share no
//! runtime with the load and their processor time can be told from its.

use std::io::{self, BufRead as _, BufReader};
use std::net::SocketAddr;
use std::process::{ChildStdout, Command, Stdio};
use std::time::Duration;

use leasehold::{Client, Error, Guard, HoldState};
use leasehold_harness::process::Process;
use tokio::runtime::Runtime;

const TTL: Duration = Duration::from_secs(10);
const CONNECTIONS: usize = 8;
/// Number of sessions that are opened at a time.
const OPENING: usize = 1_024;

/// The process of the sessions. Dropping it kills the process.
#[derive(Debug)]
pub struct Holders {
    process: Process,
    output: BufReader<ChildStdout>,
}

impl Holders {
    /// Returns when all sessions hold their locks.
    pub fn start(addr: SocketAddr, sessions: usize) -> io::Result<Self> {
        let mut command = Command::new(std::env::current_exe()?);
        command.args(["hold", &addr.to_string(), &sessions.to_string()]);
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut process = Process::spawn(command)?;
        let output = BufReader::new(process.child().stdout.take().expect("it is piped"));
        let mut holders = Self { process, output };
        holders.read_count()?;
        Ok(holders)
    }

    /// Returns the process id.
    pub fn pid(&self) -> u32 {
        self.process.pid()
    }

    /// Ends the process, and returns the number of sessions that were lost.
    pub fn finish(mut self) -> io::Result<usize> {
        drop(self.process.child().stdin.take());
        self.read_count()
    }

    fn read_count(&mut self) -> io::Result<usize> {
        let mut line = String::new();
        self.output.read_line(&mut line)?;
        line.trim().parse().map_err(|_| io::Error::other("the process of the sessions has failed"))
    }
}

/// The process itself. Prints the number of locks once it holds them, and the number of lost ones at
/// the end of its input.
pub fn hold(addr: SocketAddr, sessions: usize) -> io::Result<()> {
    let runtime = Runtime::new()?;
    let guards = runtime.block_on(lock_all(addr, sessions)).map_err(io::Error::other)?;
    println!("{}", guards.len());
    io::copy(&mut io::stdin(), &mut io::sink())?;
    let lost = guards.iter().filter(|guard| matches!(guard.state(), HoldState::Lost(_)));
    println!("{}", lost.count());
    Ok(())
}

async fn lock_all(addr: SocketAddr, sessions: usize) -> Result<Vec<Guard>, Error> {
    let mut clients = Vec::new();
    for _ in 0..CONNECTIONS.min(sessions) {
        clients.push(Client::connect(&addr.to_string()).await?);
    }
    let start = |(first, client): (usize, Client)| {
        tokio::spawn(async move {
            let mut guards = Vec::new();
            for number in (first..sessions).step_by(OPENING) {
                guards.push(client.session(TTL)?.lock(format!("held/{number:07}")).await?);
            }
            Ok::<_, Error>(guards)
        })
    };
    let tasks: Vec<_> = (0..OPENING).zip(clients.into_iter().cycle()).map(start).collect();
    let mut guards = Vec::with_capacity(sessions);
    for task in tasks {
        guards.extend(task.await.expect("it does not panic")?);
    }
    Ok(guards)
}
