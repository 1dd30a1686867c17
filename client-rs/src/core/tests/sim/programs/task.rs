//! A task takes its locks one after the other, works, and ends them in one of several ways.

use std::sync::Arc;

use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::{Revision, Secret, Token};

use super::judge::Rule;
use super::plan::{Feature, OWN_TTL_MS, PROGRESS_TIMEOUT, Wish, pick};
use super::process::{Life, Process};
use super::{BEAT, Phase, Program};
use crate::clock::BootTime;
use crate::core::tests::rig::{ms, plain};
use crate::core::{Further, Held, HoldCell, LossCause, OpId, Patience, Wait, WatchId, Work};
use crate::error::Failure;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    /// It makes random requests.
    Worker,
    /// It keeps asking for the first key, so that its queue is never empty.
    Rival,
    /// It holds a key of its process for as long as it can.
    Primary,
    /// The same, in a session of its own.
    Bystander,
    /// It holds the blocked keys.
    Blocker,
    /// It waits for the blocked key with this index, together with the last of the other keys.
    LongWaiter(usize),
}

impl Role {
    /// Whether each piece of its work ends without the help of a later phase.
    pub(super) const fn competes(self) -> bool {
        matches!(self, Self::Worker | Self::Rival)
    }
}

/// What a program does with its guard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Ending {
    Release,
    Drop,
    /// It calls `abandon`, or drops the future of `run`.
    Abandon,
    /// The work under `run` returns.
    Finish,
}

#[derive(Clone)]
pub(super) struct Hold {
    pub(super) op: OpId,
    pub(super) wish: Wish,
    pub(super) cell: Arc<HoldCell>,
    /// The end of validity that the task has read last.
    pub(super) promised_until: BootTime,
    pub(super) is_under_run: bool,
    pub(super) is_in_side_session: bool,
}

impl Hold {
    pub(super) fn tokens(&self) -> impl Iterator<Item = Token> + use<> {
        (self.cell.token().0..).take(self.wish.keys.len()).map(Token)
    }

    pub(super) fn has_token(&self, token: Token) -> bool {
        self.tokens().any(|own| own == token)
    }

    pub(super) fn is_valid(&self, now: BootTime) -> bool {
        !self.cell.remaining(now).is_zero()
    }
}

pub(super) struct Task {
    pub(super) process: usize,
    pub(super) role: Role,
    /// The requests for its present work. The first ones have become `holds`.
    wishes: Vec<Wish>,
    pub(super) holds: Vec<Hold>,
    pub(super) request: Option<OpId>,
    /// Its watch, with the last revision that it has seen there.
    pub(super) watch: Option<(WatchId, Revision)>,
    /// When it begins, or else when it ends its work or its wait.
    pub(super) due: BootTime,
    /// Whether it has had all its locks.
    pub(super) was_served: bool,
}

impl Task {
    pub(super) const fn new(process: usize, role: Role, due: BootTime) -> Self {
        Self {
            process,
            role,
            wishes: Vec::new(),
            holds: Vec::new(),
            request: None,
            watch: None,
            due,
            was_served: false,
        }
    }

    pub(super) const fn is_idle(&self) -> bool {
        self.wishes.is_empty()
    }
}

impl Program {
    /// Returns when the next task acts, and its index.
    pub(super) fn next_task(&self) -> (BootTime, usize) {
        let mut next = (BootTime::NEVER, 0);
        for (index, task) in self.tasks.iter().enumerate() {
            if task.due.0 < next.0.0 && self.processes[task.process].life == Life::Running {
                next = next.min((task.due.max(self.sim.clients[task.process].asleep_until), index));
            }
        }
        next
    }

