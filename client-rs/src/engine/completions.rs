//! The callers that wait for results.
//!
//! Every id of the core is unique, so one table serves acquires, releases, calls, sessions and
//! watches. Results are delivered after the core's lock is released, because waking a caller runs
//! the caller's code.

use std::collections::BTreeMap;
use std::sync::Arc;

use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::reply::Reply;
use tokio::sync::oneshot;

use super::signal::Signal;
use crate::core::{CallId, Event, Held, HoldCell, IdTable, OpId, SessionId, WatchId};
use crate::error::Failure;
use crate::metrics::HoldLog;

/// Receives a result.
pub(crate) type Answer<T> = oneshot::Receiver<Result<T, Failure>>;
/// Whoever waits for a result of this kind.
pub(crate) type Waiter<T> = oneshot::Sender<Result<T, Failure>>;

/// The caller that waits for the result of one id.
#[derive(Debug)]
pub(crate) enum Completion {
    Acquired(Waiter<Held>),
    /// Of a release, a renewal or a change.
    Done(Waiter<()>),
    Answered(Waiter<Reply>),
    /// Any number of callers may wait for the end of a session.
    Closed(Vec<Waiter<()>>),
    /// Of a watch's items. It stays until the watch is dropped.
    Watched(Arc<Signal>),
}

impl Completion {
    /// Ends the wait with a failure. Errors are ignored: the caller may have stopped waiting.
    fn fail(self, failure: &Failure) {
        match self {
            Self::Acquired(waiter) => drop(waiter.send(Err(failure.clone()))),
            Self::Done(waiter) => drop(waiter.send(Err(failure.clone()))),
            Self::Answered(waiter) => drop(waiter.send(Err(failure.clone()))),
            Self::Closed(waiters) => {
                for waiter in waiters {
                    drop(waiter.send(Err(failure.clone())));
                }
            }
            Self::Watched(ready) => ready.set(),
        }
    }
}

/// Something to report to a caller.
#[derive(Debug)]
pub(crate) enum Delivery {
    Acquired(Waiter<Held>, Result<Held, Failure>),
    Done(Waiter<()>, Result<(), Failure>),
    /// Boxed, so that the frequent kinds stay small.
    Answered(Waiter<Reply>, Box<Result<Reply, Failure>>),
    Closed(Vec<Waiter<()>>, Result<(), Failure>),
    Watched(Arc<Signal>),
    Changed(Arc<HoldCell>),
    Failed(Completion, Failure),
    Log(Box<HoldLog>),
}

impl Delivery {
    /// Reports it. Never call it while the core is locked.
    pub(crate) fn send(self) {
        match self {
            Self::Acquired(waiter, result) => drop(waiter.send(result)),
            Self::Done(waiter, result) => drop(waiter.send(result)),
            Self::Answered(waiter, result) => drop(waiter.send(*result)),
            Self::Closed(waiters, result) => {
                for waiter in waiters {
                    drop(waiter.send(result.clone()));
                }
            }
            Self::Watched(ready) => ready.set(),
            Self::Changed(cell) => cell.announce(),
            Self::Failed(completion, failure) => completion.fail(&failure),
            Self::Log(log) => log.write(),
        }
    }
}

/// See the module.
#[derive(Debug)]
pub(crate) struct Completions {
    waiting: IdTable<u64, Completion>,
    /// A roll call wakes its caller by using its `Answer` up. These replace them, until the callers fetch them.
    called: BTreeMap<OpId, Answer<Held>>,
}

impl Completions {
    pub(super) fn new() -> Self {
        Self { waiting: IdTable::new(), called: BTreeMap::new() }
    }

    fn wait<T>(&mut self, id: u64, kind: fn(Waiter<T>) -> Completion) -> Answer<T> {
        let (sender, receiver) = oneshot::channel();
        self.waiting.insert(id, kind(sender));
        receiver
    }

    pub(super) fn of_acquire(&mut self, op: OpId) -> Answer<Held> {
        self.wait(op.0, Completion::Acquired)
    }

