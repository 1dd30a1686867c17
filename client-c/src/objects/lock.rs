//! `Lock`: a request for a lock, from its start to the release.
//!
//! A task (`task`) waits for the grant, and then for each change of the hold. It reports
//! them as events unless a thread waits in `leasehold_await`. What the hot calls read
//! (`hold`) is written once, at the grant, and needs no lock.

use std::future::poll_fn;
use std::mem;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use leasehold::HoldState;
use leasehold::error::ErrorCode;
use leasehold::group::PartitionMonitor;
use leasehold::lock::{
    Handover, QueuePosition, QueuePositions, ReleaseRequests, Standby, StandbyChange,
};

use super::client::Client;
use super::hold::{BoxFuture, Hold, Owned, Pending};
use super::kinds::{Object, Source, kind};
use super::notices::{RollCall, StandbyEvents, Wanted};
use super::task::{Task, leave_callers_thread};
use crate::ffi::error::{self, Failure};
use crate::ffi::events::{Event, EventKind, Text};
use crate::ffi::handle::{self, Handle};
use crate::ffi::options::Interest;
use crate::ffi::panic;
use crate::ffi::queue::Ticket;
use crate::ffi::time::{Time, TimeLimit};

pub(crate) struct Lock {
    pub(crate) id: u64,
    pub(crate) client: Arc<Client>,
    pub(crate) user: usize,
    pub(crate) ticket: Ticket,
    pub(crate) wanted: Wanted,
    pub(crate) roll_call: RollCall,
    key: Vec<u8>,
    hold: OnceLock<Hold>,
    state: Mutex<State>,
    changed: Condvar,
}

struct State {
    phase: Phase,
    /// Waits for the grant and its changes.
    task: Option<Arc<Task>>,
    /// Threads in `leasehold_await`.
    awaiting: usize,
    /// Threads that wait on `Lock::changed`.
    sleeping: usize,
    /// What the program was told last.
    reported: Reported,
    /// The latest request to release each key, until it is reported.
    asked: Vec<(String, Event)>,
    /// The code of `LEASEHOLD_EVENT_WANTED`, until it is reported.
    wanted: Option<u16>,
    standby_events: StandbyEvents,
}

enum Phase {
    Waiting(Option<QueuePositions>),
    Held(Owned),
    Failed(Failure),
    /// Released, withdrawn, or closed with its client.
    Over,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Reported {
    Nothing,
    Held,
    AtRisk,
    /// Also of a request that failed.
    Lost,
}

impl Lock {
    /// Makes the handle of a request, and follows it.
    pub(crate) fn new(
        client: &Arc<Client>,
        key: &[u8],
        interest: Interest,
        pending: Pending,
    ) -> Result<Arc<Self>, Failure> {
        let Interest { user, release_requests, roll_calls, is_awaited } = interest;
        let (phase, awaiting) = (Phase::Waiting(pending.positions), usize::from(is_awaited));
        let state = State {
            phase,
            task: None,
            awaiting,
            sleeping: 0,
            reported: Reported::Nothing,
            asked: Vec::new(),
            wanted: None,
            standby_events: StandbyEvents::default(),
        };
        let lock = client.adopt(|id| Self {
            id,
            client: Arc::clone(client),
            user,
            ticket: Ticket::default(),
            wanted: Wanted::default(),
            roll_call: RollCall::new(roll_calls),
            key: key.to_vec(),
            hold: OnceLock::new(),
            state: Mutex::new(state),
            changed: Condvar::new(),
        })?;
        let following = follow(Arc::clone(&lock), pending.outcome, release_requests);
        let task = client.tasks.add(Box::pin(following));
        lock.state().task = Some(Arc::clone(&task));
        task.poll();
        Ok(lock)
    }

    /// Reads a granted lock without waiting for anything; 0 if there is none. A program that looks at its request is alive.
    pub(crate) fn read<T: Default>(lock: Handle<Self>, read: impl FnOnce(&Self, &Hold) -> T) -> T {
        let look = |lock: &Self| {
            let Some(hold) = lock.hold() else {
                lock.answer_roll_call();
                return None;
            };
            Some(read(lock, hold))
        };
        let value = panic::caught(|| handle::peek(lock, look));
        value.ok().flatten().flatten().unwrap_or_default()
    }

    /// Waits for a request whose handle the program does not know yet. After a failure nothing is left.
    pub(crate) fn await_grant(self: &Arc<Self>) -> Result<Handle<Self>, Failure> {
        // It may have been granted and lost again.
        self.wait(TimeLimit(None)).inspect_err(|_| self.discard())?;
        Ok(Handle::of(self.id))
    }

