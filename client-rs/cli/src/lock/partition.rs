//! The worker's side of the commands of a group. Each command has a `runner`, and the worker is their
//! supervisor: it kills the tree of a runner that dies or hangs.
//!
//! Invariants:
//! - `Commands::run` does not return before the command's tree has ended.
//! - Starting commands never delays the news of a renewal to those that run.

use std::cell::RefCell;
use std::ffi::OsString;
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::pin::pin;
use std::process::Stdio;
use std::time::Duration;

use leasehold::group::{Partition, PartitionMonitor};
use rustix::process::{Pid, Resource, Rlimit, getrlimit, setrlimit};
use serde::Serialize;
use tokio::io::AsyncWriteExt;
use tokio::net::unix::OwnedWriteHalf;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::task::JoinSet;

use super::super::exit::{CliError, FAILED, LOST};
use super::super::tree::{Member, Tree};
use super::clock::Moment;
use super::keeper::parse;
use super::link::{self, Input};
use super::report::note_detached;
use super::runner::{Instruction, Start};
use super::supervisor::{LOOK, LOOK_AGAIN, kill_lead, note_out_of_reach, out_of_reach, sleep};
use super::{Interruption, Launch, Leftovers, RUNNER, Word};

/// How long after the grace a runner may take to end its tree, before the worker does that itself.
const RUNNER_PATIENCE: Duration = Duration::from_secs(5);

/// A command's exit code, which is `LOST` if its partition was, and what interrupted its work.
pub(crate) type CommandEnd = (u8, Option<Interruption>);

/// Runs one command for each partition.
pub(crate) struct Commands {
    command: Vec<OsString>,
    /// Variables that all commands get.
    environment: Vec<(&'static str, String)>,
    ttl: Duration,
    /// Grace period between TERM and KILL when a partition moves.
    grace: Duration,
    /// Time between TERM and the end of validity.
    lead: Duration,
    signals_command_only: bool,
    open_files: Option<u64>,
    /// One command at a time starts on each processor that the worker may use.
    starts: Semaphore,
    /// Runners that do their job are excluded, so all that is in it must be killed.
    tree: RefCell<Tree>,
}

impl Commands {
    pub(crate) fn new(
        command: Vec<OsString>,
        environment: Vec<(&'static str, String)>,
        ttl: Duration,
        grace: Duration,
        signals_command_only: bool,
    ) -> Result<Self, CliError> {
        // Each partition takes a descriptor. If the limit stays, starting a command names the error.
        let limit = getrlimit(Resource::Nofile);
        let _ = setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit });
        let tree = RefCell::new(Tree::new().map_err(CliError::Io)?);
        let starts = Semaphore::new(std::thread::available_parallelism().map_or(1, usize::from));
        let (lead, open_files) = (grace.min(ttl / 5), limit.current);
        Ok(Self {
            command,
            environment,
            ttl,
            grace,
            lead,
            signals_command_only,
            open_files,
            starts,
            tree,
        })
    }

    /// Call it after each SIGCHLD.
    pub(crate) fn reap(&self) {
        while self.tree.borrow_mut().reap().is_some() {}
    }

    /// Runs the command for as long as the partition is owned.
    pub(crate) async fn run(
        &self,
        partition: &Partition,
        json: bool,
    ) -> Result<CommandEnd, CliError> {
        let turn = tokio::select! {
            biased;
            () = partition.stopping() => return Ok((LOST, None)),
            turn = self.turn(partition) => turn,
        };
        let (ours, theirs) = UnixStream::pair().map_err(CliError::Io)?;
        let (words, mut output) = link::split(ours).map_err(CliError::Io)?;
        let runner = link::spawn(link::itself(RUNNER, &[theirs.as_fd()]).stdin(Stdio::null()))?;
        self.tree.borrow_mut().exclude(runner);
        drop(theirs);
        // A runner that has gone is found out by its closed output.
        let _ = output.write_all(line(&self.start(partition)).as_bytes()).await;
        let mut instructing = JoinSet::new();
        instructing.spawn(instruct(output, partition.monitor(), self.ttl / 16));
        match self.follow(partition, words, turn, json).await {
            Some(Word::Ended { exit, out_of_reach, interruption }) => {
                note_out_of_reach(json, &out_of_reach);
                Ok((exit, interruption))
            }
            Some(Word::Failed { error, .. }) => {
                let text = error["message"].as_str().unwrap_or_default().to_owned();
                Err(CliError::Command { code: FAILED, text })
            }
            _ => {
                note_out_of_reach(json, &self.kill(runner).await);
                Ok((LOST, Some(Interruption::Loss)))
            }
        }
    }

