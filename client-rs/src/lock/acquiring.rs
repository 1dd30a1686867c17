//! `Acquiring`: a request for a lock that is under way.

use std::fmt;
use std::future::Future;
use std::mem;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_core::future::BoxFuture;
use leasehold_protocol::error::ErrorCode;

use super::guard::Guard;
use super::queue::QueuePositions;
use super::request::LockRequest;
use super::standby::Standby;
use crate::client::ClientInner;
use crate::core::{Held, Key, OpId};
use crate::engine::completions::Answer;
use crate::error::{Error, Failure, runtime_ended};
use crate::session::SessionInner;

/// A request for a lock that is under way: a future of the guard. Dropping it cancels the request;
/// if the lock was granted meanwhile, it is given back. The entry in the queue is gone within one
/// round trip, or else with the session.
///
/// A switch-over wakes this future, and chooses it only if it or its [`Standby`] is then polled.
#[derive(Debug)]
#[must_use = "dropping it cancels the request"]
pub struct Acquiring(State);

enum State {
    /// Not sent yet: that happens at the first poll.
    New(LockRequest),
    Sent(Sent),
    /// Refused because of a lock-delay, whose remaining time is being read.
    Delayed(BoxFuture<'static, Failure>),
    Ended(Result<Guard, Error>),
    /// The result was returned.
    Over,
}

struct Sent {
    // Fields are dropped in this order: the request must be cancelled before its session closes.
    interest: Interest,
    session: Arc<SessionInner>,
    key: Key,
    own_lease: bool,
    answer: Answer<Held>,
    /// Whether the program polls this request, so that a poll shows that it runs.
    is_polled_by_program: bool,
}

impl Acquiring {
    pub(super) const fn new(request: LockRequest) -> Self {
        Self(State::New(request))
    }

    pub(super) const fn failed(error: Error) -> Self {
        Self(State::Ended(Err(error)))
    }

    const fn take(&mut self) -> State {
        mem::replace(&mut self.0, State::Over)
    }

    /// Sends the request, unless it was sent before.
    pub(super) fn send(&mut self) {
        self.0 = match self.take() {
            State::New(request) => State::send(request),
            state => state,
        };
    }

    /// The position in the queue as it changes, read at this interval, 100 ms at least. The stream can
    /// be given to another task, and does not keep the request alive.
    pub fn queue_positions(&mut self, every: Duration) -> QueuePositions {
        self.send();
        QueuePositions::new(self.sent(), every)
    }

    /// Reports whether the request could take the lock over, and can ask for that.
    pub fn standby(&mut self) -> Standby {
        self.send();
        Standby::new(self.sent())
    }

    /// Returns the error if `begin` has refused the request without asking the cluster. Unlike a
    /// poll, this does not depend on how fast the cluster answers. For the C library.
    #[doc(hidden)]
    pub const fn refusal(&self) -> Option<&Error> {
        if let State::Ended(Err(error)) = &self.0 { Some(error) } else { None }
    }

    /// Leaves the answer to a switch-over to `Standby::answer_roll_call`. For the C library, whose own thread polls.
    #[doc(hidden)]
    pub const fn leave_roll_calls(&mut self) {
        if let State::Sent(sent) = &mut self.0 {
            sent.is_polled_by_program = false;
        }
    }

