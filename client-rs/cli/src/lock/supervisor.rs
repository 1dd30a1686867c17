//! The supervisor: the process that the user sees, which ends the command's tree if the keeper
//! fails to. See the parent module.

use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::process::ExitCode;
use std::time::Duration;

use rustix::process::{Pid, Signal, getpid, getppid, kill_process};
use serde::Serialize;
use serde_json::json;
use tokio::io::AsyncWriteExt;
use tokio::net::unix::OwnedWriteHalf;
use tokio::signal::unix;
use tokio::time::timeout;

use super::super::FAREWELL;
use super::super::exit::{CliError, FAILED, LOST};
use super::super::signals::{self, PASSED_ON, Signals, ended_by, was_typed};
use super::super::times::brief;
use super::super::tree::{Group, Member, Tree, awake};
use super::super::tty::Foreground;
use super::super::waiting::{REFRESH_EVERY, Waiting};
use super::link::{self, Deadline, Input};
use super::report::{list, note, note_detached, note_failure, note_lingering};
use super::{Ending, Interruption, KEEPER, Launch, Order, Reply, Word};

/// Longest time between two looks at the clock: a machine that slept past the end is noticed
/// within this time after it wakes.
pub(super) const LOOK: Duration = Duration::from_millis(100);
/// Time between two looks at processes that were killed.
pub(super) const LOOK_AGAIN: Duration = Duration::from_millis(1);
/// How long killed processes may take to vanish before the supervisor exits all the same.
const VANISH: Duration = Duration::from_secs(10);
/// How long the keeper may take to give the lock back.
const GOODBYE: Duration = Duration::from_secs(12);
/// Time to leave the queue: slightly longer than the wait for the cluster's confirmation.
const GOODBYE_WAITING: Duration = FAREWELL.saturating_add(Duration::from_secs(1));
/// How long it may take when the validity is over and nothing depends on it any more.
const GOODBYE_LOST: Duration = Duration::from_millis(500);

/// The system's clock that runs through suspend, in nanoseconds.
pub(super) fn now_ns() -> u64 {
    let time = rustix::time::clock_gettime(rustix::time::ClockId::Boottime);
    time.tv_sec as u64 * 1_000_000_000 + time.tv_nsec as u64
}

/// Waits for a time on the way to the end of validity. A timer may be late by a ninth while the clock
/// is corrected, so this ends earlier, and the caller looks again.
pub(super) async fn sleep(time: Duration) {
    tokio::time::sleep(time * 7 / 8).await;
}

pub(super) fn left_until(time_ns: u64) -> Duration {
    Duration::from_nanos(time_ns.saturating_sub(now_ns()))
}

/// KILL comes this much before the end of validity, so that a large tree is gone by then.
pub(super) fn kill_lead(grace: Duration) -> Duration {
    (grace / 5).clamp(Duration::from_millis(20), Duration::from_millis(200))
}

/// Returns the ids of those that we are not permitted to signal.
pub(super) fn out_of_reach(members: &[Member]) -> Vec<i32> {
    let members = members.iter().filter(|member| !member.is_in_reach());
    members.map(|member| member.pid.as_raw_pid()).collect()
}

pub(super) fn note_out_of_reach(json: bool, pids: &[i32]) {
    if !pids.is_empty() {
        let text = format!("not permitted to end these processes, which go on: {}", list(pids));
        note(json, &json!({ "event": "out_of_reach", "pids": pids }), &text);
    }
}

/// The keeper as the supervisor sees it.
struct Keeper {
    /// `None` once it is reaped.
    pid: Option<Pid>,
    input: OwnedWriteHalf,
    words: Input,
    deadline: Deadline,
    /// The keeper and all below it.
    tree: Tree,
    children: unix::Signal,
}

impl Keeper {
    async fn start(order: &Order, launch: &Launch) -> Result<Self, CliError> {
        let children = signals::of_children()?;
        let tree = Tree::new().map_err(CliError::Io)?;
        let deadline = Deadline::new().map_err(CliError::Io)?;
        let (ours, theirs) = UnixStream::pair().map_err(CliError::Io)?;
        let (words, input) = link::split(ours).map_err(CliError::Io)?;
        let [corrected, uncorrected] = deadline.descriptors();
        let pid =
            link::spawn(&mut link::itself(KEEPER, &[theirs.as_fd(), corrected, uncorrected]))?;
        drop(theirs);
        let mut keeper = Self { pid: Some(pid), input, words, deadline, tree, children };
        keeper.write(order).await;
        keeper.write(launch).await;
        Ok(keeper)
    }

