//! The keeper's watch over the command and all that it starts: who gets which signal, and when.
//!
//! | what happens | what follows |
//! |---|---|
//! | the supervisor gets a signal | it is passed on, except to those that have got it already |
//! | the validity is about to end | TERM for the whole tree |
//! | a partition moves | TERM for the whole tree, and KILL after the grace |
//! | the validity ends, or the supervisor dies | KILL for the whole tree |
//! | a job's command exits with 0 by itself | the work goes on until the rest has ended |
//! | the command ends in another way, or is a service | TERM for the rest, and KILL after the grace |
//!
//! Daemons are spared only on request, if the command exits by itself and nobody has asked it to stop.
//! Except for signals that are passed on, no process gets TERM twice.
//!
//! A planned stop gets the whole grace period, even beyond the TTL. KILL precedes the end of validity by a fifth of
//! the grace period, between 20 and 200 ms. What a command leaves behind gets TERM a tenth of a second after its
//! end. Without `/proc`, children are found up to a second after their parents end, and may get no TERM.

use std::ffi::CStr;
use std::time::Duration;

use rustix::process::{
    Pid, Signal, WaitOptions, WaitStatus, kill_process, kill_process_group,
    set_parent_process_death_signal, setsid, waitpid,
};
use tokio::signal::unix;

use super::super::exit::{CliError, FAILED, LOST};
use super::super::signals::{self, ENDING, PASSED_ON, Signals};
use super::super::tree::{Member, Tree, awake, leads_session};
use super::exec::{Environment, Gate};
use super::link::send;
use super::supervisor::{LOOK, LOOK_AGAIN, kill_lead, left_until, now_ns, out_of_reach};
use super::witness::Witness;
use super::{Ending, Interruption, Launch, Leftovers, Word};

/// The keeper's name. It survives `killall -KILL leasehold`, and cleans up.
const NAME: &CStr = c"lock-keeper";
/// Time for a sender to signal one process after the other, and for a daemon that was started at
/// the last moment to make its session.
pub(crate) const SETTLE: Duration = Duration::from_millis(100);
/// How long the witness may take to answer.
pub(crate) const WITNESS_PATIENCE: Duration = Duration::from_secs(2);
/// A signal to the keeper belongs to one that the supervisor reports within this time.
const SAME_SENDER: Duration = Duration::from_secs(5);
/// Time between two looks at processes that may take their time to end.
const LOOK_AT_REST: Duration = Duration::from_millis(10);

/// The user is told if what the command has started takes this much longer than the command.
const LINGERING_AFTER: Duration = Duration::from_secs(2);

/// A part of the tree.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Part {
    /// Those in the caller's process group.
    Job,
    /// The command's own process.
    Root,
    /// The command, and the process group that it leads, if any.
    Command,
    /// All but the daemons. The keeper of a nested `lock` is no daemon here, so that it learns
    /// that its command has got the signal too.
    Session,
    All,
}

#[derive(Clone, Copy, Debug)]
enum Phase {
    Running,
    /// The command has succeeded, but not all that it has started. The user is told at this time.
    Lingering {
        tell_ns: Option<u64>,
    },
    /// The work has ended; signals may still be on their way.
    Settling {
        until_ns: u64,
    },
    /// What the command left behind has got TERM.
    Sweeping,
}

/// The result of a look at the tree.
pub(super) enum Progress {
    /// The next look is due after this time, or after any event.
    Again(Duration),
    /// The lock can be released. This is the word for the supervisor.
    Ended(Word),
}

/// See the module.
#[expect(clippy::struct_excessive_bools, reason = "independent facts about the tree")]
pub(super) struct Watch {
    tree: Tree,
    children: unix::Signal,
    command: Pid,
    gate: Option<Gate>,
    /// How the command ended, once it is reaped.
    status: Option<WaitStatus>,
    is_stopped: bool,
    grace: Duration,
    lead: Duration,
    /// Whether `stop` was called.
    is_stopping: bool,
    /// The end of the grace, once it has begun.
    kill_ns: Option<u64>,
    had_to_kill: bool,
    has_lingered: bool,
    /// The first signal that asked the work to stop.
    stop_signal: Option<Signal>,
    leftovers: Leftovers,
    signals_command_only: bool,
    phase: Phase,
    ending: Ending,
    had_term: Vec<Part>,
    witness: Option<Witness>,
    /// Signals that the caller's process group got, and that are not yet dealt with.
    witnessed: Vec<Signal>,
    /// Signals never end the keeper: it must renew for as long as the command runs.
    signals: Signals,
    /// When the keeper itself last got each signal.
    received: Vec<(Signal, u64)>,
    /// Signals that the supervisor got, and when to pass them on.
    reported: Vec<(Signal, u64)>,
    group_was_interrupted: bool,
}

