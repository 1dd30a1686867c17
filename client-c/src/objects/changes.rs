//! The requests that change a lock while it is held, or who holds it.

use std::sync::Arc;
use std::time::Duration;

use leasehold::error::ErrorCode;
use leasehold::lock::Handover;
use leasehold::{Error, Guard, Token};

use super::answer::Answer;
use super::client::Client;
use super::hold::BoxFuture;
use super::lock::Lock;
use super::request::Request;
use crate::ffi::error::Failure;
use crate::ffi::options::Interest;
use crate::ffi::time::TimeLimit;

impl Lock {
    /// Sends a change of a lock of one key.
    pub(crate) fn change<T: 'static>(
        &self,
        send: impl FnOnce(&Guard) -> BoxFuture<Result<T, Error>>,
    ) -> Result<Request, Failure> {
        let sent = self.with_owned(|owned| owned.one().map(send))?;
        Ok(Request::new(&self.client, async { sent.await.map(drop) }))
    }
}

impl Client {
    /// If the limit passes, the hold stays with the handover's text: it is not released.
    pub(crate) fn take_over(
        self: &Arc<Self>,
        handover: Handover,
        user: usize,
        limit: TimeLimit,
    ) -> Request {
        let api = self.api.clone();
        Request::on_thread(self, async move {
            let taking =
                tokio::time::timeout(limit.0.unwrap_or(Duration::MAX), api.take_over(&handover));
            let guard = taking.await.unwrap_or_else(|_| Err(ErrorCode::DEADLINE.into()))?;
            Ok(Answer::of_guards(vec![guard], Interest::plain(user, true)))
        })
    }

    pub(crate) fn request_release(
        self: &Arc<Self>,
        (key, token): (Vec<u8>, Token),
        successor: Option<String>,
        reason: String,
        within: Duration,
    ) -> Request {
        let api = self.api.clone();
        Request::on_thread(self, async move {
            match successor {
                Some(to) => api.request_release_to(key, token, &to, &reason, within).await,
                None => api.request_release(key, token, &reason, within).await,
            }
        })
    }
}