    /// A keeper that has gone is found out by its closed output.
    async fn write(&mut self, message: &impl Serialize) {
        let line = serde_json::to_string(message).expect("messages are plain") + "\n";
        let _ = self.input.write_all(line.as_bytes()).await;
    }

    /// Never waits: a keeper that does not read must not keep the supervisor from its clock.
    fn say(&self, reply: Reply) {
        let line = serde_json::to_string(&reply).expect("a reply is plain") + "\n";
        let _ = rustix::io::write(self.input.as_ref(), line.as_bytes());
    }

    /// Its next word; `None` when it has gone.
    async fn word(&mut self) -> Option<Word> {
        loop {
            tokio::select! {
                line = self.words.next_line() => return serde_json::from_str(&line.ok()??).ok(),
                // The first process of a container is the parent of all orphans in it.
                _ = self.children.recv() => self.reap(),
            }
        }
    }

    fn reap(&mut self) {
        while let Some((child, status)) = self.tree.reap() {
            self.pid.take_if(|pid| *pid == child && (status.exited() || status.signaled()));
        }
    }

    /// Lets it give the lock back and end; ends it if that takes longer.
    async fn dismiss(&mut self, patience: Duration) {
        self.say(Reply::Release);
        let goodbye = async {
            while let Some(word) = self.word().await {
                if word == Word::GroupInterrupted && shares_group_with_caller() {
                    signals::note_interrupted_caller();
                }
            }
        };
        if timeout(patience, goodbye).await.is_err() {
            // The command's tree is gone; what the keeper holds ends with its TTL.
            let _ = self.pid.map(|pid| kill_process(pid, Signal::KILL));
        }
        let exit = async {
            while self.pid.is_some() {
                let _ = timeout(LOOK, self.children.recv()).await;
                self.reap();
            }
        };
        let _ = timeout(VANISH, exit).await;
    }

    /// Kills the keeper and all below it. Returns the processes that are out of reach.
    async fn kill_tree(&mut self) -> Vec<i32> {
        let give_up_ns = now_ns() + VANISH.as_nanos() as u64;
        loop {
            let rest = self.tree.kill(|_| true);
            if !rest.iter().any(Member::is_in_reach) || now_ns() > give_up_ns {
                return out_of_reach(&rest);
            }
            sleep(LOOK_AGAIN).await;
            self.reap();
        }
    }
}

fn shares_group_with_caller() -> bool {
    getppid().and_then(Group::of) == Group::of(getpid())
}

pub(super) async fn run(
    order: &Order,
    launch: &Launch,
    waiting: Waiting,
    mut conflict_exit_code: u8,
) -> Result<ExitCode, CliError> {
    let (json, is_quiet) = (order.options.json, waiting.is_quiet());
    let mut signals = Signals::of(&PASSED_ON)?;
    let (mut keeper, mut grace) = (Keeper::start(order, launch).await?, launch.grace);
    let mut word = tokio::select! {
        biased;
        // Not granted yet. Leave the queue before ending.
        signal = next_ending(&mut signals) => {
            keeper.dismiss(GOODBYE_WAITING).await;
            return Ok(ended_by(signal));
        }
        word = first_word(&mut keeper, waiting, &mut grace) => word,
    };
    if word == Some(Word::NotDoneElsewhere) {
        (conflict_exit_code, word) = (crate::exit::NOT_ACQUIRED, keeper.word().await);
    }
    match word {
        Some(Word::Held) => {}
        Some(Word::Failed { error, exit, next_step }) => {
            let exit = if exit == crate::exit::NOT_ACQUIRED { conflict_exit_code } else { exit };
            // Cron mails every line, and the caller has declared this outcome a success.
            let is_silent = exit == 0 && is_quiet && !json;
            if !is_silent {
                note_failure(json, &error, next_step.as_deref());
            }
            keeper.dismiss(GOODBYE_WAITING).await;
            return Ok(ExitCode::from(exit));
        }
        _ => {
            keeper.kill_tree().await;
            // A signal to many processes ends a keeper that has only just started.
            if let Some(signal) = signals.try_next() {
                return Ok(ended_by(signal));
            }
            note(json, &json!({ "ok": false, "error": "internal" }), "the keeper has ended");
            return Ok(ExitCode::from(FAILED));
        }
    }
    if timeout(GOODBYE, is_still_held(&mut keeper, grace)).await != Ok(true) {
        let text = "the lock was lost before the command could start";
        note(json, &json!({ "event": "lost", "message": text }), text);
        keeper.dismiss(GOODBYE_LOST).await;
        return Ok(ExitCode::from(LOST));
    }
    let _foreground = Foreground::remember();
    keeper.say(Reply::Start);
    let mut running =
        Running { keeper, grace, json, is_quiet, ending: Ending::No, exit: None, lost_ns: None };
    let code = running.follow(&mut signals).await;
    running.keeper.dismiss(if code == LOST { GOODBYE_LOST } else { GOODBYE }).await;
    Ok(ExitCode::from(code))
}

