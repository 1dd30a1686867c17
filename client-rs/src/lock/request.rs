//! `LockRequest`: the options of an acquire.

use std::future::IntoFuture;
use std::sync::Arc;
use std::time::Duration;

use leasehold_protocol::ids::{Mode, Token};

use super::acquiring::Acquiring;
use super::detached::Detached;
use crate::client::random_secret;
use crate::core::{AcquireRequest, Further, Options, Patience, Wait};
use crate::error::{Error, Failure};
use crate::session::SessionInner;

/// A request for a lock. Await it to acquire the lock.
///
/// ```no_run
/// # async fn example(session: leasehold::Session) -> Result<(), leasehold::Error> {
/// use std::time::Duration;
///
/// let guard = session.lock("jobs/nightly").patient().wait(Duration::from_secs(60)).await?;
/// println!("token {}", guard.token());
/// guard.release().await?;
/// # Ok(())
/// # }
/// ```
///
/// By default it asks for an exclusive lock and waits in the key's queue for as long as the
/// session's lease lives; but the cluster must have taken the request into the queue within the
/// client's call timeout. Most programs want [`patient`](Self::patient) instead. Dropping the future
/// cancels the request; if the lock was granted meanwhile, it is given back.
#[derive(Clone, Debug)]
#[must_use = "a request does nothing until it is awaited"]
pub struct LockRequest {
    session: Arc<SessionInner>,
    key: Vec<u8>,
    value: Vec<u8>,
    wait: Wait,
    own_ttl: Option<Duration>,
    options: Options,
    /// Further keys, of the same shard.
    more: Vec<Further>,
    pub(super) label: Option<String>,
}

impl LockRequest {
    pub(crate) const fn new(session: Arc<SessionInner>, key: Vec<u8>) -> Self {
        Self {
            session,
            key,
            value: Vec::new(),
            wait: Wait::Unlimited,
            own_ttl: None,
            options: Options::PLAIN,
            more: Vec::new(),
            label: None,
        }
    }

    /// Waits in the queue at most this long. Unless the request is [`patient`](Self::patient), a
    /// cluster that does not answer gets the client's call timeout on top of that.
    pub const fn wait(mut self, wait: Duration) -> Self {
        self.wait = if wait.is_zero() { Wait::Try } else { Wait::For(wait) };
        self
    }

    /// Keeps waiting through outages of the cluster and pauses of this process, until the limit of
    /// [`wait`](Self::wait) or, without one, until the lock is granted. If the session's lease ends
    /// meanwhile, the request goes to the end of the queue under a new lease.
    ///
    /// The limit then bounds the whole call: the cluster gets at most one more second to confirm the
    /// outcome. The error is of the kind `TimedOut` if the lock was taken, and `Unavailable` or
    /// `Unknown` if the cluster did not answer. A request that does not wait is not affected.
    pub const fn patient(mut self) -> Self {
        self.options.patience = Patience::Full;
        self
    }

    /// Queues again after a pause of this process, but gives up in an outage like a request that is
    /// not patient. This is the documented default of the Python package.
    #[doc(hidden)]
    pub const fn outlast_pauses(mut self) -> Self {
        self.options.patience = Patience::Pauses;
        self
    }

    /// Replaces the label of a pool, for the gateway's callers.
    #[doc(hidden)]
    pub fn label(mut self, label: impl Into<String>) -> Self {
        self.label = Some(label.into());
        self
    }

    /// Does not wait: if the key is held or waited for, the request fails with `ErrorKind::Held`.
    pub const fn no_wait(mut self) -> Self {
        self.wait = Wait::Try;
        self
    }

    /// Attaches a value of at most 4096 bytes, which is visible to everyone who reads the key.
    pub fn value(mut self, value: impl Into<Vec<u8>>) -> Self {
        self.value = value.into();
        self
    }

    /// Gives the hold a lease of its own, which starts at the grant, outlives the session, and is
    /// renewed only by `Guard::renew`.
    pub const fn with_own_ttl(mut self, ttl: Duration) -> Self {
        (self.own_ttl, self.options.min_hold) = (Some(ttl), false);
        self
    }

    /// Keeps the key taken for at least this long after the grant, 1 s to 24 h, even if the guard is
    /// released earlier or this process dies. So a short job that several machines start at about
    /// the same time runs once.
    ///
    /// The hold gets a lease of its own with this TTL, which the library renews. A release within
    /// the time does not wait for its end: the cluster frees the key then. As with `with_own_ttl`, the
    /// hold's value and mode cannot change. If the cluster allows no TTL this long, each renewal makes
    /// the guard valid only for the session's TTL.
    pub const fn min_hold(mut self, time: Duration) -> Self {
        (self.own_ttl, self.options.min_hold) = (Some(time), true);
        self
    }

