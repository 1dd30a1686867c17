//! `guard -- PROGRAM ARGS…`: runs a program, and frees its locks as soon as it has crashed.
//!
//! The client library in the program reports its sessions over an inherited socket. The guard adopts
//! every orphan of the program (`tree`), and kills nothing.
//!
//! Invariant (G1): no session is ended while a process could still rely on it. So the guard acts only
//! when it has no descendant, and no other process has the socket.

use std::ffi::OsString;
use std::os::fd::AsFd;
use std::process::{Command, ExitCode};
use std::time::Duration;

use leasehold::process_guard::{Ledger, VARIABLE};
use rustix::process::{Pid, Signal, WaitStatus, getpid, kill_process};
use serde_json::json;
use tokio::signal::unix;
use tokio::time::timeout;

use super::beside;
use super::exit::CliError;
use super::lock::{SETTLE, WITNESS_PATIENCE, Witness, cannot_run, code, note, pass_on, remove};
use super::options::Options;
use super::signals::{self, ENDING, PASSED_ON, Signals};
use super::tree::{Group, Tree};

/// What `guard --help` says besides its options.
const HELP: &str =
    "The program must use Leasehold's library for Rust, C or Python, which tells the guard how to
reach the cluster. When the program and all its descendants have ended, their locks are lost
at once, and not only after the TTL. The exit code is the program's.

  leasehold guard -- ./gateway";

/// How long the socket may stay open after the last descendant has ended.
const CLOSING: Duration = Duration::from_millis(500);

#[derive(clap::Args, Debug)]
#[command(after_help = HELP)]
pub(super) struct Args {
    /// Program and its arguments, passed on unchanged
    #[arg(last = true, required = true, value_name = "PROGRAM")]
    command: Vec<OsString>,
}

pub(super) async fn run(options: &Options, args: Args) -> Result<ExitCode, CliError> {
    let (mut ledger, socket, named) = Ledger::open().map_err(CliError::Io)?;
    let mut command = Command::new(&args.command[0]);
    pass_on(command.args(&args.command[1..]).env(VARIABLE, named), &[socket.as_fd()]);
    let mut program = Program::start(command).await?;
    drop(socket);
    let status = beside(program.wait_for_all(), async { drop(ledger.collect().await) }).await;
    let ended = tokio::select! {
        ended = timeout(options.timeout(), end_sessions(ledger, status)) => {
            ended.unwrap_or_else(|_| Err("the cluster has not answered".to_owned()))
        }
        () = ending(&mut program.signals) => Err("the guard was interrupted".to_owned()),
    };
    if let Err(why) = ended {
        let text = format!("the program's locks pass on only with their TTL: {why}");
        note(options.json, &json!({ "event": "left_to_expire", "message": text }), &text);
    }
    Ok(ExitCode::from(code(status)))
}

async fn end_sessions(mut ledger: Ledger, status: WaitStatus) -> Result<(), String> {
    let is_closed = matches!(timeout(CLOSING, ledger.collect()).await, Ok(Ok(())));
    if ledger.is_empty() {
        return Ok(());
    }
    if !is_closed {
        return Err("it has passed the guard's socket to a process that still runs".to_owned());
    }
    let cause = match status.terminating_signal() {
        Some(signal) => format!("signal {signal}"),
        None => format!("exit code {}", code(status)),
    };
    ledger.abandon_all(&cause).await.map_err(|error| error.message().to_owned())
}

async fn ending(signals: &mut Signals) {
    while !ENDING.contains(&signals.next().await) {}
}

/// The program and its descendants.
struct Program {
    pid: Pid,
    /// How the program itself ended.
    status: Option<WaitStatus>,
    tree: Tree,
    children: unix::Signal,
    signals: Signals,
    witness: Option<Witness>,
    /// Signals that the witness got, and that are not yet dealt with.
    witnessed: Vec<Signal>,
}

impl Program {
    async fn start(mut command: Command) -> Result<Self, CliError> {
        let (signals, children) = (Signals::of(&PASSED_ON)?, signals::of_children()?);
        let mut tree = Tree::new().map_err(CliError::Io)?;
        let mut witness = Witness::start(None).inspect(|witness| tree.exclude(witness.pid));
        if let Some(witness) = &mut witness {
            // Its first answer shows that it is ready for signals.
            witness.ask(WITNESS_PATIENCE).await;
        }
        let child = command.spawn().map_err(|error| cannot_run(command.get_program(), &error))?;
        let pid = Pid::from_child(&child);
        Ok(Self { pid, status: None, tree, children, signals, witness, witnessed: Vec::new() })
    }

    /// Returns how the program ended, once no descendant is left.
    async fn wait_for_all(&mut self) -> WaitStatus {
        loop {
            self.reap();
            if let Some(status) = self.status.filter(|_| self.tree.members().is_empty()) {
                if let Some(witness) = self.witness.take() {
                    remove(witness.pid);
                    self.tree.forget(witness.pid);
                }
                if self.tree.is_empty() {
                    // Those that came so far were meant for the program.
                    while self.signals.try_next().is_some() {}
                    return status;
                }
            }
            tokio::select! {
                _ = self.children.recv() => {}
                signal = self.signals.next() => self.pass_on(signal).await,
            }
        }
    }

    fn reap(&mut self) {
        while let Some((child, status)) = self.tree.reap() {
            if status.exited() || status.signaled() {
                self.witness.take_if(|witness| witness.pid == child);
                self.status = self.status.or((child == self.pid).then_some(status));
            }
        }
    }

    /// Passes a signal on to the program, unless that has got it too. After the program's end, a
    /// request to stop goes to what it has left behind.
    async fn pass_on(&mut self, signal: Signal) {
        tokio::time::sleep(SETTLE).await;
        if let Some(witness) = &mut self.witness {
            self.witnessed.extend(witness.ask(WITNESS_PATIENCE).await);
        }
        let was_for_all = self.witnessed.extract_if(.., |other| *other == signal).count() > 0;
        if self.status.is_none() {
            if !was_for_all || Group::of(self.pid) != Group::of(getpid()) {
                let _ = kill_process(self.pid, signal);
            }
        } else if ENDING.contains(&signal) {
            let mut members = self.tree.members();
            members.retain(|member| !was_for_all || !self.tree.is_at_home(member));
            self.tree.signal(&members, signal);
        }
    }
}
