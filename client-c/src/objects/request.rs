//! `Request`: something that the cluster is asked, other than a lock. Each is written once, and has two
//! exported functions: one waits for it here, and the other makes it a `Call`.

use std::sync::Arc;
use std::sync::mpsc::{self, SyncSender};
use std::task::{Context, Poll, Wake, Waker};

use leasehold::error::ErrorCode;

use super::answer::Answer;
use super::client::Client;
use super::hold::BoxFuture;
use crate::ffi::error::{self, Failure};
use crate::ffi::layout::Layout;
use crate::ffi::time::{Time, TimeLimit};

/// Any thread may poll it, and the first poll sends it.
pub(crate) struct Request {
    pub(crate) client: Arc<Client>,
    pub(crate) answer: BoxFuture<Result<Answer, Failure>>,
}

impl Request {
    pub(crate) fn new<T: Into<Answer>>(
        client: &Arc<Client>,
        answer: impl Future<Output = Result<T, leasehold::Error>> + Send + 'static,
    ) -> Self {
        let own = Arc::downgrade(client);
        let answer = async move {
            // After a fault or a close, that is the reason, whatever else went wrong.
            let closed = || own.upgrade()?.check().err();
            let explain = |error| {
                let failure = error::from_api(&error);
                let is_uncertain = failure.applied() < 0;
                closed().map_or(failure, |closed| Failure { is_uncertain, ..closed })
            };
            answer.await.map(Into::into).map_err(explain)
        };
        Self { client: Arc::clone(client), answer: Box::pin(answer) }
    }

    /// Like `new`, for a request that sets timers. It starts at once, on the client's thread.
    pub(crate) fn on_thread<T: Into<Answer> + Send + 'static>(
        client: &Arc<Client>,
        answer: impl Future<Output = Result<T, leasehold::Error>> + Send + 'static,
    ) -> Self {
        let task = client.worker.runtime().spawn(answer);
        Self::new(client, async { task.await.unwrap_or_else(|_| Err(ErrorCode::DEADLINE.into())) })
    }

    /// A request whose outcome is known without the cluster.
    pub(crate) fn answered(client: &Arc<Client>, answer: Result<Answer, Failure>) -> Self {
        Self { client: Arc::clone(client), answer: Box::pin(async { answer }) }
    }

    /// Sends the request and takes its answer on the calling thread, which spares the client's thread a
    /// turn. If the limit passes first, the request goes on, and its answer is dropped.
    pub(crate) fn wait(self, limit: TimeLimit) -> Result<Answer, Failure> {
        let Self { client, mut answer } = self;
        let (sender, woken) = mpsc::sync_channel(1);
        let (waker, until) = (Waker::from(Arc::new(Caller(sender))), Time::after(limit));
        loop {
            if let Poll::Ready(answer) = answer.as_mut().poll(&mut Context::from_waker(&waker)) {
                return answer;
            }
            if until.left().receive(&woken).is_err() {
                client.tasks.add(Box::pin(async { drop(answer.await) })).poll();
                return Err(Failure::of(ErrorCode::DEADLINE));
            }
        }
    }

    /// Like `wait`, for an answer that C reads.
    pub(crate) fn lay_out(self, limit: TimeLimit) -> Result<Layout, Failure> {
        let client = Arc::clone(&self.client);
        self.wait(limit)?.lay_out(&client)
    }

    /// Like `wait`, for a request that is only confirmed. A limit of 0 asks for no answer.
    pub(crate) fn confirm(self, limit: TimeLimit) -> Result<(), Failure> {
        if limit.is_zero() {
            self.client.tasks.add(Box::pin(async { drop(self.answer.await) })).poll();
            return Ok(());
        }
        self.wait(limit).map(drop)
    }
}

/// Wakes a thread of the program in `Request::wait`.
struct Caller(SyncSender<()>);

impl Wake for Caller {
    fn wake(self: Arc<Self>) {
        let _ = self.0.try_send(());
    }
}
