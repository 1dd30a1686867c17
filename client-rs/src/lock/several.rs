//! Several keys: all at once inside one shard, or one after the other across shards.

use std::future::{Future, IntoFuture};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_core::future::BoxFuture;
use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::{Mode, Token};
use leasehold_protocol::shard::check_key;

use super::acquiring::Acquiring;
use super::guard::Guard;
use super::monitor::HoldMonitor;
use super::queue::QueuePositions;
use super::release_requests::ReleaseRequests;
use super::request::LockRequest;
use crate::clock::BootTime;
use crate::core::{Further, HoldState, LAST_ANSWER, LossCause};
use crate::error::Error;
use crate::keys::slots_of;
use crate::session::Session;

/// A request for several keys of one shard. Await it to acquire them: all keys are granted in one
/// step, or none. Keys with the same `{tag}` share a shard.
///
/// The request waits in the queue of each key, first in, first out, and holds none of the keys
/// meanwhile. Others may pass it on keys that come after one that it lacks. So programs that take
/// their keys in byte order never deadlock, whether they take them together or one by one.
#[derive(Clone, Debug)]
#[must_use = "a request does nothing until it is awaited"]
pub struct LockAllRequest {
    session: Session,
    wants: Vec<Further>,
    wait: Option<Duration>,
    patient: bool,
    value: Vec<u8>,
    delay: Duration,
    progress_timeout: Option<Duration>,
}

impl LockAllRequest {
    pub(crate) const fn new(session: Session) -> Self {
        Self {
            session,
            wants: Vec::new(),
            wait: None,
            patient: false,
            value: Vec::new(),
            delay: Duration::ZERO,
            progress_timeout: None,
        }
    }

    fn and(mut self, key: impl Into<Vec<u8>>, mode: Mode, limit: u32) -> Self {
        self.wants.push(Further { key: key.into().into(), mode, limit });
        self
    }

    /// Adds an exclusive hold of this key.
    pub fn and_exclusive(self, key: impl Into<Vec<u8>>) -> Self {
        self.and(key, Mode::EXCLUSIVE, 0)
    }

    /// Adds a shared hold of this key.
    pub fn and_shared(self, key: impl Into<Vec<u8>>) -> Self {
        self.and(key, Mode::SHARED, 0)
    }

    /// Adds this number of permits of a semaphore, see `LockRequest::permits`.
    pub fn and_permits(self, key: impl Into<Vec<u8>>, permits: u32, limit: u32) -> Self {
        self.and(key, Mode::permits(permits), limit)
    }

    /// See `LockRequest::wait`.
    pub const fn wait(mut self, wait: Duration) -> Self {
        self.wait = Some(wait);
        self
    }

    /// See `LockRequest::patient`.
    pub const fn patient(mut self) -> Self {
        self.patient = true;
        self
    }

    /// See `LockRequest::no_wait`.
    pub const fn no_wait(self) -> Self {
        self.wait(Duration::ZERO)
    }

    /// Attaches a value to each hold, see `LockRequest::value`.
    pub fn value(mut self, value: impl Into<Vec<u8>>) -> Self {
        self.value = value.into();
        self
    }

    /// Sets a lock-delay for each key, see `LockRequest::lock_delay`.
    pub const fn lock_delay(mut self, delay: Duration) -> Self {
        self.delay = delay;
        self
    }

    /// See `LockRequest::progress_timeout`.
    pub const fn progress_timeout(mut self, timeout: Duration) -> Self {
        self.progress_timeout = Some(timeout);
        self
    }

    /// Sends the request now, see `LockRequest::begin`.
    pub fn begin(self) -> AcquiringAll {
        let mut all = self.into_future();
        all.acquiring.send();
        all
    }
}

impl IntoFuture for LockAllRequest {
    type Output = Result<MultiGuard, Error>;
    type IntoFuture = AcquiringAll;

    fn into_future(mut self) -> AcquiringAll {
        if self.wants.is_empty() {
            return AcquiringAll { acquiring: Acquiring::failed(no_key()), keys: Vec::new() };
        }
        let keys = self.wants.iter().map(|want| want.key.to_vec()).collect();
        let first = self.wants.remove(0);
        let mut request = self.session.lock(&*first.key).value(self.value).lock_delay(self.delay);
        if let Some(timeout) = self.progress_timeout {
            request = request.progress_timeout(timeout);
        }
        request.want(first.mode, first.limit, self.wants);
        AcquiringAll { acquiring: waiting(request, self.wait, self.patient).into_future(), keys }
    }
}

fn waiting(request: LockRequest, wait: Option<Duration>, patient: bool) -> LockRequest {
    let request = if patient { request.patient() } else { request };
    match wait {
        Some(wait) => request.wait(wait),
        None => request,
    }
}

fn no_key() -> Error {
    Error::new(ErrorCode::BAD_COMBINATION, "no key is given")
}

