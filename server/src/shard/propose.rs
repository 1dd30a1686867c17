//! Takes a command from its arrival to its outcome: it waits for a proposal, becomes part of a log
//! entry, and is answered when that entry is applied.

use std::cell::{Ref, RefCell};
use std::rc::Rc;
use std::time::Duration;

use leasehold_protocol::command::{Caller, Command, Level, OwnLease};
use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::{NodeId, Token};
use leasehold_protocol::limits::{TTL_MS_MAX, TTL_MS_MIN};
use leasehold_protocol::outcome::Outcome;
use leasehold_protocol::reply::{ErrorReply, Reply};
use leasehold_protocol::request::CommandRequest;
use leasehold_protocol::shard::{
    check_delay_ms, check_key, check_label, check_limit, check_mode, check_reason,
    check_restored_limit, check_shard, check_value, check_wants,
};
use openraft::AsyncRuntime;

use super::proposer::{Commit, Entry, Moment, Proposer};
use super::slot::{Recipient, Slot};
use super::window::Window;
use super::{Origin, Shard};
use crate::admin::{Counter, Distribution};
use crate::env::channels::Notify;
use crate::env::{Clock, Env, MonoTime, within};
use crate::raft::{Leadership, ProposeError};
use crate::reply::{ReplyTo, error};

/// Interval between searches for overdue requests, while any request is waiting.
const SWEEP_EVERY: Duration = Duration::from_millis(50);

/// The commands on their way into the log, and what wakes the tasks that move them.
#[derive(Default)]
pub(super) struct Proposals {
    queue: RefCell<Proposer>,
    /// Raised when a command is queued or a proposal ends.
    work: Notify,
    /// Wakes the search for overdue requests when the first one arrives.
    sweep: Notify,
}

impl Proposals {
    pub(super) fn queue(&self) -> Ref<'_, Proposer> {
        self.queue.borrow()
    }

    /// Notes that a request waits, and can become overdue.
    pub(super) fn expect_overdue(&self) {
        self.sweep.notify_one();
    }
}

impl<E: Env> Shard<E> {
    /// Handles a client's command: proposes it if this node leads, or else forwards it to the
    /// leader.
    pub(super) fn command(
        self: &Rc<Self>,
        mut request: CommandRequest,
        to: ReplyTo,
        origin: Origin,
    ) {
        if let Err(code) = self.admit(&request) {
            return to.send(&error(code, self.why(code), NodeId(0), 0));
        }
        if self.leads().is_some()
            && let Err(refusal) = self
                .check_quarantine(&mut request.command)
                .and_then(|()| self.check_level(&request.command))
        {
            return to.send(&refusal);
        }
        let seat = match self.reserve(&request.command) {
            Ok(seat) => seat,
            Err(refusal) => return to.send(&Reply::Error(refusal)),
        };
        let now = self.clock.now();
        self.note_acquire(&request.command, &to, now);
        let mut wait = None;
        if let Command::Acquire { caller, wait_ms: 1.., .. }
        | Command::AcquireAll { caller, wait_ms: 1.., .. } = &request.command
            && !self.is_strange(caller)
        {
            if origin == Origin::Client {
                wait = self.waits.borrow_mut().register(caller, to.clone(), now);
                if wait.is_none() {
                    return self.busy(&to);
                }
            }
            if let Some(leadership) = self.leads() {
                self.note_resent(leadership, caller, &to);
            }
        }
        let deadline = now.after(Self::timeout(request.timeout_ms));
        let sender = self.sender_of(&request.command, &to);
        let recipient = Some(Recipient::Request { to, wait });
        let slot = Slot { recipient, under: None, deadline, seat, sender: Some(sender) };
        if let Some(leadership) = self.leads() {
            if let Command::Acquire { own: Some(own), .. }
            | Command::AcquireAll { own: Some(own), .. } = &mut request.command
            {
                own.ttl_ms &= !OwnLease::MIN_HOLD;
            }
            if matches!(request.command, Command::SwitchOver { .. }) {
                return self.switch_over(request.command, slot);
            }
            if let Some(refusal) = self.refuse_lower_capacity(&request.command) {
                return self.finish(slot, refusal, NodeId(0));
            }
            self.cleanup.expect(&request.command);
            self.note_closing(&request.command);
            self.push_after_chores(leadership, request.command, slot);
        } else if let Some(leader) = self.elsewhere(origin) {
            self.forward_command(leader, request, slot);
        } else {
            self.refuse(slot, ErrorCode::NOT_LEADER);
        }
    }

