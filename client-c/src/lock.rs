//! `Lock`: a request for a lock, from its start to the release.
//!
//! A task on the client's thread waits for the grant, and then for each change of the hold. It
//! reports them as events unless a thread waits in `leasehold_await`. What the hot calls read
//! (`hold`) is written once, at the grant, and needs no lock.

use std::future::ready;
use std::mem;
use std::pin::Pin;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, OnceLock, PoisonError};
use std::task::{Context, Poll, Waker};

use leasehold::error::ErrorCode;
use leasehold::lock::{HoldMonitor, LockRequest};
use leasehold::{Guard, HoldState, Token};
use tokio::task::JoinHandle;

use crate::client::Client;
use crate::error::{self, Failure};
use crate::events::{Event, EventKind, Text};
use crate::handle::{self, Handle};
use crate::options::Limit;
use crate::queue::{Place, Source};

type BoxFuture<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// See the module.
pub(crate) struct Lock {
    pub(crate) id: u64,
    pub(crate) client: Arc<Client>,
    pub(crate) user: usize,
    pub(crate) place: Place,
    key: Vec<u8>,
    hold: OnceLock<Hold>,
    state: Mutex<State>,
    changed: Condvar,
}

/// What was granted. The library offers nothing that changes the token of a hold.
pub(crate) struct Hold {
    pub(crate) monitor: HoldMonitor,
    pub(crate) token: Token,
    pub(crate) floor: Token,
}

struct State {
    phase: Phase,
    /// Waits for the grant and its changes.
    task: Option<JoinHandle<()>>,
    /// Threads in `leasehold_await`.
    awaiting: usize,
    /// What the program was told last.
    told: Told,
}

enum Phase {
    Waiting,
    Held(Guard),
    Failed(Failure),
    /// Released, withdrawn, or closed with its client.
    Over,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Told {
    Nothing,
    Held,
    AtRisk,
    /// Also of a request that failed.
    Lost,
}

impl Lock {
    /// Sends a request, makes its handle, and follows it. With `is_awaited` its outcome is for the
    /// caller alone, and no event.
    pub(crate) fn new(
        client: &Arc<Client>,
        key: &[u8],
        user: usize,
        request: LockRequest,
        is_awaited: bool,
    ) -> Result<Arc<Self>, Failure> {
        let acquiring = send(request)?;
        let awaiting = usize::from(is_awaited);
        let state = State { phase: Phase::Waiting, task: None, awaiting, told: Told::Nothing };
        let lock = client.adopt(|id| Self {
            id,
            client: Arc::clone(client),
            user,
            place: Place::default(),
            key: key.to_vec(),
            hold: OnceLock::new(),
            state: Mutex::new(state),
            changed: Condvar::new(),
        })?;
        let mut state = lock.state();
        state.task = Some(client.worker.runtime().spawn(follow(Arc::clone(&lock), acquiring)));
        drop(state);
        Ok(lock)
    }

    /// The hold, once it was granted. Takes no lock.
    pub(crate) fn hold(&self) -> Option<&Hold> {
        self.hold.get()
    }

