//! A worker: a separate process that acquires one lock and writes to a store with its token. The
//! demo and the tests start it, control it with text lines, and kill or stop it.
//!
//! It reads one order per line from its standard input and writes one JSON event per line to its
//! standard output. At the end of its input it releases the lock and exits.

use std::io::{self, BufRead as _, BufReader, Write as _};
use std::net::SocketAddr;
use std::process::{ChildStdin, Command, Stdio};
use std::sync::mpsc;
use std::time::Duration;

use leasehold::{Client, Config, Guard, HoldState};
use rustix::process::Signal;
use serde::{Deserialize, Serialize};

use crate::clock::{Deadline, now_ns};
use crate::cluster::PATIENCE;
use crate::process::Process;
use crate::store::{self, Answer};

/// Parameters of a worker.
#[derive(Clone, Debug, clap::Args)]
pub struct Settings {
    /// Name of the worker.
    #[arg(long)]
    pub name: String,
    /// Endpoints of the cluster.
    #[arg(long)]
    pub endpoints: String,
    /// Key of the lock.
    #[arg(long)]
    pub key: String,
    /// TTL of the session, in milliseconds.
    #[arg(long)]
    pub ttl_ms: u64,
    /// Address of the store.
    #[arg(long)]
    pub store: SocketAddr,
    /// Address of a slow path to the store.
    #[arg(long)]
    pub slow_road: SocketAddr,
}

/// An order, one per line: `write TEXT`, `post TEXT` (over the slow path), `check`, `release`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Order {
    /// Write to the store with the lock's token and report the answer.
    Write(String),
    /// Send a write over the slow path.
    Post(String),
    /// Report whether the lock is held.
    Check,
    /// Release the lock.
    Release,
}

impl Order {
    fn line(&self) -> String {
        match self {
            Self::Write(text) => format!("write {text}\n"),
            Self::Post(text) => format!("post {text}\n"),
            Self::Check => "check\n".to_owned(),
            Self::Release => "release\n".to_owned(),
        }
    }

    fn parse(line: &str) -> Option<Self> {
        let (verb, text) = line.split_once(' ').unwrap_or((line, ""));
        match verb {
            "write" => Some(Self::Write(text.to_owned())),
            "post" => Some(Self::Post(text.to_owned())),
            "check" => Some(Self::Check),
            "release" => Some(Self::Release),
            _ => None,
        }
    }
}

/// An event that a worker reports.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "event", rename_all = "snake_case")]
pub enum Event {
    /// The worker is connected and has requested the lock.
    Asked,
    /// The worker holds the lock.
    Granted {
        /// The fencing token.
        token: u64,
    },
    /// The store answered a write.
    Wrote {
        /// Whether the store accepted the write.
        taken: bool,
        /// The token that was sent.
        token: u64,
        /// The highest token that the store has seen, if it refused.
        highest: Option<u64>,
    },
    /// A write was sent over the slow path.
    Posted {
        /// The token that it carries.
        token: u64,
    },
    /// The answer to `check`.
    State {
        /// When the library was queried.
        at_ns: u64,
        /// Whether the library reports the lock as held, at risk or not.
        held: bool,
        /// Remaining validity, in milliseconds.
        remaining_ms: u64,
        /// The token.
        token: u64,
    },
    /// The lock was lost.
    Lost {
        /// Why.
        cause: String,
    },
    /// The lock was released.
    Released,
    /// Something failed.
    Failed {
        /// What.
        message: String,
    },
}

/// Runs a worker until its input ends.
pub fn run(settings: &Settings) -> io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let result = runtime.block_on(work(settings));
    if let Err(error) = &result {
        tell(&Event::Failed { message: error.to_string() });
    }
    result
}

async fn work(settings: &Settings) -> io::Result<()> {
    let config = Config::new(&settings.endpoints).map_err(io::Error::other)?;
    let config = config.label(settings.name.clone());
    let client = Client::with_config(config).await.map_err(io::Error::other)?;
    let ttl = Duration::from_millis(settings.ttl_ms);
    let session = client.session(ttl).map_err(io::Error::other)?;
    let mut orders = orders();
    tell(&Event::Asked);
    let acquired = session.lock(settings.key.as_str()).value(settings.name.as_str());
    let guard = tokio::select! {
        guard = acquired => guard.map_err(io::Error::other)?,
        // The input ended, or an order arrived before the lock was granted.
        _ = orders.recv() => return Ok(()),
    };
    tell(&Event::Granted { token: guard.token().0 });
    serve(settings, guard, &mut orders).await?;
    session.close().await.map_err(io::Error::other)
}

async fn serve(
    settings: &Settings,
    guard: Guard,
    orders: &mut tokio::sync::mpsc::Receiver<Order>,
) -> io::Result<()> {
    let token = guard.token().0;
    let lost = guard.lost();
    tokio::pin!(lost);
    let mut told = false;
    loop {
        let order = tokio::select! {
            biased;
            // Orders take precedence: a worker that was stopped and resumed must answer `check`
            // from the guard's own state, before it processes the notification that the lock was
            // lost.
            order = orders.recv() => order,
            cause = &mut lost, if !told => {
                told = true;
                tell(&Event::Lost { cause: cause.name().to_owned() });
                continue;
            }
        };
        match order {
            None => return Ok(()),
            Some(Order::Write(text)) => {
                let answer = store::put(settings.store, &settings.key, token, &text)?;
                let highest = match answer {
                    Answer::Taken => None,
                    Answer::Refused { highest } => Some(highest),
                };
                tell(&Event::Wrote { taken: highest.is_none(), token, highest });
            }
            Some(Order::Post(text)) => {
                store::post(settings.slow_road, &settings.key, token, &text)?;
                tell(&Event::Posted { token });
            }
            Some(Order::Check) => {
                let at_ns = now_ns();
                let held = !matches!(guard.state(), HoldState::Lost(_));
                let remaining_ms = guard.remaining().as_millis() as u64;
                tell(&Event::State { at_ns, held, remaining_ms, token });
            }
            Some(Order::Release) => {
                guard.release().await.map_err(io::Error::other)?;
                tell(&Event::Released);
                return Ok(());
            }
        }
    }
}

