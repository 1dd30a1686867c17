//! `Client`: the connection to a cluster.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use leasehold_protocol::command::Command;
use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::{ClusterId, LeaseId, NodeId, Secret, ShardId, Token};
use leasehold_protocol::outcome::Outcome;
use leasehold_protocol::reply::{Claimed, OutcomeReply, Reply};
use leasehold_protocol::request::{CommandRequest, Freshness, GetRequest, Request};
use leasehold_protocol::shard::{check_key, check_reason, shard_of};
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, SemaphorePermit};

use crate::admin::Identity;
use crate::clock::BootTime;
use crate::config::Config;
use crate::config::environment::LOCAL_NODE;
use crate::core::{CallId, CallRequest, Core, OpId};
use crate::election::Election;
use crate::engine::completions::Answer;
use crate::engine::worker::Worker;
use crate::engine::{Engine, dial};
use crate::error::{Error, Failure, Hindrance, runtime_ended, unexpected_reply};
use crate::lock::millis;
use crate::metrics::Metrics;
use crate::session::{Session, SessionBuilder};
use crate::shield::shielded;
use crate::threads::{self, ThreadId};
use crate::timer;
use crate::users::Caller;
use crate::watch::{Watch, WatchFrom, WatchTarget};

/// Pages of listings that are requested at a time. A lock's answer waits behind them, on the link and in the client.
const PAGES_MAX: usize = 256;
/// No page is read ahead while this many are in flight.
const PAGES_WITH_AHEAD_MAX: usize = 16;

/// A client's thread that is later than this, at its start or at a deadline, counts as starved.
const THREAD_LATE_MAX: Duration = Duration::from_millis(100);

/// Time limit for reading how much of a lock-delay remains.
const DELAY_READ_MAX: Duration = Duration::from_millis(250);

/// A client of one cluster. Cheap to clone; all clones share their connections.
///
/// The client works on any executor. Outside tokio it starts a thread of its own, which wakes your
/// tasks; monoio needs its feature `sync` for that.
///
/// Within tokio it runs on the runtime in which it was created, unless you set `Config::own_thread`.
/// Either flavour works, with I/O and time enabled. A blocked task costs no lock while another worker
/// is free. If the whole runtime is blocked, no renewal is sent, and the holds are reported as at risk
/// and then as lost. Any other tokio runtime that awaits the client's futures needs time enabled too.
///
/// If the program ends right after the work, call `close` first: guards that were merely dropped may
/// not have been released yet. After thousands of dropped sessions, some keys can then stay taken for the TTL.
///
/// ```no_run
/// # async fn example() -> Result<(), leasehold::Error> {
/// use std::time::Duration;
///
/// let client = leasehold::Client::connect("10.0.0.1:7400,10.0.0.2:7400").await?;
/// let session = client.session(Duration::from_secs(15))?;
/// let guard = session.lock("jobs/nightly").patient().wait(Duration::from_secs(60)).await?;
/// println!("token {}", guard.token());
/// // ... work that passes the token to what it changes ...
/// guard.release().await?;
/// client.close().await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Client {
    pub(crate) inner: Arc<ClientInner>,
}

#[derive(Debug)]
pub(crate) struct ClientInner {
    pub(crate) engine: Arc<Engine>,
    pub(crate) config: Config,
    shards: u32,
    /// See `PAGES_MAX`.
    pages: Semaphore,
    /// Counts the pages that have arrived.
    pub(crate) pages_read: AtomicU64,
    /// The client's own thread, which goes on for a moment to send the last releases.
    worker: Option<Arc<Worker>>,
}

impl Drop for ClientInner {
    fn drop(&mut self) {
        self.engine.say_goodbye();
    }
}

impl Client {
    /// Connects with default settings; see `Config::new` for the list's form. Returns when a node
    /// has answered, or fails after `Config::call_timeout`.
    pub async fn connect(endpoints: &str) -> Result<Self, Error> {
        Self::with_config(Config::new(endpoints)?).await
    }

    /// Connects.
    pub async fn with_config(config: Config) -> Result<Self, Error> {
        let needs_thread =
            config.has_own_thread || config.scheduling.polls || Handle::try_current().is_err();
        let worker = needs_thread.then(|| Worker::start(&config)).transpose()?;
        Self::start(config, worker.map(Arc::new), Duration::MAX).await
    }

