//! Paces the work that dead clients leave behind, so that it delays no request for long.
//!
//! Every node applies the log in order, so a request waits for all clean-up that was proposed before it.
//! The leader therefore keeps such *chores* in a `backlog`, and proposes them in *steps* that take about a
//! millisecond to apply. The next step begins when the last one is applied. `triage` finds out who waits for a
//! chore.
//!
//! Invariants:
//! - A chore only ever makes something end later, which is always safe (G3).
//! - The backlog decides no expiry. A silent lease is judged in its step, after a read-index round
//!   (`silent_leases`), and can be renewed until then.
//! - A client's own close or abandon is no chore. It waits behind that client's other commands, and for nobody else's.
//! - An operator's request is answered by its deadline, as in `slot`.
//! - The clean-up speeds up while clients take locks faster than it ends them.
//!
//! A step has 256 leases and keys. Several are in flight only if commits are slow. So after many clients die,
//! listings, watches and quotas show their uncontended locks for some seconds longer.
//!
//! Only yielding while applying would let heartbeats pass, but requests would still wait behind the expiries. A
//! large session is ended by one command, because several would change the state machine's rules, and a session
//! has at most 4,096 keys.

mod backlog;
mod triage;

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use leasehold_core::Blocker;
use leasehold_protocol::command::Command;
use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::{LeaseId, NodeId};
use openraft::AsyncRuntime;

use self::backlog::{Backlog, Next, Place};
pub(super) use self::backlog::{Demand, Source};
use self::triage::Triage;
use super::cost::ENDING;
use super::expire::STALL_MIN;
use super::silent_leases::Silent;
use super::slot::Slot;
use super::{Shard, UNDER_WAY_MAX, window};
use crate::env::channels::Notify;
use crate::env::{Clock, Env, MonoTime, within};

/// The work of a step, in leases and keys. A lease ends as a whole, so one with many keys exceeds this.
const STEP_WORK: usize = 256;
const _: () = assert!(STEP_WORK as u64 * ENDING < window::MIN, "a step is one entry");
/// The pause after a step, in which the nodes serve only requests.
const STEP_PAUSE: Duration = Duration::from_millis(1);
/// On slow links and disks, a step spends most of its time waiting. One more step may be under way for each
/// such part of the usual commit time.
const COMMIT_TIME_PER_STEP: Duration = Duration::from_millis(4);
const STEPS_UNDER_WAY_MAX: usize = 16;
/// While the clean-up falls behind the grants, it does this many times as much at a time. The fair queue
/// then gives it up to half of the log.
const CATCH_UP: usize = 4;
/// A burst of grants is made up for up to this much work.
const DEBT_MAX: usize = 16 * STEP_WORK;

enum Chore {
    /// Expires the lease, if it is still silent.
    Expire(LeaseId),
    /// Boxed, because most chores of a long backlog are of the other kind.
    Propose(Box<Proposal>),
}

struct Proposal {
    command: Command,
    slot: Slot,
}

/// Why a command is a chore.
#[derive(Clone, Copy)]
pub(super) struct Cause {
    pub(super) demand: Demand,
    pub(super) source: Source,
    /// Whether an operator has asked for it, and waits for the answer.
    pub(super) is_request: bool,
}

/// The clean-up of one shard.
#[derive(Default)]
pub(super) struct Cleanup {
    triage: Triage,
    backlog: RefCell<Backlog<Chore>>,
    /// By how much the work that clients have created exceeds that of the steps, since the clean-up was last idle.
    debt: Cell<usize>,
    under_way: Rc<UnderWay>,
    /// Whether the task of `run_steps` exists.
    is_running: Cell<bool>,
}

/// The work of the steps that have begun and are not applied yet.
#[derive(Default)]
struct UnderWay {
    work: Cell<usize>,
    shrunk: Notify,
}

/// Counts its work as under way until it is dropped. Each of its commands keeps it until the outcome.
pub(super) struct Step {
    under_way: Rc<UnderWay>,
    work: usize,
}

impl Drop for Step {
    fn drop(&mut self) {
        self.under_way.work.update(|work| work - self.work);
        self.under_way.shrunk.notify_all();
    }
}

impl Cleanup {
    /// Returns whether operators wait for chores of the backlog.
    pub(super) fn has_requests(&self) -> bool {
        self.backlog.borrow().requests() > 0
    }

    /// Counts the work that a client's command will cause if its lease is left to expire.
    pub(super) fn expect(&self, command: &Command) {
        let work = match command {
            Command::Open { .. } => 1,
            Command::Acquire { .. } => 2,
            Command::AcquireAll { wants, .. } => 1 + wants.len(),
            _ => return,
        };
        let has_work = self.is_running.get() || self.triage.is_running();
        // The record of the remaining time and the triage need about as much again.
        self.debt.update(|debt| if has_work { DEBT_MAX.min(debt + 2 * work) } else { 0 });
    }

    /// Returns how many steps' work to do at a time.
    fn speed(&self) -> usize {
        if self.debt.get() > STEP_WORK { CATCH_UP } else { 1 }
    }

    fn begin_step(&self, work: usize) -> Rc<Step> {
        self.under_way.work.update(|sum| sum + work);
        Rc::new(Step { under_way: Rc::clone(&self.under_way), work })
    }
}

