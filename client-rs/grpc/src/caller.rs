//! What the calls with one access token share: a client, its sessions, and the latest request ids.

use std::hash::{BuildHasher as _, RandomState};
use std::num::NonZeroUsize;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use leasehold::error::ErrorCode;
use leasehold::lock::{Detached, LockRequest};
use leasehold::{Client, Error, Session};
use lru::LruCache;
use tokio::sync::{OnceCell, watch};
use tokio::time::Instant;

use crate::admission::Rooms;
use crate::options::Limits;
use crate::sessions::{Sessions, labelled};

/// Request ids that are remembered.
const IDS_MAX: NonZeroUsize = NonZeroUsize::new(16_384).expect("above 0");

/// What an `Acquire` or `Campaign` asks for.
#[derive(Debug, Hash)]
pub(crate) struct Want {
    pub(crate) key: String,
    pub(crate) kind: Kind,
    pub(crate) ttl: Duration,
    pub(crate) wait: Duration,
    pub(crate) value: Vec<u8>,
    /// The request id, or empty.
    pub(crate) id: String,
    /// The caller's label, or empty for the gateway's.
    pub(crate) label: String,
}

#[derive(Clone, Copy, Debug, Hash)]
pub(crate) enum Kind {
    Exclusive,
    Shared,
    Permits { count: u32, limit: u32 },
    Leadership,
}

/// A lock or leadership that was granted.
#[derive(Clone)]
pub(crate) struct Granted {
    pub(crate) hold: Detached,
    /// The numbers of its permits.
    pub(crate) slots: Vec<u32>,
}

/// The calls with one request id.
struct Repeated {
    /// Hash of their `Want`.
    want: u64,
    grant: OnceCell<Granted>,
}

/// See the module.
pub(crate) struct Caller {
    pub(crate) client: Client,
    pub(crate) sessions: Sessions,
    pub(crate) rooms: Rooms,
    /// Whether the token has acquired or renewed a lock here, so that more renewals may follow.
    pub(crate) has_locked: AtomicBool,
    ids: Mutex<LruCache<String, Arc<Repeated>>>,
    hasher: RandomState,
    stopping: watch::Receiver<bool>,
}

impl Caller {
    pub(crate) fn new(client: Client, limits: Limits, stopping: watch::Receiver<bool>) -> Self {
        let (sessions, rooms) = (Sessions::default(), Rooms::new(limits));
        let (ids, hasher) = (LruCache::sparse(IDS_MAX).into(), RandomState::new());
        Self { client, sessions, rooms, has_locked: false.into(), ids, hasher, stopping }
    }

    /// Waits for a lock or leadership. Dropping the future leaves the queue.
    pub(crate) async fn grant(&self, want: &Want) -> Result<Granted, Error> {
        let granted = async {
            if want.id.is_empty() {
                self.take(want, want.wait).await
            } else {
                Box::pin(self.take_once(want)).await
            }
        };
        tokio::select! {
            biased;
            // A grant may be on its way.
            error = self.stopped() => Err(Error::new(ErrorCode::OUTCOME_UNKNOWN, error.message())),
            granted = granted => granted,
        }
    }

    /// Calls with the same id take turns, until one of them is granted. They have the same wait, so
    /// each gets its turn in time.
    async fn take_once(&self, want: &Want) -> Result<Granted, Error> {
        let (repeated, arrived, mut is_new) = (self.repeated(want)?, Instant::now(), false);
        let acquire = || {
            is_new = true;
            self.take(want, remaining(want.wait, arrived))
        };
        let grant = repeated.grant.get_or_try_init(acquire).await?;
        if !is_new {
            // The grant may be older than this call, from whose start the caller counts.
            grant.hold.renew(&self.client).await?;
        }
        Ok(grant.clone())
    }

    fn repeated(&self, want: &Want) -> Result<Arc<Repeated>, Error> {
        let id = want.id.clone();
        // Two processes that count their requests would be given the same lock.
        if !(16..=128).contains(&id.len()) {
            let text = format!("a request_id has 16 to 128 bytes, not {}: use a UUID", id.len());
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

    async fn take(&self, want: &Want, wait: Duration) -> Result<Granted, Error> {
        let (key, arrived) = (want.key.as_str(), Instant::now());
        if let Kind::Leadership = want.kind {
            Box::pin(self.sessions.make_room(self.client.shard_of(key.as_bytes()))).await;
            let (election, wait) = (self.client.election(key), remaining(wait, arrived));
            let session = labelled(&self.client, &want.label).ttl(want.ttl);
            let campaign = Box::pin(election.campaign_detached_with(session, &*want.value, wait));
            return campaign.await.map(without_slots);
        }
        let (mut place, mut rest) = (self.sessions.place(&self.client, key, &want.label)?, wait);
        loop {
            place = tokio::select! {
                biased;
                granted = acquire(&place.session, want, rest) => return granted,
                replacement = place.replacement(!wait.is_zero()) => replacement,
            };
            rest = remaining(wait, arrived);
        }
    }

    /// Resolves when the gateway stops, with the error for waits and streams.
    pub(crate) async fn stopped(&self) -> Error {
        let _ = self.stopping.clone().wait_for(|is_stopping| *is_stopping).await;
        Error::new(ErrorCode::SHUTTING_DOWN, "the gateway is stopping; call another one")
    }
}

/// Returns what is left of a wait. That is never zero by accident, which would mean a single try.
fn remaining(wait: Duration, since: Instant) -> Duration {
    wait.saturating_sub(since.elapsed()).max(wait.min(Duration::from_millis(1)))
}

const fn without_slots(hold: Detached) -> Granted {
    Granted { hold, slots: Vec::new() }
}

async fn acquire(session: &Session, want: &Want, wait: Duration) -> Result<Granted, Error> {
    let request = session.lock(&*want.key).value(&*want.value).patient().wait(wait);
    let request = match want.kind {
        Kind::Permits { count, limit } => {
            return Box::pin(permits(request.permits(count, limit), want.ttl)).await;
        }
        Kind::Shared => request.shared(),
        Kind::Exclusive | Kind::Leadership => request,
    };
    request.detach(want.ttl).await.map(without_slots)
}

/// Acquires permits and reads their slots. Until then, a guard gives them back if the call ends.
async fn permits(request: LockRequest, ttl: Duration) -> Result<Granted, Error> {
    let guard = request.with_own_ttl(ttl).await?;
    let lost = || Error::new(ErrorCode::OUTCOME_UNKNOWN, "the permits could not be confirmed");
    let slots = guard.slots().await.map_err(|_| lost())?;
    Ok(Granted { hold: guard.hand_over().map_err(|_| lost())?.into(), slots })
}