    /// Whether the caller does not know the secret of a live lease. Then `apply` will refuse the
    /// command, and it must not take the place of a wait of the lease's client. A node that lags
    /// behind may not know the lease yet; the refusal ends that registration.
    fn is_strange(&self, caller: &Caller) -> bool {
        let state = self.state.borrow();
        state.lease(caller.lease).is_some_and(|lease| !lease.has_secret(&caller.secret))
    }

    /// A client that asks for a close has finished its work. So its locks need no lock-delay, even if the lease
    /// runs out while the close waits.
    fn note_closing(&self, command: &Command) {
        match command {
            Command::Close { lease, secret }
                if self.state.borrow().lease_of(*lease, secret).is_some() =>
            {
                self.leases.borrow_mut().mark_closing(*lease, *secret);
            }
            Command::Acquire { caller, .. } | Command::AcquireAll { caller, .. } => {
                self.leases.borrow_mut().clear_closing(caller.lease);
            }
            _ => {}
        }
    }

    /// Proposes a command of the leader itself, under this leadership only. `done` gets its
    /// outcome, or the reason why there is none.
    pub(super) fn propose_internal(
        self: &Rc<Self>,
        leadership: Leadership,
        command: Command,
        done: impl FnOnce(Result<Outcome, ErrorCode>) + 'static,
    ) {
        self.push(command, self.internal_slot(leadership, done));
    }

    /// Returns the slot for such a command.
    pub(super) fn internal_slot(
        &self,
        leadership: Leadership,
        done: impl FnOnce(Result<Outcome, ErrorCode>) + 'static,
    ) -> Slot {
        Slot::internal(Some(leadership), self.deadline(super::TIMEOUT_MS_MAX), done)
    }

    /// Refuses commands that `apply` would refuse for their form alone, so that they never reach
    /// the log.
    fn admit(&self, request: &CommandRequest) -> Result<(), ErrorCode> {
        let key = match &request.command {
            Command::Acquire { key, value, mode, own, .. } => {
                check_value(value)?;
                check_mode(*mode)?;
                own.map_or(Ok(()), |own| self.check_own_ttl(own.ttl_ms))?;
                key
            }
            Command::AcquireAll { wants, value, own, delay_ms, .. } => {
                check_value(value)?;
                check_delay_ms(*delay_ms)?;
                own.map_or(Ok(()), |own| self.check_own_ttl(own.ttl_ms))?;
                check_wants(wants, own.is_some())?;
                let mut keys = wants.iter().map(|want| &want.key);
                return keys.try_for_each(|key| check_shard(self.id, key, self.shards_total));
            }
            Command::SetValue { key, value, .. } => {
                check_value(value)?;
                key
            }
            Command::SetLimit { key, limit, who } => {
                check_limit(*limit)?;
                check_label(who)?;
                key
            }
            Command::RestoreLimit(limit) => {
                check_restored_limit(limit)?;
                &limit.key
            }
            Command::Convert { key, mode, .. } => {
                check_mode(*mode)?;
                key
            }
            Command::Release { key, .. } | Command::ReleaseOwn { key, .. } => key,
            Command::ForceRelease { key, who, why, .. }
            | Command::AskYield { key, who, why, .. }
            | Command::SwitchOver { key, who, why, .. } => {
                check_label(who)?;
                check_reason(why)?;
                key
            }
            Command::Open { ttl_ms, label, .. } => {
                self.check_ttl(*ttl_ms)?;
                return check_label(label).map(|_| ());
            }
            Command::Cancel { .. }
            | Command::ReleaseAll { .. }
            | Command::Close { .. }
            | Command::EndQuarantine
            | Command::OpenInstallation { .. }
            | Command::ShortenQuarantine { .. } => {
                return Ok(());
            }
            Command::Begin { .. }
            | Command::BeginRestored { .. }
            | Command::HandOver
            | Command::Upgrade { .. }
            | Command::RaiseTokens { .. }
            | Command::RecordRemaining { .. }
            | Command::ForgetRemaining { .. }
            | Command::Expire { .. }
            | Command::EndForced { .. }
            | Command::EndDelay { .. }
            | Command::TimeOut { .. }
            | Command::Member(_)
            | Command::Policy(_) => return Err(ErrorCode::INTERNAL_COMMAND),
        };
        check_key(key)?;
        check_shard(self.id, key, self.shards_total)
    }

    /// Refuses a TTL that is longer than the configured maximum, or shorter than a change of leader
    /// takes: meanwhile nobody can renew the lease.
    fn check_ttl(&self, ttl_ms: u32) -> Result<(), ErrorCode> {
        let allowed = self.ttl_ms_min()..=self.ttl_ms_max.min(TTL_MS_MAX);
        if allowed.contains(&ttl_ms) { Ok(()) } else { Err(ErrorCode::TTL_OUT_OF_RANGE) }
    }