    /// Identifies the request, from when it is sent until it is answered.
    pub(crate) fn sent(&self) -> Option<(Arc<ClientInner>, OpId)> {
        match &self.0 {
            State::Sent(sent) => Some((Arc::clone(&sent.interest.client), sent.interest.op)),
            _ => None,
        }
    }
}

impl State {
    fn send(request: LockRequest) -> Self {
        Sent::new(request).map_or_else(|failure| Self::Ended(Err(failure.into())), Self::Sent)
    }
}

impl Sent {
    fn new(mut request: LockRequest) -> Result<Self, Failure> {
        let label = request.label.take();
        let (session, mut acquire) = request.into_core()?;
        let (key, own_lease) = (acquire.key.clone(), acquire.own.is_some());
        session.client.engine.count_caller();
        let (op, mut answer, is_refused) = session.client.engine.enter(|inner, now| {
            acquire.session = inner.core.lend(now, &acquire, label)?;
            let op = inner.core.acquire(now, acquire);
            inner.await_acquire(op).map(|(op, answer)| (op, answer, !inner.core.has_op(op)))
        })?;
        if is_refused {
            return Err(answer.try_recv().ok().and_then(Result::err).unwrap_or_else(runtime_ended));
        }
        let interest = Interest::new(&session.client, op);
        Ok(Self { interest, session, key, own_lease, answer, is_polled_by_program: true })
    }

    /// Returns whether a `resync` was only the wake-up for a roll call.
    fn takes_roll_call(&mut self) -> bool {
        let Interest { ref client, op, .. } = self.interest;
        let next = client.engine.enter(|inner, now| {
            if self.is_polled_by_program {
                inner.core.answer_roll_call(now, op);
            }
            inner.after_roll_call(op)
        });
        next.map(|next| self.answer = next).is_some()
    }

    fn answered(self, granted: Result<Held, Failure>) -> State {
        let Self { mut interest, session, key, own_lease, .. } = self;
        interest.settle();
        match granted {
            Ok(held) => State::Ended(Ok(Guard::new(session, interest.op, key, held, own_lease))),
            Err(failure) if failure.code == ErrorCode::DELAYED => {
                State::Delayed(Box::pin(async move {
                    session.client.with_remaining_delay(&key, failure).await
                }))
            }
            Err(failure) => State::Ended(Err(failure.into())),
        }
    }
}

impl Future for Acquiring {
    type Output = Result<Guard, Error>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        // In place, because the state is large.
        loop {
            match &mut self.0 {
                State::New(_) => self.send(),
                State::Sent(sent) => {
                    let answer = ready!(Pin::new(&mut sent.answer).poll(context));
                    let is_resync = matches!(&answer, Ok(Err(it)) if it.code == ErrorCode::RESYNC);
                    if is_resync && sent.takes_roll_call() {
                        continue;
                    }
                    let State::Sent(sent) = self.take() else { unreachable!("it was just polled") };
                    self.0 = sent.answered(answer.unwrap_or_else(|_| Err(runtime_ended())));
                }
                State::Delayed(reading) => {
                    self.0 = State::Ended(Err(ready!(reading.as_mut().poll(context)).into()));
                }
                State::Ended(_) | State::Over => {
                    let State::Ended(result) = self.take() else {
                        panic!("polled after it was over")
                    };
                    return Poll::Ready(result);
                }
            }
        }
    }
}

impl fmt::Debug for State {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::New(request) => request.fmt(f),
            Self::Sent(sent) => write!(f, "{:?}", String::from_utf8_lossy(&sent.key)),
            Self::Delayed(_) => f.write_str("delayed"),
            Self::Ended(result) => result.fmt(f),
            Self::Over => f.write_str("over"),
        }
    }
}

/// Exists while a caller waits for an acquire. Dropping it while `open` cancels the acquire.
#[derive(Debug)]
pub(crate) struct Interest {
    client: Arc<ClientInner>,
    pub(crate) op: OpId,
    open: bool,
}

impl Interest {
    pub(crate) fn new(client: &Arc<ClientInner>, op: OpId) -> Self {
        Self { client: Arc::clone(client), op, open: true }
    }

    /// Marks the outcome as known.
    pub(crate) const fn settle(&mut self) {
        self.open = false;
    }
}

impl Drop for Interest {
    fn drop(&mut self) {
        if self.open {
            self.client.engine.count_caller();
            drop(self.client.engine.enter(|inner, now| {
                inner.core.abandon(now, self.op);
                inner.forget_acquire(self.op)
            }));
        }
    }
}