/// A request for several keys that is under way, see `Acquiring`.
#[derive(Debug)]
#[must_use = "dropping it cancels the request"]
pub struct AcquiringAll {
    pub(crate) acquiring: Acquiring,
    keys: Vec<Vec<u8>>,
}

impl AcquiringAll {
    /// See `Acquiring::queue_positions`.
    pub fn queue_positions(&mut self, every: Duration) -> QueuePositions {
        self.acquiring.queue_positions(every)
    }

    /// See `Acquiring::leave_roll_calls`.
    #[doc(hidden)]
    pub const fn leave_roll_calls(&mut self) {
        self.acquiring.leave_roll_calls();
    }

    /// See `Acquiring::refusal`.
    #[doc(hidden)]
    pub const fn refusal(&self) -> Option<&Error> {
        self.acquiring.refusal()
    }
}

/// For the C library and the pipe, which have one path for a lock of one key and of several.
#[doc(hidden)]
impl From<Acquiring> for AcquiringAll {
    fn from(acquiring: Acquiring) -> Self {
        Self { acquiring, keys: Vec::new() }
    }
}

impl Future for AcquiringAll {
    type Output = Result<MultiGuard, Error>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let guard = ready!(Pin::new(&mut self.acquiring).poll(context))?;
        Poll::Ready(Ok(MultiGuard { guard, keys: std::mem::take(&mut self.keys) }))
    }
}

/// Several keys that were granted at once. For the holder they are one hold: if one key is lost,
/// all are, and the others are released. Dropping it releases all keys without waiting for the
/// reply.
#[derive(Debug)]
#[must_use = "dropping the guard releases the keys"]
pub struct MultiGuard {
    guard: Guard,
    /// Empty if it was requested as a lock of one key, which then costs no allocation.
    keys: Vec<Vec<u8>>,
}

#[doc(hidden)]
impl From<Guard> for MultiGuard {
    fn from(guard: Guard) -> Self {
        Self { guard, keys: Vec::new() }
    }
}

impl MultiGuard {
    /// Returns the guard, if this was requested as a lock of one key.
    #[doc(hidden)]
    pub fn as_single(&self) -> Option<&Guard> {
        self.keys.is_empty().then_some(&self.guard)
    }

    /// Panics unless `as_single` returns it.
    #[doc(hidden)]
    pub fn into_single(self) -> Guard {
        assert!(self.keys.is_empty(), "a guard knows only its first key");
        self.guard
    }

    /// Unlike `holds`, this does not count as a use of the lock.
    #[doc(hidden)]
    pub fn keys(&self) -> impl Iterator<Item = &[u8]> {
        let single = self.as_single().map(|guard| guard.key().as_bytes());
        single.into_iter().chain(self.keys.iter().map(Vec::as_slice))
    }

    /// The keys in the order of the request, each with its token.
    pub fn holds(&self) -> Vec<(&str, Token)> {
        let first = self.guard.token().0;
        let keys = (first..).zip(self.keys());
        keys.map(|(token, key)| {
            (std::str::from_utf8(key).expect("a granted key was checked"), Token(token))
        })
        .collect()
    }

    /// The slots of each key in the order of the request, see `Guard::slots`; a lock has none.
    pub fn slots(&self) -> impl Future<Output = Result<Vec<Vec<u32>>, Error>> + Send + use<> {
        let held = self.guard.held_keys(self.keys().count());
        async move { Ok(held.await?.iter().map(|held| slots_of(&held.slots)).collect()) }
    }

    /// The floor of each key in the order of the request, see `Guard::floor`. Asks the cluster.
    pub fn floors(&self) -> impl Future<Output = Result<Vec<Token>, Error>> + Send + use<> {
        let held = self.guard.held_keys(self.keys().count());
        async move { Ok(held.await?.iter().map(|held| held.floor).collect()) }
    }

    /// Requests to release each key, in the order of the request, see `Guard::release_requests`. All
    /// streams end with the hold.
    pub fn release_requests(&self) -> Result<Vec<ReleaseRequests>, Error> {
        let keys = (0..).zip(self.keys());
        keys.map(|(part, key)| self.guard.release_requests_for(key.to_vec(), part)).collect()
    }

    /// Resolves when somebody wants any of the keys, see `Guard::wanted`.
    pub fn wanted(&self) -> impl Future<Output = Result<(), Error>> + Send + use<> {
        self.guard.listen(self.keys()).outcome(self.monitor())
    }

    /// See `Guard::is_wanted`.
    pub fn is_wanted(&self) -> bool {
        self.guard.listen(self.keys()).is_decided()
    }

    /// See `Guard::state`.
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

    /// See `Guard::monitor`; its token is that of the first key.
    pub fn monitor(&self) -> HoldMonitor {
        self.guard.monitor()
    }

    /// See `Guard::run`.
    pub async fn run<T>(self, work: impl Future<Output = T>) -> Result<T, Error> {
        self.guard.run_under(&self.keys, work).await
    }

