//! `Session`: what a client holds and waits under.

mod lease_state;

use std::sync::Arc;
use std::time::Duration;

use crate::client::{ClientInner, random_secret};
use crate::core::{PoolKind, SessionId};
use crate::error::{Error, runtime_ended};
use crate::lock::{LockAllRequest, LockEachRequest, LockRequest, millis};
use crate::users::Caller;

/// The TTL unless another is set.
const TTL: Duration = Duration::from_secs(15);

/// What a client holds and waits under: one lease in each shard it uses, opened when first needed
/// and renewed by the library.
///
/// It is kept as long as it, a clone of it, a guard or a waiting request exists; then it is closed
/// as if `close` had been called, without waiting for the answer. When a lease was lost, its holds
/// are lost and its waits fail, unless they are patient (`LockRequest::patient`); the session itself
/// goes on, with a new lease where it needs one.
///
/// A session holds a key only once. If several of its tasks wait for the same key, they get it one
/// after the other, in the order of their calls; one that does not wait is refused with
/// `already_held`. So a task that waits for a key that it already holds waits for itself, as with
/// any mutex: see `LockRequest::reentrant`. Tasks that share a key need a [pool](crate::Client::pool).
///
/// A request for several keys may move to an extra session, which is a holder of its own. Its shared lock can
/// then exist beside this session's, and make an upgrade fail.
#[derive(Clone, Debug)]
#[must_use = "a session ends when it is dropped"]
pub struct Session {
    pub(crate) inner: Arc<SessionInner>,
}

#[derive(Debug)]
pub(crate) struct SessionInner {
    pub(crate) client: Arc<ClientInner>,
    pub(crate) id: SessionId,
}

impl Drop for SessionInner {
    fn drop(&mut self) {
        self.client.engine.enter(|inner, now| inner.core.close_session(now, self.id));
    }
}

impl Session {
    /// Begins a request for the lock of a key: 1 to 512 bytes of UTF-8. Await the request.
    pub fn lock(&self, key: impl Into<Vec<u8>>) -> LockRequest {
        LockRequest::new(Arc::clone(&self.inner), key.into())
    }

    /// Begins a request for several keys of one shard, at most 64, which are granted at once.
    pub fn lock_all<K: Into<Vec<u8>>>(&self, keys: impl IntoIterator<Item = K>) -> LockAllRequest {
        keys.into_iter().fold(LockAllRequest::new(self.clone()), LockAllRequest::and_exclusive)
    }

    /// Begins a request for keys of any shards, which are granted one after the other. The guards come
    /// in the byte order of their keys, whatever the order of `keys`: find one by `Guard::key`.
    pub fn lock_each<K: Into<Vec<u8>>>(
        &self,
        keys: impl IntoIterator<Item = K>,
    ) -> LockEachRequest {
        LockEachRequest::new(self.clone(), keys.into_iter().map(Into::into).collect())
    }

    /// Ends the session now, with everything it holds and waits for. Guards that still exist see
    /// `LossCause::SessionClosed`. Work under `run` is interrupted, so its lock-delay follows. Holds with a
    /// lease of their own stay. As in [`Client::close`](crate::Client::close), so do those that another thread or
    /// task uses, until their guards are dropped or their TTL has passed.
    ///
    /// After a success the program may exit: the cluster has also confirmed the end of each lock that was
    /// dropped or abandoned before. A lock that was lost, or whose TTL has passed, expires by itself instead.
    ///
    /// From this call on nothing renews the session, whatever the answer is: what it holds is free
    /// after its TTL at the latest.
    ///
    /// If all its guards are being released, you need not wait for that first. Awaited together, the
    /// releases and the close take the time of one request.
    pub fn close(self) -> impl Future<Output = Result<(), Error>> + Send + 'static {
        self.close_by(Caller::in_async_code())
    }

    /// Like `close`, for a thread that runs no async code.
    #[doc(hidden)]
    pub fn close_from_thread(self) -> impl Future<Output = Result<(), Error>> + Send + 'static {
        self.close_by(Caller::blocking())
    }

    fn close_by(self, closer: Caller) -> impl Future<Output = Result<(), Error>> + Send + 'static {
        let id = self.inner.id;
        let answer = self.inner.client.engine.enter(|inner, now| {
            inner.core.close_session_by(now, id, closer);
            inner.await_close(id)
        });
        async move {
            let _session = self;
            Ok(answer.await.unwrap_or_else(|_| Err(runtime_ended()))?)
        }
    }
}

/// The settings of a session that is not open yet.
#[derive(Clone, Debug)]
#[must_use = "it does nothing until it is opened"]
pub struct SessionBuilder {
    client: Arc<ClientInner>,
    ttl: Duration,
    label: String,
}

impl SessionBuilder {
    pub(crate) fn new(client: &Arc<ClientInner>) -> Self {
        let label = client.config.label.clone();
        Self { client: Arc::clone(client), ttl: TTL, label }
    }

    /// How long the session's leases live after each renewal: 1 s to 600 s, in whole milliseconds.
    /// A cluster for fast failover accepts 250 ms or more; on any other, the locks of such a session fail.
    /// Default 15 s.
    pub const fn ttl(mut self, ttl: Duration) -> Self {
        self.ttl = ttl;
        self
    }

    /// What listings show for this session; at most 128 bytes. Default: the client's label.
    pub fn label(mut self, label: impl Into<String>) -> Self {
        self.label = label.into();
        self
    }

    /// Opens the session. Nothing is sent before it is used.
    pub fn open(self) -> Result<Session, Error> {
        let Self { client, ttl, label } = self;
        let secret = random_secret()?;
        let id = client
            .engine
            .enter(|inner, now| inner.core.open_session(now, millis(ttl), label, secret))?;
        Ok(Session { inner: Arc::new(SessionInner { client, id }) })
    }

    /// Opens a pool of such sessions: see [`Client::pool`](crate::Client::pool).
    pub fn open_pool(self) -> Result<Session, Error> {
        self.open_as(PoolKind::Program)
    }

    /// Opens a pool in which each request has its own place in the queue, and no idle session is kept.
    #[doc(hidden)]
    pub fn open_gateway_pool(self) -> Result<Session, Error> {
        self.open_as(PoolKind::Gateway)
    }

    fn open_as(self, kind: PoolKind) -> Result<Session, Error> {
        let pool = self.open()?;
        pool.inner.client.engine.enter(|inner, _| inner.core.make_pool(pool.inner.id, kind));
        Ok(pool)
    }
}
