//! The API of release f5a26d6, on top of the current one.
//!
//! Everything here is exported from the crate's root. `CHANGELOG.md` lists the names
//! that are missing because they have another meaning now.
#![allow(deprecated)]

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use leasehold_protocol::command::Command;
use leasehold_protocol::limits::PAGE_LEN_MAX;
use leasehold_protocol::reply::Reply;
use leasehold_protocol::request::{ListRequest, Request, SessionsRequest};
use leasehold_protocol::shard::{check_label, check_reason};

use crate::client::ClientInner;
use crate::core::{OpId, check_limit};
use crate::error::unexpected_reply;
use crate::keys::{self, KeyState};
use crate::lock::{HoldMonitor, QueuePosition, QueuePositions, ReleaseRequests, millis};
use crate::{Client, Error, Guard, HoldState, Leadership, LossCause, Session, Token};

// Names that only moved into a module. Rust cannot deprecate a re-export, and a type alias is no
// substitute: it cannot construct a tuple struct or import variants, and it would be ambiguous in
// a program that glob-imports both the root and the module.
pub use leasehold_protocol::member::MembersReply;
pub use leasehold_protocol::reply::{BackupReply, KeysReply, SessionsReply, StatusReply};
pub use leasehold_protocol::request::Freshness;

pub use crate::admin::{
    BackupShard, MemberChange, MemberEntry, MemberInfo, MemberOperation, MemberPhase, NewMember,
    NodeStatus, Role, SessionInfo, ShardProgress, ShardStatus, Standing,
};
pub use crate::election::{Campaign, Leader, Observation, Observed};
pub use crate::error::{ErrorClass, ErrorCode};
pub use crate::ids::{ClusterId, DiskId, LeaseId, NodeId, Revision, ShardId};
pub use crate::keys::{Delay, EndReason, Holder, KeyInfo, LastEnd, Waiter, slots_of};
pub use crate::lock::{
    Acquiring, AcquiringAll, Handover, LockAllRequest, LockEachRequest, LockRequest, Mode,
    MultiGuard, RiskCause,
};
pub use crate::watch::{
    Cursor, EventKind, Grant, Outcome, Watch, WatchEvent, WatchFrom, WatchItem, WatchTarget,
};

// Errors. Where the methods that returned an error type now return `Error`, the type is an alias,
// so that signatures which name it still compile.

/// The error of invalid settings.
#[deprecated(note = "use `Error`")]
pub type ConfigError = Error;

/// The error of `Client::connect`.
#[deprecated(note = "use `Error`")]
pub type ConnectError = Error;

/// The error of `Client::session`.
#[deprecated(note = "use `Error`")]
pub type SessionError = Error;

/// The error of `Guard::release`.
#[deprecated(note = "use `Error`")]
pub type ReleaseError = Error;

/// The error of `Guard::renew`.
#[deprecated(note = "use `Error`")]
pub type RenewError = Error;

/// The error of a change to a hold.
#[deprecated(note = "use `Error`")]
pub type ChangeError = Error;

/// The error of `Session::close`.
#[deprecated(note = "use `Error`")]
pub type CloseError = Error;

/// The code and the message of an error.
#[deprecated(note = "use `Error`")]
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    /// See `Error::code`.
    pub code: ErrorCode,
    /// See `Error::message`.
    pub message: String,
    /// See `Error::holder`; 0 for none.
    pub token: Token,
    /// See `Error::retry_after`; in milliseconds.
    pub rest_ms: Option<u32>,
}

impl Failure {
    /// Creates a failure with the code's own text.
    pub fn of(code: ErrorCode) -> Self {
        Self::new(code, code.text())
    }

    /// Creates a failure with this text.
    pub fn new(code: ErrorCode, message: impl Into<String>) -> Self {
        Self { code, message: message.into(), token: Token(0), rest_ms: None }
    }

    /// The stable name of the code.
    pub const fn name(&self) -> &'static str {
        self.code.name()
    }

    /// The class of the code.
    pub const fn class(&self) -> ErrorClass {
        self.code.class()
    }
}

