//! Random programs that cross every kind of request with every way of ending it.
//!
//! A seed chooses a `Plan`: some features, small limits, and a few processes whose tasks lock keys in byte order. Each
//! program has four phases:
//!
//! 1. The tasks work amid the plan's faults. Processes pause, hang, close and exit.
//! 2. The faults end. Every task must get its locks while the others keep competing.
//! 3. The tasks stop, except those that wait for keys that stay taken. The log must fall silent.
//! 4. Those keys are freed, and all processes exit. Nothing may be left.
//!
//! `judge` has the rules. `LEASEHOLD_SIM_FIRST` and `LEASEHOLD_SIM_SEEDS` choose the seeds, and a single
//! seed prints all that happens.

mod holders;
mod judge;
mod plan;
mod process;
mod task;

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use leasehold_fake::error;
use leasehold_protocol::command::Command;
use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::request::{CommandRequest, Request};
use leasehold_protocol::watch::WatchFrom;

use self::judge::{Judge, Rule};
use self::plan::{Feature, Plan, pick};
use self::process::{Life, Process};
use self::task::{Role, Task};
use super::{Sim, Step, label, line_key};
use crate::clock::BootTime;
use crate::core::tests::rig::ms;
use crate::core::transport::Exchange;

/// How often tasks report progress, and something may befall a process.
const BEAT: Duration = ms(50);
/// How long a task may wait on a healthy cluster. The longest fair queue takes a fraction of that.
const STARVED_AFTER: Duration = ms(120_000);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Phase {
    Setup,
    Faults,
    Competition,
    Waiting,
    Exit,
}

/// One program, and the cluster on which it runs.
struct Program {
    sim: Sim,
    plan: Plan,
    phase: Phase,
    /// Each has the client with the same index.
    processes: Vec<Process>,
    tasks: Vec<Task>,
    judge: Judge,
    next_beat: BootTime,
    /// What the cluster lacks room for at present.
    shortage: Option<ErrorCode>,
}

impl Program {
    fn new(seed: u64, is_traced: bool) -> Self {
        let mut sim = Sim::without_clients(seed);
        let plan = Plan::new(&mut sim.rng);
        for (limit, size) in plan.limits {
            limit.lower(size);
        }
        sim.calm = true;
        sim.shards = plan.shards;
        sim.inbox = Some(VecDeque::new());
        sim.authority.journal = Some(Vec::new());
        let judge = Judge::new(is_traced);
        judge.trace(format_args!("{plan:?}"));
        Self {
            next_beat: sim.now,
            sim,
            plan,
            phase: Phase::Setup,
            processes: Vec::new(),
            tasks: Vec::new(),
            judge,
            shortage: None,
        }
    }

    fn run(&mut self) {
        self.start_blocker();
        self.run_for(ms(300));
        self.work_amid_faults();
        for phase in [Self::compete, Self::only_wait, Self::exit_all] {
            if !self.judge.violations.contains_key(&Rule::NobodyStarves) {
                phase(self);
            }
        }
    }

    fn work_amid_faults(&mut self) {
        self.phase = Phase::Faults;
        for _ in 0..self.plan.processes {
            self.start_worker();
        }
        if self.plan.has(Feature::Rivals) {
            self.start_rivals();
        }
        self.sim.calm = !self.plan.has(Feature::Storms);
        self.sim.at(BEAT, Step::Weather);
        self.run_for(ms(10_000));
        self.sim.clear_up();
        self.shortage = None;
    }

    fn compete(&mut self) {
        self.phase = Phase::Competition;
        self.run_until(STARVED_AFTER, |program| {
            program.processes.iter().all(|process| process.life.is_settled())
        });
        self.tasks.iter_mut().for_each(|task| task.was_served = false);
        self.expect_of_all_tasks(|task| !task.role.competes() || task.was_served);
    }

    fn only_wait(&mut self) {
        self.phase = Phase::Waiting;
        self.expect_of_all_tasks(|task| !task.role.competes() || task.is_idle());
        if !self.plan.has(Feature::LongWaits) {
            return;
        }
        self.run_for(ms(15_000));
        let before = self.sim.authority.commands;
        self.run_for(ms(5_000));
        let commands = self.sim.authority.commands - before;
        let is_quiet = commands <= 5 * self.plan.processes;
        self.judge.demand(
            is_quiet,
            Rule::WaitingIsQuiet,
            format_args!("{commands} commands in 5 s"),
        );
    }

