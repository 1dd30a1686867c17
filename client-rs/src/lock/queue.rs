//! The position of a waiting request in its queue.
//!
//! Positions are polled, not pushed, so that releasing a lock costs the same however many clients
//! want to know theirs. Several changes between two polls are reported as one.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_core::Stream;
use leasehold_protocol::error::{ErrorClass, ErrorCode};
use leasehold_protocol::ids::Token;
use leasehold_protocol::reply::{Claimed, Holder, ROLL_CALL_MS, Waiting};

use super::standby::Standby;
use crate::client::ClientInner;
use crate::core::OpId;
use crate::error::{Error, Failure};
use crate::stream::{Step, Steps, impl_next};

/// Shortest polling interval.
const INTERVAL_MIN: Duration = Duration::from_millis(100);
const ANSWER_EVERY: Duration = Duration::from_millis(ROLL_CALL_MS / 3);

/// Where a request waits, and for whom.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct QueuePosition {
    /// Number of waiters ahead. If the request is for several keys, the largest.
    pub ahead: u32,
    /// All waiters of that key.
    pub waiters_total: u32,
    /// The present holders, at most 16. If the request is for several keys, at least one for each
    /// key that is held.
    pub holders: Vec<Holder>,
}

impl QueuePosition {
    /// `None` if the request does not wait.
    fn of(claim: Claimed) -> Option<Self> {
        let all = match claim {
            Claimed::Waits(waiting) => vec![waiting],
            Claimed::WaitsAll(all) => all,
            Claimed::Over | Claimed::Holds(_) | Claimed::HoldsAll(_) => return None,
        };
        let of = |one: &Waiting| (one.position, one.waiters_total);
        let (ahead, waiters_total) = all.iter().map(of).max()?;
        let holders = all.into_iter().flat_map(|one| one.holders).collect();
        Some(Self { ahead, waiters_total, holders })
    }
}

/// The positions of a request in its queue, as a stream: the first as soon as the request waits,
/// then another whenever the position or the holders changed. It ends when the request no longer
/// waits, and does not take the grant. While the cluster is unavailable, nothing is reported.
#[derive(Debug)]
pub struct QueuePositions {
    request: Option<Request>,
    steps: Steps<Poller, Result<QueuePosition, Error>>,
}

/// A request that was sent, without any claim on it.
#[derive(Clone, Debug)]
struct Request {
    client: Arc<ClientInner>,
    op: OpId,
}

impl Request {
    /// A program that follows its position shows a switch-over that it runs.
    fn answer_roll_call(&self) {
        self.client.engine.enter(|inner, now| inner.core.answer_roll_call(now, self.op));
    }

    /// Sleeps in short steps, because a roll call does not wait for a long interval.
    async fn pause(&self, mut left: Duration) -> Result<(), Failure> {
        while !left.is_zero() {
            let step = left.min(ANSWER_EVERY);
            self.client.engine.sleep(step).await?;
            self.answer_roll_call();
            left -= step;
        }
        Ok(())
    }
}

struct Poller {
    /// `None` if the request was refused at once.
    request: Option<Request>,
    interval: Duration,
    has_polled: bool,
    /// The last reported position, and the tokens of the holders.
    reported: Option<(u32, Vec<Token>)>,
}

impl QueuePositions {
    pub(crate) fn new(request: Option<(Arc<ClientInner>, OpId)>, every: Duration) -> Self {
        let request = request.map(|(client, op)| Request { client, op });
        let interval = every.max(INTERVAL_MIN);
        let poller =
            Poller { request: request.clone(), interval, has_polled: false, reported: None };
        Self { request, steps: Steps::new(poller, next_position) }
    }

    /// Returns the [`Standby`] of the same request.
    pub fn standby(&self) -> Standby {
        Standby::new(self.request.clone().map(|Request { client, op }| (client, op)))
    }

    /// Reads the present position, linearizably. `None` if the request does not wait, or not yet,
    /// because an earlier request of the same session for this key is pending.
    pub fn current(
        &self,
    ) -> impl Future<Output = Result<Option<QueuePosition>, Error>> + Send + 'static {
        let request = self.request.clone();
        async move {
            let Some(request) = request else { return Ok(None) };
            request.answer_roll_call();
            match request.client.claim(request.op).await {
                Ok(claim) => Ok(QueuePosition::of(claim)),
                Err(failure) if failure.code == ErrorCode::NOT_QUEUED => Ok(None),
                Err(failure) => Err(failure.into()),
            }
        }
    }
}

fn next_position(mut poller: Poller) -> Step<Poller, Result<QueuePosition, Error>> {
    Box::pin(async move {
        match poller.next().await {
            Ok(Some(position)) => (Some(Ok(position)), Some(poller)),
            Ok(None) => (None, None),
            Err(failure) => (Some(Err(failure.into())), None),
        }
    })
}

impl Poller {
    async fn next(&mut self) -> Result<Option<QueuePosition>, Failure> {
        let Some(request @ Request { client, op }) = &self.request else { return Ok(None) };
        while client.engine.enter(|inner, _| inner.core.is_pending(*op)) {
            if std::mem::replace(&mut self.has_polled, true) {
                request.pause(self.interval).await?;
            }
            let position = match client.claim(*op).await {
                Ok(Claimed::Holds(_) | Claimed::HoldsAll(_)) => return Ok(None),
                Ok(claim) => QueuePosition::of(claim),
                Err(failure) if is_final(&failure) => return Err(failure),
                Err(_) => None,
            };
            // Otherwise it was not sent or not applied yet, or it is over, which `is_pending`
            // shows soon.
            let Some(position) = position else { continue };
            let tokens = position.holders.iter().map(|holder| holder.token).collect();
            let seen = Some((position.ahead, tokens));
            if seen != self.reported {
                self.reported = seen;
                return Ok(Some(position));
            }
        }
        Ok(None)
    }
}

/// Whether another poll would fail in the same way.
const fn is_final(failure: &Failure) -> bool {
    let passing = matches!(failure.code, ErrorCode::NOT_QUEUED | ErrorCode::LEASE_DEAD);
    !passing && matches!(failure.code.class(), ErrorClass::NotApplied)
}

impl Stream for QueuePositions {
    type Item = Result<QueuePosition, Error>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.steps.poll_next(context)
    }
}
impl_next!(QueuePositions, Result<QueuePosition, Error>);
