//! Finds out who waits for a chore, so that no lock that somebody wants is stuck behind the backlog of
//! its own process.
//!
//! | Somebody wants the key | What happens |
//! |---|---|
//! | when the chore arises | `triage` finds the waiter, and gives the chore its demand |
//! | later, and queues | `promote_blockers` raises the demand |
//! | later, and could be refused | `push_after_chores` does the chore first |
//!
//! The state has an index for this. Scanning 500,000 silent leases for those with waiters would delay a
//! takeover by almost a second.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;

use leasehold_core::{Blocker, Contended, FRONT_LEN};
use leasehold_protocol::command::Command;
use leasehold_protocol::ids::LeaseId;
use openraft::AsyncRuntime;

use super::backlog::{Place, Shares};
use super::{Chore, Demand, STEP_PAUSE, STEP_WORK, Source};
use crate::env::{Clock, Env, give_way, within};
use crate::lease::Due;
use crate::raft::Leadership;
use crate::shard::Shard;
use crate::shard::fair::Queue;
use crate::shard::silent_leases::Silent;
use crate::shard::slot::Slot;

/// The most blockers of one key that a request removes from its way.
const TRY_BLOCKERS_MAX: usize = STEP_WORK;

/// A lease with more keys than this counts as having a queue, without a look at each.
const RANKED_KEYS_MAX: usize = 64;

/// What has no demand yet.
#[derive(Default)]
pub(super) struct Triage {
    /// Even examining them takes a second if half a million fall silent. Each is queued under the demand
    /// that it has if its rivals are alive.
    leases: RefCell<Shares<LeaseId>>,
    /// Whether the task of `run_triage` exists.
    is_running: Cell<bool>,
    /// The keys whose blockers are being promoted.
    keys: RefCell<BTreeSet<Vec<u8>>>,
}

impl Triage {
    pub(super) const fn is_running(&self) -> bool {
        self.is_running.get()
    }

    fn has_contended(&self) -> bool {
        let leases = self.leases.borrow();
        leases.get(Demand::Takeover).is_some() || leases.get(Demand::Queue).is_some()
    }

    fn pop(&self) -> Option<LeaseId> {
        self.leases.borrow_mut().pop()
    }
}