impl Watch {
    /// Shortens the time between TERM and the end of the lease if it is too long for this TTL.
    pub(super) fn fit_lead(&mut self, ttl: Duration) -> Option<Duration> {
        (self.lead > ttl / 2).then_some(ttl / 5).inspect(|lead| self.lead = *lead)
    }

    /// Starts the processes that belong beside the caller, and leaves the caller's session. From
    /// another group of the same session, the keeper would hide from the kernel that the job has
    /// lost its shell.
    pub(super) async fn prepare(launch: &Launch) -> Result<Self, CliError> {
        let (signals, children) = (Signals::of(&PASSED_ON)?, signals::of_children()?);
        let mut tree = Tree::new().map_err(CliError::Io)?;
        let (command, gate) = Gate::prepare(&launch.command)?;
        tree.set_root(command);
        let witness = Witness::start(Some(command)).inspect(|witness| tree.exclude(witness.pid));
        if !leads_session() {
            setsid().map_err(|error| CliError::Io(error.into()))?;
        }
        // A stopped keeper must go on when there is no supervisor to act in its place.
        let _ = set_parent_process_death_signal(Some(Signal::CONT));
        let _ = rustix::thread::set_name(NAME);
        let mut watch = Self {
            tree,
            children,
            command,
            gate: Some(gate),
            status: None,
            is_stopped: false,
            grace: launch.grace,
            lead: launch.lead,
            is_stopping: false,
            kill_ns: None,
            had_to_kill: false,
            has_lingered: false,
            stop_signal: None,
            leftovers: launch.leftovers,
            signals_command_only: launch.signals_command_only,
            phase: Phase::Running,
            ending: Ending::No,
            had_term: Vec::new(),
            witness,
            witnessed: Vec::new(),
            signals,
            received: Vec::new(),
            reported: Vec::new(),
            group_was_interrupted: false,
        };
        // Its first answer shows that it is ready for signals.
        watch.ask_witness(WITNESS_PATIENCE).await;
        Ok(watch)
    }

    /// Starts the command, unless it must stop or the lock is as good as lost. Returns whether it did.
    pub(super) fn start(&mut self, environment: &Environment, until_ns: u64) -> bool {
        let gate =
            self.gate.take_if(|_| !self.is_stopping && left_until(until_ns) > kill_lead(self.lead));
        gate.map(|gate| gate.open(environment)).is_some()
    }

    /// Waits for something that calls for a look.
    pub(super) async fn event(&mut self) {
        tokio::select! {
            _ = self.children.recv() => {}
            signal = self.signals.next() => self.receive(signal),
        }
    }

    /// The supervisor got a signal.
    pub(super) fn report(&mut self, signal: Signal, was_typed: bool) {
        self.stop_signal = self.stop_signal.or(ENDING.contains(&signal).then_some(signal));
        // The sweep has dealt with all that arrived before it, and the rest is being ended anyway.
        if matches!(self.phase, Phase::Sweeping) {
            return;
        }
        if was_typed && !self.witnessed.contains(&signal) {
            self.witnessed.push(signal);
        }
        if self.reported.iter().all(|(other, _)| *other != signal) {
            self.reported.push((signal, after(SETTLE)));
        }
    }

    /// Another client has requested the release.
    pub(super) fn ask_to_stop(&mut self) {
        self.stop_signal.get_or_insert(Signal::TERM);
        self.signal(Signal::TERM, &[Part::Session, Part::Command], &self.had_term.clone());
    }

    /// Ends the whole tree in order: TERM now, unless the witness shows that the tree has got it,
    /// and KILL after the grace period.
    pub(super) fn stop(&mut self) {
        self.is_stopping = true;
        self.report(Signal::TERM, false);
    }

    /// The supervisor has sent TERM to the whole tree, because the lock was about to end.
    pub(super) fn note_term(&mut self) {
        self.had_term.push(Part::All);
        self.ending = self.ending.max(Ending::Asked);
    }

    /// Continues a command that has stopped alone: it would keep the lock, and the terminal too.
    pub(super) fn keep_running(&mut self) {
        self.reap();
        if self.is_stopped {
            self.signal(Signal::CONT, &[Part::Job, Part::Command], &[]);
            send(&Word::Continued);
        }
    }