    /// Waits until another command may start. While a renewal is overdue, the worker takes on no more load.
    async fn turn(&self, partition: &Partition) -> Option<SemaphorePermit<'_>> {
        let turn = self.starts.acquire().await.ok();
        while partition.remaining() < self.ttl / 2 {
            sleep(LOOK.min(self.ttl / 10)).await;
        }
        turn
    }

    fn start(&self, partition: &Partition) -> Start {
        let own = [
            ("LEASEHOLD_PARTITION", partition.number().to_string()),
            ("LEASEHOLD_KEY", partition.key().to_owned()),
            ("LEASEHOLD_TOKEN", partition.token().to_string()),
        ];
        let variables = self.environment.iter().cloned().chain(own);
        Start {
            launch: Launch {
                command: self.command.clone(),
                grace: self.grace,
                lead: self.lead,
                leftovers: Leftovers::Stopped,
                signals_command_only: self.signals_command_only,
            },
            environment: variables.map(|(name, value)| (name.to_owned(), value)).collect(),
            open_files: self.open_files,
        }
    }

    /// Returns the runner's last word; `None` if it has died or is too late.
    async fn follow(
        &self,
        partition: &Partition,
        mut words: Input,
        mut turn: Option<SemaphorePermit<'_>>,
        json: bool,
    ) -> Option<Word> {
        let mut overdue = pin!(async {
            partition.stopping().await;
            tokio::time::sleep(self.grace + RUNNER_PATIENCE).await;
        });
        let monitor = partition.monitor();
        loop {
            let left_to_runner = partition.remaining().checked_sub(kill_lead(self.lead) / 2)?;
            tokio::select! {
                biased;
                line = words.next_line() => match parse(line)? {
                    last @ (Word::Ended { .. } | Word::Failed { .. }) => return Some(last),
                    Word::Detached { pids } => note_detached(json, &pids),
                    _ => {}
                },
                () = monitor.ended() => {}
                () = &mut overdue => return None,
                () = sleep(left_to_runner.min(RUNNER_PATIENCE)) => {}
            }
            // The command has started, or its runner hangs.
            drop(turn.take());
        }
    }

    /// Returns the processes that are out of reach.
    async fn kill(&self, runner: Pid) -> Vec<i32> {
        self.tree.borrow_mut().forget(runner);
        loop {
            let rest = self.tree.borrow().kill(|_| true);
            if !rest.iter().any(Member::is_in_reach) {
                return out_of_reach(&rest);
            }
            sleep(LOOK_AGAIN).await;
            self.reap();
        }
    }
}

/// Tells a runner of each renewal, and when its partition moves. Runs on the client's threads.
async fn instruct(output: OwnedWriteHalf, partition: PartitionMonitor, period: Duration) {
    // Never waits: a runner that does not read is killed by `Commands::follow`.
    let say = |instruction| rustix::io::write(output.as_ref(), line(&instruction).as_bytes());
    let (mut sent, mut was_stopped) = (Moment::now(), false);
    loop {
        // In this order, a pause between the two makes the end earlier.
        let until = Moment::now().after(partition.remaining());
        // Each line wakes the runner, so an unchanged deadline is not repeated.
        if until.left().abs_diff(sent.left()) > LOOK_AGAIN && say(Instruction::Until(until)).is_ok()
        {
            sent = until;
        }
        tokio::select! {
            () = partition.stopping(), if !was_stopped => {
                was_stopped = true;
                let _ = say(Instruction::Stop);
            }
            () = sleep(period) => {}
        }
    }
}

fn line(message: &impl Serialize) -> String {
    serde_json::to_string(message).expect("messages are plain") + "\n"
}