    fn check_own_ttl(&self, ttl_ms: u32) -> Result<(), ErrorCode> {
        match ttl_ms.checked_sub(OwnLease::MIN_HOLD) {
            Some(min_hold_ms) => {
                self.check_ttl(Level::V3.check_own_ttl_ms(min_hold_ms.into())?.min(self.ttl_ms_max))
            }
            None => self.check_ttl(ttl_ms),
        }
    }

    pub(super) fn ttl_ms_min(&self) -> u32 {
        u32::try_from(self.group.timings().ttl_min().as_millis()).unwrap_or(u32::MAX)
    }

    /// Returns the message for a refusal.
    fn why(&self, code: ErrorCode) -> String {
        let (least, most) = (self.ttl_ms_min(), self.ttl_ms_max);
        if code != ErrorCode::TTL_OUT_OF_RANGE || (least, most) == (TTL_MS_MIN, TTL_MS_MAX) {
            return code.text().to_owned();
        }
        format!(
            "A TTL is {least} to {most} milliseconds in this cluster (see election-max-ms, \
             --fast-failover and ttl-max-s). Only a minimum hold can be longer."
        )
    }

    /// Queues a command for the log.
    pub(super) fn push(self: &Rc<Self>, command: Command, slot: Slot) {
        let now = self.clock.now();
        let refused =
            self.proposals.queue.borrow_mut().push(command, slot, &self.state.borrow(), now);
        self.proposals.work.notify_one();
        self.proposals.sweep.notify_one();
        self.refuse_all(refused, ErrorCode::BUSY);
    }

    /// Proposes the waiting commands as long as the shard exists. Runs as one task.
    pub async fn run_proposals(self: Rc<Self>) {
        loop {
            self.proposals
                .work
                .until(|| self.proposals.queue.borrow().is_ready(self.window()))
                .await;
            // Otherwise a light client exceeds the window, and would gain nothing by waiting.
            if self.proposals.queue.borrow().has_room(self.window()) {
                self.gather().await;
                self.keep_pace().await;
            }
            self.group.until_entries_are_taken().await;
            self.propose_pending(self.least_token().await);
        }
    }

    fn window(&self) -> Window {
        Window::new(self.group.commit_times().expected)
    }

    /// Waits until the pause after the last proposal is over.
    async fn keep_pace(&self) {
        loop {
            let count = self.proposals.queue.borrow().in_flight();
            let left = self.proposals.queue.borrow().pause_left(self.clock.now());
            let committed =
                self.proposals.work.until(|| self.proposals.queue.borrow().in_flight() < count);
            if left.is_zero() || within::<E, _>(left, committed).await.is_none() {
                return;
            }
        }
    }

    /// Lets a small batch grow until the running sync ends. Its entry could not be synced before
    /// then, and each entry costs every node a message and a wake-up.
    async fn gather(&self) {
        let is_due = || !self.proposals.queue.borrow().should_gather();
        if !is_due() {
            E::Rt::select2(self.group.await_quick_sync(), self.proposals.work.until(is_due)).await;
        }
    }

    fn propose_pending(self: &Rc<Self>, least_token: Token) {
        let Some(leadership) = self.leads() else {
            let slots = self.proposals.queue.borrow_mut().take_all();
            return self.refuse_all(slots, ErrorCode::NOT_LEADER);
        };
        let now = self.clock.now();
        let taken = {
            let room = self.room_in_state();
            let state = &*self.state.borrow();
            let wall_ms = self.clock.wall_ms();
            let leases = &*self.leases.borrow();
            let moment = Moment {
                leadership,
                now,
                wall_ms,
                least_token,
                state,
                leases,
                room,
                window: self.window(),
            };
            let waited =
                |time: Duration| self.metrics.record(Distribution::Queue, time.as_nanos() as u64);
            self.proposals.queue.borrow_mut().take(moment, waited)
        };
        self.refuse_all(taken.stale, ErrorCode::NOT_LEADER);
        self.refuse_for_room(taken.refused);
        if let Some(entry) = taken.entry {
            self.propose(leadership, entry, now);
        }
    }