    /// Does what is due if the lock is valid until then.
    pub(super) async fn look(&mut self, until_ns: u64) -> Progress {
        let (left, lead) = (left_until(until_ns), kill_lead(self.lead));
        // Before reaping: a command that is found dead now may have run until now.
        let is_working = matches!(self.phase, Phase::Running | Phase::Lingering { .. });
        if is_working && left <= lead {
            self.end(Ending::Forced);
        } else if is_working && left <= self.lead && self.kill_ns.is_none() {
            self.end(Ending::Asked);
        }
        self.reap();
        self.follow_rest();
        let grace_left = self.kill_ns.map_or(Duration::MAX, left_until);
        if left <= lead || self.ending == Ending::Forced || grace_left.is_zero() {
            return self.kill();
        }
        let next = if left > self.lead { self.lead } else { lead };
        let calm_ns = until_ns.saturating_sub(next.as_nanos() as u64);
        let patience = left_until(calm_ns).min(WITNESS_PATIENCE);
        if self.reported.first().is_some_and(|(_, due_ns)| *due_ns <= now_ns()) {
            self.pass_on(patience).await;
            return Progress::Again(Duration::ZERO);
        }
        let pause = match self.phase {
            Phase::Running => self.reported.first().map_or(left, |(_, due_ns)| left_until(*due_ns)),
            // A process that becomes a daemon, and may be left, causes no event.
            Phase::Lingering { .. } => LOOK,
            Phase::Settling { until_ns } if now_ns() < until_ns && !self.rest(true).is_empty() => {
                LOOK_AT_REST
            }
            Phase::Settling { .. } => {
                self.sweep(patience).await;
                Duration::ZERO
            }
            Phase::Sweeping if self.rest(self.ends_daemons()).is_empty() => {
                return self.ended(&[]);
            }
            // The last process of the whole tree is a child, whose end is an event.
            Phase::Sweeping if self.ends_daemons() => left,
            Phase::Sweeping => LOOK_AT_REST,
        };
        Progress::Again(pause.min(grace_left).min(left_until(calm_ns)))
    }

    /// Ends the processes that were started for the command and are still idle.
    pub(super) async fn close(mut self) {
        if self.gate.is_some() {
            self.ask_witness(SETTLE * 5).await;
            if self.status.is_none() {
                remove(self.command);
            }
        }
        self.dismiss_witness();
        if self.group_was_interrupted {
            send(&Word::GroupInterrupted);
        }
    }

    fn reap(&mut self) {
        while let Some((child, status)) = self.tree.reap() {
            let has_ended = status.exited() || status.signaled();
            self.witness.take_if(|witness| has_ended && witness.pid == child);
            if child != self.command || self.status.is_some() {
                continue;
            }
            self.is_stopped = status.stopping_signal() == Some(Signal::TSTP.as_raw());
            if self.is_stopped {
                send(&Word::Stopped);
            } else if has_ended {
                self.status = Some(status);
            }
        }
    }

    /// Moves on from the phases in which the work runs, once it has ended or must end.
    fn follow_rest(&mut self) {
        let tell_ns = match self.phase {
            Phase::Running if self.status.is_some() => Some(after(LINGERING_AFTER)),
            Phase::Lingering { tell_ns } => tell_ns,
            _ => return,
        };
        let rest = if self.may_finish() { self.rest(self.ends_daemons()) } else { Vec::new() };
        if rest.is_empty() {
            if self.ending == Ending::No {
                send(&Word::Exited { exit: self.exit_code() });
            }
            self.phase = Phase::Settling { until_ns: after(SETTLE) };
            return;
        }
        let is_due = tell_ns.is_some_and(|tell_ns| tell_ns <= now_ns());
        if is_due {
            let pids = rest.iter().map(|it| it.pid.as_raw_pid()).collect();
            send(&Word::Lingering {
                pids,
                has_daemons: rest.iter().any(|it| self.tree.is_daemon(it)),
            });
        }
        self.has_lingered = true;
        self.phase = Phase::Lingering { tell_ns: tell_ns.filter(|_| !is_due) };
    }

    /// Whether the command has exited, and nothing has asked it or the rest to stop.
    fn has_exited_by_itself(&self) -> bool {
        let has_exited = self.status.is_some_and(WaitStatus::exited);
        has_exited && self.stop_signal.is_none() && self.ending == Ending::No
    }

    fn has_succeeded_by_itself(&self) -> bool {
        self.has_exited_by_itself() && self.status.map(code) == Some(0)
    }

