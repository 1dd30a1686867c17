//! What the calls with one access token share: a client, its sessions, and the latest request ids.
//!
//! Shared sessions let a lock cost one commit. Concurrent calls for one key need different sessions. Sessions
//! count against the tenant's quota, so they close after an idle second. A call whose session is refused waits
//! in an open one.
//!
//! A hold's own lease cannot change its value, and a new command would prevent a rollback. So a candidate gets
//! a whole session, which is detached after the election. `Campaign` thus takes two commits, and `Proclaim` a
//! read and a commit. Native clients see a resignation as `session_closed`.

use std::sync::atomic::AtomicBool;
use std::time::Duration;

use leasehold::error::ErrorCode;
use leasehold::lock::{Detached, LockRequest, SessionBuilder};
use leasehold::{Client, Error, ErrorKind, Session};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::admission::Rooms;
use crate::options::Limits;
use crate::repeats::Repeats;

/// How long the waiters of a gateway that has died stay in their queues. Granted locks have leases of
/// their own.
const WAITERS_TTL: Duration = Duration::from_secs(5);

/// What an `Acquire` or `Campaign` asks for.
#[derive(Debug, Hash)]
pub(crate) struct Want {
    pub(crate) key: String,
    pub(crate) kind: Kind,
    pub(crate) ttl: Duration,
    pub(crate) is_min_hold: bool,
    pub(crate) wait: Duration,
    pub(crate) lock_delay: Duration,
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

/// See the module.
pub(crate) struct Caller {
    pub(crate) client: Client,
    sessions: Session,
    pub(crate) rooms: Rooms,
    /// Whether the token has acquired or renewed a lock here, so that more renewals may follow.
    pub(crate) has_locked: AtomicBool,
    repeats: Repeats,
    stopping: watch::Receiver<bool>,
}

impl Caller {
    pub(crate) fn new(
        client: Client,
        limits: Limits,
        stopping: watch::Receiver<bool>,
    ) -> Result<Self, Error> {
        let sessions = client.session_builder().ttl(WAITERS_TTL).open_gateway_pool()?;
        let (rooms, repeats) = (Rooms::new(limits), Repeats::new());
        Ok(Self { client, sessions, rooms, has_locked: false.into(), repeats, stopping })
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
        let (repeated, arrived, mut is_new) = (self.repeats.of(want)?, Instant::now(), false);
        let acquire = || {
            is_new = true;
            self.take(want, remaining(want.wait, arrived))
        };
        let withdrawn = || Error::new(ErrorCode::CANCELLED, "the request was withdrawn");
        let grant = tokio::select! {
            biased;
            () = repeated.withdrawn.wait() => return Err(withdrawn()),
            grant = repeated.grant.get_or_try_init(acquire) => grant?,
        };
        self.repeats.refresh(&want.id, &repeated);
        if repeated.withdrawn.initialized() {
            // The withdrawal may have missed the grant.
            self.give_back(grant).await?;
            return Err(withdrawn());
        }
        if !is_new {
            // The grant may be older than this call, from whose start the caller counts.
            grant.hold.renew(&self.client).await.map_err(|error| match error.code() {
                // The grant has ended with its cluster, and the caller may ask for another.
                ErrorCode::WRONG_CLUSTER => ErrorCode::LEASE_DEAD.into(),
                _ => error,
            })?;
        }
        Ok(grant.clone())
    }

    /// Ends the calls with a request id, and releases their grant.
    pub(crate) async fn withdraw(&self, id: &str) -> Result<(), Error> {
        let repeated = self.repeats.of_id(id)?;
        let _ = repeated.withdrawn.set(());
        match repeated.grant.get() {
            Some(grant) => self.give_back(grant).await,
            None => Ok(()),
        }
    }

    /// Releases a grant that nobody will use, even if the call is cancelled meanwhile.
    async fn give_back(&self, grant: &Granted) -> Result<(), Error> {
        let (hold, client) = (grant.hold.clone(), self.client.clone());
        match tokio::spawn(async move { hold.release(&client).await }).await {
            Ok(Err(error)) if error.kind() != ErrorKind::Lost => Err(error),
            Ok(_) => Ok(()),
            Err(task) => Err(Error::new(ErrorCode::INTERNAL, task.to_string())),
        }
    }

    async fn take(&self, want: &Want, wait: Duration) -> Result<Granted, Error> {
        let label = Some(&*want.label).filter(|label| !label.is_empty());
        let request = || {
            let request = self.sessions.lock(&*want.key).value(&*want.value).patient().wait(wait);
            label.into_iter().fold(request.lock_delay(want.lock_delay), LockRequest::label)
        };
        let with_lease = |request: LockRequest| {
            if want.is_min_hold {
                request.min_hold(want.ttl).for_detaching()
            } else {
                request.with_own_ttl(want.ttl)
            }
        };
        let hold = match want.kind {
            Kind::Exclusive => {
                Detached::of_own_lease(with_lease(request()).for_detaching().await?)?
            }
            Kind::Shared => {
                Detached::of_own_lease(with_lease(request().shared()).for_detaching().await?)?
            }
            Kind::Permits { count, limit } => {
                return Box::pin(permits(with_lease(request().permits(count, limit)))).await;
            }
            Kind::Leadership => {
                let session = self.client.session_builder().ttl(want.ttl);
                let session = label.into_iter().fold(session, SessionBuilder::label).open()?;
                let campaign = self.client.election(&*want.key).campaign(&session, &*want.value);
                Box::pin(campaign.patient().wait(wait).lock_delay(want.lock_delay).detach()).await?
            }
        };
        Ok(Granted { hold, slots: Vec::new() })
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

/// Acquires permits and reads their slots. Until then, a guard gives them back if the call ends.
async fn permits(request: LockRequest) -> Result<Granted, Error> {
    let guard = request.await?;
    let lost = || Error::new(ErrorCode::OUTCOME_UNKNOWN, "the permits could not be confirmed");
    let slots = guard.slots().await.map_err(|_| lost())?;
    Ok(Granted { hold: guard.hand_over().map_err(|_| lost())?.into(), slots })
}