    /// Releases a lock without waiting, unless that was done before.
    pub(super) fn discard(&self) {
        let _ = handle::remove(Handle::<Self>::of(self.id)).map(|lock| lock.release_by(drop));
    }

    /// The hold, once it was granted. Takes no lock.
    pub(crate) fn hold(&self) -> Option<&Hold> {
        self.hold.get()
    }

    /// Starts something that only a granted lock can do.
    pub(crate) fn with_owned<T>(
        &self,
        start: impl FnOnce(&Owned) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        self.client.check()?;
        match &self.state().phase {
            Phase::Held(owned) => start(owned),
            _ => Err(not_granted()),
        }
    }

    /// Returns a read of the position in the queue; `None` if the request does not wait.
    pub(crate) fn position(
        &self,
    ) -> Option<BoxFuture<Result<Option<QueuePosition>, leasehold::Error>>> {
        let Phase::Waiting(Some(positions)) = &self.state().phase else { return None };
        Some(Box::pin(positions.current()))
    }

    /// Returns `None` if the request does not wait.
    pub(crate) fn standby(&self) -> Option<Standby> {
        let Phase::Waiting(Some(positions)) = &self.state().phase else { return None };
        Some(positions.standby().leave_roll_calls())
    }

    /// Returns true only the first time.
    pub(crate) fn begin_following(&self) -> bool {
        !mem::replace(&mut self.state().standby_events.is_followed, true)
    }

    pub(crate) fn report_standby(self: &Arc<Self>, change: StandbyChange) {
        let mut state = self.state();
        // Under the state's lock, so that a release leaves nothing in the queue.
        if matches!(state.phase, Phase::Waiting(_)) {
            state.standby_events.add(change);
            self.client.events.push(self.source());
        }
    }

    /// Makes the program's next dispatch take the roll call. Returns false if a thread waits for the grant instead.
    fn report_roll_call(self: &Arc<Self>) -> bool {
        let state = self.state();
        let is_reported = state.awaiting == 0;
        // Under the state's lock, so that a release leaves nothing in the queue.
        if is_reported && matches!(state.phase, Phase::Waiting(_)) {
            self.client.events.push(self.source());
        }
        is_reported
    }

    /// See `leasehold_hand_over`.
    pub(crate) fn hand_over(self: &Arc<Self>) -> Result<Handover, Failure> {
        self.with_owned(|owned| owned.one().map(drop))?;
        let mut state = self.state();
        let handed = match mem::replace(&mut state.phase, Phase::Over) {
            Phase::Held(Owned::Keys(keys)) => {
                keys.into_single().hand_over().map_err(|guard| Phase::Held(guard.into()))
            }
            other => Err(other),
        };
        let handover = handed.map_err(|phase| {
            state.phase = phase;
            match self.standing() {
                (Reported::Lost, code) => self.loss(code),
                _ => Failure::new(
                    ErrorCode::BAD_COMBINATION,
                    "only a lock with own_ttl_ms can be handed over",
                ),
            }
        })?;
        drop(state);
        self.client.events.remove(&self.ticket);
        let _ = handle::remove(Handle::<Self>::of(self.id));
        Ok(handover)
    }

    pub(crate) fn answer_roll_call(&self) {
        if self.roll_call.take()
            && let Some(standby) = self.standby()
        {
            standby.answer_roll_call();
        }
    }