    /// After a failure or the end of a service, the rest must not delay a restart or the next holder.
    fn may_finish(&self) -> bool {
        self.leftovers != Leftovers::Stopped && self.has_succeeded_by_itself()
    }

    /// Returns the command's code. That is not 0 if a signal has cut short what it left behind.
    fn exit_code(&self) -> u8 {
        let stop = self.stop_signal.filter(|_| self.has_lingered);
        let cut_short_by =
            if self.had_to_kill && self.kill_ns.is_some() { Some(Signal::KILL) } else { stop };
        match (self.status.map_or(FAILED, code), cut_short_by) {
            (0, Some(signal)) => 128 + signal.as_raw() as u8,
            (code, _) => code,
        }
    }

    /// Ends the tree for the sake of the lock, once for each degree.
    fn end(&mut self, ending: Ending) {
        if self.ending >= ending {
            return;
        }
        self.ending = ending;
        send(&Word::Ending { ending });
        if ending == Ending::Asked {
            self.signal(Signal::TERM, &[Part::All], &self.had_term.clone());
        } else if self.status.is_none() {
            // The quickest way to most processes. As the command is not reaped, the id is its own.
            let _ = kill_process_group(self.command, Signal::KILL);
        }
    }

    fn receive(&mut self, signal: Signal) {
        self.received.retain(|(other, _)| *other != signal);
        self.received.push((signal, now_ns()));
    }

    /// Whether the keeper got this signal too, so that it was sent to every process.
    fn has_received(&self, signal: Signal) -> bool {
        let since_ns = now_ns().saturating_sub(SAME_SENDER.as_nanos() as u64);
        self.received.iter().any(|(other, at_ns)| *other == signal && *at_ns >= since_ns)
    }

    async fn ask_witness(&mut self, patience: Duration) {
        let Some(witness) = &mut self.witness else { return };
        let signals = witness.ask(patience).await;
        while let Some(signal) = self.signals.try_next() {
            self.receive(signal);
        }
        for signal in signals {
            self.group_was_interrupted |= signal == Signal::INT && !self.has_received(signal);
            if !self.witnessed.contains(&signal) {
                self.witnessed.push(signal);
            }
        }
    }

    fn dismiss_witness(&mut self) {
        if let Some(witness) = self.witness.take() {
            remove(witness.pid);
            self.tree.forget(witness.pid);
        }
    }

    /// Passes on the oldest signal that the supervisor has reported.
    async fn pass_on(&mut self, patience: Duration) {
        self.ask_witness(patience).await;
        let (signal, _) = self.reported.remove(0);
        self.deliver(signal);
    }

    fn deliver(&mut self, signal: Signal) {
        let had = if self.has_received(signal) { Part::All } else { Part::Job };
        if self.is_stopping && signal == Signal::TERM {
            self.had_term.extend(self.witnessed.contains(&signal).then_some(had));
            self.signal(signal, &[Part::All], &self.had_term.clone());
            self.kill_ns.get_or_insert(after(self.grace));
        } else if self.witnessed.contains(&signal) {
            self.signal(signal, &[Part::Command], &[had]);
        } else if ENDING.contains(&signal) {
            self.signal(signal, &[Part::Session, Part::Command], &[]);
        } else if self.status.is_none() {
            // It means something to the command alone, and would end its helpers.
            let _ = kill_process(self.command, signal);
        }
        self.witnessed.retain(|other| *other != signal);
        self.received.retain(|(other, _)| *other != signal);
    }

    /// Signals the `wanted` parts of the tree, except for those that `had` the signal.
    fn signal(&mut self, signal: Signal, wanted: &[Part], had: &[Part]) {
        let is_for_root =
            self.signals_command_only && self.status.is_none() && ENDING.contains(&signal);
        let wanted = if is_for_root { &[Part::Root] } else { wanted };
        let mut members = self.tree.members();
        members.retain(|member| self.is_in(wanted, member));
        let due = members.iter().filter(|member| !self.is_in(had, member));
        // The keeper of a nested lock comes first, or it could pass the signal on a second time.
        let (keepers, others): (Vec<Member>, Vec<_>) =
            due.partition(|member| member.is_named(NAME));
        let sleepers = if ENDING.contains(&signal) { &members[..] } else { &[] };
        awake(sleepers, || {
            for due in [&keepers, &others] {
                if is_for_root {
                    // `Tree::signal` would take its whole process group.
                    let _ = due.first().map(|root| kill_process(root.pid, signal));
                } else {
                    self.tree.signal(due, signal);
                }
            }
        });
        for part in wanted.iter().chain(had) {
            if signal == Signal::TERM && !self.had_term.contains(part) {
                self.had_term.push(*part);
            }
        }
    }