    /// Asks for a shared lock: any number of clients hold it together, and none exclusively. One
    /// queue serves both kinds in order, so that neither starves.
    pub const fn shared(mut self) -> Self {
        self.options.mode = Mode::SHARED;
        self
    }

    /// Acquires this many permits of a semaphore that has `limit` of them, 1 to 1024. The first
    /// holder sets the limit of an unused key; a request with another limit is refused with
    /// `limit_mismatch`, unless an operator has resized the semaphore.
    /// A session holds a key only once: use another session to take further
    /// permits at the same time.
    pub const fn permits(mut self, permits: u32, limit: u32) -> Self {
        self.options.mode = Mode::permits(permits);
        self.options.limit = limit;
        self
    }

    /// If this session already holds the key, in the same mode or exclusively, enters that hold
    /// again under the same token instead of waiting for its end. Each entry has its own guard; the
    /// hold ends with the last one.
    pub const fn reentrant(mut self) -> Self {
        self.options.reentrant = true;
        self
    }

    /// Unless the work succeeds, nobody else gets the hold's place for this long after its end, at most
    /// 60 s: for a resource that cannot check tokens and may still see late writes. Report a success
    /// with `release` or `finish`, or use `run`.
    pub fn lock_delay(mut self, delay: Duration) -> Self {
        self.options.delay_ms = millis(delay);
        self
    }

    /// Renews the lock only while its holder calls [`Guard::progress`](super::Guard::progress) at least
    /// this often; the minimum is 100 ms. So the lock of a program that is deadlocked passes on within
    /// this time plus the TTL. The grant counts as the first report, and a report before the loss
    /// resumes the renewals.
    ///
    /// The session's other locks are lost with it, unless the session is a
    /// [pool](crate::Client::pool).
    pub const fn progress_timeout(mut self, timeout: Duration) -> Self {
        self.options.progress_timeout = Some(timeout);
        self
    }

    /// Sets another mode, and further keys that are granted in the same step.
    pub(super) fn want(&mut self, mode: Mode, limit: u32, more: Vec<Further>) {
        (self.options.mode, self.options.limit, self.more) = (mode, limit, more);
    }

    /// Sends the request now. The result is a future of the guard, and tells the position in the
    /// queue meanwhile.
    pub fn begin(self) -> Acquiring {
        let mut acquiring = self.into_future();
        acquiring.send();
        acquiring
    }

    /// Acquires the lock, runs the work with its token, and releases the lock.
    ///
    /// If the lock is lost meanwhile, the work is dropped where it waits, and the error is of the
    /// kind `Lost`. See `Guard::run`.
    ///
    /// ```no_run
    /// # async fn example(session: leasehold::Session) -> Result<(), leasehold::Error> {
    /// session.lock("jobs/nightly").patient().run(|token| async move {
    ///     println!("the token {token} goes into every write");
    /// }).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn run<F: Future>(self, work: impl FnOnce(Token) -> F) -> Result<F::Output, Error> {
        let guard = self.await?;
        let work = work(guard.token());
        guard.run(work).await
    }

    /// Acquires the lock with a lease of its own, for a holder that keeps only the result: see
    /// [`Detached`]. Dropping the future cancels the request.
    pub async fn detach(self, ttl: Duration) -> Result<Detached, Error> {
        Detached::of_own_lease(self.for_detaching().with_own_ttl(ttl).await?)
    }

    /// For the gateway, which hands the guard over at once, even that of a minimum hold.
    #[doc(hidden)]
    pub const fn for_detaching(mut self) -> Self {
        self.options.detached = true;
        self
    }

    /// Returns the request for the core, and its session.
    pub(super) fn into_core(self) -> Result<(Arc<SessionInner>, AcquireRequest), Failure> {
        let own = match self.own_ttl {
            Some(ttl) => Some((millis(ttl), random_secret()?)),
            None => None,
        };
        let Self { session, key, value, wait, options, more, .. } = self;
        let key = key.into();
        let acquire = AcquireRequest { session: session.id, key, more, value, wait, own, options };
        Ok((session, acquire))
    }
}

impl IntoFuture for LockRequest {
    type Output = Result<super::Guard, Error>;
    type IntoFuture = Acquiring;

    fn into_future(self) -> Acquiring {
        Acquiring::new(self)
    }
}

/// Converts to whole milliseconds. A value out of range is refused later, with an error that names
/// it.
pub(crate) fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