/// Waits for a signal that ends a wait. The others are meant for the command, which does not run yet.
async fn next_ending(signals: &mut Signals) -> Signal {
    loop {
        let signal = signals.next().await;
        if signals::ENDING.contains(&signal) {
            return signal;
        }
    }
}

/// Returns the keeper's first word that is not about the wait, which is shown meanwhile.
async fn first_word(
    keeper: &mut Keeper,
    mut waiting: Waiting,
    grace: &mut Duration,
) -> Option<Word> {
    loop {
        tokio::select! {
            word = keeper.word() => match word {
                Some(Word::Place { place }) => waiting.set_place(place),
                Some(Word::NoAnswer { why }) => waiting.set_no_answer(why),
                Some(Word::Quarantine { why }) => waiting.name_quarantine(&why),
                Some(Word::Lead { lead }) => *grace = lead,
                word => return word,
            },
            () = tokio::time::sleep(REFRESH_EVERY) => waiting.refresh(),
        }
    }
}

/// Waits until a granted lock is held for longer than `grace`; returns false if it is lost. If this
/// process was stopped while it waited, by Ctrl-Z for example, the grant is old.
async fn is_still_held(keeper: &mut Keeper, grace: Duration) -> bool {
    while keeper.deadline.left().is_none_or(|left| left <= grace) {
        if let Ok(None | Some(Word::Lost { .. })) = timeout(LOOK, keeper.word()).await {
            return false;
        }
    }
    true
}

/// A running command and the end of its lock.
struct Running {
    keeper: Keeper,
    grace: Duration,
    json: bool,
    is_quiet: bool,
    ending: Ending,
    /// The command's code, if it has ended in time.
    exit: Option<u8>,
    /// Once the lock is lost: until when the keeper may take to kill the tree.
    lost_ns: Option<u64>,
}

impl Running {
    /// Runs until the command's tree has ended; returns the exit code.
    async fn follow(&mut self, signals: &mut Signals) -> u8 {
        // The supervisor acts later than the keeper, and so only if that has failed.
        let (term_at, kill_at) = (self.grace / 2, kill_lead(self.grace) / 2);
        loop {
            let Some(left) = self.keeper.deadline.left() else {
                return timeout(GOODBYE, self.last_words()).await.ok().flatten().unwrap_or(FAILED);
            };
            let left = self.lost_ns.map_or(left, |lost_ns| left.min(left_until(lost_ns)));
            if left <= kill_at {
                let out_of_reach = self.keeper.kill_tree().await;
                let _ = timeout(GOODBYE_LOST, self.last_words()).await;
                if self.exit.is_none() {
                    self.note_ending(Ending::Forced);
                }
                note_out_of_reach(self.json, &out_of_reach);
                return self.exit.unwrap_or(LOST);
            }
            let is_term_due = left <= term_at
                && self.ending == Ending::No
                && self.exit.is_none()
                && self.lost_ns.is_none();
            let next = if left > term_at { term_at } else { kill_at };
            tokio::select! {
                biased;
                signal = signals.next() => {
                    let (number, was_typed) = (signal.as_raw(), was_typed(signal));
                    self.keeper.say(Reply::Signal { number, was_typed });
                }
                word = self.keeper.word() => match word.map(|word| self.hear(word)) {
                    Some(Some(code)) => return code,
                    Some(None) => {}
                    None => return self.replace_keeper().await,
                },
                // After a last chance to read that the keeper has sent it.
                () = sleep(LOOK_AGAIN), if is_term_due => self.ask_to_end(),
                () = sleep(left.saturating_sub(next).min(LOOK)) => {}
            }
        }
    }