    /// Connects on a worker's thread, and blocks for at most `limit`. Unlike a timeout around that
    /// call, it says why no endpoint could be used. For the C library.
    #[doc(hidden)]
    pub fn connect_on(
        worker: &Arc<Worker>,
        config: Config,
        limit: Duration,
    ) -> Result<Self, Error> {
        timer::block_on(Self::start(config, Some(Arc::clone(worker)), limit))
    }

    async fn start(
        config: Config,
        worker: Option<Arc<Worker>>,
        limit: Duration,
    ) -> Result<Self, Error> {
        timer::note_new_client();
        config.validate()?;
        // The core has its own deadline, but needs its thread to notice it.
        let until = BootTime::now().after(limit.min(config.call_timeout + THREAD_LATE_MAX));
        if let Some(worker) = &worker {
            let text = "the library's thread has not run yet; another thread may occupy its CPUs";
            tokio::select! {
                biased;
                started = worker.started() => started?,
                () = timer::sleep_apart(until.since(BootTime::now()).max(THREAD_LATE_MAX)) => {
                    return Err(Failure::unreachable(text).into());
                }
            }
        }
        let engine = Engine::start(&config, u64::from_le_bytes(random()?), worker.as_deref())?;
        engine.enter(|inner, _| {
            inner.core.set_label(&config.label);
            inner.core.set_resuming(config.is_resuming);
        });
        if let Some(cluster) = &config.cluster {
            engine.enter(|inner, _| inner.core.expect_cluster(cluster));
        }
        let mut inner = ClientInner {
            engine,
            config,
            shards: 0,
            pages: Semaphore::new(PAGES_MAX),
            pages_read: AtomicU64::new(0),
            worker,
        };
        let connected = tokio::select! {
            biased;
            connected = inner.answer(Core::connect) => connected,
            () = inner.time_limit(until.since(BootTime::now())) => Err(Failure::unreachable("no node has answered in time")),
        };
        if let Err(mut failure) = connected {
            if failure.code == ErrorCode::UNREACHABLE
                && let Some(why) = dial::why_unconnected(&inner.engine, &inner.config.endpoints)
            {
                let is_default = inner.config.endpoints == [LOCAL_NODE];
                let advice = "; set LEASEHOLD_ENDPOINTS, or start a node with `leaseholdd dev`";
                failure = why;
                failure.message += if is_default { advice } else { "" };
            } else if failure.code == ErrorCode::QUOTA_REACHED {
                failure.hindrance = Some(Hindrance::ConnectionQuota);
            }
            return Err(Error::from(failure).about("no endpoint could be used"));
        }
        inner.shards = inner.engine.enter(|inner, _| inner.core.shards());
        let client = Self { inner: Arc::new(inner) };
        if client.shares_cpu() {
            let text = "the client's thread has no CPU besides that of its real-time caller";
            shielded(|| tracing::warn!("{text}"));
        }
        Ok(client)
    }

    /// Opens a session whose leases live for `ttl` after each renewal: 1 s to 600 s, in whole
    /// milliseconds, or [less with fast failover](SessionBuilder::ttl). Nothing is sent before it is used.
    pub fn session(&self, ttl: Duration) -> Result<Session, Error> {
        self.session_builder().ttl(ttl).open()
    }

    /// Opens a pool of sessions, which you use and close like one session. Choose it if several tasks
    /// take the same shared lock or semaphore: under one session, they would wait for each other.
    ///
    /// ```no_run
    /// # async fn example(client: leasehold::Client) -> Result<(), leasehold::Error> {
    /// let pool = client.pool(std::time::Duration::from_secs(15))?;
    /// let first = pool.lock("exports").permits(1, 8).await?;
    /// let second = pool.lock("exports").permits(1, 8).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// The pool opens sessions as needed, and closes idle ones within two seconds, except the oldest. If
    /// a quota refuses a session, requests take turns with the open ones. Exclusive requests get a key in
    /// order, and no later request of the pool overtakes them; only the first that waits is in the
    /// cluster's queue. A pool is not limited to 4,096 keys. It refuses reentrant requests and
    /// `lock_all` of several keys.
    pub fn pool(&self, ttl: Duration) -> Result<Session, Error> {
        self.session_builder().ttl(ttl).open_pool()
    }

