//! Keeps a leader's wake-ups for what expires: leases, waits beyond their limit, forced holds and
//! lock-delays (G3, docs/contributing/PROOFS.md#expiry-a-command-of-the-log). What is due goes to `cleanup`.
//!
//! Clients cannot renew while the leader's event loop is 250 ms or more late (62 ms with fast failover). Nor
//! can they while its read-index round takes that long, as with slow disks or without a majority. The leader
//! adds such a *stall* to all deadlines, at most one TTL per lease. It adds none to a shortened lease, which
//! nobody may renew.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use leasehold_core::{Blocker, Change, RemainingTimes};
use leasehold_protocol::command::Command;
use leasehold_protocol::error::{ErrorClass, ErrorCode};
use leasehold_protocol::event::{EndReason, EventKind};
use leasehold_protocol::ids::{LeaseId, Number, Token};
use leasehold_protocol::outcome::Outcome;
use openraft::AsyncRuntime;

use super::Shard;
use super::cleanup::{Cause, Demand, Source};
use super::quarantine::Beginning;
use crate::env::{Clock, Env, SlowTime, give_way};
use crate::lease::{Block, CoreWheel, Due, Subject, Timer, TimerKind};
use crate::raft::Leadership;

/// If the loop is late by this much, the leader counts as having been stalled.
pub(super) const STALL_MIN: Duration = Duration::from_millis(250);
/// How long after a wait's own limit the server ends it, so that the client's cancel usually comes
/// first.
const WAIT_GRACE: Duration = Duration::from_secs(1);
/// Pause before a refused proposal is repeated.
pub(super) const RETRY_AFTER: Duration = Duration::from_millis(100);
/// Number of wheel entries that are removed in one turn, when this node no longer leads.
const CLEAR_LEN: usize = 4096;
/// Number of wheel entries that are handled at a time. Each may be a block of leases.
const DUE_LEN: usize = 32;
/// A turn of the wheel ends after this time or this many entries. It gets more of a busy core than the rest of the
/// clean-up, because every takeover waits while the wheel is behind.
const WHEEL_TURN: Duration = Duration::from_millis(2);
const WHEEL_TURN_LEN: usize = 32 * DUE_LEN;
/// Number of leases, waits or keys that are handled in one turn at a take-over: some hundred
/// microseconds of work.
pub(super) const WALK_LEN: usize = 512;
/// Pause between two turns, in which other tasks run.
pub(super) const WALK_PAUSE: Duration = Duration::from_millis(1);

/// What this node keeps for as long as it leads.
#[derive(Default)]
pub(super) struct Term {
    /// The leadership under which it keeps the leases' deadlines.
    leading: Cell<Option<Leadership>>,
    /// The records of remaining times when it took over.
    inherited: RefCell<RemainingTimes>,
}

impl Term {
    pub(super) fn leadership(&self) -> Option<Leadership> {
        self.leading.get()
    }

    pub(super) fn has_inherited_record(&self, lease: LeaseId) -> bool {
        self.inherited.borrow().get(lease).is_some()
    }
}

impl<E: Env> Shard<E> {
    /// Starts and ends the deadlines with this node's leadership, as long as the shard exists. Runs
    /// as one task.
    pub async fn run_leadership(self: Rc<Self>, beginning: impl Into<Beginning>) {
        let beginning: Beginning = beginning.into();
        self.recount_usage();
        loop {
            let leadership = self.group.leadership();
            if leadership != self.term.leading.get() {
                if let Some(former) = self.term.leading.get() {
                    tracing::info!(shard = self.id.0, term = former.term, "no longer leads");
                }
                self.term.leading.set(None);
                self.leases.borrow_mut().end();
                self.term.inherited.take();
                while !self.timers.borrow_mut().clear_some(CLEAR_LEN) {
                    give_way::<E>().await;
                }
                // It may have changed meanwhile.
                let leadership = self.group.leadership();
                self.term.leading.set(leadership);
                if let Some(leadership) = leadership {
                    self.take_over(leadership, beginning);
                }
            }
            self.group.leadership_changed().await;
        }
    }

    fn take_over(self: &Rc<Self>, leadership: Leadership, beginning: Beginning) {
        // None of this leader's own commands is applied yet, because it proposes only from here on.
        let inherited = self.state.borrow().remaining_times().clone();
        self.term.inherited.replace(inherited.clone());
        self.named.begin_term();
        self.leases.borrow_mut().begin(self.clock.slow_now(), inherited);
        tracing::info!(shard = self.id.0, term = leadership.term, "leads");
        if !self.state.borrow().begun() {
            self.begin(leadership, beginning);
        }
        self.set_quarantine();
        self.continue_hand_over();
        self.upgrade.may_be_due();
        let shard = Rc::clone(self);
        let _detached = E::Rt::spawn(async move { shard.walk(leadership).await });
    }