    fn exit_all(&mut self) {
        self.phase = Phase::Exit;
        for task in self.tasks.iter_mut().filter(|task| !task.holds.is_empty()) {
            task.due = self.sim.now;
        }
        self.expect_of_all_tasks(Task::is_idle);
        let running: Vec<usize> = self.running_processes().collect();
        for &process in &running {
            self.close_session(process, false);
            if let Some(bystander) = self.processes[process].bystander {
                self.call(process, |core, now| core.close_session(now, bystander));
            }
        }
        let is_empty = self.run_until(ms(30_000), |program| {
            let state = &program.sim.authority.state;
            let is_idle = |process: &usize| program.sim.clients[*process].core.is_idle();
            state.leases_len() == 0 && state.keys_len() == 0 && running.iter().all(is_idle)
        });
        self.judge.demand(is_empty, Rule::NothingIsLeft, format_args!("a lease, key or request"));
        self.run_for(BEAT);
        if self.judge.violations.is_empty() {
            for process in running {
                self.sim.clients[process].core.assert_empty();
            }
        }
    }

    fn expect_of_all_tasks(&mut self, is_done: fn(&Task) -> bool) {
        let starving = |program: &Self| {
            let is_alive = |task: &Task| program.processes[task.process].life != Life::Ended;
            program.tasks.iter().position(|task| is_alive(task) && !is_done(task))
        };
        self.run_until(STARVED_AFTER, |program| starving(program).is_none());
        let task = starving(self);
        let phase = self.phase;
        self.judge.demand(task.is_none(), Rule::NobodyStarves, format_args!("{task:?}, {phase:?}"));
    }

    fn run_for(&mut self, time: Duration) {
        self.run_until(time, |_| false);
    }

    /// Returns whether the condition came true within the limit.
    fn run_until(&mut self, limit: Duration, condition: impl Fn(&Self) -> bool) -> bool {
        let end = self.sim.now.after(limit);
        while self.sim.now < end && !condition(self) {
            let beat = self.next_beat;
            let has_reached_beat = (0..100_000).any(|_| {
                self.step();
                self.next_beat > beat
            });
            assert!(has_reached_beat, "time stands still");
        }
        condition(self)
    }

    /// Lets the network, a task or the beat act, whichever is due first.
    fn step(&mut self) {
        let (&(network_due, _), _) = self.sim.queue.first_key_value().expect("the cluster ticks");
        let (task_due, task) = self.next_task();
        let due = network_due.min(task_due).min(self.next_beat);
        self.sim.now = self.sim.now.max(due);
        self.judge.now = self.sim.now;
        if due == task_due {
            self.task_due(task);
        } else if due == network_due {
            let (_, step) = self.sim.queue.pop_first().expect("just seen");
            self.network_step(step);
        } else {
            self.next_beat = due.after(BEAT);
            self.beat();
        }
        self.judge_journal();
        while let Some((process, event)) = self.sim.inbox.as_mut().and_then(VecDeque::pop_front) {
            self.deliver(process, event);
        }
    }

    fn network_step(&mut self, mut step: Step) {
        if let Step::Arrives { request: Request::Watch(watch), .. } = &mut step {
            // This cluster remembers no changes, so a watch resumes as after a gap.
            watch.from = WatchFrom::State;
        }
        if let Step::Arrives { client, conn, id, request } = &step {
            self.judge.trace(format_args!("process {client} sends {id:?} {request:?}"));
            if let Some(code) = self.refusal_of(*client, request) {
                self.judge.count(code.name());
                return self.sim.deliver(vec![(line_key(*client, *conn), *id, error(code))]);
            }
        }
        let mut receiver = None;
        if let Step::Replied { client, id, reply, .. } = &step {
            self.judge.trace(format_args!("process {client} gets {id:?} {reply:?}"));
            receiver = Some(*client);
        }
        self.sim.step(step);
        if let Some(process) = receiver {
            self.note_leases(process);
            self.cancel_in_backlog(process);
            self.exit_if_client_is_closed(process);
        }
    }

    /// Returns the refusal of a request for which there is no room. The quota is two sessions a process.
    fn refusal_of(&self, process: usize, request: &Request) -> Option<ErrorCode> {
        let shortage = self.shortage?;
        let Request::Command(CommandRequest { command, .. }) = request else { return None };
        let state = &self.sim.authority.state;
        let is_refused = match (shortage, command) {
            (ErrorCode::LEASES_FULL, Command::Open { .. }) => true,
            (ErrorCode::QUOTA_REACHED, Command::Open { .. }) => {
                let leases = state.leases().filter_map(|(id, _)| state.lease(id));
                leases.filter(|lease| lease.label() == label(process)).count() >= 2
            }
            (
                ErrorCode::QUEUE_FULL | ErrorCode::BUSY,
                Command::Acquire { caller, .. } | Command::AcquireAll { caller, .. },
            ) => state.lease(caller.lease).is_some_and(|lease| !lease.remembers(caller.number)),
            _ => false,
        };
        is_refused.then_some(shortage)
    }

