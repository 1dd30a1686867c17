//! The worker's side of the commands of a group. Each command has a `runner`, and the worker is their
//! supervisor: it kills the tree of a runner that dies or hangs.
//!
//! Invariant: `Commands::run` does not return before the command's tree has ended.

use std::cell::RefCell;
use std::ffi::OsString;
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::process::Stdio;
use std::time::Duration;

use leasehold::group::Partition;
use rustix::process::{Pid, Resource, Rlimit, getrlimit, setrlimit};
use serde::Serialize;
use tokio::io::AsyncWriteExt;
use tokio::net::unix::OwnedWriteHalf;

use super::super::exit::{CliError, FAILED, LOST};
use super::super::tree::{Member, Tree};
use super::clock::Moment;
use super::keeper::parse;
use super::link::{self, Input};
use super::runner::{Instruction, Start};
use super::supervisor::{LOOK_AGAIN, kill_lead, note_out_of_reach, out_of_reach, sleep};
use super::{Launch, RUNNER, Word};

/// Runs one command for each partition.
pub(crate) struct Commands {
    command: Vec<OsString>,
    /// Variables that all commands get.
    environment: Vec<(&'static str, String)>,
    /// Time between TERM and the end of validity.
    lead: Duration,
    open_files: Option<u64>,
    /// Runners that do their job are excluded, so all that is in it must be killed.
    tree: RefCell<Tree>,
}

impl Commands {
    /// `validity` is the longest time for which a partition is certain.
    pub(crate) fn new(
        command: Vec<OsString>,
        environment: Vec<(&'static str, String)>,
        validity: Duration,
    ) -> Result<Self, CliError> {
        // Each partition takes a descriptor. If the limit stays, starting a command names the error.
        let limit = getrlimit(Resource::Nofile);
        let _ = setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit });
        let tree = RefCell::new(Tree::new().map_err(CliError::Io)?);
        Ok(Self { command, environment, lead: validity / 5, open_files: limit.current, tree })
    }

    /// Call it after each SIGCHLD.
    pub(crate) fn reap(&self) {
        while self.tree.borrow_mut().reap().is_some() {}
    }

    /// Runs the command for as long as the partition is owned. Returns its exit code, or `LOST` if it
    /// had to be ended.
    pub(crate) async fn run(&self, partition: &Partition, json: bool) -> Result<u8, CliError> {
        let (ours, theirs) = UnixStream::pair().map_err(CliError::Io)?;
        let (words, mut output) = link::split(ours).map_err(CliError::Io)?;
        let runner = link::spawn(link::itself(RUNNER, &[theirs.as_fd()]).stdin(Stdio::null()))?;
        self.tree.borrow_mut().exclude(runner);
        drop(theirs);
        // A runner that has gone is found out by its closed output.
        let _ = output.write_all(line(&self.start(partition)).as_bytes()).await;
        match self.follow(partition, words, &output).await {
            Some(Word::Ended { exit, out_of_reach }) => {
                note_out_of_reach(json, &out_of_reach);
                Ok(exit)
            }
            Some(Word::Failed { error, .. }) => {
                let text = error["message"].as_str().unwrap_or_default().to_owned();
                Err(CliError::Command { code: FAILED, text })
            }
            _ => {
                note_out_of_reach(json, &self.kill(runner).await);
                Ok(LOST)
            }
        }
    }

    fn start(&self, partition: &Partition) -> Start {
        let own = [
            ("LEASEHOLD_PARTITION", partition.number().to_string()),
            ("LEASEHOLD_KEY", partition.key().to_owned()),
            ("LEASEHOLD_TOKEN", partition.token().to_string()),
        ];
        let variables = self.environment.iter().cloned().chain(own);
        Start {
            launch: Launch { command: self.command.clone(), grace: self.lead },
            environment: variables.map(|(name, value)| (name.to_owned(), value)).collect(),
            until: Moment::now().after(partition.remaining()),
            open_files: self.open_files,
        }
    }

    /// Returns the runner's last word; `None` if it has died or is too late.
    async fn follow(
        &self,
        partition: &Partition,
        mut words: Input,
        output: &OwnedWriteHalf,
    ) -> Option<Word> {
        // Never waits: a runner that does not read must not keep the worker from its clock.
        let say = |instruction| rustix::io::write(output.as_ref(), line(&instruction).as_bytes());
        let (monitor, mut was_stopped) = (partition.monitor(), false);
        loop {
            // In this order, a pause between the two makes the end earlier.
            let (now, left) = (Moment::now(), partition.remaining());
            let left_to_runner = left.checked_sub(kill_lead(self.lead) / 2)?;
            let _ = say(Instruction::Until(now.after(left)));
            tokio::select! {
                biased;
                line = words.next_line() => {
                    if let last @ (Word::Ended { .. } | Word::Failed { .. }) = parse(line)? {
                        return Some(last);
                    }
                }
                () = monitor.ended() => {}
                () = monitor.stopping(), if !was_stopped => {
                    was_stopped = true;
                    let _ = say(Instruction::Stop);
                }
                () = sleep(left_to_runner.min(self.lead / 2)) => {}
            }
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

fn line(message: &impl Serialize) -> String {
    serde_json::to_string(message).expect("messages are plain") + "\n"
}