    pub(super) fn task_due(&mut self, index: usize) {
        if self.tasks[index].is_idle() {
            return self.begin_work(index);
        }
        if self.may_hand_over(index) && self.happens(Feature::Handovers, 50) {
            return self.hand_over(index);
        }
        self.end_work(index);
        let close_percent = self.plan.longest_work.as_millis() as u64 / 15;
        if self.tasks[index].role == Role::Worker && self.happens(Feature::Closes, close_percent) {
            self.shut_down(self.tasks[index].process);
        }
    }

    fn may_hand_over(&self, index: usize) -> bool {
        let task = &self.tasks[index];
        let is_detachable = |hold: &Hold| hold.wish.has_fixed_ttl() && hold.is_valid(self.sim.now);
        task.request.is_none() && task.holds.last().is_some_and(is_detachable)
    }

    /// Replaces the task's last hold by a request to take it over. The task works on when that succeeds.
    fn hand_over(&mut self, index: usize) {
        let task = &mut self.tasks[index];
        let (process, old) = (task.process, task.holds.pop().expect("it may be handed over"));
        let (lease, new) = self.call(process, |core, now| {
            let passed = core.hand_over(now, old.op).expect("it is valid");
            (passed.lease, core.take_over(now, passed).expect("there is room"))
        });
        self.judge.handed_over.insert(lease);
        self.judge.count("handover");
        self.judge.trace(format_args!("task {index} hands {:?} over to {new:?}", old.op));
        self.judge.demand(!old.is_valid(self.sim.now), Rule::Exclusion, format_args!("{new:?}"));
        (self.tasks[index].request, self.tasks[index].due) = (Some(new), BootTime::NEVER);
    }

    fn begin_work(&mut self, index: usize) {
        let Task { process, role, .. } = self.tasks[index];
        let last_phase = if role.competes() { Phase::Competition } else { Phase::Waiting };
        if self.phase > last_phase {
            self.tasks[index].due = BootTime::NEVER;
        } else if self.sim.clients[process].core.shards() == 0 {
            self.tasks[index].due = self.sim.now.after(BEAT);
        } else {
            self.tasks[index].wishes = self.wishes_of(process, role);
            self.continue_task(index);
        }
    }

    fn wishes_of(&mut self, process: usize, role: Role) -> Vec<Wish> {
        let plan = &self.plan;
        match role {
            Role::Worker => plan.wishes(&mut self.sim.rng, self.processes[process].pool.is_some()),
            Role::Rival => vec![Wish::plain(vec![plan.keys[0].clone()])],
            Role::Bystander => vec![Wish::plain(vec![format!("standby{process}")])],
            Role::Blocker => vec![Wish::plain(plan.blocked_keys.clone())],
            Role::LongWaiter(index) => {
                let last_key = plan.keys.last().expect("there are keys");
                vec![Wish::plain(vec![plan.blocked_keys[index].clone(), last_key.clone()])]
            }
            Role::Primary => {
                // It sorts between the first key and the others, so requests for both must step aside.
                let mut wish = Wish::plain(vec![format!("{}/copy{process}", plan.keys[0])]);
                wish.options.progress_timeout =
                    plan.has(Feature::ProgressTimeouts).then_some(PROGRESS_TIMEOUT);
                vec![wish]
            }
        }
    }

    /// Makes the next request, or works if there is none.
    fn continue_task(&mut self, index: usize) {
        let task = &self.tasks[index];
        if task.holds.iter().any(|hold| !hold.is_valid(self.sim.now)) {
            return self.end_work(index);
        }
        let Some(mut wish) = task.wishes.get(task.holds.len()).cloned() else {
            self.change_hold(index);
            self.watch_hold(index);
            return self.work(index);
        };
        let Task { process, role, .. } = *task;
        // The session's waits may all be for this task's locks. At their limit, a patient request would never end.
        if !task.holds.is_empty() && self.plan.lowers_open_waits() {
            wish.options.patience = Patience::None;
        }
        if wish.options.reentrant {
            // A shared key can have one hold in the session, and another in a side session.
            let outer =
                self.holds_of(process).filter(|hold| hold.wish.keys.contains(&wish.keys[0]));
            let tokens: Vec<Token> = outer.flat_map(Hold::tokens).collect();
            self.judge.reentered.extend(tokens);
        }
        if self.phase != Phase::Faults {
            wish.wait = Wait::Unlimited;
        }
        let Ok(op) = self.acquire(process, role, &wish) else { return self.end_work(index) };
        self.judge.trace(format_args!("task {index} of process {process}: {op:?} {wish:?}"));
        self.tasks[index].request = Some(op);
        self.tasks[index].due = if role == Role::Worker && self.happens(Feature::Cancels, 15) {
            self.sim.now.after(ms(pick(&mut self.sim.rng, &[0, 5, 60, 300])))
        } else {
            BootTime::NEVER
        };
    }