    /// Begins a session with further settings.
    pub fn session_builder(&self) -> SessionBuilder {
        SessionBuilder::new(&self.inner)
    }

    /// Returns the election with this name.
    pub fn election(&self, name: impl Into<Vec<u8>>) -> Election {
        Election::new(self.clone(), name.into())
    }

    /// Watches what happens to a key, to the keys with a prefix, or to all. Changes of one key are
    /// reported in their order, and none is left out silently.
    ///
    /// ```no_run
    /// # async fn example(client: leasehold::Client) -> Result<(), leasehold::Error> {
    /// use leasehold::watch::{WatchFrom, WatchItem, WatchTarget};
    ///
    /// let mut watch = client.watch(WatchTarget::prefix("jobs/"), WatchFrom::Now)?;
    /// while let Some(item) = watch.next().await {
    ///     match item? {
    ///         WatchItem::Change { revision, events, .. } => println!("{revision}: {events:?}"),
    ///         WatchItem::State { keys, .. } => println!("missed something; now: {keys:?}"),
    ///         other => println!("{other:?}"),
    ///     }
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub fn watch(&self, target: WatchTarget, from: WatchFrom) -> Result<Watch, Error> {
        Watch::begin(&self.inner, target, from)
    }

    /// Asks the holder of a key to release it within some time. `token` names the hold that is
    /// meant. The holder sees the request in `Guard::release_requests`, with this client's label;
    /// nothing forces it to comply.
    pub async fn request_release(
        &self,
        key: impl Into<Vec<u8>>,
        token: Token,
        reason: &str,
        within: Duration,
    ) -> Result<(), Error> {
        let (key, who) = (key.into(), self.label());
        let why = check_reason(reason.as_bytes())?.into();
        let within_ms = u32::try_from(millis(within)).unwrap_or(u32::MAX);
        self.command(key.clone(), Command::AskYield { key, token, who, why, within_ms }).await?;
        Ok(())
    }

    /// Asks any node for a sign of life, and returns how long the answer took.
    pub async fn ping(&self) -> Result<Duration, Error> {
        self.ping_leader_of(None).await
    }

    /// Like `ping`, but asks the node that gets the requests for a shard. For the command line.
    #[doc(hidden)]
    pub async fn ping_leader_of(&self, shard: Option<ShardId>) -> Result<Duration, Error> {
        let sent = BootTime::now();
        self.inner.call(shard, Request::Ping).await?;
        Ok(BootTime::now().since(sent))
    }

    /// Asks a node who it takes this client for, and what its permissions file allows.
    pub async fn who_am_i(&self) -> Result<Identity, Error> {
        match self.inner.call(None, Request::WhoAmI).await? {
            Reply::Identity(identity) => Ok(identity),
            _ => Err(unexpected_reply().into()),
        }
    }

    /// Resolves when the nodes have refused this client's credential, or with `None` when the client
    /// has ended. The future does not keep it alive. For the gateway.
    #[doc(hidden)]
    pub fn refused(&self) -> impl Future<Output = Option<Error>> + Send + use<> {
        let mut refusal = self.inner.engine.refusal.subscribe();
        async move { refusal.wait_for(Option::is_some).await.ok()?.clone().map(Error::from) }
    }

    /// Returns whether the calling thread can starve the library's thread, as both are scheduled now:
    /// the caller has a real-time policy that takes precedence, and may run on the only CPU that the
    /// library's thread can reach. If it spins there, locks are lost. Give the library another CPU with
    /// `Config::cpus`, or a priority with `Config::thread_priority`. Within tokio, this concerns only a
    /// client with `Config::own_thread`.
    pub fn shares_cpu(&self) -> bool {
        self.inner.thread().is_some_and(threads::caller_can_starve)
    }

    /// Gives the calling thread the CPUs and the policy of the library's thread. For the C library.
    #[doc(hidden)]
    pub fn place_thread(&self) {
        if let Some(thread) = self.inner.thread() {
            self.inner.engine.threads.place_like(thread);
        }
    }

    /// Counters since the client was created, for the metrics of a service.
    pub fn metrics(&self) -> Metrics {
        Metrics::read(&self.inner.engine)
    }

    /// The cluster's name, as its nodes are configured.
    pub fn cluster_name(&self) -> String {
        self.inner.engine.enter(|inner, _| inner.core.transport().cluster_name().to_owned())
    }

