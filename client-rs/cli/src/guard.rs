//! `guard -- PROGRAM ARGS…`: runs a program, and frees its locks as soon as it has crashed.
//!
//! The client library in the program reports its sessions over an inherited socket. The guard adopts
//! every orphan of the program (`tree`), and kills nothing.
//!
//! Invariant (G1): no session is ended while a process could still rely on it. So the guard acts only
//! when it has no descendant, and no other process has the socket. If descendants outlive the program and
//! its sessions, the guard exits without acting.

use std::ffi::OsString;
use std::os::fd::AsFd;
use std::pin::pin;
use std::process::{Command, ExitCode};
use std::time::Duration;

use leasehold::process_guard::{Ledger, VARIABLE};
use rustix::process::{Pid, Signal, WaitStatus, getpid, kill_process};
use serde_json::json;
use tokio::signal::unix;
use tokio::time::{sleep, timeout};

use super::beside;
use super::exit::CliError;
use super::lock::{SETTLE, WITNESS_PATIENCE, Witness, cannot_run, code, note, pass_on, remove};
use super::options::Options;
use super::signals::{self, ENDING, PASSED_ON, Signals};
use super::tree::{Group, Tree};

/// What `guard --help` says besides its options.
const HELP: &str =
    "The program must use Leasehold's library for Rust, C, Python or Java, which tells the guard how to
reach the cluster. When the program and all its descendants have ended, their locks are lost
at once, and not only after the TTL. The exit code is the program's. If descendants outlive
the program, the guard waits for them only while there are locks left to free.

  leasehold guard -- ./gateway";

/// How long the socket may stay open after the last descendant has ended.
const CLOSING: Duration = Duration::from_millis(500);

/// Time between two checks whether there are locks left to free.
const CHECK_EVERY: Duration = Duration::from_millis(500);
/// After a successful exit, how long a daemon that the program has started may take to open a session.
const DAEMON_START: Duration = Duration::from_secs(5);
/// The most processes that a message names.
const NAMED_MAX: usize = 20;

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
    let status = beside(program.wait_for_exit(), async { drop(ledger.collect().await) }).await;
    tokio::select! {
        biased;
        () = program.wait_for_descendants(status, options.json) => {}
        why = wait_for_leases(&mut ledger, status, options.timeout()) => {
            let text = format!("the guard exits although descendants still run: {why}");
            note(options.json, &json!({ "event": "descendants_left", "message": text }), &text);
            program.dismiss_witness();
            return Ok(ExitCode::from(code(status)));
        }
    }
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

/// Returns, with the reason, once the guard could free nothing by waiting. After a successful exit, a
/// descendant with an idle session is the service itself, and is guarded further.
async fn wait_for_leases(ledger: &mut Ledger, status: WaitStatus, patience: Duration) -> String {
    let is_success = code(status) == 0;
    let mut pause = if is_success { DAEMON_START } else { CHECK_EVERY };
    loop {
        beside(sleep(pause), async { drop(ledger.collect().await) }).await;
        match timeout(patience, ledger.has_live_lease(is_success)).await {
            Ok(Ok(false)) => return "no lock is left to free".to_owned(),
            Ok(Err(error)) if !is_success => return error.message().to_owned(),
            Err(_) if !is_success => return "the cluster has not answered".to_owned(),
            _ => pause = CHECK_EVERY,
        }
    }
}

fn cause(status: WaitStatus) -> String {
    match status.terminating_signal() {
        Some(signal) => format!("signal {signal}"),
        None => format!("exit code {}", code(status)),
    }
}

async fn end_sessions(mut ledger: Ledger, status: WaitStatus) -> Result<(), String> {
    let is_closed = matches!(timeout(CLOSING, ledger.collect()).await, Ok(Ok(())));
    if ledger.is_empty() {
        return Ok(());
    }
    if !is_closed {
        return Err("it has passed the guard's socket to a process that still runs".to_owned());
    }
    ledger.abandon_all(&cause(status)).await.map_err(|error| error.message().to_owned())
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

    async fn wait_for_exit(&mut self) -> WaitStatus {
        loop {
            self.reap();
            if let Some(status) = self.status {
                return status;
            }
            tokio::select! {
                _ = self.children.recv() => {}
                signal = self.signals.next() => self.pass_on(signal).await,
            }
        }
    }

    /// Returns once no descendant is left, and names those that do not end promptly.
    async fn wait_for_descendants(&mut self, status: WaitStatus, json: bool) {
        let (mut soon, mut were_named) = (pin!(sleep(CHECK_EVERY / 2)), false);
        loop {
            self.reap();
            if self.tree.members().is_empty() {
                self.dismiss_witness();
                if self.tree.is_empty() {
                    // Those that came so far were meant for the program.
                    while self.signals.try_next().is_some() {}
                    return;
                }
            }
            tokio::select! {
                _ = self.children.recv() => {}
                signal = self.signals.next() => self.pass_on(signal).await,
                () = &mut soon, if !were_named => {
                    were_named = true;
                    self.name_descendants(status, json);
                }
            }
        }
    }

    fn name_descendants(&self, status: WaitStatus, json: bool) {
        let members = self.tree.members();
        let pids: Vec<i32> =
            members.iter().take(NAMED_MAX).map(|member| member.pid.as_raw_pid()).collect();
        let list = pids.iter().map(i32::to_string).collect::<Vec<_>>().join(" ");
        let text = format!(
            "the program has ended with {}; waiting until its locks expire or these descendants end: {list}",
            cause(status)
        );
        note(
            json,
            &json!({ "event": "waiting_for_descendants", "pids": pids, "message": text }),
            &text,
        );
    }

    fn dismiss_witness(&mut self) {
        if let Some(witness) = self.witness.take() {
            remove(witness.pid);
            self.tree.forget(witness.pid);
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
        sleep(SETTLE).await;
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
