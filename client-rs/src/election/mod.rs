//! Elections: a key whose holder is the leader, and whose value is what the leader proclaims.
//!
//! The cluster carries out the election, not the client: candidates wait in the key's queue, the
//! end of a leadership elects the next candidate in the same step, and a candidate whose end has
//! been committed is never elected.

mod observe;

use std::future::{Future, IntoFuture};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use leasehold_protocol::ids::{LeaseId, Token};
use leasehold_protocol::reply::{Holder, KeyInfo};

pub use self::observe::{Observation, Observed};
use crate::client::Client;
use crate::core::{HoldState, LossCause};
use crate::error::Error;
use crate::lock::{
    Acquiring, Detached, Guard, HoldMonitor, LockRequest, QueuePositions, ReleaseRequests, Standby,
};
use crate::session::{Session, SessionBuilder};
use crate::watch::{WatchFrom, WatchTarget};

/// An election, named by a key.
///
/// ```no_run
/// # async fn example(client: leasehold::Client) -> Result<(), leasehold::Error> {
/// use std::time::Duration;
///
/// let session = client.session(Duration::from_secs(15))?;
/// let election = client.election("elections/scheduler");
/// // Waits until this candidate is elected; stops the work if the leadership is lost.
/// election.campaign(&session, "10.0.0.7:8080").patient().run(|token| async move {
///     println!("leads under token {token}");
/// }).await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Election {
    client: Client,
    name: Vec<u8>,
}

/// The leader of an election.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Leader {
    /// Token of this leadership; it increases from leader to leader.
    pub token: Token,
    /// The value that the leader proclaimed last, or campaigned with.
    pub value: Vec<u8>,
    /// Label of its session.
    pub label: String,
    /// Lease under which it leads.
    pub lease: LeaseId,
    /// Wall-clock time of its election at the cluster, in Unix milliseconds, if it was read; for
    /// display only.
    pub since_ms: Option<u64>,
}

impl Leader {
    pub(crate) fn of(info: &KeyInfo) -> Option<Self> {
        info.holders.first().map(Self::from_holder)
    }

    fn from_holder(holder: &Holder) -> Self {
        Self {
            token: holder.token,
            value: holder.value.clone(),
            label: holder.label.clone(),
            lease: holder.lease,
            since_ms: Some(holder.since_ms),
        }
    }
}

impl Election {
    pub(crate) const fn new(client: Client, name: Vec<u8>) -> Self {
        Self { client, name }
    }

    /// Begins a candidacy, with a value of at most 4096 bytes that observers see while this candidate
    /// leads, for example its address. Await the campaign; dropping the future withdraws the
    /// candidate.
    pub fn campaign(&self, session: &Session, value: impl Into<Vec<u8>>) -> Campaign {
        Campaign { request: session.lock(self.name.clone()).value(value) }
    }

    /// Waits until this candidate is elected, for at most `wait`, and returns a leadership that
    /// nothing renews by itself: see [`Detached`]. The candidate is [patient](Campaign::patient).
    /// Dropping the future withdraws it.
    pub async fn campaign_detached(
        &self,
        value: impl Into<Vec<u8>>,
        ttl: Duration,
        wait: Duration,
    ) -> Result<Detached, Error> {
        self.campaign_detached_with(self.client.session_builder().ttl(ttl), value, wait).await
    }

    /// Like [`campaign_detached`](Self::campaign_detached), with the TTL and the label of `session`.
    pub async fn campaign_detached_with(
        &self,
        session: SessionBuilder,
        value: impl Into<Vec<u8>>,
        wait: Duration,
    ) -> Result<Detached, Error> {
        self.campaign(&session.open()?, value).patient().wait(wait).detach().await
    }

    /// Observes the leadership: first the present leader, then every change, including that there
    /// is no leader or that the leader is unknown.
    ///
    /// ```no_run
    /// # async fn example(client: leasehold::Client) -> Result<(), leasehold::Error> {
    /// use leasehold::election::Observed;
    ///
    /// let mut observation = client.election("elections/scheduler").observe()?;
    /// while let Some(observed) = observation.next().await {
    ///     match observed? {
    ///         Observed::Leader(leader) => println!("{:?} leads", leader.value),
    ///         Observed::Vacant => println!("nobody leads"),
    ///         _ => println!("unknown"),
    ///     }
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub fn observe(&self) -> Result<Observation, Error> {
        let target = WatchTarget::key(self.name.clone());
        Ok(Observation::new(self.client.watch(target, WatchFrom::State)?))
    }

    /// Reads the present leader, linearizably; `None` if there is none. Fails if the leader is
    /// unknown.
    pub async fn leader(&self) -> Result<Option<Leader>, Error> {
        Ok(Leader::of(&self.client.get(self.name.clone()).await?.info))
    }
}

/// A candidacy that has not started yet.
#[derive(Clone, Debug)]
#[must_use = "a campaign does nothing until it is awaited"]
pub struct Campaign {
    request: LockRequest,
}