    /// The cluster's id. A cluster that is restored or set up again has a new one.
    pub fn cluster_id(&self) -> ClusterId {
        self.inner.engine.enter(|inner, _| inner.core.cluster())
    }

    /// The number of shards, fixed for the cluster's life.
    pub fn shards(&self) -> u32 {
        self.inner.shards
    }

    /// The shard that owns a key.
    pub fn shard_of(&self, key: &[u8]) -> ShardId {
        shard_of(key, self.inner.shards)
    }

    /// The cluster's nodes and their client addresses, as last reported by a node: when a connection
    /// was made, or since then because they changed. Keep them where a later process may find them,
    /// if nodes come and go.
    pub fn nodes(&self) -> Vec<(NodeId, String)> {
        self.inner.engine.enter(|inner, _| inner.core.transport().members())
    }

    /// Releases everything that this client holds, ends all its waits and sessions, and waits until
    /// the cluster has confirmed it, but no longer than the call timeout. An error is the first
    /// thing that was not confirmed; it ends with its TTL at the latest. Guards that still exist see
    /// `LossCause::SessionClosed`. Clones of the client can still read and open new sessions.
    ///
    /// No lock is freed under the work of another thread or task. If one has acquired or checked a lock, that
    /// passes on only when its guard is dropped or its TTL has passed. On executors other than tokio, this
    /// goes for every guard that still exists. The call waits for such work only if `Guard::run` or a group stops it.
    pub async fn close(self) -> Result<(), Error> {
        self.close_by(Caller::in_async_code()).await
    }

    /// Like `close`, for a thread that runs no async code. It begins with this call.
    #[doc(hidden)]
    pub fn close_from_thread(self) -> impl Future<Output = Result<(), Error>> + Send + 'static {
        self.close_by(Caller::blocking())
    }

    fn close_by(self, closer: Caller) -> impl Future<Output = Result<(), Error>> + Send + 'static {
        let answer = self.inner.engine.enter(|inner, now| {
            inner.core.close_all(now, closer);
            inner.await_given_back()
        });
        self.confirmation(answer)
    }

    async fn confirmation(self, answer: Answer<()>) -> Result<(), Error> {
        tokio::select! {
            biased;
            answer = answer => Ok(answer.unwrap_or_else(|_| Err(runtime_ended()))?),
            () = self.inner.time_limit(self.inner.config.call_timeout) => {
                Err(ErrorCode::DEADLINE.into())
            }
        }
    }

    /// Like `close`, for a program whose work was interrupted and has ended: its locks are *lost*, so
    /// their lock-delays begin. `leasehold why` shows the first 64 characters of the cause.
    pub async fn abandon(self, cause: &str) -> Result<(), Error> {
        let cause: String = cause.chars().take(64).collect();
        self.inner.engine.enter(|inner, now| inner.core.interrupt_all(now, &cause));
        self.close().await
    }

    /// Returns the label that the cluster records with this client's commands.
    pub(crate) fn label(&self) -> Vec<u8> {
        self.inner.config.label.clone().into_bytes()
    }

    /// Sends a command about a key that may be repeated without harm.
    pub(crate) async fn command(&self, key: Vec<u8>, command: Command) -> Result<Outcome, Error> {
        check_key(&key)?;
        let shard = self.shard_of(&key);
        let request = Request::Command(CommandRequest { shard, timeout_ms: 0, command });
        self.outcome(shard, request).await
    }

    /// Sends a request that has an outcome, and may be repeated without harm.
    pub(crate) async fn outcome(&self, shard: ShardId, request: Request) -> Result<Outcome, Error> {
        match self.inner.call(Some(shard), request).await? {
            Reply::Outcome(OutcomeReply {
                outcome: Outcome::Refused { code, token, .. }, ..
            }) => Err(Error::from(code).with_holder(token)),
            Reply::Outcome(OutcomeReply { outcome, .. }) => Ok(outcome),
            _ => Err(unexpected_reply().into()),
        }
    }
}

impl ClientInner {
    /// Returns the client's own thread, if it has one.
    fn thread(&self) -> Option<ThreadId> {
        self.worker.as_deref().map(Worker::id)
    }