    fn is_in(&self, parts: &[Part], member: &Member) -> bool {
        parts.iter().any(|part| match part {
            Part::Job => self.tree.is_at_home(member),
            Part::Root => member.pid == self.command,
            Part::Command => {
                member.pid == self.command || member.group.id == self.command.as_raw_pid()
            }
            Part::Session => !self.tree.is_daemon(member) || member.is_named(NAME),
            Part::All => true,
        })
    }

    /// Sends TERM to what the work has left behind.
    async fn sweep(&mut self, patience: Duration) {
        // The command may have ended by a signal that the supervisor has yet to report.
        self.ask_witness(patience).await;
        self.dismiss_witness();
        for signal in ENDING {
            let is_reported = self.reported.iter().any(|(other, _)| *other == signal);
            if is_reported || self.witnessed.contains(&signal) {
                self.stop_signal.get_or_insert(signal);
                self.deliver(signal);
            }
        }
        self.reported.clear();
        if self.leftovers == Leftovers::Stopped && self.has_succeeded_by_itself() {
            let daemons = self.rest(true).into_iter().filter(|member| self.tree.is_daemon(member));
            let pids: Vec<_> = daemons.map(|daemon| daemon.pid.as_raw_pid()).collect();
            if !pids.is_empty() {
                send(&Word::Detached { pids });
            }
        }
        let wanted = if self.ends_daemons() { Part::All } else { Part::Session };
        self.signal(Signal::TERM, &[wanted], &self.had_term.clone());
        self.kill_ns.get_or_insert(after(self.grace));
        self.phase = Phase::Sweeping;
    }

    fn ends_daemons(&self) -> bool {
        self.leftovers != Leftovers::AwaitedWithoutDaemons || !self.has_exited_by_itself()
    }

    fn rest(&self, with_daemons: bool) -> Vec<Member> {
        let mut members = self.tree.members();
        members.retain(|member| with_daemons || !self.tree.is_daemon(member));
        members
    }

    /// The lock is kept until the killed processes have gone, however long the kernel takes.
    fn kill(&mut self) -> Progress {
        let with_daemons = self.ends_daemons();
        let kill = |tree: &Tree| tree.kill(|member| with_daemons || !tree.is_daemon(member));
        let mut rest = kill(&self.tree);
        if self.witness.is_some() {
            // Without `/proc`, the tree is searched thoroughly only if no other child is found.
            self.dismiss_witness();
            rest = kill(&self.tree);
        }
        if rest.iter().any(Member::is_in_reach) {
            self.had_to_kill = true;
            Progress::Again(LOOK_AGAIN)
        } else if self.status.is_none() {
            Progress::Again(LOOK)
        } else {
            self.ended(&rest)
        }
    }

    fn ended(&self, rest: &[Member]) -> Progress {
        let exit = if self.ending == Ending::No { self.exit_code() } else { LOST };
        Progress::Ended(Word::Ended {
            exit,
            out_of_reach: out_of_reach(rest),
            interruption: self.interruption(),
        })
    }

    fn interruption(&self) -> Option<Interruption> {
        if self.ending != Ending::No {
            return Some(Interruption::Loss);
        }
        if self.had_to_kill {
            let is_grace_over = self.kill_ns.is_some_and(|kill_ns| kill_ns <= now_ns());
            return Some(if is_grace_over { Interruption::Grace } else { Interruption::Loss });
        }
        let signal = self.status?.terminating_signal()?;
        let is_stop_signal = ENDING.iter().any(|ending| ending.as_raw() == signal);
        (!(is_stop_signal && self.stop_signal.is_some())).then_some(Interruption::Signal(signal))
    }
}

fn after(time: Duration) -> u64 {
    now_ns() + time.as_nanos() as u64
}

/// Kills and reaps an idle child. The first process of a container might never reap it.
pub(crate) fn remove(child: Pid) {
    if kill_process(child, Signal::KILL).is_ok() {
        let _ = waitpid(Some(child), WaitOptions::empty());
    }
}

/// The command's own code, or 128 and the signal that ended it.
pub(crate) fn code(status: WaitStatus) -> u8 {
    let by_signal = status.terminating_signal().map(|signal| 128 + signal);
    status.exit_status().or(by_signal).map_or(FAILED, |code| code as u8)
}