impl std::error::Error for Failure {}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.name(), self.message)
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        Self {
            token: error.holder().unwrap_or_default(),
            rest_ms: error.retry_after().map(millis_u32),
            ..Self::new(error.code(), error.message())
        }
    }
}

impl From<Failure> for Error {
    fn from(failure: Failure) -> Self {
        let Failure { code, message, token, rest_ms } = failure;
        let retry_after = rest_ms.map(|ms| Duration::from_millis(ms.into()));
        crate::error::Failure { code, message, token, retry_after, limit: None }.into()
    }
}

impl Error {
    /// The code and the message; `None` for invalid settings.
    #[deprecated(note = "use `code` and `message`")]
    pub fn failure(&self) -> Option<Failure> {
        (self.code() != ErrorCode::INVALID_CONFIG).then(|| self.clone().into())
    }
}

/// Defines an enum whose variants each hold a `Failure`, and that converts to and from `Error`.
macro_rules! error_enum {
    ($(#[$doc:meta])* $name:ident { $($(#[$variant_doc:meta])* $variant:ident,)* }) => {
        $(#[$doc])*
        #[deprecated(note = "use `Error` and its `kind`")]
        #[derive(Clone, Debug, PartialEq, Eq)]
        #[non_exhaustive]
        pub enum $name {
            $($(#[$variant_doc])* $variant(Failure),)*
        }

        impl $name {
            /// The code and the message.
            pub const fn failure(&self) -> &Failure {
                match self {
                    $(Self::$variant(failure))|* => failure,
                }
            }
        }

        impl std::error::Error for $name {}

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.failure().fmt(f)
            }
        }

        impl From<Error> for $name {
            fn from(error: Error) -> Self {
                Failure::from(error).into()
            }
        }

        impl From<$name> for Error {
            fn from(error: $name) -> Self {
                match error {
                    $($name::$variant(failure))|* => failure.into(),
                }
            }
        }
    };
}

error_enum! {
    /// An acquire ended without a hold.
    AcquireError {
        /// The key is held or waited for, and the request does not wait.
        Held,
        /// The key's lock-delay is not over, and the request does not wait.
        Delayed,
        /// The key did not become free in time.
        TimedOut,
        /// The session's lease ended meanwhile.
        Lost,
        /// The request was refused and had no effect.
        Refused,
        /// The cluster could not answer; the request had no effect.
        Unavailable,
        /// The deadline passed before the outcome was known.
        Unknown,
    }
}

impl From<Failure> for AcquireError {
    fn from(failure: Failure) -> Self {
        match (failure.code, failure.class()) {
            (ErrorCode::HELD, _) => Self::Held(failure),
            (ErrorCode::DELAYED, _) => Self::Delayed(failure),
            (ErrorCode::TIMED_OUT, _) => Self::TimedOut(failure),
            (ErrorCode::LEASE_LOST | ErrorCode::LEASE_DEAD, _) => Self::Lost(failure),
            (_, ErrorClass::NotApplied) => Self::Refused(failure),
            (_, ErrorClass::Retryable) => Self::Unavailable(failure),
            (_, ErrorClass::Unknown) => Self::Unknown(failure),
        }
    }
}

error_enum! {
    /// A read or an operator's request failed.
    CallError {
        /// The request was refused and had no effect.
        Refused,
        /// The cluster could not answer; the request had no effect.
        Unavailable,
        /// The deadline passed before the outcome was known.
        Unknown,
    }
}

impl From<Failure> for CallError {
    fn from(failure: Failure) -> Self {
        match failure.class() {
            ErrorClass::NotApplied => Self::Refused(failure),
            ErrorClass::Retryable => Self::Unavailable(failure),
            ErrorClass::Unknown => Self::Unknown(failure),
        }
    }
}

// Acquiring.

impl LockRequest {
    /// Gives the hold a lease of its own.
    #[deprecated(note = "use `with_own_ttl`")]
    pub const fn own_lease(self, ttl: Duration) -> Self {
        self.with_own_ttl(ttl)
    }

    /// Waits for the lock.
    #[deprecated(note = "await the request itself")]
    pub async fn acquire(self) -> Result<Guard, AcquireError> {
        Ok(self.await?)
    }

    /// Takes the lock if it is free.
    #[deprecated(note = "use `no_wait().await`")]
    pub async fn try_acquire(self) -> Result<Guard, AcquireError> {
        Ok(self.no_wait().await?)
    }
}

impl LockAllRequest {
    /// Waits for all keys.
    #[deprecated(note = "await the request itself")]
    pub async fn acquire(self) -> Result<MultiGuard, AcquireError> {
        Ok(self.await?)
    }

    /// Takes all keys if all are free.
    #[deprecated(note = "use `no_wait().await`")]
    pub async fn try_acquire(self) -> Result<MultiGuard, AcquireError> {
        Ok(self.no_wait().await?)
    }
}

impl LockEachRequest {
    /// Waits for one key after the other.
    #[deprecated(note = "await the request itself")]
    pub async fn acquire(self) -> Result<Vec<Guard>, AcquireError> {
        Ok(self.await?)
    }
}

impl Acquiring {
    /// Waits for the grant.
    #[deprecated(note = "await the `Acquiring` itself")]
    pub async fn granted(self) -> Result<Guard, AcquireError> {
        Ok(self.await?)
    }

    /// Returns a handle that reads the queue position of a request that `begin` has sent.
    #[deprecated(note = "use `queue_positions`")]
    pub fn ticket(&self) -> Ticket {
        Ticket(self.sent())
    }
}

impl AcquiringAll {
    /// Waits for the grant.
    #[deprecated(note = "await the `AcquiringAll` itself")]
    pub async fn granted(self) -> Result<MultiGuard, AcquireError> {
        Ok(self.await?)
    }

    /// See `Acquiring::ticket`.
    #[deprecated(note = "use `queue_positions`")]
    pub fn ticket(&self) -> Ticket {
        self.acquiring.ticket()
    }
}

/// Reads the queue position of a request, without keeping the request alive.
#[deprecated(note = "use `lock::QueuePositions`")]
#[derive(Clone, Debug)]
pub struct Ticket(Option<(Arc<ClientInner>, OpId)>);

impl Ticket {
    /// The position as it changes, read at this interval.
    pub fn places(&self, every: Duration) -> Places {
        Places(QueuePositions::new(self.0.clone(), every))
    }

    /// The current position; `None` if the request does not wait.
    pub async fn place(&self) -> Result<Option<Place>, CallError> {
        let current = self.places(Duration::ZERO).0.current();
        Ok(current.await?.map(Place::of))
    }
}

/// The queue position of a request as it changes.
#[deprecated(note = "use `lock::QueuePositions`")]
#[derive(Debug)]
pub struct Places(QueuePositions);

impl Places {
    /// Waits for the next position; `None` once the request no longer waits.
    pub async fn next(&mut self) -> Result<Option<Place>, CallError> {
        Ok(self.0.next().await.transpose()?.map(Place::of))
    }
}

/// Where a request waits, and for whom.
#[deprecated(note = "use `lock::QueuePosition`")]
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Place {
    /// Number of waiters ahead.
    pub position: u32,
    /// All waiters of the key.
    pub waiters_total: u32,
    /// The current holders.
    pub holders: Vec<Holder>,
}

impl Place {
    fn of(position: QueuePosition) -> Self {
        let QueuePosition { ahead, waiters_total, holders } = position;
        Self { position: ahead, waiters_total, holders }
    }
}

// Holding.

impl Guard {
    /// Returns a view of this hold for other tasks.
    #[deprecated(note = "use `monitor`")]
    pub fn watch(&self) -> HoldWatch {
        HoldWatch(self.monitor())
    }

    /// Returns the requests to release this lock.
    #[deprecated(note = "use `release_requests`")]
    pub fn yields(&self) -> Result<Yields, CallError> {
        Ok(Yields(self.release_requests()?))
    }
}

impl MultiGuard {
    /// Returns a view of this hold for other tasks.
    #[deprecated(note = "use `monitor`")]
    pub fn watch(&self) -> HoldWatch {
        HoldWatch(self.monitor())
    }

    /// Returns the requests to release each key.
    #[deprecated(note = "use `release_requests`")]
    pub fn yields(&self) -> Result<Vec<Yields>, CallError> {
        Ok(self.release_requests()?.into_iter().map(Yields).collect())
    }
}

impl Leadership {
    /// Returns a view of this leadership for other tasks.
    #[deprecated(note = "use `monitor`")]
    pub fn watch(&self) -> HoldWatch {
        HoldWatch(self.monitor())
    }

    /// Returns the requests to resign.
    #[deprecated(note = "use `release_requests`")]
    pub fn yields(&self) -> Result<Yields, CallError> {
        Ok(Yields(self.release_requests()?))
    }
}

/// A view of a hold that does not keep it alive.
#[deprecated(note = "use `lock::HoldMonitor`")]
#[derive(Clone, Debug)]
pub struct HoldWatch(HoldMonitor);

impl HoldWatch {
    /// See `Guard::token`.
    pub fn token(&self) -> Token {
        self.0.token()
    }

    /// See `Guard::mode`.
    pub fn mode(&self) -> Mode {
        self.0.mode()
    }

    /// See `Guard::remaining`.
    pub fn remaining(&self) -> Duration {
        self.0.remaining()
    }

    /// See `Guard::state`. After a release it is `Lost(SessionClosed)`: callers that do not know
    /// `HoldState::Released` must still see that the hold is over.
    pub fn state(&self) -> HoldState {
        match self.0.state() {
            HoldState::Released => HoldState::Lost(LossCause::SessionClosed),
            state => state,
        }
    }

    /// See `Guard::lost`.
    pub async fn lost(self) -> LossCause {
        self.0.lost().await
    }

    /// Waits for the next change of state; `None` once the hold was released.
    pub async fn changed(&mut self) -> Option<HoldState> {
        self.0.goes_on().await;
        Some(self.0.state()).filter(|state| *state != HoldState::Released)
    }
}

/// The requests to release a lock.
#[deprecated(note = "use `lock::ReleaseRequests`")]
#[derive(Debug)]
pub struct Yields(ReleaseRequests);

impl Yields {
    /// The token of the hold.
    pub fn token(&self) -> Token {
        self.0.token()
    }

    /// Waits for the next request; `None` once the hold is over.
    pub async fn next(&mut self) -> Result<Option<YieldAsked>, CallError> {
        let next = self.0.next().await.transpose()?;
        Ok(next.map(|next| YieldAsked { who: next.who, why: next.why, within: next.within }))
    }
}

/// A request to release a lock.
#[deprecated(note = "use `lock::ReleaseRequest`")]
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct YieldAsked {
    /// Who asks.
    pub who: String,
    /// The reason.
    pub why: String,
    /// Time in which the lock should be released.
    pub within: Duration,
}

// Reading.

/// One key at one revision of its shard.
#[deprecated(note = "use `keys::KeyState`")]
pub type KeyRead = KeyState;

/// Keys in byte order.
#[deprecated(note = "use `keys::KeyPage`")]
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Listing {
    /// The keys.
    pub keys: Vec<KeyRead>,
    /// Whether more keys follow the last one.
    pub more: bool,
}

impl Client {
    /// Opens a session with a label of its own.
    #[deprecated(note = "use `session_builder`")]
    pub fn labelled_session(
        &self,
        ttl: Duration,
        label: impl Into<String>,
    ) -> Result<Session, SessionError> {
        self.session_builder().ttl(ttl).label(label).open()
    }

    /// Reads a key with this freshness.
    #[deprecated(note = "use `get`, and `stale` on its result")]
    pub async fn get_with(
        &self,
        key: impl Into<Vec<u8>>,
        freshness: Freshness,
    ) -> Result<KeyRead, CallError> {
        self.get_after(key, LeaseId(0), freshness).await
    }

    /// Reads a key with those holders whose lease is above `holders_after`.
    #[deprecated(note = "use `get`, and `holders_after` on its result")]
    pub async fn get_after(
        &self,
        key: impl Into<Vec<u8>>,
        holders_after: LeaseId,
        freshness: Freshness,
    ) -> Result<KeyRead, CallError> {
        let get = self.get(key).holders_after(holders_after);
        Ok(if freshness == Freshness::Stale { get.stale() } else { get }.await?)
    }

    /// Lists the keys with `prefix` that are above `after`.
    #[deprecated(note = "use `list`, and `after` on its result")]
    pub async fn list_after(
        &self,
        prefix: &[u8],
        after: &[u8],
        limit: usize,
        freshness: Freshness,
    ) -> Result<Listing, CallError> {
        if limit == 0 {
            return Ok(Listing { keys: Vec::new(), more: false });
        }
        let list = self.list(prefix).after(after).limit(limit);
        let page = if freshness == Freshness::Stale { list.stale() } else { list }.await?;
        Ok(Listing { keys: page.keys, more: page.more })
    }

    /// Reads one page of a shard's keys, at most 256.
    #[deprecated(note = "use `list`")]
    pub async fn list_page(
        &self,
        shard: ShardId,
        prefix: &[u8],
        after: &[u8],
        limit: u32,
        freshness: Freshness,
    ) -> Result<KeysReply, CallError> {
        keys::check_page(prefix, after)?;
        let (prefix, after, limit) = (prefix.into(), after.into(), limit.clamp(1, PAGE_LEN_MAX));
        let request = ListRequest { shard, prefix, after, limit, freshness, timeout_ms: 0 };
        Ok(keys::read(self, shard, Request::List(request)).await?)
    }
}

impl Cursor {
    /// Reads the result of `to_string`.
    #[deprecated(note = "use `str::parse`")]
    pub fn parse(text: &str) -> Result<Self, CallError> {
        Ok(text.parse::<Self>()?)
    }
}

/// Parses a comma-separated list of endpoints; see `Config::new`.
#[deprecated(note = "use `Config::new` and `Config::endpoints`")]
pub fn parse_endpoints(list: &str) -> Result<Vec<String>, ConfigError> {
    crate::config::parse_endpoints(list)
}

// Operating. The commands that take `who` cannot go through `Admin`, which records the client's
// label instead.

/// What a forced release did.
#[deprecated(note = "use `admin::ForceReleased`")]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Forced {
    /// The token of the hold.
    pub token: Token,
    /// Whether the key is free for others.
    pub passed_on: bool,
}

/// What `Client::spread_leaders` did.
#[deprecated(note = "use `admin::LeadersMoved`")]
#[derive(Debug, Default)]
#[must_use = "some moves may have failed"]
pub struct Spread {
    /// Shards that moved, each with its new leader.
    pub moved: Vec<(ShardId, NodeId)>,
    /// Shards whose move failed, with the intended leader and the error.
    pub failed: Vec<(ShardId, NodeId, CallError)>,
}

impl Client {
    /// Asks the holder of a key to release it.
    #[deprecated(note = "use `request_release`")]
    pub async fn ask_yield(
        &self,
        key: impl Into<Vec<u8>>,
        token: Token,
        who: &str,
        why: &str,
        within: Duration,
    ) -> Result<(), CallError> {
        let (key, who, why) = (key.into(), label(who)?, reason(why)?);
        let within_ms = millis_u32(within);
        self.command(key.clone(), Command::AskYield { key, token, who, why, within_ms }).await?;
        Ok(())
    }

    /// Ends another client's hold; see `Admin::force_release`.
    #[deprecated(note = "use `admin().force_release`")]
    pub async fn force_release(
        &self,
        key: impl Into<Vec<u8>>,
        token: Token,
        who: &str,
        why: &str,
        now: bool,
    ) -> Result<Forced, CallError> {
        let (key, who, why) = (key.into(), label(who)?, reason(why)?);
        match self.command(key.clone(), Command::ForceRelease { key, token, who, why, now }).await?
        {
            Outcome::Forced { token, passed_on, .. } => Ok(Forced { token, passed_on }),
            _ => Err(Error::from(unexpected_reply()).into()),
        }
    }

    /// Changes how many permits a semaphore has; see `Admin::set_limit`.
    #[deprecated(note = "use `admin().set_limit`")]
    pub async fn set_limit(
        &self,
        key: impl Into<Vec<u8>>,
        limit: u32,
        who: &str,
    ) -> Result<(), CallError> {
        check_limit(limit).map_err(Error::from)?;
        let (key, who) = (key.into(), label(who)?);
        self.command(key.clone(), Command::SetLimit { key, limit, who }).await?;
        Ok(())
    }

    /// Lists at most `limit` live leases.
    #[deprecated(note = "use `admin().sessions`")]
    pub async fn sessions(&self, limit: usize) -> Result<Vec<(ShardId, SessionInfo)>, CallError> {
        self.sessions_after(ShardId(0), LeaseId(0), limit).await
    }

    /// Lists the live leases above `after` in `shard`, and those of all later shards.
    #[deprecated(note = "use `admin().sessions`, and `after` on its result")]
    pub async fn sessions_after(
        &self,
        shard: ShardId,
        after: LeaseId,
        limit: usize,
    ) -> Result<Vec<(ShardId, SessionInfo)>, CallError> {
        let mut page = self.admin().sessions().after(shard, after).limit(limit).await?;
        // `ListSessions` raises a limit of 0 to 1.
        page.sessions.truncate(limit);
        Ok(page.sessions)
    }

    /// Reads one page of a shard's live leases, at most 256.
    #[deprecated(note = "use `admin().sessions`")]
    pub async fn sessions_page(
        &self,
        shard: ShardId,
        after: LeaseId,
        limit: u32,
    ) -> Result<SessionsReply, CallError> {
        let limit = limit.clamp(1, PAGE_LEN_MAX);
        let request = Request::Sessions(SessionsRequest { shard, after, limit, timeout_ms: 0 });
        match self.inner.call(Some(shard), request).await.map_err(Error::from)? {
            Reply::Sessions(reply) => Ok(reply),
            _ => Err(Error::from(unexpected_reply()).into()),
        }
    }

    /// See `Admin::status`.
    #[deprecated(note = "use `admin().status`")]
    pub async fn status(&self) -> Result<StatusReply, CallError> {
        Ok(self.admin().status().await?)
    }

    /// See `Admin::transfer_leader`.
    #[deprecated(note = "use `admin().transfer_leader`")]
    pub async fn transfer_leader(
        &self,
        shard: ShardId,
        to: Option<NodeId>,
    ) -> Result<(), CallError> {
        Ok(self.admin().transfer_leader(shard, to).await?)
    }

    /// See `Admin::spread_leaders`.
    #[deprecated(note = "use `admin().spread_leaders`")]
    pub async fn spread_leaders(&self) -> Result<Spread, CallError> {
        let done = self.admin().spread_leaders().await?;
        let failed = done.failed.into_iter().map(|(shard, to, error)| (shard, to, error.into()));
        Ok(Spread { moved: done.moved, failed: failed.collect() })
    }

    /// See `Admin::members`.
    #[deprecated(note = "use `admin().members`")]
    pub async fn members(&self) -> Result<MembersReply, CallError> {
        Ok(self.admin().members().await?)
    }

    /// See `Admin::change_members`.
    #[deprecated(note = "use `admin().change_members`")]
    pub async fn change_members(&self, change: MemberChange) -> Result<u64, CallError> {
        Ok(self.admin().change_members(change).await?)
    }

    /// See `Admin::begin_backup`.
    #[deprecated(note = "use `admin().begin_backup`")]
    pub async fn begin_backup(&self, shard: ShardId) -> Result<BackupReply, CallError> {
        Ok(self.admin().begin_backup(shard).await?)
    }

    /// See `Admin::continue_backup`.
    #[deprecated(note = "use `admin().continue_backup`")]
    pub async fn continue_backup(&self, last: &BackupReply) -> Result<BackupReply, CallError> {
        Ok(self.admin().continue_backup(last).await?)
    }
}

fn label(who: &str) -> Result<Vec<u8>, Failure> {
    check_label(who.as_bytes()).map(|_| who.into()).map_err(Failure::of)
}

fn reason(why: &str) -> Result<Vec<u8>, Failure> {
    check_reason(why.as_bytes()).map(|_| why.into()).map_err(Failure::of)
}

fn millis_u32(duration: Duration) -> u32 {
    u32::try_from(millis(duration)).unwrap_or(u32::MAX)
}