    /// Proposes the token base, repeatedly until it is applied. Before that, no client is served.
    fn begin(self: &Rc<Self>, leadership: Leadership, beginning: Beginning) {
        let shard = Rc::clone(self);
        let proposed = move |outcome: Result<_, ErrorCode>| {
            if outcome.is_ok() {
                return;
            }
            let _detached = E::Rt::spawn(async move {
                E::Rt::sleep(RETRY_AFTER).await;
                if shard.leads() == Some(leadership) && !shard.state.borrow().begun() {
                    shard.begin(leadership, beginning);
                }
            });
        };
        self.propose_internal(leadership, beginning.command(), proposed);
    }

    /// Creates wheel entries for everything inherited from former leaders, without blocking the
    /// core: a lease may end a little late. Leases come first, because only they limit how long a
    /// key is held.
    async fn walk(self: Rc<Self>, leadership: Leadership) {
        let now = self.clock.slow_now();
        let mut after = LeaseId(0);
        while self.leads() == Some(leadership) {
            let chunk: Vec<_> = self.state.borrow().leases_after(after).take(WALK_LEN).collect();
            let Some((last, _)) = chunk.last() else { break };
            after = *last;
            for (lease, ttl_ms) in chunk {
                self.resume_shortened(leadership, lease, ttl_ms);
                self.set_lease(lease);
            }
            E::Rt::sleep(WALK_PAUSE).await;
        }
        // Whatever has begun or ended since is handled by events.
        let forced = self.state.borrow().walk_forced();
        self.in_steps(leadership, forced, |(key, token, lease)| {
            self.set_forced(key, token, lease);
        })
        .await;
        // A lock-delay whose end this node does not know lasts once more in full.
        let delays = self.state.borrow().walk_delays();
        self.in_steps(leadership, delays, |(key, token, delay_ms)| {
            self.set_delay(key, token, delay_ms);
        })
        .await;
        let waits = self.state.borrow().walk_waits();
        self.in_steps(leadership, waits, |wait| match wait {
            Some((lease, number, wait_ms)) if wait_ms != u32::MAX => {
                self.set_wait(lease, number, wait_ms, now);
            }
            _ => {}
        })
        .await;
    }

    /// Handles the items of `steps`, some per turn, as long as this leadership lasts.
    pub(super) async fn in_steps<T>(
        &self,
        leadership: Leadership,
        mut steps: impl Iterator<Item = T>,
        handle: impl Fn(T),
    ) {
        while self.leads() == Some(leadership) {
            let mut handled = 0;
            for step in steps.by_ref().take(WALK_LEN) {
                handle(step);
                handled += 1;
            }
            if handled < WALK_LEN {
                return;
            }
            E::Rt::sleep(WALK_PAUSE).await;
        }
    }

    /// See `Timings::scaled`.
    pub(super) fn scaled(&self, wait: Duration) -> Duration {
        self.group.timings().scaled(wait)
    }

    pub(super) fn set_timer(&self, at: SlowTime, kind: TimerKind) {
        self.timers.borrow_mut().set(at, kind);
    }

    fn set_wait(&self, lease: LeaseId, number: Number, wait_ms: u32, now: SlowTime) {
        let wait = Duration::from_millis(u64::from(wait_ms)) + WAIT_GRACE;
        self.set_timer(now.after(wait), TimerKind::Wait(lease, number));
    }

    /// Sets the wake-up of a live lease.
    pub(super) fn set_lease(&self, lease: LeaseId) {
        let now = self.clock.slow_now();
        if let Some((_, Due::Record | Due::Now)) = self.look_at(lease, now) {
            self.wake_lease(lease, now);
        }
    }

    pub(super) fn wake_lease(&self, lease: LeaseId, at: SlowTime) {
        self.leases.borrow_mut().wake_at(lease, at);
        self.wake_block(Block::of(lease), at);
    }

    /// Ensures that a block of leases is checked at this time, or earlier.
    fn wake_block(&self, block: Block, at: SlowTime) {
        let (mut timers, kind) = (self.timers.borrow_mut(), TimerKind::Leases(block));
        if timers.when(&kind).is_none_or(|planned| planned > at) {
            timers.set(at, kind);
        }
    }

    fn set_forced(&self, key: Vec<u8>, token: Token, lease: LeaseId) {
        let Some(ttl_ms) = self.state.borrow().lease(lease).map(|lease| lease.ttl_ms()) else {
            return;
        };
        let at = self.leases.borrow().ends_at(lease, ttl_ms);
        self.set_timer(at, TimerKind::Forced(key, token));
    }

