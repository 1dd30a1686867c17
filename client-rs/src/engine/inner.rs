//! What the engine's lock protects: the core, the callers that wait for it, and the time of the next alarm.

use std::collections::BTreeMap;
use std::sync::Arc;

use leasehold_protocol::reply::Reply;
use tokio::sync::oneshot;

use super::completions::{Answer, Completion, Completions, Delivery, Waiter};
use super::port::{Burst, Order, Port};
use super::signal::Signal;
use crate::clock::{BootTime, sleep_for};
use crate::config::Config;
use crate::core::watch::Item;
use crate::core::{CallId, ConnId, Core, Event, Held, OpId, SessionId, WatchId};
use crate::error::{Failure, runtime_ended};
use crate::metrics::{HoldLog, Metrics};

#[derive(Debug)]
pub(crate) struct Inner {
    pub(crate) core: Core,
    pub(super) ports: BTreeMap<ConnId, Arc<Port>>,
    pub(super) burst: Burst,
    pub(super) completions: Completions,
    /// Callers that wait until everything has been released, and the first failure so far.
    farewells: Vec<(Waiter<()>, Result<(), Failure>)>,
    /// Time at which the tasks end.
    pub(super) ends_at: Option<BootTime>,
    /// Whether the tasks have ended, possibly because their runtime has.
    pub(super) ended: bool,
    /// Time at which the timer task will wake.
    pub(super) wakes_at: BootTime,
    /// The number of renewals when that time was chosen, and the time from which it is worth choosing again.
    renewals_seen: u64,
    pub(super) alarm_ages_at: BootTime,
    /// Whether the core was entered since the watchdog's last check, and a task may have work left.
    pub(super) was_used: bool,
    /// The metrics that are counted here.
    pub(crate) counters: Metrics,
}

/// The result of a call that may be refused at once.
type Entered<Id, T> = Result<(Id, Answer<T>), Failure>;

impl Inner {
    pub(super) fn new(config: &Config, seed: u64) -> Self {
        Self {
            core: Core::new(
                config.timing(),
                config.credentials.clone(),
                config.endpoints.clone(),
                seed,
            ),
            ports: BTreeMap::new(),
            burst: Burst::default(),
            completions: Completions::new(),
            farewells: Vec::new(),
            ends_at: None,
            ended: false,
            wakes_at: BootTime(0),
            renewals_seen: 0,
            alarm_ages_at: BootTime::NEVER,
            was_used: false,
            counters: Metrics::default(),
        }
    }

    pub(crate) fn await_acquire(&mut self, op: Result<OpId, Failure>) -> Entered<OpId, Held> {
        op.map(|op| (op, self.completions.of_acquire(op)))
    }

    /// Resolves at the end of a renewal or of a change.
    pub(crate) fn await_confirmation(
        &mut self,
        call: Result<CallId, Failure>,
    ) -> Entered<CallId, ()> {
        call.map(|call| (call, self.completions.of_confirmation(call)))
    }

    pub(crate) fn await_call(&mut self, call: Result<CallId, Failure>) -> Entered<CallId, Reply> {
        call.map(|call| (call, self.completions.of_call(call)))
    }

    /// Resolves when the session has ended. Any number of callers may wait.
    pub(crate) fn await_close(&mut self, session: SessionId) -> Answer<()> {
        self.completions.of_close(session)
    }

    /// Resolves when everything has been released.
    pub(crate) fn await_given_back(&mut self) -> Answer<()> {
        let (sender, receiver) = oneshot::channel();
        self.farewells.push((sender, Ok(())));
        receiver
    }

    /// Signalled when a watch has items.
    pub(crate) fn await_watch(&mut self, watch: WatchId) -> Arc<Signal> {
        self.completions.of_watch(watch)
    }

    // Dropping what these return may wake a caller, so it must be dropped after the lock is
    // released.

    /// Nobody waits for a watch's items any more.
    pub(crate) fn forget_watch(&mut self, watch: WatchId) -> Option<Completion> {
        self.completions.forget(watch.0)
    }

    /// The caller of an acquire has gone.
    pub(crate) fn forget_acquire(&mut self, op: OpId) -> Option<Completion> {
        // Nobody has polled that answer, so its drop wakes nobody.
        self.completions.after_roll_call(op);
        self.completions.forget(op.0)
    }

    /// See `Completions::after_roll_call`.
    pub(crate) fn after_roll_call(&mut self, op: OpId) -> Option<Answer<Held>> {
        self.completions.after_roll_call(op)
    }

    /// The caller of a call has gone.
    pub(crate) fn forget_call(&mut self, call: CallId) -> Option<Completion> {
        self.core.forget_call(call);
        self.completions.forget(call.0)
    }