    /// Answers an open roll call, or returns the event that leaves this to the program.
    fn dispatch_roll_call(&self) -> Option<EventKind> {
        if self.roll_call.is_event {
            return (self.roll_call.is_open() && self.hold().is_none())
                .then_some(EventKind::RollCall);
        }
        self.answer_roll_call();
        None
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn unlock_and_wake(&self, state: MutexGuard<'_, State>) {
        let has_sleepers = state.sleeping > 0;
        drop(state);
        // Each notification is a system call.
        if has_sleepers {
            self.changed.notify_all();
        }
    }

    fn source(self: &Arc<Self>) -> Arc<dyn Source> {
        Arc::<Self>::clone(self)
    }

    /// The client is closed, and reports no more events. The hold stays until it is released.
    pub(crate) fn stop_following(&self) {
        let mut state = self.state();
        let task = state.task.take();
        self.unlock_and_wake(state);
        if let Some(task) = task {
            task.cancel();
        }
    }

    /// The client is being closed, and will give the hold back.
    pub(crate) fn end_with_client(&self) -> Option<Owned> {
        let mut state = self.state();
        let phase = mem::replace(&mut state.phase, Phase::Over);
        let task = state.task.take();
        self.unlock_and_wake(state);
        if let Some(task) = task.filter(|_| !self.client.is_broken()) {
            task.cancel();
        }
        if let Phase::Held(owned) = phase { Some(owned) } else { None }
    }

    /// Takes the outcome of the request. Returns false if nobody wants it any more.
    fn settle(self: &Arc<Self>, outcome: Result<Owned, Failure>) -> bool {
        let mut state = self.state();
        if !matches!(state.phase, Phase::Waiting(_)) {
            drop(state);
            return false; // and a guard that came is dropped, which gives the lock back
        }
        state.phase = match outcome {
            Ok(owned) => {
                let _ = self.hold.set(owned.hold());
                Phase::Held(owned)
            }
            // After a fault that is the reason, whatever else went wrong.
            Err(failure) => Phase::Failed(self.client.check().err().unwrap_or(failure)),
        };
        let is_awaited = state.awaiting > 0;
        if let Some(hold) = self.hold.get() {
            self.client.expiry.granted(&self.client.events, hold.monitor.remaining());
        }
        self.unlock_and_wake(state);
        if !is_awaited {
            self.client.events.push(self.source());
        }
        true
    }

    /// Whether the hold is lost, or at risk, and why.
    fn standing(&self) -> (Reported, u16) {
        let Some(hold) = self.hold.get() else { return (Reported::Nothing, 0) };
        if self.client.is_broken() {
            return (Reported::Lost, error::LIBRARY_FAULT.0);
        }
        match hold.monitor.state() {
            HoldState::Lost(cause) => (Reported::Lost, error::of_loss(cause).0),
            _ if hold.partition.is_some() && hold.remaining().is_zero() => {
                (Reported::Lost, error::GRACE_OVER.0)
            }
            HoldState::AtRisk { cause, .. } => (Reported::AtRisk, error::of_risk(cause).0),
            _ => (Reported::Held, 0),
        }
    }

    /// Returns the failure for a loss with this code.
    fn loss(&self, code: u16) -> Failure {
        let is_stuck = self.hold.get().is_some_and(|hold| hold.monitor.has_expired_stuck());
        match ErrorCode(code) {
            error::EXPIRED if is_stuck => {
                Failure::new(error::EXPIRED, "no progress was reported in time")
            }
            code => Failure::of(code),
        }
    }

    /// Notes a request to release a key within some time.
    fn ask(self: &Arc<Self>, key: &str, within: Duration, event: Event) {
        let event =
            Event { key: Text::new(key.as_bytes()), within_ms: within.as_millis() as i64, ..event };
        let mut state = self.state();
        state.asked.retain(|(other, _)| other != key);
        state.asked.push((key.to_owned(), event));
        drop(state);
        self.client.events.push(self.source());
    }

    fn wait_while<'a>(
        &self,
        mut state: MutexGuard<'a, State>,
        limit: TimeLimit,
        waits: impl FnMut(&mut State) -> bool,
    ) -> MutexGuard<'a, State> {
        state.sleeping += 1;
        let mut state = limit.wait_while(&self.changed, state, waits);
        state.sleeping -= 1;
        state
    }

    /// Records that the lock is wanted, or why the listening has ended.
    pub(crate) fn report_wanted(self: &Arc<Self>, outcome: Result<(), Failure>) {
        let mut state = self.state();
        state.wanted = Some(outcome.as_ref().map_or_else(|failure| failure.code.0, |()| 0));
        let _ = self.wanted.outcome.set(outcome);
        // Under the state's lock, so that a release leaves nothing in the queue.
        if matches!(state.phase, Phase::Held(_)) {
            self.client.events.push(self.source());
        }
        self.unlock_and_wake(state);
    }

    /// See `leasehold_await_wanted`.
    pub(crate) fn wait_wanted(&self, limit: TimeLimit) -> Result<(), Failure> {
        let remaining = || self.hold.get().map_or(Duration::ZERO, |hold| hold.monitor.remaining());
        let waits = |state: &mut State| {
            let is_held = matches!(state.phase, Phase::Held(_)) && !self.client.is_broken();
            is_held && self.wanted.outcome.get().is_none()
        };
        let (until, mut state) = (Time::after(limit), self.state());
        // At the lock's end this thread wakes by itself, because the client's may be stuck.
        while waits(&mut state) && !until.left().is_zero() && !remaining().is_zero() {
            let limit = until.min(Time::after(TimeLimit(Some(remaining())))).left();
            state = self.wait_while(state, limit, waits);
        }
        match (&state.phase, self.standing(), self.wanted.outcome.get()) {
            (Phase::Over, ..) => Err(released_meanwhile()),
            (_, (Reported::Lost, code), _) => Err(self.loss(code)),
            (.., Some(outcome)) => outcome.clone(),
            (.., None) => Err(Failure::new(error::PENDING, "nobody wants the lock yet")),
        }
    }