impl<E: Env> Shard<E> {
    /// Has a lease examined soon, because it may be silent.
    pub(in crate::shard) fn triage(self: &Rc<Self>, lease: LeaseId) {
        let state = self.state.borrow();
        let Some(view) = state.lease(lease) else { return };
        let guess = if view.claims_len() > RANKED_KEYS_MAX {
            Demand::Queue
        } else {
            let guess_at = |key: Contended<'_>| {
                if key.is_crowded() { Demand::Queue } else { Demand::Takeover }
            };
            state.contended_of(lease).map(guess_at).min().unwrap_or(Demand::Nobody)
        };
        let triage = &self.cleanup.triage;
        let work = 1 + view.claims_len() as u64;
        triage.leases.borrow_mut().push(Source::of_lease(view).path(guess), work, lease);
        if !triage.is_running.replace(true) {
            let _detached = E::Rt::spawn(Rc::clone(self).run_triage());
        }
    }

    async fn run_triage(self: Rc<Self>) {
        let (triage, mut work) = (&self.cleanup.triage, 0);
        while self.leads().is_some()
            && let Some(lease) = triage.pop()
        {
            work += self.examine(lease);
            if work >= STEP_WORK * self.cleanup.speed() {
                work = 0;
                if triage.has_contended() || self.cleanup.speed() > 1 {
                    give_way::<E>().await;
                } else {
                    E::Rt::sleep(STEP_PAUSE).await;
                }
            }
        }
        // A new term begins with a walk over all leases.
        triage.leases.take();
        triage.is_running.set(false);
    }

    /// Adds the chores of a lease. Returns the work that this took.
    fn examine(self: &Rc<Self>, lease: LeaseId) -> usize {
        let Some((ttl_ms, due)) = self.look_at(lease, self.clock.slow_now()) else { return 1 };
        let (blocker, backlog) = (Blocker::Lease(lease), &self.cleanup.backlog);
        if due == Due::Record {
            backlog.borrow_mut().push_record(lease, self.source_of(lease));
            // Its end must not wait for the record.
            let ends_at = self.leases.borrow().ends_at(lease, ttl_ms);
            self.wake_lease(lease, ends_at);
            self.start_steps();
        }
        if due != Due::Now {
            return 1;
        }
        let state = self.state.borrow();
        let demands = state.contended_of(lease).map(|key| self.demand_at(key, blocker));
        let demand = demands.min().unwrap_or(Demand::Nobody);
        let work = self.work_of_lease(lease);
        let place = Place { demand, source: self.source_of(lease), work, deadline: None };
        backlog.borrow_mut().push(blocker, place, Chore::Expire(lease));
        self.start_steps();
        work
    }

    pub(in crate::shard) fn source_of(&self, lease: LeaseId) -> Source {
        self.state.borrow().lease(lease).map_or_default(Source::of_lease)
    }

    /// Returns the demand for a chore that removes a blocker from this key.
    pub(in crate::shard) fn demand_at(&self, key: Contended<'_>, blocker: Blocker) -> Demand {
        let is_blocker = |lease| Blocker::Lease(lease) == blocker;
        let is_in_front = match blocker {
            Blocker::Lease(_) => key.front().any(is_blocker),
            Blocker::Hold(_) => !key.is_crowded(),
        };
        // A living holder counts too: its release would hand the key to a dead waiter.
        let is_living_rival = |lease| !is_blocker(lease) && self.looks_alive(lease);
        if is_in_front && key.front().any(is_living_rival) {
            Demand::Takeover
        } else {
            Demand::Queue
        }
    }

    /// A living client renews after a third of the TTL.
    fn looks_alive(&self, lease: LeaseId) -> bool {
        self.state.borrow().lease(lease).is_some_and(|view| {
            let (ttl_ms, now) = (view.ttl_ms(), self.clock.slow_now());
            self.leases.borrow().remaining_ms(lease, ttl_ms, now) > ttl_ms / 2
        })
    }

    /// Returns whether a key may be taken only because the clean-up has not reached it.
    fn is_behind(&self) -> bool {
        self.cleanup.triage.is_running.get() || self.cleanup.backlog.borrow().has_chores()
    }

    /// Examines a lease now, although many others may be before it in the triage.
    fn examine_out_of_turn(self: &Rc<Self>, blocker: Blocker) {
        let has_chore = self.cleanup.backlog.borrow().contains(blocker);
        if let Blocker::Lease(lease) = blocker
            && self.cleanup.triage.is_running.get()
            && !has_chore
        {
            self.examine(lease);
        }
    }

    /// Moves the chores that keep a new waiter from its key to the front.
    pub(in crate::shard) fn promote_blockers(self: &Rc<Self>, key: &[u8]) {
        let keys = &self.cleanup.triage.keys;
        if !self.is_behind() || keys.borrow().contains(key) {
            return;
        }
        let Some(leadership) = self.leads() else { return };
        let (shard, key) = (Rc::clone(self), key.to_vec());
        keys.borrow_mut().insert(key.clone());
        let _detached = E::Rt::spawn(async move {
            let blockers = shard.state.borrow().walk_blockers(&key);
            let backlog = &shard.cleanup.backlog;
            let promote = |(index, blocker)| {
                let demand = if index < FRONT_LEN { Demand::Takeover } else { Demand::Queue };
                shard.examine_out_of_turn(blocker);
                backlog.borrow_mut().promote(blocker, demand);
            };
            shard.in_steps(leadership, blockers.enumerate(), promote).await;
            shard.cleanup.triage.keys.borrow_mut().remove(&key);
        });
    }

    /// Proposes a command after the chores that free its keys, if it could otherwise be refused because of a
    /// lease that has run out.
    pub(in crate::shard) fn push_after_chores(
        self: &Rc<Self>,
        leadership: Leadership,
        command: Command,
        slot: Slot,
    ) {
        let chores = self.take_chores_before(&command);
        if chores.is_empty() {
            return self.push(command, slot);
        }
        // The request paces this work, so it takes no room from the steps.
        let step = self.cleanup.begin_step(0);
        let unfinished = Rc::downgrade(&step);
        let mut silent = Silent::default();
        // Waiters first, so that no dead one is granted the key.
        for chore in chores.into_iter().rev() {
            match chore {
                Chore::Expire(lease) => silent.to_expire.push(lease),
                Chore::Propose(proposal) => {
                    self.push_in_step(proposal.command, proposal.slot, Rc::clone(&step));
                }
            }
        }
        if !silent.to_expire.is_empty() {
            let _detached = E::Rt::spawn(Rc::clone(self).attend(leadership, silent, step));
        }
        let shard = Rc::clone(self);
        let _detached = E::Rt::spawn(async move {
            // In the fair queue, the request could overtake the chores, so it waits for their outcomes.
            let finished = shard.cleanup.under_way.shrunk.until(|| unfinished.strong_count() == 0);
            // Without a majority, the client must soon hear that it can try elsewhere.
            let limit = slot.deadline.since(shard.clock.now()).min(shard.group.failover());
            within::<E, _>(limit, finished).await;
            shard.push(command, slot);
        });
    }

    fn take_chores_before(self: &Rc<Self>, command: &Command) -> Vec<Chore> {
        let mut chores = Vec::new();
        if !self.is_behind() {
            return chores;
        }
        // An acquire that waits is refused only if the key is in use with another capacity.
        let may_refuse = |key: &[u8], limit, wait_ms| {
            wait_ms == 0 || self.state.borrow().has_other_limit(key, limit)
        };
        let keys = match command {
            Command::Convert { key, .. } => vec![key],
            Command::Acquire { key, wait_ms, .. } if may_refuse(key, 0, *wait_ms) => vec![key],
            Command::AcquireAll { wants, wait_ms, .. } => wants
                .iter()
                .filter(|want| may_refuse(&want.key, want.limit, *wait_ms))
                .map(|want| &want.key)
                .collect(),
            _ => Vec::new(),
        };
        for key in keys {
            let mut blockers = self.state.borrow().walk_blockers(key);
            for blocker in blockers.by_ref().take(TRY_BLOCKERS_MAX) {
                self.examine_out_of_turn(blocker);
                let mut backlog = self.cleanup.backlog.borrow_mut();
                chores.extend(std::iter::from_fn(|| backlog.pop_of(blocker)));
            }
            if blockers.next().is_some() {
                // This request may fail, but a later one need not.
                self.promote_blockers(key);
            }
        }
        chores
    }
}