/// Reads orders on a separate thread.
fn orders() -> tokio::sync::mpsc::Receiver<Order> {
    let (sender, receiver) = tokio::sync::mpsc::channel(16);
    std::thread::spawn(move || {
        for line in io::stdin().lines().map_while(Result::ok) {
            let Some(order) = Order::parse(&line) else { continue };
            if sender.blocking_send(order).is_err() {
                return;
            }
        }
    });
    receiver
}

fn tell(event: &Event) {
    let line = serde_json::to_string(event).expect("an event has a JSON form");
    let mut out = io::stdout().lock();
    // The process that started this worker may have ended; then no reader is left.
    let _ = writeln!(out, "{line}").and_then(|()| out.flush());
}

/// A worker's process, as its parent controls it.
#[derive(Debug)]
pub struct Worker {
    process: Process,
    input: Option<ChildStdin>,
    events: mpsc::Receiver<Event>,
}

impl Worker {
    /// Starts a worker with a program that has the subcommand `worker`.
    pub fn start(program: &std::path::Path, settings: &Settings) -> io::Result<Self> {
        let mut command = Command::new(program);
        command.arg("worker");
        command.arg(format!("--name={}", settings.name));
        command.arg(format!("--endpoints={}", settings.endpoints));
        command.arg(format!("--key={}", settings.key));
        command.arg(format!("--ttl-ms={}", settings.ttl_ms));
        command.arg(format!("--store={}", settings.store));
        command.arg(format!("--slow-road={}", settings.slow_road));
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut process = Process::spawn(command)?;
        let input = process.child().stdin.take();
        let output = process.child().stdout.take().expect("the output is a pipe");
        let (sender, events) = mpsc::channel();
        // The thread ends with the pipe, at the latest when the process is killed.
        std::thread::spawn(move || {
            for line in BufReader::new(output).lines().map_while(Result::ok) {
                let message = format!("not an event: {line}");
                let event = serde_json::from_str(&line).unwrap_or(Event::Failed { message });
                if sender.send(event).is_err() {
                    return;
                }
            }
        });
        Ok(Self { process, input, events })
    }

    /// Sends an order.
    pub fn order(&mut self, order: &Order) -> io::Result<()> {
        let input = self.input.as_mut().ok_or(io::ErrorKind::BrokenPipe)?;
        input.write_all(order.line().as_bytes())
    }

    /// Waits for the next event.
    pub fn event(&self, limit: Duration) -> io::Result<Event> {
        self.events.recv_timeout(limit).map_err(|error| {
            let text = format!("a worker said nothing within {limit:?}: {error}");
            io::Error::new(io::ErrorKind::TimedOut, text)
        })
    }

    /// Starts a worker and waits until it has asked for its lock.
    pub fn asking(settings: &Settings) -> Self {
        let program = crate::process::tool("examples/demo").expect("built");
        let worker = Self::start(&program, settings).expect("a worker");
        assert_eq!(worker.event(PATIENCE).expect("an event"), Event::Asked);
        worker
    }

    /// Waits for the next event, which must be a grant, and returns its token.
    pub fn granted(&self) -> u64 {
        match self.event(PATIENCE).expect("an event") {
            Event::Granted { token } => token,
            other => panic!("no grant, but {other:?}"),
        }
    }

    /// Returns the next event if one has already arrived.
    pub fn try_event(&self) -> Option<Event> {
        self.events.try_recv().ok()
    }

    /// Sends an order and returns what `fits` extracts from the first matching event; events before
    /// it are dropped.
    pub fn ask<T>(
        &mut self,
        order: &Order,
        limit: Duration,
        fits: impl Fn(&Event) -> Option<T>,
    ) -> io::Result<T> {
        self.order(order)?;
        let deadline = Deadline::after(limit);
        loop {
            let event = self.event(deadline.left())?;
            if let Some(found) = fits(&event) {
                return Ok(found);
            }
            if let Event::Failed { message } = event {
                return Err(io::Error::other(message));
            }
        }
    }

    /// Kills the worker with SIGKILL.
    pub fn kill(&mut self) -> io::Result<()> {
        self.process.kill().map(|_| ())
    }

    /// Sends a signal.
    pub fn signal(&mut self, signal: Signal) -> io::Result<()> {
        self.process.signal(signal)
    }

    /// Closes the worker's input and waits until it has exited successfully.
    pub fn finish(mut self, limit: Duration) -> io::Result<()> {
        self.input = None;
        let status = self.process.wait(limit)?;
        if status.success() {
            Ok(())
        } else {
            Err(io::Error::other(format!("ended with {status}")))
        }
    }
}