    fn acquire(&mut self, process: usize, role: Role, wish: &Wish) -> Result<OpId, Failure> {
        let Process { session, bystander, .. } = self.processes[process];
        let session = bystander.filter(|_| role == Role::Bystander).unwrap_or(session);
        let mode = wish.options.mode;
        let further =
            |key: &String| Further { key: key.clone().into_bytes().into(), mode, limit: 0 };
        let mut request = plain(session, wish.keys[0].as_bytes(), wish.wait);
        request.more = wish.keys[1..].iter().map(further).collect();
        request.options = wish.options;
        request.own = wish.has_own_lease.then_some((OWN_TTL_MS, Secret([1; 16])));
        self.call(process, |core, now| {
            request.session = core.lend(now, &request, None)?;
            core.acquire(now, request)
        })
    }

    fn work(&mut self, index: usize) {
        let now = self.sim.now;
        let blocks_its_process = self.happens(Feature::Pauses, 5);
        let task = &mut self.tasks[index];
        task.was_served = true;
        let keeps_its_lock = matches!(task.role, Role::Primary | Role::Bystander | Role::Blocker);
        if keeps_its_lock && self.phase != Phase::Exit {
            task.due = BootTime::NEVER;
        } else if task.role == Role::Rival {
            task.due = now.after(self.plan.longest_work.max(ms(100)));
        } else if blocks_its_process {
            let remaining = task.holds[0].cell.remaining(now);
            task.due = now.after(self.sim.rng.between(remaining / 2, remaining * 11 / 10));
            self.sim.clients[task.process].asleep_until = task.due;
        } else {
            task.due = now.after(self.sim.rng.between(ms(0), self.plan.longest_work));
        }
    }

    /// Cancels the open request of a task, and ends all its holds.
    pub(super) fn end_work(&mut self, index: usize) {
        self.end_watch(index);
        let pause = self.sim.rng.between(ms(1), 2 * self.plan.longest_work);
        let task = &mut self.tasks[index];
        let process = task.process;
        let holds = std::mem::take(&mut task.holds);
        task.wishes.clear();
        task.due = self.sim.now.after(pause);
        if let Some(op) = task.request.take() {
            self.judge.count("cancel");
            self.judge.trace(format_args!("task {index} cancels {op:?}"));
            self.call(process, |core, now| core.abandon(now, op));
        }
        for hold in holds.into_iter().rev() {
            let ending = if self.phase == Phase::Faults && self.sim.chance(30) {
                Ending::Abandon
            } else if hold.is_under_run {
                Ending::Finish
            } else {
                pick(&mut self.sim.rng, &[Ending::Release, Ending::Drop])
            };
            self.end_hold(process, hold, ending);
        }
    }