    /// Sends a new value, and returns what waits for the confirmation.
    pub(crate) fn set_value(
        &self,
        value: Vec<u8>,
    ) -> Result<BoxFuture<Result<(), leasehold::Error>>, Failure> {
        match &self.state().phase {
            Phase::Held(guard) => Ok(Box::pin(guard.set_value(value))),
            _ => Err(Failure::new(ErrorCode::NOT_OWNER, "the lock is not granted")),
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn source(self: &Arc<Self>) -> Source {
        Source::Lock(Arc::clone(self))
    }

    pub(crate) fn is_over(&self) -> bool {
        matches!(self.state().phase, Phase::Over)
    }

    /// The client is being closed, and will give the hold back.
    pub(crate) fn abandon(&self) -> Option<Guard> {
        let mut state = self.state();
        let phase = mem::replace(&mut state.phase, Phase::Over);
        if let Some(task) = state.task.take() {
            task.abort();
        }
        drop(state);
        self.changed.notify_all();
        if let Phase::Held(guard) = phase { Some(guard) } else { None }
    }

    /// The client's thread has ended because of a fault.
    pub(crate) fn break_off(self: &Arc<Self>) {
        let mut state = self.state();
        if matches!(state.phase, Phase::Waiting) {
            state.phase = Phase::Failed(Failure::of(error::LIBRARY_FAULT));
        }
        drop(state);
        self.changed.notify_all();
        self.client.events.push(self.source());
    }

    /// Takes the outcome of the request. Returns false if nobody wants it any more.
    fn settle(self: &Arc<Self>, outcome: Result<Guard, Failure>) -> bool {
        let mut state = self.state();
        if !matches!(state.phase, Phase::Waiting) {
            drop(state);
            return false; // and a guard that came is dropped, which gives the lock back
        }
        state.phase = match outcome {
            Ok(guard) => {
                let (monitor, token, floor) = (guard.monitor(), guard.token(), guard.floor());
                let _ = self.hold.set(Hold { monitor, token, floor });
                Phase::Held(guard)
            }
            // After a fault that is the reason, whatever else went wrong.
            Err(failure) => Phase::Failed(self.client.check().err().unwrap_or(failure)),
        };
        let is_awaited = state.awaiting > 0;
        drop(state);
        self.changed.notify_all();
        if !is_awaited {
            self.client.events.push(self.source());
        }
        true
    }

    /// Whether the hold is lost, or at risk, and why.
    fn standing(&self) -> (Told, u16) {
        let Some(hold) = self.hold.get() else { return (Told::Nothing, 0) };
        if self.client.is_broken() {
            return (Told::Lost, error::LIBRARY_FAULT.0);
        }
        match hold.monitor.state() {
            HoldState::Lost(cause) => (Told::Lost, error::of_loss(cause).0),
            HoldState::AtRisk { cause, .. } => (Told::AtRisk, error::of_risk(cause).0),
            _ => (Told::Held, 0),
        }
    }

    /// What the program was not told yet.
    pub(crate) fn take_events(&self) -> Vec<Event> {
        let mut state = self.state();
        let mut events = Vec::new();
        match &state.phase {
            // Once: after that, the program may have freed what belongs to the request.
            Phase::Failed(failure) if state.told != Told::Lost => {
                events.push((EventKind::Failed, failure.code.0));
                state.told = Told::Lost;
            }
            Phase::Waiting | Phase::Failed(_) | Phase::Over => return Vec::new(),
            Phase::Held(_) => {
                if state.told == Told::Nothing {
                    events.push((EventKind::Granted, 0));
                    state.told = Told::Held;
                }
                let (standing, code) = self.standing();
                if state.told != standing && state.told != Told::Lost {
                    let kind = match standing {
                        Told::AtRisk => EventKind::AtRisk,
                        Told::Lost => EventKind::Lost,
                        Told::Held | Told::Nothing => EventKind::Safe,
                    };
                    events.push((kind, code));
                    state.told = standing;
                }
            }
        }
        drop(state);
        let token = self.hold.get().map_or(0, |hold| hold.token.0);
        let event =
            |(kind, code)| Event { code, token, key: Text::new(&self.key), ..Event::new(kind) };
        events.into_iter().map(event).collect()
    }

    /// See `leasehold_await`.
    pub(crate) fn wait(self: &Arc<Self>, limit: Limit) -> Result<(), Failure> {
        let mut state = self.state();
        state.awaiting += 1;
        let waits = |state: &mut State| matches!(state.phase, Phase::Waiting);
        let mut state = match limit.0 {
            Some(limit) => {
                let waited = self.changed.wait_timeout_while(state, limit, waits);
                waited.unwrap_or_else(PoisonError::into_inner).0
            }
            None => self.changed.wait_while(state, waits).unwrap_or_else(PoisonError::into_inner),
        };
        state.awaiting -= 1;
        let failure = match &state.phase {
            Phase::Waiting => return Err(Failure::of(error::PENDING)),
            Phase::Over => {
                let text = "another thread has released the lock meanwhile";
                return Err(Failure::new(ErrorCode::CANCELLED, text));
            }
            Phase::Failed(failure) => failure.clone(),
            Phase::Held(_) => {
                if state.told == Told::Nothing {
                    state.told = Told::Held;
                }
                return match self.standing() {
                    (Told::Lost, code) => Err(Failure::of(ErrorCode(code))),
                    _ => Ok(()),
                };
            }
        };
        state.told = Told::Lost;
        drop(state);
        self.client.events.remove(&self.source());
        let _ = handle::remove(Handle::<Self>::of(self.id));
        Err(failure)
    }

    /// See `leasehold_release`. The handle is invalid already.
    pub(crate) fn release(self: &Arc<Self>, limit: Limit) -> Result<(), Failure> {
        let mut state = self.state();
        let phase = mem::replace(&mut state.phase, Phase::Over);
        let task = state.task.take();
        drop(state);
        self.changed.notify_all();
        self.client.events.remove(&self.source());
        if self.client.is_broken() {
            mem::forget(phase);
            return self.client.check();
        }
        match (phase, task) {
            (Phase::Held(guard), _) if limit.is_zero() => drop(guard),
            (Phase::Held(guard), _) => return self.client.wait_here(limit, guard.release()),
            (Phase::Failed(failure), _) => return Err(failure),
            (Phase::Waiting, Some(task)) => {
                task.abort();
                // When the task is gone, the request has been withdrawn.
                return self.client.wait(limit, async {
                    let _ = task.await;
                    Ok::<(), leasehold::Error>(())
                });
            }
            (Phase::Waiting | Phase::Over, _) => {}
        }
        Ok(())
    }
}

/// Sends a request. What is refused at once, such as a key that is too long, is an error of the call.
fn send(request: LockRequest) -> Result<BoxFuture<Result<Guard, leasehold::Error>>, Failure> {
    let mut acquiring = request.begin();
    match Pin::new(&mut acquiring).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Pending => Ok(Box::pin(acquiring)),
        Poll::Ready(Ok(guard)) => Ok(Box::pin(ready(Ok(guard)))),
        Poll::Ready(Err(error)) => Err(error::from_api(&error)),
    }
}

/// Waits for the grant, and reports every change of the hold until it ends.
async fn follow(lock: Arc<Lock>, acquiring: BoxFuture<Result<Guard, leasehold::Error>>) {
    if !lock.settle(acquiring.await.map_err(|error| error::from_api(&error))) {
        return;
    }
    let Some(mut changes) = lock.hold.get().map(|hold| hold.monitor.changes()) else { return };
    while changes.next().await.is_some() {
        lock.client.events.push(lock.source());
    }
}