    fn beat(&mut self) {
        self.report_progress();
        self.judge.check_deadlines(&self.tasks);
        for process in 0..self.processes.len() {
            self.process_beat(process);
            self.judge_waits(process);
        }
        if self.happens(Feature::Shortages, 4) {
            let shortages = [
                ErrorCode::QUOTA_REACHED,
                ErrorCode::LEASES_FULL,
                ErrorCode::QUEUE_FULL,
                ErrorCode::BUSY,
            ];
            self.shortage = self.shortage.is_none().then(|| pick(&mut self.sim.rng, &shortages));
        }
        if self.happens(Feature::Resyncs, 5) {
            let notices = self.sim.authority.resync();
            self.sim.deliver(notices);
        }
        if self.happens(Feature::SwitchOvers, 10) {
            self.switch_over();
        }
        if self.happens(Feature::ForcedReleases, 2) {
            self.force_release();
        }
    }

    /// Decides whether a fault of this kind happens now.
    fn happens(&mut self, feature: Feature, percent: u64) -> bool {
        self.phase == Phase::Faults && self.plan.has(feature) && self.sim.chance(percent)
    }

    /// A request is in the backlog for only a moment, which a cancel at a random time would hardly meet.
    fn cancel_in_backlog(&mut self, process: usize) {
        for index in self.tasks_of(process) {
            let core = &self.sim.clients[process].core;
            let Task { role, request, .. } = self.tasks[index];
            let exchange = request.and_then(|op| core.cx.exchange(core.ops.get(&op)?.exchange()));
            let is_backlogged = exchange.is_some_and(Exchange::is_backlogged);
            if role == Role::Worker && is_backlogged && self.happens(Feature::Cancels, 15) {
                self.tasks[index].due = self.sim.now;
            }
        }
    }

    /// An operator chooses a key's last waiter, and the holder ends its work.
    fn switch_over(&mut self) {
        let key = pick(&mut self.sim.rng, &self.plan.keys).into_bytes();
        let info = self.sim.authority.state.key_info(&key);
        let (Some(holder), Some(waiter)) = (info.holders.first(), info.waiters.last()) else {
            return;
        };
        let token = holder.token;
        self.sim.operate(Command::SwitchOver {
            key,
            token,
            who: b"operator".to_vec(),
            why: b"maintenance".to_vec(),
            within_ms: 0,
            successor: waiter.lease,
        });
        for task in &mut self.tasks {
            if task.holds.iter().any(|hold| hold.has_token(token)) {
                task.due = self.sim.now;
                self.judge.count("switch-over");
            }
        }
    }

    fn force_release(&mut self) {
        let key = pick(&mut self.sim.rng, &self.plan.keys).into_bytes();
        let Some(holder) = self.sim.authority.state.key_info(&key).holders.pop() else { return };
        self.judge.count("forced release");
        self.sim.operate(Command::ForceRelease {
            key,
            token: holder.token,
            who: b"operator".to_vec(),
            why: b"stuck".to_vec(),
            now: false,
        });
    }
}

fn setting(name: &str, default: u64) -> u64 {
    std::env::var(name).map_or(default, |text| text.parse().expect("a number"))
}

#[test]
#[ignore = "compute"]
fn every_ending_works_with_every_kind_of_lock() {
    const USUAL_SEEDS: u64 = 200;
    let first = setting("LEASEHOLD_SIM_FIRST", 1);
    let seeds = setting("LEASEHOLD_SIM_SEEDS", USUAL_SEEDS);
    let mut counts = BTreeMap::<String, u64>::new();
    let mut violations = BTreeMap::<Rule, Vec<String>>::new();
    for seed in first..first + seeds {
        let judged = std::panic::catch_unwind(|| {
            let mut program = Program::new(seed, seeds == 1);
            program.run();
            program.judge
        });
        let Ok(judge) = judged else {
            violations.entry(Rule::NothingPanics).or_default().push(format!("seed {seed}"));
            continue;
        };
        for (what, count) in judge.counts {
            *counts.entry(what).or_default() += count;
        }
        for (rule, text) in judge.violations {
            violations.entry(rule).or_default().push(format!("seed {seed} {text}"));
        }
    }
    println!("{counts:?}");
    for (rule, cases) in &violations {
        println!(
            "{rule:?} is broken in {} programs: {:#?}",
            cases.len(),
            &cases[..cases.len().min(8)]
        );
    }
    assert!(violations.is_empty(), "broken rules: {:?}", violations.keys());
    if seeds >= USUAL_SEEDS {
        let missing = judge::never_happened(&counts);
        // Any change of the client changes what each seed does, and a short run can miss the rarest pairs.
        let tolerated = if seeds < 10 * USUAL_SEEDS { 3 } else { 0 };
        assert!(missing.len() <= tolerated, "this never happened: {missing:?}");
    }
}
