//! What the calls with one access token share: a client, limits, and the latest request ids.

use std::collections::BTreeSet;
use std::hash::{BuildHasher as _, RandomState};
use std::num::NonZeroUsize;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use leasehold::error::ErrorCode;
use leasehold::lock::Detached;
use leasehold::{Client, Error, Session};
use lru::LruCache;
use tokio::sync::{OnceCell, OwnedSemaphorePermit, Semaphore, watch};
use tokio::time::Instant;

use crate::options::Limits;

/// How long the waiters of a gateway that has died stay in their queues.
const SESSION_TTL: Duration = Duration::from_secs(5);
/// Request ids that are remembered.
const IDS_MAX: NonZeroUsize = NonZeroUsize::new(16_384).expect("above 0");

/// What an `Acquire` or `Campaign` asks for.
#[derive(Debug, Hash)]
pub(crate) struct Want {
    pub(crate) key: String,
    pub(crate) kind: Kind,
    pub(crate) ttl: Duration,
    pub(crate) value: Vec<u8>,
}

#[derive(Clone, Copy, Debug, Hash)]
pub(crate) enum Kind {
    Exclusive,
    Shared,
    Permits { count: u32, limit: u32 },
    Leadership,
}

/// The calls with one request id.
struct Repeated {
    /// Hash of their `Want`.
    want: u64,
    grant: OnceCell<Detached>,
}

/// See the module.
pub(crate) struct Caller {
    pub(crate) client: Client,
    /// The session under which most acquires wait. Their locks have leases of their own.
    session: Session,
    /// The keys that `session` waits for.
    wanted: Mutex<BTreeSet<String>>,
    ids: Mutex<LruCache<String, Arc<Repeated>>>,
    hasher: RandomState,
    limits: Limits,
    waiting: Semaphore,
    streams: Arc<Semaphore>,
    stopping: watch::Receiver<bool>,
}

impl Caller {
    pub(crate) fn new(
        client: Client,
        limits: Limits,
        stopping: watch::Receiver<bool>,
    ) -> Result<Self, Error> {
        Ok(Self {
            session: client.session(SESSION_TTL)?,
            client,
            wanted: Mutex::default(),
            ids: Mutex::new(LruCache::sparse(IDS_MAX)),
            hasher: RandomState::new(),
            limits,
            waiting: Semaphore::new(limits.waiting as usize),
            streams: Arc::new(Semaphore::new(limits.streams as usize)),
            stopping,
        })
    }

    /// Waits for a lock or leadership. Dropping the future leaves the queue.
    pub(crate) async fn grant(
        &self,
        want: &Want,
        wait: Duration,
        id: String,
    ) -> Result<Detached, Error> {
        let _room = self.waiting.try_acquire().map_err(|_| {
            let text = format!("{} calls wait already (--max-waiting)", self.limits.waiting);
            Error::new(ErrorCode::QUEUE_FULL, text)
        })?;
        tokio::select! {
            biased;
            error = self.stopped() => Err(error),
            granted = self.grant_once(want, wait, id) => granted,
        }
    }

    /// Calls with the same id take turns, until one of them is granted.
    async fn grant_once(&self, want: &Want, wait: Duration, id: String) -> Result<Detached, Error> {
        if id.is_empty() {
            return self.acquire(want, wait).await;
        }
        let (repeated, arrived, mut is_new) = (self.repeated(id, want)?, Instant::now(), false);
        let acquire = || {
            is_new = true;
            let rest = wait.saturating_sub(arrived.elapsed());
            self.acquire(want, rest.max(wait.min(Duration::from_millis(1))))
        };
        let grant = repeated.grant.get_or_try_init(acquire).await?;
        if !is_new {
            // The grant may be older than this call, from whose start the caller counts.
            grant.renew(&self.client).await?;
        }
        Ok(grant.clone())
    }

    fn repeated(&self, id: String, want: &Want) -> Result<Arc<Repeated>, Error> {
        // Two processes that count their requests would be given the same lock.
        if !(16..=128).contains(&id.len()) {
            let text = format!("request_id has {} bytes, not 16 to 128: use a UUID", id.len());
            return Err(Error::new(ErrorCode::MALFORMED, text));
        }
        let want = self.hasher.hash_one(want);
        let mut ids = self.ids.lock().unwrap_or_else(PoisonError::into_inner);
        let repeated =
            ids.get_or_insert(id, || Arc::new(Repeated { want, grant: OnceCell::new() }));
        if repeated.want != want {
            let text = "this request_id was used for another request";
            return Err(Error::new(ErrorCode::NUMBER_CONFLICT, text));
        }
        Ok(Arc::clone(repeated))
    }

    async fn acquire(&self, want: &Want, wait: Duration) -> Result<Detached, Error> {
        let (key, value) = (want.key.as_str(), want.value.as_slice());
        if let Kind::Leadership = want.kind {
            return self.client.election(key).campaign_detached(value, want.ttl, wait).await;
        }
        // A session has one place in a key's queue, so each further call needs a session of its own.
        let place = Place::take(&self.wanted, key);
        let request = match place {
            Some(_) => self.session.lock(key),
            None => self.client.session(SESSION_TTL)?.lock(key),
        };
        let request = match want.kind {
            Kind::Shared => request.shared(),
            Kind::Permits { count, limit } => request.permits(count, limit),
            Kind::Exclusive | Kind::Leadership => request,
        };
        request.value(value).patient().wait(wait).detach(want.ttl).await
    }

    /// Takes the room for one stream.
    pub(crate) fn stream(&self) -> Result<OwnedSemaphorePermit, Error> {
        Arc::clone(&self.streams).try_acquire_owned().map_err(|_| {
            let text = format!("{} streams are open already (--max-streams)", self.limits.streams);
            Error::new(ErrorCode::WATCHES_FULL, text)
        })
    }

    /// Resolves when the gateway stops, with the error for waits and streams.
    pub(crate) async fn stopped(&self) -> Error {
        let _ = self.stopping.clone().wait_for(|is_stopping| *is_stopping).await;
        Error::new(ErrorCode::SHUTTING_DOWN, "the gateway is stopping; call another one")
    }
}

/// The shared session's place in the queue of a key.
struct Place<'a> {
    wanted: &'a Mutex<BTreeSet<String>>,
    key: &'a str,
}

impl<'a> Place<'a> {
    fn take(wanted: &'a Mutex<BTreeSet<String>>, key: &'a str) -> Option<Self> {
        let is_free = wanted.lock().unwrap_or_else(PoisonError::into_inner).insert(key.to_owned());
        is_free.then(|| Self { wanted, key })
    }
}

impl Drop for Place<'_> {
    fn drop(&mut self) {
        self.wanted.lock().unwrap_or_else(PoisonError::into_inner).remove(self.key);
    }
}