    /// Waits until a listing may ask for a page, for as long as the cluster answers those before it.
    pub(crate) async fn room_for_page(&self) -> Result<SemaphorePermit<'_>, Failure> {
        let mut room = std::pin::pin!(self.pages.acquire());
        loop {
            let read = self.pages_read.load(Ordering::Relaxed);
            tokio::select! {
                biased;
                room = &mut room => return Ok(room.expect("nothing closes it")),
                () = self.time_limit(self.config.timing().call) => {}
            }
            if self.pages_read.load(Ordering::Relaxed) == read {
                return Err(Failure::unreachable(
                    "the cluster has answered none of this client's earlier listings",
                ));
            }
        }
    }

    /// Returns room for a page that a listing can do without, if few are in flight.
    pub(crate) fn spare_room_for_page(&self) -> Option<SemaphorePermit<'_>> {
        let in_flight = PAGES_MAX - self.pages.available_permits();
        (in_flight < PAGES_WITH_AHEAD_MAX).then(|| self.pages.try_acquire().ok())?
    }

    /// Resolves after `limit`, even if the client's own thread does not run.
    async fn time_limit(&self, limit: Duration) {
        if self.worker.is_some() && !threads::is_ours() {
            timer::sleep_apart(limit).await;
        } else {
            let _ = self.engine.sleep(limit).await;
        }
    }

    /// Adds the remaining lock-delay to a refusal if the cluster reports it quickly. A caller that
    /// does not wait for the key should not wait for this either.
    pub(crate) async fn with_remaining_delay(&self, key: &[u8], mut failure: Failure) -> Failure {
        let request = GetRequest {
            key: key.to_vec(),
            holders_after: LeaseId(0),
            freshness: Freshness::Linearizable,
            timeout_ms: 0,
        };
        let (shard, request) = (Some(shard_of(key, self.shards)), Request::Get(request));
        let timeout = self.config.call_timeout.min(DELAY_READ_MAX);
        let call = CallRequest { shard, request, timeout };
        if let Ok(Reply::Keys(reply)) = self.answer(|core, now| core.call(now, call)).await {
            let delays = reply.keys.iter().flat_map(|info| &info.delays);
            // If the delay is over meanwhile, nothing remains.
            let left = delays.filter_map(|delay| delay.remaining_ms).max().unwrap_or(0);
            failure.message = format!("{} {left} ms of the lock-delay remain.", failure.message);
            failure.retry_after = Some(Duration::from_millis(left.into()));
        }
        failure
    }

    pub(crate) async fn call(
        &self,
        shard: Option<ShardId>,
        request: Request,
    ) -> Result<Reply, Failure> {
        let timeout = self.config.call_timeout;
        self.answer(|core, now| core.call(now, CallRequest { shard, request, timeout })).await
    }

    /// Reads the present state of an acquire: its position in the queue, or its hold.
    pub(crate) async fn claim(&self, op: OpId) -> Result<Claimed, Failure> {
        match self.answer(|core, now| core.claim(now, op)).await? {
            Reply::Claim(reply) => Ok(reply.claim),
            _ => Err(unexpected_reply()),
        }
    }

    async fn answer(
        &self,
        start: impl FnOnce(&mut Core, BootTime) -> Result<CallId, Failure>,
    ) -> Result<Reply, Failure> {
        let (call, answer) = self.engine.enter(|inner, now| {
            let call = start(&mut inner.core, now);
            inner.await_call(call)
        })?;
        let interest = Interest { engine: &self.engine, call };
        let answer = answer.await.unwrap_or_else(|_| Err(runtime_ended()));
        drop(interest);
        answer
    }
}

/// Exists while a caller waits for a call. Dropping it forgets the call.
struct Interest<'a> {
    engine: &'a Arc<Engine>,
    call: CallId,
}

impl Drop for Interest<'_> {
    fn drop(&mut self) {
        drop(self.engine.enter(|inner, _| inner.forget_call(self.call)));
    }
}

pub(crate) fn random<const N: usize>() -> Result<[u8; N], Failure> {
    let mut bytes = [0; N];
    getrandom::fill(&mut bytes).map_err(|error| {
        Failure::new(ErrorCode::INTERNAL, format!("the system gives no random bytes: {error}"))
    })?;
    Ok(bytes)
}

/// A new secret.
pub(crate) fn random_secret() -> Result<Secret, Failure> {
    Ok(Secret(random()?))
}
