//! A throw-away node for the tests of your own program.
//!
//! ```no_run
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! let node = leasehold::testing::TestNode::start()?;
//! let guard = node.session().await?.lock("jobs/nightly").await?;
//! node.lose("jobs/nightly")?;
//! guard.lost().await;
//! # Ok(())
//! # }
//! ```

use std::ffi::OsStr;
use std::io::{self, BufRead as _, BufReader, ErrorKind, Write as _};
use std::process::{Child, ChildStdout, Command, Stdio};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use crate::{Client, Error, Session};

const TTL: Duration = Duration::from_secs(2);

/// A real node on a free port. It stops and deletes its data when this value is dropped, or when the
/// process ends in any way.
#[derive(Debug)]
pub struct TestNode {
    process: Child,
    answers: Mutex<BufReader<ChildStdout>>,
    address: String,
}

impl TestNode {
    /// Starts the program that the variable `LEASEHOLDD` names, or else the `leaseholdd` on the
    /// `PATH`. Blocks until the node is ready.
    pub fn start() -> io::Result<Self> {
        Self::start_with_shards(1)
    }

    /// Like `start`, with 1 to 64 shards. Use as many as in production, where `lock_all` refuses keys
    /// of different shards.
    pub fn start_with_shards(shards: u32) -> io::Result<Self> {
        let named = std::env::var_os("LEASEHOLDD").filter(|path| !path.is_empty());
        Self::start_program_with_shards(named.unwrap_or_else(|| "leaseholdd".into()), shards)
    }

    /// Like `start`, with the path of `leaseholdd`.
    pub fn start_program(program: impl AsRef<OsStr>) -> io::Result<Self> {
        Self::start_program_with_shards(program, 1)
    }

    /// Like `start_with_shards`, with the path of `leaseholdd`.
    pub fn start_program_with_shards(program: impl AsRef<OsStr>, shards: u32) -> io::Result<Self> {
        let mut command = Command::new(&program);
        command.arg("test-node").stdin(Stdio::piped()).stdout(Stdio::piped());
        command.arg(format!("--shards={shards}"));
        let mut process = command.spawn().map_err(|error| explain(program.as_ref(), &error))?;
        let mut answers = BufReader::new(process.stdout.take().expect("it is piped"));
        let address = read_line(&mut answers);
        // Made first, so that a process that has failed is reaped.
        let mut node = Self { process, answers: Mutex::new(answers), address: String::new() };
        node.address = address?;
        Ok(node)
    }

    /// The node's address, for `Client::connect`.
    pub fn address(&self) -> &str {
        &self.address
    }

    /// Connects a new client, and returns a session with a TTL of 2 s, which notices a loss quickly.
    pub async fn session(&self) -> Result<Session, Error> {
        Client::connect(&self.address).await?.session(TTL)
    }

    /// Takes a key away from all its holders, which notice the loss at their next renewal. Blocks for
    /// one request to the node, and fails if nobody holds the key.
    pub fn lose(&self, key: impl AsRef<[u8]>) -> io::Result<()> {
        let hex: Vec<_> = key.as_ref().iter().map(|byte| format!("{byte:02x}")).collect();
        self.ask(&format!("lose {}", hex.concat()))
    }

    /// Freezes the node until `resume`, as in an outage. Locks are soon at risk, and are lost when
    /// their TTL runs out.
    pub fn pause(&self) -> io::Result<()> {
        self.ask("pause")
    }

    /// Lets a paused node run again.
    pub fn resume(&self) -> io::Result<()> {
        self.ask("resume")
    }

    fn ask(&self, line: &str) -> io::Result<()> {
        let mut answers = self.answers.lock().unwrap_or_else(PoisonError::into_inner);
        writeln!(self.process.stdin.as_ref().expect("it is piped"), "{line}")?;
        match read_line(&mut answers)? {
            answer if answer == "ok" => Ok(()),
            answer => Err(io::Error::other(answer)),
        }
    }
}

impl Drop for TestNode {
    fn drop(&mut self) {
        // `wait` closes the input, which stops the node.
        let _ = self.process.wait();
    }
}

fn read_line(answers: &mut BufReader<ChildStdout>) -> io::Result<String> {
    let ended = "leaseholdd has exited; see its error output";
    answers.lines().next().unwrap_or_else(|| Err(io::Error::other(ended)))
}

fn explain(program: &OsStr, error: &io::Error) -> io::Error {
    let program = program.display();
    let text = match error.kind() {
        ErrorKind::NotFound => format!(
            "{program} was not found. Install the leasehold-server package (see \
             docs/operate/install.md), or set LEASEHOLDD to the program's path"
        ),
        _ => format!("{program}: {error}"),
    };
    io::Error::new(error.kind(), text)
}