    /// See `leasehold_await`.
    pub(crate) fn wait(self: &Arc<Self>, limit: TimeLimit) -> Result<(), Failure> {
        let mut state = self.state();
        state.awaiting += 1;
        // A later roll call finds this thread waiting.
        if self.roll_call.is_open() {
            drop(state);
            self.answer_roll_call();
            state = self.state();
        }
        let waits = |state: &mut State| matches!(state.phase, Phase::Waiting(_));
        let mut state = self.wait_while(state, limit, waits);
        state.awaiting -= 1;
        let failure = match &state.phase {
            Phase::Waiting(_) => return Err(Failure::of(error::PENDING)),
            Phase::Over => return Err(released_meanwhile()),
            Phase::Failed(failure) => failure.clone(),
            Phase::Held(_) => {
                if state.reported == Reported::Nothing {
                    state.reported = Reported::Held;
                }
                return match self.standing() {
                    (Reported::Lost, code) => Err(self.loss(code)),
                    _ => Ok(()),
                };
            }
        };
        state.reported = Reported::Lost;
        drop(state);
        self.client.events.remove(&self.ticket);
        let _ = handle::remove(Handle::<Self>::of(self.id));
        Err(failure)
    }

    /// Releases it without waiting. `end` gives the hold back.
    pub(super) fn release_by(self: &Arc<Self>, end: fn(Owned)) -> Result<(), Failure> {
        let released = self.stop().map(|owned| owned.into_iter().for_each(end));
        self.client.note_release(self.id, TimeLimit::NOW);
        released
    }

    /// Withdraws the request, or returns the hold for its release.
    pub(super) fn stop(self: &Arc<Self>) -> Result<Option<Owned>, Failure> {
        let mut state = self.state();
        let phase = mem::replace(&mut state.phase, Phase::Over);
        let task = state.task.take();
        self.unlock_and_wake(state);
        self.client.events.remove(&self.ticket);
        if self.client.is_broken() {
            mem::forget((phase, task));
            return self.client.check().map(|()| None);
        }
        match (&phase, task) {
            // This withdraws the request.
            (Phase::Waiting(_), Some(task)) => task.cancel(),
            // A task that is running ends by itself with the hold.
            (_, Some(task)) => task.try_cancel(),
            (_, None) => {}
        }
        match phase {
            Phase::Held(owned) => Ok(Some(owned)),
            Phase::Failed(failure) => Err(failure),
            Phase::Waiting(_) | Phase::Over => Ok(None),
        }
    }
}

kind!(Lock, 0x1, "lock");

impl Object for Lock {
    fn owner(&self) -> u64 {
        self.client.id
    }

    fn break_off(self: Arc<Self>) {
        let mut state = self.state();
        if matches!(state.phase, Phase::Waiting(_)) {
            state.phase = Phase::Failed(Failure::of(error::LIBRARY_FAULT));
        }
        self.unlock_and_wake(state);
        self.client.events.push(self.source());
    }

    fn remaining_or_report_loss(self: Arc<Self>) -> Option<Duration> {
        let remaining = self.hold.get()?.monitor.remaining();
        if !remaining.is_zero() {
            return Some(remaining);
        }
        let state = self.state();
        // Under the state's lock, so that a release leaves nothing in the queue.
        if matches!(state.phase, Phase::Held(_)) && state.reported != Reported::Lost {
            self.client.events.push(self.source());
        }
        None
    }
}

impl Source for Lock {
    fn ticket(&self) -> &Ticket {
        &self.ticket
    }

    fn id_and_user(&self) -> (u64, usize) {
        (self.id, self.user)
    }