    fn set_delay(&self, key: Vec<u8>, token: Token, delay_ms: u32) {
        if self.still_delayed(token) {
            self.set_timer(self.keep_delay_end(token, delay_ms), TimerKind::Delay(key, token));
        }
    }

    /// Returns the remaining time of a lock-delay, in milliseconds.
    pub(super) fn delay_left_ms(&self, key: &str, token: Token) -> Option<u32> {
        let kind = TimerKind::Delay(key.as_bytes().to_vec(), token);
        let at = self.timers.borrow().when(&kind)?;
        u32::try_from(at.since(self.clock.slow_now()).as_millis()).ok()
    }

    /// Updates the lease table and the timing wheel from applied events.
    pub(super) fn follow_leases(self: &Rc<Self>, events: &[Change]) {
        let leading = self.term.leading.get().is_some();
        for change in events {
            let Some(event) = change.other() else { continue };
            match event {
                EventKind::LeaseEnded { lease, .. } => {
                    self.named.forget(Subject::Lease(*lease));
                    let was_last = self.leases.borrow_mut().remove(*lease);
                    if was_last {
                        self.timers.borrow_mut().cancel(&TimerKind::Leases(Block::of(*lease)));
                    }
                }
                EventKind::WaitEnded { lease, number, .. } if leading => {
                    self.timers.borrow_mut().cancel(&TimerKind::Wait(*lease, *number));
                }
                EventKind::LeaseOpened { lease, ttl_ms } if leading => {
                    self.leases.borrow_mut().extend(*lease, *ttl_ms, self.clock.slow_now());
                    self.set_lease(*lease);
                }
                EventKind::Queued { key, lease, number, wait_ms, .. } if leading => {
                    if *wait_ms != u32::MAX {
                        self.set_wait(*lease, *number, *wait_ms, self.clock.slow_now());
                    }
                    self.promote_blockers(key);
                }
                EventKind::ForcedPending { key, lease, token, who, why } if leading => {
                    self.set_forced(key.clone(), *token, *lease);
                    self.log_forced(
                        "an operator forces the end of a hold",
                        change,
                        *token,
                        (who, why),
                    );
                }
                EventKind::Ended { token, reason: EndReason::Forced { who, why }, .. }
                    if leading =>
                {
                    self.log_forced("a hold was forced to end", change, *token, (who, why));
                }
                EventKind::Ended { token, reason: EndReason::LeaseExpired, .. } if leading => {
                    self.log_expired(change, *token);
                }
                EventKind::DelayBegan { key, token, delay_ms } if leading => {
                    self.set_delay(key.clone(), *token, *delay_ms);
                }
                EventKind::DelayBegan { token, delay_ms, .. } => {
                    self.keep_delay_end(*token, *delay_ms);
                }
                EventKind::DelayEnded { token, .. } => {
                    self.named.forget(Subject::Delay(*token));
                }
                EventKind::QuarantineBegan { .. } if leading => self.set_quarantine(),
                EventKind::QuarantineEnded => self.quarantine_ended(),
                _ => {}
            }
        }
    }

    /// Handles wheel entries that are due.
    pub fn due(self: &Rc<Self>, timers: Vec<Timer>) {
        let Some(leadership) = self.leads() else { return };
        let now = self.clock.slow_now();
        for timer in timers {
            self.timers.borrow_mut().fired(&timer.kind);
            match timer.kind {
                TimerKind::Leases(block) => {
                    let (woken, next) = self.leases.borrow_mut().wake(block, now);
                    next.inspect(|at| self.wake_block(block, *at));
                    for lease in woken {
                        self.triage(lease);
                    }
                }
                TimerKind::Wait(lease, number) if !self.still_waits(lease, number) => {}
                TimerKind::Forced(_, token) if !self.still_forced(token) => {}
                TimerKind::Wait(lease, number) => {
                    let command = Command::TimeOut { lease, number };
                    self.propose_timer(leadership, command, TimerKind::Wait(lease, number));
                }
                TimerKind::Delay(_, token) if !self.still_delayed(token) => {}
                TimerKind::Delay(key, token) => {
                    let command = Command::EndDelay { key: key.clone(), token };
                    self.propose_timer(leadership, command, TimerKind::Delay(key, token));
                }
                TimerKind::Quarantine | TimerKind::QuarantineRecord
                    if !self.still_quarantined() => {}
                TimerKind::QuarantineRecord => self.record_quarantine(leadership),
                TimerKind::Quarantine => {
                    let kind = TimerKind::Quarantine;
                    self.propose_timer(leadership, Command::EndQuarantine, kind);
                }
                TimerKind::Forced(key, token) => {
                    let command = Command::EndForced { key: key.clone(), token };
                    self.propose_timer(leadership, command, TimerKind::Forced(key, token));
                }
            }
        }
    }