    /// See `Guard::finish`.
    pub fn finish(self) {
        self.guard.finish();
    }

    /// See `Guard::abandon`.
    pub fn abandon(self) {
        self.guard.abandon();
    }

    /// Releases all keys in one step, see `Guard::release`.
    pub async fn release(self) -> Result<(), Error> {
        self.guard.release().await
    }
}

/// A request for keys of any shards. Await it to acquire them one after the other, in byte order;
/// the guards come in that order.
///
/// It guarantees less than `LockAllRequest`: while it waits for one key it holds the previous ones,
/// which other clients can observe. Such requests never deadlock with each other or with `lock_all`,
/// but a client that takes the same keys in another order can still cause a deadlock.
///
/// If a key is not granted, all previous ones are released, without waiting for the replies, and
/// the error names the key. Dropping the future does the same.
#[derive(Clone, Debug)]
#[must_use = "a request does nothing until it is awaited"]
pub struct LockEachRequest {
    session: Session,
    keys: Vec<Vec<u8>>,
    wait: Option<Duration>,
    patient: bool,
    value: Vec<u8>,
    delay: Duration,
}

impl LockEachRequest {
    pub(crate) const fn new(session: Session, keys: Vec<Vec<u8>>) -> Self {
        Self { session, keys, wait: None, patient: false, value: Vec::new(), delay: Duration::ZERO }
    }

    /// See `LockRequest::patient`. If a key is lost while a later one is waited for, all are
    /// released and the request starts again.
    pub const fn patient(mut self) -> Self {
        self.patient = true;
        self
    }

    /// Limits the total time to wait for all keys.
    pub const fn wait(mut self, wait: Duration) -> Self {
        self.wait = Some(wait);
        self
    }

    /// Attaches a value to each hold, see `LockRequest::value`.
    pub fn value(mut self, value: impl Into<Vec<u8>>) -> Self {
        self.value = value.into();
        self
    }

    /// Sets a lock-delay for each key, see `LockRequest::lock_delay`.
    pub const fn lock_delay(mut self, delay: Duration) -> Self {
        self.delay = delay;
        self
    }

    fn waits(&self) -> bool {
        self.wait != Some(Duration::ZERO)
    }

    async fn acquire_in_order(mut self) -> Result<Vec<Guard>, Error> {
        self.keys.sort_unstable();
        check(&self.keys)?;
        let until = self.wait.map(|wait| BootTime::now().after(wait));
        self.patient &= self.waits();
        loop {
            let mut guards = self.acquire_once(until).await?;
            // An early key may have been lost while later ones were waited for.
            let is_lost = |guard: &&Guard| matches!(guard.state(), HoldState::Lost(_));
            let Some(lost) = guards.iter().find(is_lost) else {
                guards.iter_mut().for_each(|guard| guard.set_unseen(false));
                return Ok(guards);
            };
            let text = format!("{}: lost while another key was waited for", lost.key());
            if !self.patient {
                return Err(Error::new(ErrorCode::LEASE_LOST, text));
            }
            if until.is_some_and(|until| until <= BootTime::now()) {
                return Err(Error::new(ErrorCode::TIMED_OUT, text));
            }
        }
    }

    async fn acquire_once(&self, until: Option<BootTime>) -> Result<Vec<Guard>, Error> {
        // With no time at all, a request would get the whole call timeout for its answer.
        let least = Duration::from_millis(self.patient.into());
        let mut guards = Vec::with_capacity(self.keys.len());
        for key in &self.keys {
            if until.is_some_and(|until| BootTime::now().since(until) > LAST_ANSWER) && self.waits()
            {
                return Err(Error::from(ErrorCode::TIMED_OUT).about(&name(key)));
            }
            let left = until.map(|until| until.since(BootTime::now()).max(least));
            let request = self.session.lock(key.clone()).value(self.value.clone());
            let request = waiting(request.lock_delay(self.delay), left, self.patient);
            let mut guard = request.await.map_err(|error| error.about(&name(key)))?;
            guard.set_unseen(true);
            guards.push(guard);
        }
        Ok(guards)
    }
}

impl IntoFuture for LockEachRequest {
    type Output = Result<Vec<Guard>, Error>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.acquire_in_order())
    }
}

/// Checks sorted keys before any of them is acquired.
fn check(keys: &[Vec<u8>]) -> Result<(), Error> {
    if keys.is_empty() {
        return Err(no_key());
    }
    if let Some((key, _)) = keys.iter().zip(&keys[1..]).find(|(key, next)| key == next) {
        return Err(Error::from(ErrorCode::DUPLICATE_KEY).about(&name(key)));
    }
    for key in keys {
        check_key(key).map_err(|code| Error::from(code).about(&format!("{:?}", name(key))))?;
    }
    Ok(())
}

fn name(key: &[u8]) -> String {
    String::from_utf8_lossy(key).into_owned()
}