    fn propose(self: &Rc<Self>, leadership: Leadership, entry: Entry, began: MonoTime) {
        self.metrics.count(Counter::BatchesProposed);
        self.metrics.record(Distribution::BatchCommands, entry.commands as u64);
        let shard = Rc::clone(self);
        let _detached = E::Rt::spawn(async move {
            let outcome = shard.group.propose(leadership, entry.data).await;
            let at = shard.clock.now();
            let took = at.since(began);
            let on_empty_links = shard.group.commit_times().on_empty_links;
            let commit = outcome.is_ok().then_some(Commit { at, took, on_empty_links });
            if commit.is_some() {
                shard.group.log_if_slow(took, shard.proposals.queue.borrow().commit_time());
                shard.metrics.record(Distribution::Commit, took.as_nanos() as u64);
            }
            let slots = shard.proposals.queue.borrow_mut().end(entry.proposal, commit);
            shard.proposals.work.notify_one();
            shard.settle(slots, outcome);
        });
    }

    fn settle(&self, slots: Vec<Slot>, outcome: Result<Vec<Outcome>, ProposeError>) {
        match outcome {
            Ok(outcomes) => {
                assert_eq!(slots.len(), outcomes.len(), "one outcome per command");
                for (slot, outcome) in slots.into_iter().zip(outcomes) {
                    self.finish(slot, outcome, NodeId(0));
                }
            }
            Err(error) => self.refuse_all(
                slots,
                match error {
                    ProposeError::NotLeader { .. } => ErrorCode::NOT_LEADER,
                    ProposeError::NoQuorum => ErrorCode::NO_QUORUM,
                    ProposeError::TooLong => ErrorCode::BUSY,
                    _ => ErrorCode::OUTCOME_UNKNOWN,
                },
            ),
        }
    }

    /// Answers a slot with its command's outcome.
    pub(super) fn finish(&self, slot: Slot, outcome: Outcome, leader: NodeId) {
        // What the command has added is counted by now.
        drop(slot.seat);
        match slot.recipient {
            None => {}
            Some(Recipient::Internal(done)) => done(Ok(outcome)),
            Some(Recipient::Request { to, wait }) => {
                let wanted =
                    wait.is_none_or(|wait| self.waits.borrow_mut().settle(wait, Some(&outcome)));
                if wanted {
                    if matches!(outcome, Outcome::Queued { .. }) {
                        self.freshness.note_need();
                    }
                    to.outcome(outcome, leader);
                }
            }
        }
    }

    fn refuse_all(&self, slots: Vec<Slot>, code: ErrorCode) {
        for slot in slots {
            self.refuse(slot, code);
        }
    }

    /// Answers a slot with an error.
    pub(super) fn refuse(&self, slot: Slot, code: ErrorCode) {
        self.refuse_after(self.peers.node(), slot, code);
    }

    /// Answers a slot with an error that was caused by the node `asked`.
    pub(super) fn refuse_after(&self, asked: NodeId, slot: Slot, code: ErrorCode) {
        let leader = self.leader_beside(code, asked);
        self.refuse_with(slot, ErrorReply { leader, ..ErrorReply::new(code, code.text()) });
    }

    /// Answers a slot with the error that another node returned.
    pub(super) fn refuse_with(&self, slot: Slot, reply: ErrorReply) {
        match slot.recipient {
            None => {}
            Some(Recipient::Internal(done)) => done(Err(reply.code)),
            Some(Recipient::Request { to, wait }) => {
                let wanted = wait.is_none_or(|wait| self.waits.borrow_mut().settle(wait, None));
                if wanted {
                    to.send(&Reply::Error(reply));
                }
            }
        }
    }

    pub(super) fn busy(&self, to: &ReplyTo) {
        const RETRY_AFTER_MS: u32 = 20;
        let text = ErrorCode::BUSY.text().to_owned();
        to.send(&error(ErrorCode::BUSY, text, self.leader(), RETRY_AFTER_MS));
    }

    /// Answers overdue requests with an error as long as the shard exists. Runs as one task.
    pub async fn run_deadlines(self: Rc<Self>) {
        loop {
            if self.proposals.queue.borrow().is_idle() && !self.cleanup.has_requests() {
                self.proposals.sweep.notified().await;
            }
            E::Rt::sleep(SWEEP_EVERY).await;
            self.refuse_overdue_chores();
            self.log_busy_client();
            let now = self.clock.now();
            if self.group.has_majority() {
                let overdue = self.proposals.queue.borrow_mut().take_overdue(now);
                self.refuse_all(overdue, ErrorCode::BUSY);
            } else {
                // These commands were not proposed, so clients may send them to another node.
                let pending = self.proposals.queue.borrow_mut().take_all();
                self.refuse_all(pending, ErrorCode::NO_QUORUM);
            }
            let unanswered = self.proposals.queue.borrow_mut().take_unanswered(now);
            self.refuse_all(unanswered, ErrorCode::DEADLINE);
        }
    }
}
