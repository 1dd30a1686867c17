//! `Standby`: whether a waiting request could take its lock over.
//!
//! The stream looks at the client's own state at short intervals. So it sends nothing to the cluster, and
//! requests that nobody follows cost nothing.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_core::Stream;
use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::{LeaseId, Number};

use crate::client::{Client, ClientInner};
use crate::core::WaitStatus;
use crate::core::{OpId, RiskCause};
use crate::error::Error;
use crate::stream::{Step, Steps, impl_next};

/// A place is at risk for half a TTL before it can be lost, which leaves several looks.
const LOOKS_PER_TTL: u32 = 16;
const LOOK_EVERY_MAX: Duration = Duration::from_millis(100);

/// What has happened to a request's place in its queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum StandbyChange {
    /// The request is in the queue, and its session is renewed in time.
    Ready,
    /// The renewal is overdue. The request could not use a grant for long, and may lose its place.
    AtRisk(RiskCause),
    /// The place is lost. `Ready` follows when the request has a new one, at the end of the queue.
    Lost,
}

/// The changes of a waiting request's place, as a stream. It ends when the request is granted or fails,
/// and does not keep the request alive. Only a [patient](super::LockRequest::patient) request outlasts
/// the loss of its session.
///
/// ```no_run
/// # async fn example(session: leasehold::Session) -> Result<(), leasehold::Error> {
/// let mut request = session.lock("trading/eu").patient().begin();
/// let mut standby = request.standby();
/// tokio::spawn(async move {
///     while let Some(change) = standby.next().await {
///         println!("standby: {change:?}");
///     }
/// });
/// let guard = request.await?;
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct Standby {
    request: Request,
    steps: Steps<Follower, StandbyChange>,
}

#[derive(Clone, Debug)]
struct Request {
    /// `None` if the request is over.
    sent: Option<(Arc<ClientInner>, OpId)>,
    /// Whether a look at its place shows that the program runs.
    answers_roll_calls: bool,
}

impl Request {
    fn place(&self) -> Option<(&Arc<ClientInner>, WaitStatus)> {
        let (client, op) = self.sent.as_ref()?;
        let place = client.engine.enter(|inner, now| {
            if self.answers_roll_calls {
                inner.core.answer_roll_call(now, *op);
            }
            inner.core.wait_status(now, *op)
        });
        Some((client, place?))
    }
}

impl Standby {
    pub(super) fn new(sent: Option<(Arc<ClientInner>, OpId)>) -> Self {
        Self::of(Request { sent, answers_roll_calls: true })
    }

    /// See `Acquiring::leave_roll_calls`.
    #[doc(hidden)]
    #[must_use]
    pub fn leave_roll_calls(self) -> Self {
        Self::of(Request { answers_roll_calls: false, ..self.request })
    }

    fn of(request: Request) -> Self {
        let follower = Follower { request, entry: None, reported: None };
        Self { request: follower.request.clone(), steps: Steps::new(follower, next_change) }
    }

    /// Returns whether the request is in the queue and not at risk, for example for a health check.
    pub fn is_ready(&self) -> bool {
        self.request.place().is_some_and(|(_, it)| it.entry.is_some() && it.risk.is_none())
    }

    /// Whether a switch-over waits for `answer_roll_call`. See `Acquiring::leave_roll_calls`.
    #[doc(hidden)]
    pub fn has_roll_call(&self) -> bool {
        let request = self.request.sent.as_ref();
        request.is_some_and(|(client, op)| {
            client.engine.enter(|inner, _| inner.core.has_roll_call(*op))
        })
    }

    /// Tells a switch-over that the program runs.
    #[doc(hidden)]
    pub fn answer_roll_call(&self) {
        if let Some((client, op)) = &self.request.sent {
            client.engine.enter(|inner, now| inner.core.answer_roll_call(now, *op));
        }
    }

    /// Asks the present holder to release the lock to this request: see
    /// [`Client::request_release_to`]. First waits until the request is in the queue, and does nothing if
    /// it is granted or fails meanwhile.
    pub fn request_takeover(
        &self,
        reason: &str,
        within: Duration,
    ) -> impl Future<Output = Result<(), Error>> + Send + use<> {
        let (request, reason) = (self.request.clone(), reason.to_owned());
        async move {
            while let Some((inner, place)) = request.place() {
                let (client, key) = (Client { inner: Arc::clone(inner) }, place.key.to_vec());
                if let Some((lease, _)) = place.entry
                    && let Some(holder) = client.get(key.clone()).await?.info.holders.first()
                {
                    match client.switch_over(key, holder.token, lease, &reason, within).await {
                        // The lock has just moved on, or this request has left that place.
                        Err(error) if error.code() == ErrorCode::NOT_OWNER => {}
                        Err(_) if request.place().is_none_or(|(_, it)| it.entry != place.entry) => {
                        }
                        result => return result,
                    }
                }
                inner.engine.sleep(look_every(&place)).await?;
            }
            Ok(())
        }
    }
}

fn look_every(place: &WaitStatus) -> Duration {
    (place.ttl / LOOKS_PER_TTL).min(LOOK_EVERY_MAX)
}

struct Follower {
    request: Request,
    /// The entry that `reported` was about.
    entry: Option<(LeaseId, Number)>,
    reported: Option<StandbyChange>,
}

impl Follower {
    async fn next(&mut self) -> Option<StandbyChange> {
        loop {
            let (client, place) = self.request.place()?;
            // Also if it has a new entry already.
            let change = if self.entry.take_if(|entry| place.entry != Some(*entry)).is_some() {
                Some(StandbyChange::Lost)
            } else {
                self.entry = place.entry;
                place.entry.map(|_| place.risk.map_or(StandbyChange::Ready, StandbyChange::AtRisk))
            };
            // The cause of a risk may alternate from one attempt to the next.
            let kind = |change: Option<StandbyChange>| change.as_ref().map(std::mem::discriminant);
            if change.is_some() && kind(change) != kind(self.reported) {
                self.reported = change;
                return change;
            }
            client.engine.sleep(look_every(&place)).await.ok()?;
        }
    }
}

fn next_change(mut follower: Follower) -> Step<Follower, StandbyChange> {
    Box::pin(async move {
        let change = follower.next().await;
        (change, change.map(|_| follower))
    })
}

impl Stream for Standby {
    type Item = StandbyChange;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.steps.poll_next(context)
    }
}
impl_next!(Standby, StandbyChange);