impl<E: Env> Shard<E> {
    /// Proposes a command that ends `blocker`: at once, unless there is much to clean up.
    pub(super) fn propose_chore(
        self: &Rc<Self>,
        blocker: Blocker,
        cause: Cause,
        command: Command,
        slot: Slot,
    ) {
        let work = self.work_of(&command);
        if !self.cleanup.backlog.borrow().has_chores() && self.has_room_for_step() {
            return self.push_in_step(command, slot, self.cleanup.begin_step(work));
        }
        let Cause { demand, source, is_request } = cause;
        if is_request && self.cleanup.backlog.borrow().requests() >= UNDER_WAY_MAX {
            return self.refuse(slot, ErrorCode::BUSY);
        }
        let place = Place { demand, source, work, deadline: is_request.then_some(slot.deadline) };
        let chore = Chore::Propose(Box::new(Proposal { command, slot }));
        self.cleanup.backlog.borrow_mut().push(blocker, place, chore);
        self.proposals.expect_overdue();
        self.start_steps();
    }

    /// Refuses the requests of the backlog that are overdue, or all of them if there is no majority.
    pub(super) fn refuse_overdue_chores(&self) {
        let time = if self.group.has_majority() { self.clock.now() } else { MonoTime(u64::MAX) };
        let pop = || self.cleanup.backlog.borrow_mut().pop_overdue(time);
        while let Some(Chore::Propose(request)) = pop() {
            self.refuse(request.slot, self.too_late());
        }
    }

    fn start_steps(self: &Rc<Self>) {
        if !self.cleanup.is_running.replace(true) {
            let _detached = E::Rt::spawn(Rc::clone(self).run_steps());
        }
    }

    /// Empties the backlog. A node that no longer leads does so too: its proposals are refused.
    async fn run_steps(self: Rc<Self>) {
        let is_done = || self.cleanup.backlog.borrow().is_empty();
        let is_pressed = || self.cleanup.has_requests() || self.cleanup.speed() > 1;
        while !is_done() {
            self.until_room_for_step().await;
            self.take_step();
            while !is_done() && is_pressed() && self.has_room_for_step() && self.leads().is_some() {
                self.take_step();
            }
            if !is_done() {
                E::Rt::sleep(STEP_PAUSE).await;
            }
        }
        self.cleanup.backlog.borrow_mut().reset();
        self.cleanup.is_running.set(false);
    }

    /// Returns how many steps may be under way.
    fn steps_allowed(&self) -> usize {
        let for_slow_commits =
            self.proposals.queue().commit_time().div_duration_f32(COMMIT_TIME_PER_STEP);
        ((1 + for_slow_commits as usize) * self.cleanup.speed()).min(STEPS_UNDER_WAY_MAX)
    }

    fn has_room_for_step(&self) -> bool {
        self.cleanup.under_way.work.get() < self.steps_allowed() * STEP_WORK
    }

    async fn until_room_for_step(&self) {
        let may_go_on = || self.has_room_for_step() || self.leads().is_none();
        let patience = self.scaled(STALL_MIN) / 4;
        while within::<E, _>(patience, self.cleanup.under_way.shrunk.until(may_go_on))
            .await
            .is_none()
        {
            // The majority may be gone. Then nobody can renew, and a round measures for how long.
            if let Some(leadership) = self.leads() {
                self.confirm_silence(leadership).await;
            }
        }
    }

    fn take_step(self: &Rc<Self>) {
        let mut work = 0;
        let mut silent = Silent::default();
        let mut chores = Vec::new();
        while work < STEP_WORK {
            let Some(next) = self.cleanup.backlog.borrow_mut().pop() else { break };
            work += match &next {
                Next::Chore(_, Chore::Expire(lease)) => self.work_of_lease(*lease),
                Next::Chore(_, Chore::Propose(proposal)) => self.work_of(&proposal.command),
                Next::Record(_) | Next::Obsolete => 1,
            };
            match next {
                Next::Chore(serial, chore) => chores.push((serial, chore)),
                Next::Record(lease) => silent.to_record.push(lease),
                Next::Obsolete => {}
            }
        }
        self.cleanup.debt.update(|debt| debt.saturating_sub(work));
        let step = self.cleanup.begin_step(work);
        // So a dead waiter leaves its queue before a holder that died later hands the key over.
        chores.sort_unstable_by_key(|(serial, _)| *serial);
        for (_, chore) in chores {
            match chore {
                Chore::Expire(lease) => silent.to_expire.push(lease),
                Chore::Propose(proposal) => {
                    self.push_in_step(proposal.command, proposal.slot, Rc::clone(&step));
                }
            }
        }
        let has_silent_leases = !silent.to_expire.is_empty() || !silent.to_record.is_empty();
        if has_silent_leases && let Some(leadership) = self.leads() {
            let _detached = E::Rt::spawn(Rc::clone(self).attend(leadership, silent, step));
        }
    }

    fn push_in_step(self: &Rc<Self>, command: Command, slot: Slot, step: Rc<Step>) {
        let (shard, under, deadline) = (Rc::clone(self), slot.under, slot.deadline);
        let done = move |outcome| {
            drop(step);
            match outcome {
                Ok(outcome) => shard.finish(slot, outcome, NodeId(0)),
                Err(code) => shard.refuse(slot, code),
            }
        };
        self.push(command, Slot::internal(under, deadline, done));
    }

    fn work_of(&self, command: &Command) -> usize {
        match command {
            Command::Close { lease, .. } | Command::Expire { lease } => self.work_of_lease(*lease),
            // It changes one key and one lease.
            _ => 2,
        }
    }

    fn work_of_lease(&self, lease: LeaseId) -> usize {
        1 + self.state.borrow().lease(lease).map_or(0, |lease| lease.claims_len())
    }
}
