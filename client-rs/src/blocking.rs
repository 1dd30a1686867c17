//! A blocking API for programs without an async runtime.
//!
//! ```no_run
//! use std::time::Duration;
//!
//! let client = leasehold::blocking::Client::connect("127.0.0.1:7400,127.0.0.1:7403")?;
//! let session = client.session(Duration::from_secs(15))?;
//! let guard = session.lock("jobs/nightly").patient().wait(Duration::from_secs(60)).acquire()?;
//! for record in ["a", "b"] {
//!     if guard.remaining() < Duration::from_millis(5) {
//!         break; // it is no longer ours for long enough
//!     }
//!     println!("{record} under token {}", guard.token());
//! }
//! guard.release()?;
//! client.close()?;
//! # Ok::<(), leasehold::Error>(())
//! ```
//!
//! Each client has one thread, named `leasehold`, that serves its connections and renews its
//! leases. So holds stay renewed while the program computes or sleeps. The thread inherits the
//! signal mask of the thread that connects, but not its CPUs or its policy: see `Config::cpus`.
//!
//! The types here wrap the async ones of the crate's root and add no rules of their own. They also
//! work in the destructors of thread-locals. Do not call them in async code, whose thread they block.

use std::sync::Arc;
use std::time::Duration;

use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::Token;

use crate::config::Config;
use crate::core::{HoldState, LossCause};
use crate::election::Leader;
use crate::engine::worker::LINGER;
#[doc(hidden)]
pub use crate::engine::worker::Worker;
use crate::error::Error;
use crate::lock::ReleaseRequest;
use crate::timer::{block_on, sleep_apart};
use crate::watch::{Cursor, WatchFrom, WatchItem, WatchTarget};

/// The thread of a client. Dropping the last handle to it waits until the last releases were sent,
/// so that a program may end right afterwards.
#[derive(Debug)]
struct Thread(Arc<Worker>);

impl Drop for Thread {
    fn drop(&mut self) {
        self.0.stop(LINGER);
        self.0.join();
    }
}

/// Waits for a future, at most `limit`.
fn within<T>(limit: Duration, future: impl Future<Output = T>) -> Option<T> {
    block_on(async {
        tokio::select! {
            biased;
            done = future => Some(done),
            () = sleep_apart(limit) => None,
        }
    })
}

/// See `leasehold::Client`. Clones share the thread and the connections.
#[derive(Clone, Debug)]
pub struct Client {
    client: crate::Client,
    worker: Arc<Thread>,
}

impl Client {
    /// Connects with default settings; see `Config::new` for the list's form.
    pub fn connect(endpoints: &str) -> Result<Self, Error> {
        Self::with_config(Config::new(endpoints)?)
    }

    /// Starts the thread and connects.
    pub fn with_config(config: Config) -> Result<Self, Error> {
        let worker = Arc::new(Worker::start(&config)?);
        let client = crate::Client::connect_on(&worker, config, Duration::MAX)?;
        Ok(Self { client, worker: Arc::new(Thread(worker)) })
    }

    /// See `leasehold::Client::session`.
    pub fn session(&self, ttl: Duration) -> Result<Session, Error> {
        Ok(Session { session: self.client.session(ttl)?, worker: Arc::clone(&self.worker) })
    }

    /// See `leasehold::Client::pool`.
    pub fn pool(&self, ttl: Duration) -> Result<Session, Error> {
        Ok(Session { session: self.client.pool(ttl)?, worker: Arc::clone(&self.worker) })
    }

    /// Reads who leads an election, or holds a lock; `None` if nobody does.
    pub fn leader(&self, name: impl Into<Vec<u8>>) -> Result<Option<Leader>, Error> {
        block_on(self.client.election(name).leader())
    }

    /// Watches keys.
    pub fn watch(&self, target: WatchTarget, from: WatchFrom) -> Result<Watch, Error> {
        let items = self.client.watch(target, from)?;
        Ok(Watch { items, _worker: Arc::clone(&self.worker) })
    }

    /// Releases everything and waits until the cluster has confirmed it; see
    /// `leasehold::Client::close`.
    pub fn close(self) -> Result<(), Error> {
        block_on(self.client.close_from_thread())
    }

    /// See `leasehold::Client::shares_cpu`.
    pub fn shares_cpu(&self) -> bool {
        self.client.shares_cpu()
    }

    /// Returns the client for async code. It works as long as any handle of this module exists.
    pub const fn as_async(&self) -> &crate::Client {
        &self.client
    }
}

/// See `leasehold::Session`.
#[derive(Clone, Debug)]
pub struct Session {
    session: crate::Session,
    worker: Arc<Thread>,
}

impl Session {
    /// Begins a request for the lock of a key, or for the leadership of an election: there the
    /// value is what observers see.
    pub fn lock(&self, key: impl Into<Vec<u8>>) -> LockRequest {
        LockRequest { request: self.session.lock(key), worker: Arc::clone(&self.worker) }
    }

    /// See `leasehold::Session::close`.
    pub fn close(self) -> Result<(), Error> {
        block_on(self.session.close_from_thread())
    }
}

/// A request for a lock, not sent yet.
#[derive(Clone, Debug)]
#[must_use = "a request does nothing until it is acquired"]
pub struct LockRequest {
    request: crate::lock::LockRequest,
    worker: Arc<Thread>,
}

impl LockRequest {
    /// Waits at most this long. By default, waits as long as the session's lease lives.
    pub fn wait(self, wait: Duration) -> Self {
        self.with(|request| request.wait(wait))
    }

    /// Keeps waiting through outages of the cluster and pauses of this process, and lets the limit
    /// bound the whole call: see `leasehold::lock::LockRequest::patient`.
    pub fn patient(self) -> Self {
        self.with(crate::lock::LockRequest::patient)
    }