    fn take_events(&self) -> Vec<Event> {
        let mut events = Vec::from_iter(self.dispatch_roll_call().map(|kind| (kind, 0)));
        let mut state = self.state();
        let partition = self.hold.get().and_then(|hold| Some(hold.partition.as_ref()?.0));
        match &state.phase {
            // Once: after that, the program may have freed what belongs to the request.
            Phase::Failed(failure) if state.reported != Reported::Lost => {
                events.push((EventKind::Failed, failure.code.0));
                state.reported = Reported::Lost;
            }
            Phase::Waiting(_) => events.append(&mut state.standby_events.events),
            Phase::Failed(_) | Phase::Over => return Vec::new(),
            Phase::Held(_) => {
                if state.reported == Reported::Nothing {
                    events
                        .push((partition.map_or(EventKind::Granted, |_| EventKind::Partition), 0));
                    state.reported = Reported::Held;
                }
                let (standing, code) = self.standing();
                if state.reported != standing && state.reported != Reported::Lost {
                    let kind = match standing {
                        Reported::AtRisk => EventKind::AtRisk,
                        Reported::Lost => EventKind::Lost,
                        Reported::Held | Reported::Nothing => EventKind::Safe,
                    };
                    events.push((kind, code));
                    state.reported = standing;
                }
                let wanted = state.wanted.take().filter(|_| standing != Reported::Lost);
                events.extend(wanted.map(|code| (EventKind::Wanted, code)));
            }
        }
        let (mut asked, is_lost) = (mem::take(&mut state.asked), state.reported == Reported::Lost);
        drop(state);
        asked.retain(|_| !is_lost);
        let token = self.hold.get().map_or(0, |hold| hold.monitor.token().0);
        let event =
            |(kind, code)| Event { code, token, key: Text::new(&self.key), ..Event::new(kind) };
        let events = events.into_iter().map(event).chain(asked.into_iter().map(|(_, event)| event));
        events.map(|event| Event { partition: partition.unwrap_or(0), ..event }).collect()
    }

    fn is_over(&self) -> bool {
        matches!(self.state().phase, Phase::Over)
    }
}

impl AsRef<Arc<Client>> for Lock {
    fn as_ref(&self) -> &Arc<Client> {
        &self.client
    }
}

fn released_meanwhile() -> Failure {
    Failure::new(ErrorCode::CANCELLED, "another thread has released the lock meanwhile")
}

fn not_granted() -> Failure {
    Failure::new(ErrorCode::NOT_OWNER, "the lock is not granted")
}

/// Waits for the grant, and reports every change of the hold until it ends.
async fn follow(
    lock: Arc<Lock>,
    outcome: BoxFuture<Result<Owned, leasehold::Error>>,
    hears_requests: bool,
) {
    let outcome = noting_roll_calls(&lock, outcome).await.map_err(|error| error::from_api(&error));
    let requests = outcome.as_ref().ok().filter(|_| hears_requests).map(Owned::release_requests);
    if !lock.settle(outcome) {
        return;
    }
    let Some(hold) = lock.hold.get() else { return };
    // These tasks end with the hold.
    let runtime = lock.client.worker.runtime();
    for (key, requests) in requests.unwrap_or_default() {
        runtime.spawn(follow_requests(Arc::clone(&lock), key, requests));
    }
    if let Some((_, partition)) = &hold.partition {
        runtime.spawn(follow_partition(Arc::clone(&lock), partition.clone()));
    }
    // A lock that was taken over is granted on the caller's thread, where a timer would need a helper.
    leave_callers_thread().await;
    let mut changes = hold.monitor.changes();
    while changes.next().await.is_some() {
        lock.client.events.push(lock.source());
    }
}

/// Waits for the outcome of a request. Only a roll call wakes it earlier.
async fn noting_roll_calls<T>(lock: &Arc<Lock>, mut outcome: BoxFuture<T>) -> T {
    let mut was_polled = false;
    let noted = poll_fn(|context| {
        let polled = outcome.as_mut().poll(context);
        let was_woken = mem::replace(&mut was_polled, true) && polled.is_pending();
        if was_woken && lock.standby().is_some_and(|standby| standby.has_roll_call()) {
            lock.roll_call.open();
            if !lock.report_roll_call() {
                lock.answer_roll_call();
            }
        }
        polled
    });
    noted.await
}

async fn follow_requests(lock: Arc<Lock>, key: String, mut requests: ReleaseRequests) {
    while let Some(Ok(request)) = requests.next().await {
        let (label, value) = (Text::new(request.who.as_bytes()), Text::new(request.why.as_bytes()));
        let token = requests.token().0;
        lock.ask(
            &key,
            request.within,
            Event { token, value, label, ..Event::new(EventKind::ReleaseRequested) },
        );
    }
}

async fn follow_partition(lock: Arc<Lock>, partition: PartitionMonitor) {
    partition.stopping().await;
    if !lock.is_over() {
        let event =
            Event { token: partition.hold().token().0, ..Event::new(EventKind::ReleaseRequested) };
        lock.ask(&String::from_utf8_lossy(&lock.key), partition.remaining(), event);
    }
    partition.ended().await;
    if !lock.is_over() {
        lock.client.events.push(lock.source());
    }
}
