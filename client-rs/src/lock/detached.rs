//! `Detached`: a hold that belongs to no client.

use std::str::FromStr;
use std::time::Duration;

use leasehold_protocol::command::{Caller, Command};
use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::{Number, Token};
use leasehold_protocol::reply::Reply;
use leasehold_protocol::request::{
    AbandonLaterRequest, AbandonRequest, CAUSE_INTERRUPTED, CAUSE_RAN_OUT, HoldsRequest, Request,
    ShortenRequest,
};
use leasehold_protocol::shard::check_value;

use super::{Guard, Handover};
use crate::client::Client;
use crate::core::{Core, Passed};
use crate::error::{Error, unexpected_reply};

/// First field of a leadership's text. That of a lock is a handover's.
const LEADERSHIP_FORM: &str = "leasehold-leadership-1";
/// Above every number that a session uses for its only acquire.
const PROCLAIM_NUMBERS: u64 = 1 << 32;

/// A hold that belongs to no client, for services that lock on behalf of others and keep no state.
///
/// It comes from [`LockRequest::detach`](super::LockRequest::detach) or
/// [`Election::campaign_detached`](crate::Election::campaign_detached). Any client of its cluster
/// can renew and release it, so keep its text secret. Dropping it does nothing: the hold ends a TTL
/// after its last renewal.
///
/// ```no_run
/// # async fn example(session: leasehold::Session, other: leasehold::Client)
/// # -> Result<(), leasehold::Error> {
/// use std::time::Duration;
///
/// let text = session.lock("jobs/nightly").detach(Duration::from_secs(15)).await?.to_text();
/// // ... in any process:
/// let hold: leasehold::lock::Detached = text.parse()?;
/// let valid_for = hold.renew(&other).await?;
/// hold.release(&other).await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Detached {
    handover: Handover,
    /// A leadership keeps the lease of its session, because only such a lease can change a value.
    is_leadership: bool,
}

impl Detached {
    /// For the gateway; see `LockRequest::for_detaching`.
    #[doc(hidden)]
    pub fn of_own_lease(guard: Guard) -> Result<Self, Error> {
        guard.hand_over().map(Self::from).map_err(|_| lost())
    }

    /// Detaches the only hold of a session.
    pub(crate) fn of_session(guard: Guard) -> Result<Self, Error> {
        let handover = guard.hand_over_by(Core::hand_over_with_lease).map_err(|_| lost())?;
        Ok(Self { handover, is_leadership: true })
    }

    /// The key.
    pub fn key(&self) -> &str {
        self.handover.key()
    }

    /// See `Guard::token`.
    pub const fn token(&self) -> Token {
        self.handover.token()
    }

    /// See `Guard::floor`.
    pub const fn floor(&self) -> Token {
        self.handover.passed.floor
    }

    /// How long the hold is valid without a renewal, counted from any time **before it was
    /// requested**. After a long wait that is over already: renew the hold before you rely on it.
    pub fn valid_for(&self) -> Duration {
        valid_for(&self.handover)
    }

    /// Returns the hold as one line of ASCII without spaces. It is secret; `parse` reads it.
    pub fn to_text(&self) -> String {
        if self.is_leadership {
            self.handover.write(LEADERSHIP_FORM)
        } else {
            self.handover.to_text()
        }
    }

    /// Renews the hold, and returns how long it is valid, counted from any time before this call.
    /// Fails with `ErrorKind::Lost` if it has ended, or if an operator has forced its end.
    pub async fn renew(&self, client: &Client) -> Result<Duration, Error> {
        let guard = client.take_over(&self.handover).await.map_err(explain)?;
        Ok(valid_for(&guard.hand_over().map_err(|_| lost())?))
    }

    /// Releases the hold. If it had ended before, this fails with `ErrorKind::Lost`, or succeeds if the
    /// library had to repeat the request.
    pub async fn release(&self, client: &Client) -> Result<(), Error> {
        let &Passed { ref key, lease, secret, token, .. } = self.passed(client)?;
        let command = if self.is_leadership {
            Command::Close { lease, secret }
        } else {
            Command::ReleaseOwn { lease, secret, key: key.clone(), token }
        };
        client.command(key.clone(), command).await.map(drop).map_err(explain)
    }

    /// Ends a hold whose renewal came too late, in case it still blocks its key. Unlike a release, this
    /// counts as a loss, and the lock-delay follows.
    pub async fn expire(&self, client: &Client) -> Result<(), Error> {
        let &Passed { ref key, lease, secret, .. } = self.passed(client)?;
        let shard = client.shard_of(key);
        let cause = CAUSE_RAN_OUT.into();
        let request = AbandonRequest { shard, lease, secret, cause, timeout_ms: 0 };
        client.outcome(shard, Request::Abandon(request)).await.map(drop).map_err(explain)
    }