    pub(super) fn of_release(&mut self, op: OpId, waiter: Waiter<()>) {
        self.waiting.insert(op.0, Completion::Done(waiter));
    }

    /// Of a renewal or a change.
    pub(super) fn of_confirmation(&mut self, call: CallId) -> Answer<()> {
        self.wait(call.0, Completion::Done)
    }

    pub(super) fn of_call(&mut self, call: CallId) -> Answer<Reply> {
        self.wait(call.0, Completion::Answered)
    }

    pub(super) fn of_close(&mut self, session: SessionId) -> Answer<()> {
        let (sender, receiver) = oneshot::channel();
        match self.waiting.get_mut(&session.0) {
            Some(Completion::Closed(waiters)) => waiters.push(sender),
            _ => self.waiting.insert(session.0, Completion::Closed(vec![sender])),
        }
        receiver
    }

    pub(super) fn of_watch(&mut self, watch: WatchId) -> Arc<Signal> {
        let ready = Arc::new(Signal::default());
        self.waiting.insert(watch.0, Completion::Watched(Arc::clone(&ready)));
        ready
    }

    /// Returns the number of acquires that callers wait for.
    pub(super) fn acquires(&self) -> usize {
        self.waiting.count(|completion| matches!(completion, Completion::Acquired(_)))
    }

    /// Nobody waits for this id any more. Drop the result only after the core's lock is released.
    pub(super) fn forget(&mut self, id: u64) -> Option<Completion> {
        self.waiting.remove(&id)
    }

    /// Returns what to report for an event; `None` if nobody waits for it.
    pub(super) fn deliver(&mut self, event: Event) -> Option<Delivery> {
        let id = match &event {
            Event::Hold { cell, .. } => return Some(Delivery::Changed(Arc::clone(cell))),
            Event::Watched { watch } => {
                let Completion::Watched(ready) = self.waiting.get(&watch.0)? else { return None };
                return Some(Delivery::Watched(Arc::clone(ready)));
            }
            Event::RollCall { op } => return self.wake_for_roll_call(*op),
            Event::Acquired { op, .. } | Event::Released { op, .. } => op.0,
            Event::Renewed { call, .. }
            | Event::Changed { call, .. }
            | Event::Answered { call, .. } => call.0,
            Event::Closed { session, .. } => session.0,
        };
        Some(match (self.waiting.remove(&id)?, event) {
            (Completion::Acquired(waiter), Event::Acquired { result, .. }) => {
                Delivery::Acquired(waiter, result)
            }
            (
                Completion::Done(waiter),
                Event::Released { result, .. }
                | Event::Renewed { result, .. }
                | Event::Changed { result, .. },
            ) => Delivery::Done(waiter, result),
            (Completion::Answered(waiter), Event::Answered { result, .. }) => {
                Delivery::Answered(waiter, Box::new(result))
            }
            (Completion::Closed(waiters), Event::Closed { result, .. }) => {
                Delivery::Closed(waiters, result)
            }
            (completion, event) => panic!("{event:?} is no result for {completion:?}"),
        })
    }

    fn wake_for_roll_call(&mut self, op: OpId) -> Option<Delivery> {
        let is_woken = self.called.contains_key(&op);
        let Completion::Acquired(waiter) = self.waiting.get_mut(&op.0).filter(|_| !is_woken)?
        else {
            return None;
        };
        let (next_waiter, next_answer) = oneshot::channel();
        self.called.insert(op, next_answer);
        let woken = std::mem::replace(waiter, next_waiter);
        Some(Delivery::Acquired(woken, Err(Failure::of(ErrorCode::RESYNC))))
    }

    /// Returns the next `Answer` of an acquire, if a roll call has used its last one up.
    pub(super) fn after_roll_call(&mut self, op: OpId) -> Option<Answer<Held>> {
        self.called.remove(&op)
    }

    /// Ends all waits with this failure.
    pub(super) fn fail_all(&mut self, failure: &Failure) -> Vec<Delivery> {
        let all = self.waiting.ids(|_| true).into_iter().filter_map(|id| self.waiting.remove(&id));
        all.map(|completion| Delivery::Failed(completion, failure.clone())).collect()
    }
}