    /// Makes the same calls as a `Guard`.
    pub(super) fn end_hold(&mut self, process: usize, hold: Hold, ending: Ending) {
        self.judge.trace(format_args!("process {process}: {ending:?} {:?}", hold.op));
        let was_valid = hold.is_valid(self.sim.now);
        if was_valid {
            self.judge_ending(process, &hold, ending);
            hold.cell.release();
        }
        let is_awaited = matches!(ending, Ending::Release | Ending::Finish);
        let op = hold.op;
        match ending {
            Ending::Abandon => hold.cell.note_work(Work::Interrupted),
            Ending::Finish => hold.cell.note_work(Work::Finished),
            Ending::Release | Ending::Drop => {}
        }
        let started = self.call(process, |core, now| core.release(now, op, is_awaited));
        if !was_valid {
            self.judge.demand(started.is_err(), Rule::LossIsReported, format_args!("{op:?}"));
        } else if is_awaited && started.is_ok() {
            self.processes[process].releases.insert(op, hold);
        } else if is_awaited {
            self.judge_release(&hold, started);
        }
    }

    pub(super) fn acquired(&mut self, process: usize, op: OpId, result: Result<Held, Failure>) {
        let has_asked = |task: &Task| task.process == process && task.request == Some(op);
        let Some(index) = self.tasks.iter().position(has_asked) else { return };
        self.tasks[index].request = None;
        let cell = match result {
            Ok(held) => held.cell,
            Err(failure) => {
                let is_misuse = [
                    ErrorCode::NUMBER_CONFLICT,
                    ErrorCode::NUMBER_BELOW_FLOOR,
                    ErrorCode::INTERNAL,
                ]
                .contains(&failure.code);
                self.judge.demand(!is_misuse, Rule::RequestsAreValid, format_args!("{failure}"));
                return self.end_work(index);
            }
        };
        let is_under_run = self.sim.chance(50);
        if is_under_run {
            cell.note_work(Work::Running);
        }
        let core = &self.sim.clients[process].core;
        let lease = core.ops.get(&op).and_then(|op| core.leases.get(op.lease()));
        let task = &mut self.tasks[index];
        let hold = Hold {
            op,
            wish: task.wishes[task.holds.len()].clone(),
            promised_until: self.sim.now.after(cell.remaining(self.sim.now)),
            cell,
            is_under_run,
            is_in_side_session: lease
                .is_some_and(|lease| core.sharing.sessions.is_side_lease(lease)),
        };
        self.judge.granted(&hold);
        // Holds in side sessions are rare, so they meet a hang or a close more often.
        let percent = if hold.is_in_side_session { 60 } else { 2 };
        task.holds.push(hold);
        self.continue_task(index);
        if self.tasks[index].role != Role::Worker {
            return;
        }
        if self.happens(Feature::Hangs, percent) {
            self.hang(process);
        } else if self.happens(Feature::Closes, percent) {
            self.shut_down(process);
        }
    }

    pub(super) fn lost(&mut self, process: usize, op: OpId, cause: LossCause) {
        for index in self.tasks_of(process) {
            if let Some(hold) = self.tasks[index].holds.iter().find(|hold| hold.op == op) {
                let hold = hold.clone();
                self.judge_loss(process, &hold, cause);
                if hold.cell.has_outlasted_close() {
                    let end = self.sim.now.after(self.sim.rng.between(ms(0), ms(300)));
                    self.processes[process].last_steps.push((end, hold));
                }
                self.tasks[index].due = self.sim.now;
            }
        }
    }

    pub(super) fn report_progress(&mut self) {
        let now = self.sim.now;
        for task in &mut self.tasks {
            let is_awake = self.sim.clients[task.process].asleep_until <= now;
            if !is_awake || matches!(self.processes[task.process].life, Life::Hung { .. }) {
                continue;
            }
            for hold in task.holds.iter_mut().filter(|hold| hold.is_valid(now)) {
                hold.cell.progress(now);
                hold.promised_until = now.after(hold.cell.remaining(now));
                let is_within_ttl = hold.cell.remaining(now) < hold.cell.ttl();
                let details = format_args!("{:?} is valid for longer than its TTL", hold.op);
                self.judge.demand(is_within_ttl, Rule::Exclusion, details);
            }
        }
    }
}
