//! `Call`: a request that was begun, until the program has taken its answer.
//!
//! The request is a task (`task`), which goes on whatever happens to its call. Its answer is an event
//! unless a thread waits in `leasehold_await_call`.

use std::mem;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};

use super::answer::Answer;
use super::client::Client;
use super::kinds::{Object, Source, kind};
use super::request::Request;
use crate::ffi::error::{self, Failure};
use crate::ffi::events::{Event, EventKind};
use crate::ffi::handle::{self, Handle, Kind};
use crate::ffi::layout::Layout;
use crate::ffi::queue::Ticket;
use crate::ffi::time::TimeLimit;

pub(crate) struct Call {
    pub(crate) id: u64,
    pub(crate) client: Arc<Client>,
    pub(crate) user: usize,
    pub(crate) ticket: Ticket,
    state: Mutex<State>,
    answered: Condvar,
}

struct State {
    phase: Phase,
    /// Threads in `leasehold_await_call`.
    awaiting: usize,
}

enum Phase {
    Asking,
    Answered(Result<Answer, Failure>),
    /// The program may read the answer until it ends the call.
    Lent(Box<Layout>),
    Over,
}

kind!(Call, 0x3, "call");

impl Object for Call {
    fn owner(&self) -> u64 {
        self.client.id
    }

    fn break_off(self: Arc<Self>) {
        self.settle(Err(Failure::of(error::LIBRARY_FAULT)));
    }
}

impl Source for Call {
    fn ticket(&self) -> &Ticket {
        &self.ticket
    }

    fn id_and_user(&self) -> (u64, usize) {
        (self.id, self.user)
    }

    fn take_events(&self) -> Vec<Event> {
        let Phase::Answered(answer) = &self.state().phase else { return Vec::new() };
        let code = answer.as_ref().err().map_or(0, |failure| failure.code.0);
        vec![Event { code, ..Event::new(EventKind::Answered) }]
    }
}

impl Call {
    pub(crate) fn begin(user: usize, request: Request) -> Result<Handle<Self>, Failure> {
        Ok(Self::new(&request.client, user)?.follow(request))
    }

    /// Like `begin`, for a request that ends an object. If no call can be made, the object stays.
    pub(crate) fn begin_ending<T: Kind + AsRef<Arc<Client>>>(
        user: usize,
        object: Handle<T>,
        request: impl FnOnce(Arc<T>) -> Request,
    ) -> Result<Handle<Self>, Failure> {
        let call = Self::new(T::as_ref(&*handle::find(object)?), user)?;
        let object = handle::remove(object).inspect_err(|_| call.end())?;
        Ok(call.follow(request(object)))
    }

    fn new(client: &Arc<Client>, user: usize) -> Result<Arc<Self>, Failure> {
        client.adopt(|id| Self {
            id,
            client: Arc::clone(client),
            user,
            ticket: Ticket::default(),
            state: Mutex::new(State { phase: Phase::Asking, awaiting: 0 }),
            answered: Condvar::new(),
        })
    }

    fn follow(self: Arc<Self>, Request { client, answer }: Request) -> Handle<Self> {
        let (handle, call) = (Handle::of(self.id), Arc::downgrade(&self));
        let following = async move {
            let answer = answer.await;
            if let Some(call) = call.upgrade() {
                call.settle(answer);
            }
        };
        client.tasks.add(Box::pin(following)).poll();
        handle
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Only the first answer counts.
    pub(crate) fn settle(self: &Arc<Self>, answer: Result<Answer, Failure>) {
        let mut state = self.state();
        if !matches!(state.phase, Phase::Asking) {
            return;
        }
        state.phase = Phase::Answered(answer);
        if state.awaiting == 0 {
            // Under the state's lock, so that an end leaves nothing in the queue.
            return self.client.events.push(Arc::<Self>::clone(self));
        }
        drop(state);
        self.answered.notify_all();
    }

    /// Follows the close of its client, which the call outlasts.
    pub(crate) fn cut_off(self: &Arc<Self>) {
        self.settle(Err(Failure::cut_off()));
        let mut state = self.state();
        // The close releases the locks that the program has not taken yet.
        if matches!(&state.phase, Phase::Answered(Ok(answer)) if answer.guards.is_some()) {
            let unwanted = mem::replace(&mut state.phase, Phase::Answered(Err(Failure::cut_off())));
            drop((state, unwanted));
        }
    }

    pub(crate) fn end(self: &Arc<Self>) {
        self.end_locked(self.state());
    }

    /// Returns what the call was.
    fn end_locked(self: &Arc<Self>, mut state: MutexGuard<'_, State>) -> Phase {
        let (phase, is_awaited) = (mem::replace(&mut state.phase, Phase::Over), state.awaiting > 0);
        drop(state);
        // Each notification is a system call.
        if is_awaited {
            self.answered.notify_all();
        }
        self.client.events.remove(&self.ticket);
        let _ = handle::remove(Handle::<Self>::of(self.id));
        phase
    }

    /// Returns the state once the call has an answer or is over.
    fn wait(&self, limit: TimeLimit) -> Result<MutexGuard<'_, State>, Failure> {
        let mut state = self.state();
        state.awaiting += 1;
        let mut state =
            limit.wait_while(&self.answered, state, |it| matches!(it.phase, Phase::Asking));
        state.awaiting -= 1;
        match state.phase {
            Phase::Asking => Err(Failure::new(error::PENDING, "the call has no answer yet")),
            _ => Ok(state),
        }
    }

    /// See `leasehold_await_call`. Without `lend`, the program wants only the outcome.
    pub(crate) fn take(
        self: &Arc<Self>,
        limit: TimeLimit,
        lend: Option<impl FnOnce(&Layout)>,
    ) -> Result<(), Failure> {
        let mut state = self.wait(limit)?;
        let (Some(lend), Phase::Answered(Ok(_)) | Phase::Lent(_)) = (lend, &state.phase) else {
            return match self.end_locked(state) {
                Phase::Answered(answer) => answer.map(drop),
                Phase::Lent(_) => Ok(()),
                Phase::Asking | Phase::Over => {
                    Err(Failure::new(error::BAD_HANDLE, "the call has ended meanwhile"))
                }
            };
        };
        if let Phase::Answered(Ok(answer)) = &mut state.phase {
            match mem::take(answer).lay_out(&self.client) {
                Ok(layout) => state.phase = Phase::Lent(Box::new(layout)),
                Err(failure) => {
                    self.end_locked(state);
                    return Err(failure);
                }
            }
        }
        let Phase::Lent(lent) = &state.phase else { unreachable!("it was just lent") };
        lend(lent);
        Ok(())
    }
}