    /// Ends a hold whose work has failed, after a delay that is at most its TTL. The lock-delay follows.
    pub async fn abandon_after(&self, client: &Client, delay: Duration) -> Result<(), Error> {
        let &Passed { ref key, lease, secret, .. } = self.passed(client)?;
        let (shard, cause) = (client.shard_of(key), CAUSE_INTERRUPTED.into());
        let abandon = AbandonRequest { shard, lease, secret, cause, timeout_ms: 0 };
        let request = match whole_ms(delay) {
            0 => Request::Abandon(abandon),
            remaining_ms => Request::AbandonLater(AbandonLaterRequest { abandon, remaining_ms }),
        };
        client.outcome(shard, request).await.map(drop).map_err(explain)
    }

    /// Releases the hold after a delay, or when its TTL is over if that is sooner. The cluster does
    /// that, so this returns at once. Do not renew the hold afterwards.
    pub async fn release_after(&self, client: &Client, delay: Duration) -> Result<(), Error> {
        let &Passed { ref key, lease, secret, .. } = self.passed(client)?;
        let (shard, timeout_ms) = (client.shard_of(key), 0);
        let remaining_ms = whole_ms(delay);
        let request =
            ShortenRequest { shard, lease, secret, remaining_ms, close: true, timeout_ms };
        client.outcome(shard, Request::Shorten(request)).await.map(drop).map_err(explain)
    }

    /// Replaces the value of a leadership, at most 4096 bytes. A lock keeps its value.
    ///
    /// Of concurrent calls, some may fail with `ErrorKind::Unknown`. A call without a known outcome
    /// may still take effect.
    pub async fn proclaim(&self, client: &Client, value: &[u8]) -> Result<(), Error> {
        if !self.is_leadership {
            let text = "a lock keeps its value; only the leader of an election can proclaim one";
            return Err(Error::new(ErrorCode::BAD_COMBINATION, text));
        }
        check_value(value)?;
        self.set_value(client, value).await.map_err(|error| match error.code() {
            // Another attempt could overwrite a later value.
            ErrorCode::NUMBER_CONFLICT | ErrorCode::NUMBER_BELOW_FLOOR => {
                Error::new(ErrorCode::OUTCOME_UNKNOWN, "another value was proclaimed meanwhile")
            }
            _ => explain(error),
        })
    }

    /// No client remembers the lease's last command number, so the shard's revision stands in for it.
    /// Each change raises the revision: a delayed command cannot overwrite a later one.
    async fn set_value(&self, client: &Client, value: &[u8]) -> Result<(), Error> {
        let &Passed { ref key, lease, secret, token, .. } = self.passed(client)?;
        let shard = client.shard_of(key);
        let read = Request::Holds(HoldsRequest { shard, lease, secret, timeout_ms: 0 });
        let Reply::Holds(holds) = client.inner.call(Some(shard), read).await? else {
            return Err(unexpected_reply().into());
        };
        let floor = Number(PROCLAIM_NUMBERS + holds.revision.0);
        let caller = Caller { lease, secret, number: Number(floor.0 + 1), floor, acks: Vec::new() };
        let command = Command::SetValue { caller, key: key.clone(), token, value: value.to_vec() };
        client.command(key.clone(), command).await.map(drop)
    }

    fn passed(&self, client: &Client) -> Result<&Passed, Error> {
        self.handover.check_cluster(client.inner.engine.enter(|inner, _| inner.core.cluster()))?;
        Ok(&self.handover.passed)
    }
}

impl From<Handover> for Detached {
    fn from(handover: Handover) -> Self {
        Self { handover, is_leadership: false }
    }
}

impl FromStr for Detached {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        let is_leadership = text.trim_start().starts_with(LEADERSHIP_FORM);
        let handover =
            if is_leadership { Handover::read(LEADERSHIP_FORM, text) } else { text.parse() };
        Ok(Self { handover: handover?, is_leadership })
    }
}

fn valid_for(handover: &Handover) -> Duration {
    leasehold_protocol::lease::validity(Duration::from_millis(handover.passed.ttl_ms.into()))
}

fn lost() -> Error {
    let text = "the lock has expired, was released, or was ended by an operator";
    Error::new(ErrorCode::LEASE_DEAD, text)
}

/// Gives all ends of a hold the same error.
fn whole_ms(delay: Duration) -> u32 {
    u32::try_from(delay.as_micros().div_ceil(1000)).unwrap_or(u32::MAX)
}

fn explain(error: Error) -> Error {
    if error.kind() == crate::ErrorKind::Lost { lost() } else { error }
}