    /// Attaches a value, which is visible to everyone who reads the key.
    pub fn value(self, value: impl Into<Vec<u8>>) -> Self {
        self.with(|request| request.value(value))
    }

    /// Renews the lock only while its holder calls [`Guard::progress`] at least this often: see
    /// `leasehold::lock::LockRequest::progress_timeout`.
    pub fn progress_timeout(self, timeout: Duration) -> Self {
        self.with(|request| request.progress_timeout(timeout))
    }

    /// Sets any other option of the async request, for example
    /// `session.lock("k").with(|request| request.shared())`.
    pub fn with(
        mut self,
        set: impl FnOnce(crate::lock::LockRequest) -> crate::lock::LockRequest,
    ) -> Self {
        self.request = set(self.request);
        self
    }

    /// Waits for the lock.
    pub fn acquire(self) -> Result<Guard, Error> {
        let guard = block_on(self.request.into_future())?;
        Ok(Guard { guard, worker: self.worker })
    }
}

/// A lock that was granted. Dropping it releases the lock without waiting for the answer.
#[derive(Debug)]
#[must_use = "dropping it releases the lock"]
pub struct Guard {
    guard: crate::Guard,
    worker: Arc<Thread>,
}

impl Guard {
    /// The fencing token: pass it to everything that the lock protects.
    pub fn token(&self) -> Token {
        self.guard.token()
    }

    /// How long the lock is held without another renewal, compared with the clock at this call;
    /// zero once it is lost.
    pub fn remaining(&self) -> Duration {
        self.guard.remaining()
    }

    /// How long the acquire took and queued, how often it was sent, and which node answered.
    pub fn acquisition(&self) -> crate::lock::Acquisition {
        self.guard.acquisition()
    }

    /// Held, at risk, or lost, at this call.
    pub fn state(&self) -> HoldState {
        self.guard.state()
    }

    /// Reports that the work is not stuck: see [`LockRequest::progress_timeout`].
    pub fn progress(&self) {
        self.guard.progress();
    }

    /// Waits until the lock is lost, at most this long; `None` if it is still held then.
    pub fn wait_lost(&self, limit: Duration) -> Option<LossCause> {
        within(limit, self.guard.lost())
    }

    /// See `leasehold::Guard::is_wanted`.
    pub fn is_wanted(&self) -> bool {
        self.guard.is_wanted()
    }

    /// Waits until somebody wants the lock, at most this long; false if nobody does by then. See
    /// `leasehold::Guard::wanted`.
    pub fn wait_wanted(&self, limit: Duration) -> Result<bool, Error> {
        Ok(within(limit, self.guard.wanted()).transpose()?.is_some())
    }

    /// Listens for requests by other clients to release this lock, such as a switch-over. Unlike with
    /// `is_wanted`, a standby that merely waits does not count.
    pub fn release_requests(&self) -> Result<ReleaseRequests, Error> {
        let requests = self.guard.release_requests()?;
        Ok(ReleaseRequests { requests, _worker: Arc::clone(&self.worker) })
    }

    /// Replaces the value. A leader proclaims something new with it.
    pub fn set_value(&self, value: impl Into<Vec<u8>>) -> Result<(), Error> {
        block_on(self.guard.set_value(value))
    }

    /// Releases the lock and waits until the cluster has confirmed it.
    pub fn release(self) -> Result<(), Error> {
        block_on(self.guard.release())
    }

    /// Releases the lock without waiting: see `leasehold::Guard::finish`.
    pub fn finish(self) {
        self.guard.finish();
    }

    /// Gives the lock up after its work was interrupted, without waiting. The key stays taken for the
    /// lock-delay, as it does after a loss.
    pub fn abandon(self) {
        self.guard.abandon();
    }

    /// Returns the async guard, for further calls that do not wait, such as `key`, `floor` and `monitor`.
    pub const fn as_async(&self) -> &crate::Guard {
        &self.guard
    }
}

/// Requests to release a lock: the last one made before, then each new one. As an iterator, it waits
/// for each request, and ends with the hold or after its first error.
#[derive(Debug)]
pub struct ReleaseRequests {
    requests: crate::lock::ReleaseRequests,
    _worker: Arc<Thread>,
}

impl ReleaseRequests {
    /// Waits for the next request, at most this long; `None` if there is none by then. With a limit of
    /// zero, it only looks.
    ///
    /// Fails with the kind `Lost` once no request can follow, because the hold or the listening has ended.
    pub fn wait(&mut self, limit: Duration) -> Result<Option<ReleaseRequest>, Error> {
        match within(limit, self.requests.next()) {
            None => Ok(None),
            Some(Some(request)) => request.map(Some),
            Some(None) => {
                Err(Error::new(ErrorCode::NOT_OWNER, "the hold or the listening has ended"))
            }
        }
    }
}

impl Iterator for ReleaseRequests {
    type Item = Result<ReleaseRequest, Error>;

    fn next(&mut self) -> Option<Self::Item> {
        block_on(self.requests.next())
    }
}

/// A running watch. Each item is waited for; the iterator ends after its first error.
#[derive(Debug)]
pub struct Watch {
    items: crate::watch::Watch,
    _worker: Arc<Thread>,
}

impl Watch {
    /// The position after all items that were taken; see `leasehold::watch::Watch::cursor`.
    pub fn cursor(&self) -> Option<Cursor> {
        self.items.cursor()
    }
}

impl Iterator for Watch {
    type Item = Result<WatchItem, Error>;

    fn next(&mut self) -> Option<Self::Item> {
        block_on(self.items.next())
    }
}