    /// The next item of a watch. Without the tasks there will be none.
    pub(crate) fn take_item(
        &mut self,
        now: BootTime,
        watch: WatchId,
    ) -> Option<Result<Item, Failure>> {
        let item = self.core.take_item(now, watch);
        item.or_else(|| self.ended.then(|| Err(runtime_ended())))
    }

    /// Acquires that wait for an answer.
    pub(crate) fn waiting(&self) -> usize {
        self.completions.acquires()
    }

    /// Takes the core's events. The caller sends the deliveries after it has released the lock.
    pub(super) fn pump(&mut self, now: BootTime, mut deliveries: Vec<Delivery>) -> Vec<Delivery> {
        if self.core.events_len() > 0 {
            self.take_events(now, &mut deliveries);
        }
        if self.ended {
            deliveries.extend(self.completions.fail_all(&runtime_ended()));
        }
        if !self.farewells.is_empty() {
            self.say_farewell(&mut deliveries);
        }
        deliveries
    }

    /// Returns a new time for the alarm, if it must ring earlier, or may well ring for nothing.
    ///
    /// It is mostly set for an answer that then comes in time. Moving it while the thread is awake is cheaper than
    /// letting it ring, but doing so for each of many requests is not.
    #[inline]
    pub(super) fn next_alarm(&mut self, now: BootTime) -> Option<BootTime> {
        if let Some(earlier) = self.core.deadline_before(self.wakes_at) {
            return Some(self.plan_alarm(now, earlier));
        }
        let is_renewed = self.core.renewals_total() != self.renewals_seen;
        let is_outdated = is_renewed || now >= self.alarm_ages_at || self.is_over(now);
        is_outdated.then(|| self.replan_alarm(now))
    }

    fn replan_alarm(&mut self, now: BootTime) -> BootTime {
        if self.core.is_idle() {
            // No request is open, so the watchdog has nothing to rescue.
            self.was_used = false;
        }
        let deadline = self.core.next_deadline().unwrap_or(BootTime::NEVER);
        self.plan_alarm(now, deadline)
    }

    /// Returns when the alarm must ring for the core's next deadline.
    fn plan_alarm(&mut self, now: BootTime, deadline: BootTime) -> BootTime {
        let ends_at = if self.is_over(now) { Some(now) } else { self.ends_at };
        self.wakes_at = deadline.min(ends_at.unwrap_or(BootTime::NEVER));
        self.renewals_seen = self.core.renewals_total();
        let wait = self.wakes_at.since(now);
        // A time that is due stays, until the timer task has run.
        self.alarm_ages_at = if wait.is_zero() { BootTime::NEVER } else { now.after(wait / 4) };
        if self.core.is_end_near() { now.after(sleep_for(wait)) } else { self.wakes_at }
    }

    /// Whether the tasks must end.
    pub(super) fn is_over(&self, now: BootTime) -> bool {
        self.ends_at.is_some_and(|at| at <= now || self.core.is_idle())
    }

    pub(super) fn close_ports(&mut self) {
        for port in std::mem::take(&mut self.ports).into_values() {
            port.order(Order::Close);
        }
    }

    fn take_events(&mut self, now: BootTime, deliveries: &mut Vec<Delivery>) {
        let mut log = HoldLog::default();
        deliveries.reserve(self.core.events_len());
        while let Some(event) = self.core.poll_event() {
            self.counters.count(&event);
            if let Event::Hold { key, change, .. } = &event {
                log.add(key, *change);
            }
            deliveries.extend(self.completions.deliver(event));
        }
        if deliveries.len() > 1 {
            self.burst.extend(now);
        }
        if !log.is_empty() {
            deliveries.push(Delivery::Log(Box::new(log)));
        }
    }

    /// Answers the callers that wait until everything has been released, if it has.
    fn say_farewell(&mut self, deliveries: &mut Vec<Delivery>) {
        if let Some(failure) = self.core.take_unconfirmed() {
            let confirmed = self.farewells.iter_mut().filter(|(_, result)| result.is_ok());
            confirmed.for_each(|(_, result)| *result = Err(failure.clone()));
        }
        if !self.core.is_giving_back() {
            let farewells = self.farewells.drain(..);
            deliveries.extend(farewells.map(|(to, result)| Delivery::Done(to, result)));
        }
    }

    /// Discards a state that a panic has left behind.
    pub(super) fn break_down(&mut self) -> Vec<Delivery> {
        let failure = Core::failure();
        let lost = self.core.break_down();
        self.close_ports();
        let farewells = std::mem::take(&mut self.farewells);
        let farewells = farewells.into_iter().map(|(to, _)| (to, Err(failure.clone())));
        let farewells = farewells.map(|(to, result)| Delivery::Done(to, result));
        let mut deliveries = self.completions.fail_all(&failure);
        deliveries.extend(lost.into_iter().map(Delivery::Changed).chain(farewells));
        deliveries
    }
}