    fn still_waits(&self, lease: LeaseId, number: Number) -> bool {
        let result = self.state.borrow().wait_result(lease, number);
        matches!(result, Some(Outcome::Queued { .. }))
    }

    fn still_forced(&self, token: Token) -> bool {
        self.state.borrow().is_forced(token)
    }

    fn still_delayed(&self, token: Token) -> bool {
        self.state.borrow().is_delayed(token)
    }

    /// Returns a live lease's TTL and what to do about the lease now. If there is nothing to do,
    /// sets its wake-up again.
    pub(super) fn look_at(&self, lease: LeaseId, now: SlowTime) -> Option<(u32, Due)> {
        let state = self.state.borrow();
        let ttl_ms = state.lease(lease)?.ttl_ms();
        let recorded_ms = state.remaining_times().get(lease);
        let due = self.leases.borrow().due(lease, ttl_ms, recorded_ms, now);
        if let Due::Later(at) = due {
            self.wake_lease(lease, at);
        }
        Some((ttl_ms, due))
    }

    fn propose_timer(self: &Rc<Self>, leadership: Leadership, command: Command, kind: TimerKind) {
        let chore = match &kind {
            TimerKind::Wait(lease, _) => {
                Some((Blocker::Lease(*lease), Demand::Queue, self.source_of(*lease)))
            }
            TimerKind::Delay(key, token) | TimerKind::Forced(key, token) => {
                let (state, blocker) = (self.state.borrow(), Blocker::Hold(*token));
                let demand = state.contended(key).map(|key| self.demand_at(key, blocker));
                Some((blocker, demand.unwrap_or(Demand::Nobody), Source::of_key(key)))
            }
            TimerKind::Leases(_) | TimerKind::Quarantine | TimerKind::QuarantineRecord => None,
        };
        let shard = Rc::clone(self);
        let slot = self.internal_slot(leadership, move |outcome| {
            if definitely_refused(outcome.err()) && shard.leads() == Some(leadership) {
                let at = shard.clock.slow_now().after(shard.scaled(RETRY_AFTER));
                shard.set_timer(at, kind);
            }
        });
        match chore {
            Some((blocker, demand, source)) => {
                let cause = Cause { demand, source, is_request: false };
                self.propose_chore(blocker, cause, command, slot);
            }
            None => self.push(command, slot),
        }
    }

    /// Extends the deadlines of this leader's clients by the time since `began`, in which it could
    /// not serve.
    pub(super) fn stalled_since(&self, began: SlowTime) {
        self.leases.borrow_mut().add_stall(began, self.clock.slow_now());
    }
}

pub(super) fn definitely_refused(error: Option<ErrorCode>) -> bool {
    error.is_some_and(|code| code.class() != ErrorClass::Unknown)
}

/// Does not count the time since `began`, in which the core did not run, against its clients.
fn credit<E: Env>(shards: &[Rc<Shard<E>>], began: SlowTime) {
    for shard in shards {
        shard.stalled_since(began);
    }
}

/// Advances a core's timing wheel as long as the core runs. Runs as one task.
pub async fn run_wheel<E: Env>(wheel: CoreWheel, shards: Vec<Rc<Shard<E>>>, clock: E::Clock) {
    const TICK: Duration = Duration::from_millis(25);
    let scaled = |wait| shards.first().map_or(wait, |shard| shard.scaled(wait));
    let (tick, stall_min) = (scaled(TICK), scaled(STALL_MIN));
    let mut due = Vec::new();
    let mut was_late = false;
    loop {
        wheel.filled().await;
        let planned = clock.slow_now().after(tick);
        E::Rt::sleep(tick).await;
        let now = clock.slow_now();
        let late = now.since(planned);
        if late >= stall_min {
            credit(&shards, planned);
        }
        // Input that queued up meanwhile is handled before any lease is expired. But a core that is
        // late every time must expire leases too.
        was_late = late >= stall_min && !was_late;
        if was_late {
            continue;
        }
        let (mut turn_began, mut turn_len) = (now, 0);
        loop {
            let is_last = wheel.advance(now, &mut due, DUE_LEN);
            for shard in &shards {
                let (mine, rest): (Vec<_>, Vec<_>) =
                    due.drain(..).partition(|timer| timer.shard == shard.id());
                due = rest;
                shard.due(mine);
            }
            due.clear();
            if is_last {
                break;
            }
            let began = clock.slow_now();
            turn_len += DUE_LEN;
            if turn_len < WHEEL_TURN_LEN && began.since(turn_began) < WHEEL_TURN {
                continue;
            }
            give_way::<E>().await;
            (turn_began, turn_len) = (clock.slow_now(), 0);
            if turn_began.since(began) >= stall_min {
                credit(&shards, began);
                break;
            }
        }
    }
}