impl Campaign {
    /// Withdraws the candidate if it is not elected within this time.
    pub fn wait(mut self, wait: Duration) -> Self {
        self.request = self.request.wait(wait);
        self
    }

    /// Stays a candidate through outages of the cluster and pauses of this process: see
    /// `LockRequest::patient`.
    pub fn patient(mut self) -> Self {
        self.request = self.request.patient();
        self
    }

    /// If this leader is lost, delays the next election for this long: see
    /// `LockRequest::lock_delay`.
    pub fn lock_delay(mut self, delay: Duration) -> Self {
        self.request = self.request.lock_delay(delay);
        self
    }

    /// Replaces this leader if it is stuck: see `LockRequest::progress_timeout`.
    pub fn progress_timeout(mut self, timeout: Duration) -> Self {
        self.request = self.request.progress_timeout(timeout);
        self
    }

    /// Waits until the candidate is elected, runs the work with the token of its leadership, and
    /// resigns. If the leadership is lost meanwhile, the work is dropped where it waits, and the
    /// error is of the kind `Lost`. See `Guard::run`.
    pub async fn run<F: Future>(self, work: impl FnOnce(Token) -> F) -> Result<F::Output, Error> {
        self.request.run(work).await
    }

    /// Detaches the leadership with its session's lease, which must have nothing else. For the gateway.
    #[doc(hidden)]
    pub async fn detach(self) -> Result<Detached, Error> {
        Detached::of_session(self.request.for_detaching().await?)
    }
}

impl IntoFuture for Campaign {
    type Output = Result<Leadership, Error>;
    type IntoFuture = Campaigning;

    fn into_future(self) -> Campaigning {
        Campaigning(self.request.into_future())
    }
}

/// A candidacy that is under way. Dropping it withdraws the candidate.
#[derive(Debug)]
#[must_use = "dropping it withdraws the candidate"]
pub struct Campaigning(Acquiring);

impl Campaigning {
    /// Reports whether the candidate could take over, and can ask for that.
    pub fn standby(&mut self) -> Standby {
        self.0.standby()
    }

    /// See [`Acquiring::queue_positions`].
    pub fn queue_positions(&mut self, every: Duration) -> QueuePositions {
        self.0.queue_positions(every)
    }
}

impl Future for Campaigning {
    type Output = Result<Leadership, Error>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let guard = ready!(Pin::new(&mut self.0).poll(context))?;
        Poll::Ready(Ok(Leadership { guard }))
    }
}

/// The leadership of an election. It is a hold like any other: pass `token()` to the resources that
/// the leader changes, and stop when it is lost. Dropping it resigns without waiting for the reply,
/// and the lock-delay follows.
#[derive(Debug)]
#[must_use = "dropping the leadership resigns"]
pub struct Leadership {
    guard: Guard,
}

impl Leadership {
    /// The token of this leadership.
    pub fn token(&self) -> Token {
        self.guard.token()
    }

    /// The election's name.
    pub fn name(&self) -> &str {
        self.guard.key()
    }

    /// Returns whether the leadership is held, at risk or lost at the time of this call.
    pub fn state(&self) -> HoldState {
        self.guard.state()
    }

    /// See `Guard::remaining`.
    pub fn remaining(&self) -> Duration {
        self.guard.remaining()
    }

    /// See `Guard::progress`.
    pub fn progress(&self) {
        self.guard.progress();
    }

    /// See `Guard::lost`.
    pub fn lost(&self) -> impl Future<Output = LossCause> + Send + 'static {
        self.guard.lost()
    }

    /// See `Guard::ended`.
    pub fn ended(&self) -> impl Future<Output = Option<LossCause>> + Send + 'static {
        self.guard.ended()
    }

    /// See `Guard::run`. Resigns after the work.
    pub async fn run<T>(self, work: impl Future<Output = T>) -> Result<T, Error> {
        self.guard.run(work).await
    }

    /// See `Guard::monitor`.
    pub fn monitor(&self) -> HoldMonitor {
        self.guard.monitor()
    }

    /// See `Guard::release_requests`.
    pub fn release_requests(&self) -> Result<ReleaseRequests, Error> {
        self.guard.release_requests()
    }

    /// Replaces the value that observers see, at most 4096 bytes. This call sends the request,
    /// whether or not the future is awaited; several values take effect in the order of the calls.
    pub fn proclaim(
        &self,
        value: impl Into<Vec<u8>>,
    ) -> impl Future<Output = Result<(), Error>> + Send + 'static {
        self.guard.set_value(value)
    }

    /// Resigns without waiting: see `Guard::finish`.
    pub fn finish(self) {
        self.guard.finish();
    }

    /// Gives the leadership up after its work was interrupted, without waiting. The next candidate is
    /// elected only after the lock-delay, as after a loss.
    pub fn abandon(self) {
        self.guard.abandon();
    }

    /// Resigns; the next candidate is elected in the same step.
    pub async fn resign(self) -> Result<(), Error> {
        self.guard.release().await
    }
}