    /// Reads on until the keeper names the exit code, or has gone.
    async fn last_words(&mut self) -> Option<u8> {
        loop {
            let word = self.keeper.word().await?;
            if let Some(code) = self.hear(word) {
                return Some(code);
            }
        }
    }

    /// The kernel has killed the command together with its keeper. The rest is ours now.
    async fn replace_keeper(&mut self) -> u8 {
        let out_of_reach = self.keeper.kill_tree().await;
        let text = "the keeper has ended; the lock is not renewed any more: the command gets KILL";
        note(self.json, &json!({ "event": "keeper_gone", "message": text }), text);
        note_out_of_reach(self.json, &out_of_reach);
        LOST
    }

    /// Sends the TERM that the keeper has failed to send.
    fn ask_to_end(&mut self) {
        self.keeper.say(Reply::SentTerm);
        let mut members = self.keeper.tree.members();
        members.retain(|member| Some(member.pid) != self.keeper.pid);
        awake(&members, || self.keeper.tree.signal(&members, Signal::TERM));
        self.note_ending(Ending::Asked);
    }

    /// Tells of each degree once.
    fn note_ending(&mut self, ending: Ending) {
        if self.ending >= ending {
            return;
        }
        self.ending = ending;
        let (name, why) = match ending {
            Ending::Forced => ("KILL", "the lock's validity is over"),
            _ => ("TERM", "the lock is about to end"),
        };
        let object = json!({ "event": "ending", "signal": name, "message": why });
        note(self.json, &object, &format!("{why}: the command gets {name}"));
    }

    /// Returns the exit code once the tree has ended.
    fn hear(&mut self, word: Word) -> Option<u8> {
        match word {
            Word::Lost { cause } => {
                self.lost_ns = Some(now_ns() + GOODBYE_LOST.as_nanos() as u64);
                let object = json!({ "event": "lost", "cause": cause });
                note(self.json, &object, &format!("the lock was lost ({cause})"));
            }
            Word::AtRisk { cause, remaining_ms } => note(
                self.json,
                &json!({ "event": "at_risk", "cause": cause, "remaining_ms": remaining_ms }),
                &format!("the lock is at risk ({cause}); {remaining_ms} ms left"),
            ),
            Word::ReleaseRequested { who, why, within_ms } => {
                let object = json!({
                    "event": "release_requested", "who": who, "why": why, "within_ms": within_ms,
                });
                let within = brief(Duration::from_millis(within_ms));
                let text = format!("{who} requests the release within {within}: {why}");
                note(self.json, &object, &format!("{text}; the command gets TERM"));
            }
            // A daemon may never end, so it is reported even under --quiet.
            Word::Lingering { pids, has_daemons } if has_daemons || !self.is_quiet => {
                note_lingering(self.json, &pids, has_daemons)
            }
            Word::Detached { pids } => note_detached(self.json, &pids),
            Word::Ending { ending } => self.note_ending(ending),
            Word::Exited { exit } => self.exit = Some(exit).filter(|_| self.ending == Ending::No),
            Word::Stopped => self.keeper.say(Reply::Continue),
            Word::Continued => {
                let text = "a stopped command would keep the lock, so it goes on";
                note(self.json, &json!({ "event": "continued", "message": text }), text);
            }
            Word::Ended { exit, out_of_reach, interruption } => {
                if interruption == Some(Interruption::Grace) {
                    let text =
                        "processes that the command left behind outlasted --grace, and got KILL";
                    note(self.json, &json!({ "event": "killed", "message": text }), text);
                }
                note_out_of_reach(self.json, &out_of_reach);
                return Some(if self.ending == Ending::No { exit } else { LOST });
            }
            _ => {}
        }
        None
    }
}
