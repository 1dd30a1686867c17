//! `Guard`: a lock that is held, and what its holder may believe about it.

use std::future::Future;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::{Mode, Token};
use leasehold_protocol::reply::{Claimed, HeldKey};
use tokio::sync::oneshot;

use super::handover::Handover;
use super::monitor::HoldMonitor;
use super::outcome::is_error;
use super::release_requests::{ReleaseRequests, Subject};
use super::wanted::Wanted;
use crate::client::{Client, ClientInner};
use crate::clock::BootTime;
use crate::core::{Acquisition, Core, Held, HoldState, Intent, Key, LossCause, OpId, Passed, Work};
use crate::engine::completions::Waiter;
use crate::engine::releases::Release;
use crate::error::{Error, ErrorKind, runtime_ended};
use crate::keys::slots_of;
use crate::session::SessionInner;
use crate::watch::{Watch, WatchFrom, WatchTarget};

/// A lock that is held.
///
/// Pass `token()` to every resource that the lock protects: a paused process can act after its
/// lease ended, and only a resource that refuses lower tokens than it has seen is safe from that.
///
/// Dropping the guard releases the lock without waiting for the answer. If the runtime ends right
/// afterwards, await `release` or `Client::close`: otherwise the release may not be sent, and the
/// lock stays taken until the lease's TTL has passed. A guard that is leaked (`std::mem::forget`)
/// keeps its session alive and renewed for as long as the client's runtime runs.
///
/// A guard cannot see whether an error drops it. So only `release`, `finish` and `run` count as a
/// success; after a drop, the key stays taken for the lock-delay, if there is one.
#[derive(Debug)]
#[must_use = "dropping the guard releases the lock"]
pub struct Guard {
    client: Arc<ClientInner>,
    /// Kept alive by the guard, unless the hold has a lease of its own.
    session: Option<Arc<SessionInner>>,
    op: OpId,
    key: Key,
    monitor: HoldMonitor,
    /// Set when the holder begins to listen for contenders.
    wanted: OnceLock<Wanted>,
    released: bool,
    /// Whether no work can have begun under it.
    is_unseen: bool,
}

impl Guard {
    pub(super) fn new(
        session: Arc<SessionInner>,
        op: OpId,
        key: Key,
        held: Held,
        own_lease: bool,
    ) -> Self {
        let monitor = HoldMonitor::new(held);
        let client = Arc::clone(&session.client);
        let session = (!own_lease).then_some(session);
        Self {
            client,
            session,
            op,
            key,
            monitor,
            wanted: OnceLock::new(),
            released: false,
            is_unseen: false,
        }
    }

    /// Creates the guard of a hold that was taken over from another client.
    pub(super) fn taken_over(client: &Arc<ClientInner>, op: OpId, key: Key, held: Held) -> Self {
        let monitor = HoldMonitor::new(held);
        Self {
            client: Arc::clone(client),
            session: None,
            op,
            key,
            monitor,
            wanted: OnceLock::new(),
            released: false,
            is_unseen: false,
        }
    }

    /// The key.
    pub fn key(&self) -> &str {
        std::str::from_utf8(&self.key).expect("a granted key was checked")
    }

    /// The fencing token. Each grant of a key has a higher token than all grants before it. It stays
    /// the same until the hold is upgraded.
    pub fn token(&self) -> Token {
        self.monitor.note_user();
        self.monitor.token()
    }

    /// The lowest token that a resource must still accept after it has seen this hold used. For an
    /// exclusive lock, that is its own token. Shared holds and permits have a lower one, so that
    /// they do not exclude each other.
    pub fn floor(&self) -> Token {
        self.monitor.floor()
    }

    /// How long the acquire took and queued, how often it was sent, and which node answered.
    pub fn acquisition(&self) -> Acquisition {
        self.monitor.acquisition()
    }

    /// Exclusive, shared, or a number of permits.
    pub fn mode(&self) -> Mode {
        self.monitor.mode()
    }

    /// How long the hold is valid without another renewal; zero once it is lost. Compared with the
    /// clock at this very call, so it is right even in the first call after this process slept.
    pub fn remaining(&self) -> Duration {
        self.monitor.remaining_for_guard()
    }

    /// Held, at risk, or lost, at this very call.
    pub fn state(&self) -> HoldState {
        self.monitor.state_for_guard()
    }

    /// Reports that the work is not stuck: see `LockRequest::progress_timeout`. It takes no lock and
    /// makes no system call. Work in `run` can report through a `monitor`.
    pub fn progress(&self) {
        self.monitor.progress();
    }

    /// Runs some work for as long as the lock is held, then releases the lock.
    ///
    /// If the hold ends first, for whatever reason, the work is dropped where it waits, and the
    /// error is of the kind `Lost`. That is checked before each step of the work, also after a pause
    /// of the process. Work that never waits cannot be stopped: check `remaining` in it. Nor is a
    /// task that the work has spawned, unless dropping the work aborts it, as with a `JoinSet`.
    ///
    /// Work that finishes under a valid lock returns its result. If the cluster does not confirm the release
    /// within the call timeout, the library keeps trying. To learn of that, call `release` yourself.
    /// A lock with a TTL of its own is not renewed meanwhile.
    ///
    /// If the work returns the `Err` of a `Result`, the lock-delay follows. Dropping this future
    /// interrupts the work, with the same effect as `abandon`.
    ///
    /// ```no_run
    /// # async fn example(guard: leasehold::Guard) -> Result<(), leasehold::Error> {
    /// let token = guard.token();
    /// let rows = guard.run(async move { write_report(token).await }).await?;
    /// println!("{rows} rows");
    /// # Ok(())
    /// # }
    /// # async fn write_report(_: leasehold::Token) -> u64 { 0 }
    /// ```
    pub async fn run<T>(self, work: impl Future<Output = T>) -> Result<T, Error> {
        self.run_under(&[], work).await
    }

    /// Like `run`. If this is a hold of several `keys`, the error names them all, because the end of
    /// any one ends the hold.
    pub(super) async fn run_under<T>(
        self,
        keys: &[Vec<u8>],
        work: impl Future<Output = T>,
    ) -> Result<T, Error> {
        self.monitor.note_user();
        self.monitor.note_work(Work::Running);
        tokio::select! {
            biased;
            cause = self.ended() => Err(self.ended_early(keys, cause)),
            done = work => {
                let ended = if is_error(&done) {
                    Box::pin(self.release_after_failure()).await
                } else {
                    self.monitor.note_work(Work::Finished);
                    self.release().await
                };
                match ended {
                    Err(error) if error.kind() == ErrorKind::Lost => {
                        Err(error.about("the work is done, but its lock was lost"))
                    }
                    _ => Ok(done),
                }
            }
        }
    }

    /// Waits for the confirmation only if nothing holds the release back.
    async fn release_after_failure(mut self) -> Result<(), Error> {
        self.monitor.note_work(Work::Failed);
        if !self.leave_to_monitors() && !self.is_followed_by_delay() {
            return self.release().await;
        }
        match self.state() {
            HoldState::Lost(cause) => Err(self.ended_early(&[], Some(cause))),
            _ => Ok(()),
        }
    }

    /// Whether its work has not succeeded, and it has a lock-delay.
    pub(crate) fn is_followed_by_delay(&self) -> bool {
        matches!(self.monitor.work(), Work::Dropped | Work::Failed | Work::Interrupted)
            && self.client.engine.enter(|inner, _| inner.core.has_lock_delay(self.op))
    }

    fn ended_early(&self, keys: &[Vec<u8>], cause: Option<LossCause>) -> Error {
        let name = if keys.len() > 1 {
            format!("at least one of {}", String::from_utf8_lossy(&keys.join(b", ".as_slice())))
        } else {
            self.key().to_owned()
        };
        let text = match cause {
            Some(cause) => format!("{name} was lost: {}", self.monitor.explain(cause)),
            None => format!("{name} was released while work went on under it"),
        };
        Error::new(ErrorCode::LEASE_LOST, text)
    }

    /// Resolves when the hold is lost, and never if it is released.
    ///
    /// Each poll compares the hold's end with the clock. So a task that was paused beyond the end
    /// notices the loss before its next step, provided that it polls this future before the work, as
    /// `run` does.
    ///
    /// The task is woken at that end on any executor, even if the library's thread is stuck. Outside
    /// tokio, a helper thread on the task's own CPUs does that. The exception is a task that spins with
    /// `SCHED_FIFO`, if the library may not give the helper a higher priority: check `remaining` there.
    /// `ulimit -r` sets the highest priority that it may give.
    ///
    /// Each new future sets a timer. That takes a mutex and, outside tokio, a few system calls once a
    /// second. In a hot loop, pin one future and keep it.
    pub fn lost(&self) -> impl Future<Output = LossCause> + Send + 'static {
        self.monitor.lost()
    }

    /// Resolves when the hold is over: with the cause if it was lost, with `None` if it was
    /// released.
    pub fn ended(&self) -> impl Future<Output = Option<LossCause>> + Send + 'static {
        self.monitor.ended()
    }

    /// What is known about this hold, for other threads and tasks.
    pub fn monitor(&self) -> HoldMonitor {
        self.monitor.clone()
    }

    /// The slots of a semaphore that this hold's permits took, numbered from 0. What the semaphore
    /// protects is fenced slot by slot, by the highest token seen of each. Asks the cluster.
    pub fn slots(&self) -> impl Future<Output = Result<Vec<u32>, Error>> + Send + use<> {
        let held = self.held_keys(1);
        async move { Ok(slots_of(&held.await?[0].slots)) }
    }

    /// Asks the cluster for each key of this hold.
    pub(super) fn held_keys(
        &self,
        count: usize,
    ) -> impl Future<Output = Result<Vec<HeldKey>, Error>> + Send + use<> {
        let (client, op) = (Arc::clone(&self.client), self.op);
        async move {
            match client.claim(op).await? {
                Claimed::Holds(held) if count == 1 => Ok(vec![held]),
                // If one key was forced free, the answer has only the others.
                Claimed::HoldsAll(all) if all.len() == count => Ok(all),
                _ => Err(Error::new(ErrorCode::NOT_OWNER, "the hold has ended")),
            }
        }
    }

    /// Requests by other clients to release this lock, made before and from now on. Listening costs
    /// a watch of the key.
    pub fn release_requests(&self) -> Result<ReleaseRequests, Error> {
        self.release_requests_for(self.key.to_vec(), 0)
    }

    /// As `release_requests`, for one of several keys that were granted at once.
    pub(super) fn release_requests_for(
        &self,
        key: Vec<u8>,
        part: u64,
    ) -> Result<ReleaseRequests, Error> {
        let lease = self.client.engine.enter(|inner, _| inner.core.lease_of(self.op));
        let watch = Watch::begin(&self.client, WatchTarget::key(key.clone()), WatchFrom::State)?;
        let client = Client { inner: Arc::clone(&self.client) };
        Ok(ReleaseRequests::new(client, watch, self.monitor(), Subject { key, part, lease }))
    }

    /// Resolves when somebody wants this lock: another request waits for the key, or a client has
    /// asked for a release. So a program can keep a lock between uses, and pay for an acquire only
    /// when the key changes hands.
    ///
    /// The first call of this method or of `is_wanted` begins to listen, which costs a watch of the
    /// key. Waiters and requests that are already there count, and the listening outlasts failures
    /// of connections and nodes. A lock stays wanted even if the waiter gives up. A request with
    /// `no_wait` is not noticed. All holders of a shared lock or a semaphore hear of each waiter.
    ///
    /// Fails with the kind `Lost` if the hold has ended. Any other error means that the key cannot
    /// be watched, for example beyond 2,048 keys of one client. Release the lock in every case.
    ///
    /// ```no_run
    /// # async fn example(guard: leasehold::Guard) -> Result<(), leasehold::Error> {
    /// guard.wanted().await?;
    /// guard.release().await
    /// # }
    /// ```
    pub fn wanted(&self) -> impl Future<Output = Result<(), Error>> + Send + use<> {
        self.listen([&*self.key]).outcome(self.monitor())
    }

    /// Returns whether the lock should be released, because `wanted` has resolved or failed. After
    /// the first call this costs a few nanoseconds. It does not replace the check of `remaining`.
    pub fn is_wanted(&self) -> bool {
        self.listen([&*self.key]).is_decided()
    }

    /// Begins to listen for contenders for the keys of this hold, unless that was done before.
    pub(super) fn listen<'a>(&self, keys: impl IntoIterator<Item = &'a [u8]>) -> &Wanted {
        self.wanted.get_or_init(|| Wanted::listen(&self.client, self.op, &self.monitor, keys))
    }

    /// Makes an exclusive hold shared: it goes on under its token, and waiting readers are let in.
    /// Not possible for a hold with its own TTL or of several keys. Sent by this call, whether or not
    /// it is awaited.
    pub fn downgrade(&self) -> impl Future<Output = Result<(), Error>> + Send + 'static {
        self.change(Intent::Mode(Mode::SHARED))
    }

    /// Makes a shared hold exclusive, if nobody else holds the key; otherwise it fails at once with
    /// `ErrorKind::Conflict`, and the hold stays as it is. It does not queue behind waiting requests,
    /// and gets a new token. Not possible for a hold with its own TTL or of several keys. Sent by
    /// this call, whether or not it is awaited.
    pub fn upgrade(&self) -> impl Future<Output = Result<Token, Error>> + Send + 'static {
        let changed = self.change(Intent::Mode(Mode::EXCLUSIVE));
        let monitor = self.monitor.clone();
        async move { changed.await.map(|()| monitor.token()) }
    }

    /// Replaces the value: at most 4096 bytes. Not possible for a hold with its own TTL or of several
    /// keys. Sent by this call, whether or not it is awaited.
    pub fn set_value(
        &self,
        value: impl Into<Vec<u8>>,
    ) -> impl Future<Output = Result<(), Error>> + Send + 'static {
        self.change(Intent::Value(value.into()))
    }

    fn change(&self, intent: Intent) -> impl Future<Output = Result<(), Error>> + Send + use<> {
        let started = self.client.engine.enter(|inner, now| {
            let call = inner.core.change(now, self.op, intent);
            inner.await_confirmation(call)
        });
        async move {
            let (_, answer) = started?;
            Ok(answer.await.unwrap_or_else(|_| Err(runtime_ended()))?)
        }
    }

    /// Whether the session's lease carries the hold; false if it has a lease of its own.
    pub const fn is_renewed(&self) -> bool {
        self.session.is_some()
    }

    /// Renews the hold's lease now and returns how long it is valid. A hold with a lease of its own
    /// needs this; others are renewed anyway. Sent by this call, whether or not it is awaited.
    pub fn renew(&self) -> impl Future<Output = Result<Duration, Error>> + Send + 'static {
        let started = self.client.engine.enter(|inner, now| {
            let call = inner.core.renew(now, self.op);
            inner.await_confirmation(call)
        });
        let monitor = self.monitor.clone();
        async move {
            let (_, answer) = started?;
            answer.await.unwrap_or_else(|_| Err(runtime_ended()))?;
            Ok(monitor.remaining())
        }
    }

    /// Lets another process continue the hold under the same token; nothing is released. Returns
    /// the guard if its session's lease carries it (see `LockRequest::with_own_ttl`), or if it was
    /// lost.
    pub fn hand_over(self) -> Result<Handover, Self> {
        self.hand_over_by(Core::hand_over)
    }

    pub(super) fn hand_over_by(
        mut self,
        detach: fn(&mut Core, BootTime, OpId) -> Option<Passed>,
    ) -> Result<Handover, Self> {
        let handed = self.client.engine.enter(|inner, now| {
            let passed = detach(&mut inner.core, now, self.op)?;
            let handover = Handover::new(inner.core.cluster(), passed);
            Some(handover)
        });
        match handed {
            Some(handover) => {
                self.released = true;
                self.monitor.announce();
                Ok(handover)
            }
            None => Err(self),
        }
    }

    /// Gives the lock up after its work was interrupted, without waiting. The key stays taken for the
    /// lock-delay, as it does after a loss.
    pub fn abandon(self) {
        self.monitor.note_work(Work::Interrupted);
        drop(self);
    }

    /// Releases the lock after its work has succeeded, without waiting. Unlike after a drop, no lock-delay follows.
    pub fn finish(mut self) {
        self.start_release(None);
    }

    /// Marks a guard that the program has not received yet. Dropping such a guard starts no lock-delay.
    pub(super) const fn set_unseen(&mut self, is_unseen: bool) {
        self.is_unseen = is_unseen;
    }

    /// Whether its owner reports every failure (`Config::with_explicit_failures`).
    fn has_explicit_failures(&self) -> bool {
        self.client.config.has_explicit_failures
    }

    /// Releases the lock and waits until the cluster has confirmed it. The hold ends with this call,
    /// whatever the answer is. If the deadline passes first, the library goes on releasing for as
    /// long as the lease lives.
    ///
    /// It fails with the kind `Lost` only if the lock was lost before. Within a fifth of the TTL of expiring, the
    /// lock-delay follows all the same, because you may have stopped for lack of time. The call then waits for at
    /// most that fifth, and can fail with `deadline` if the lock-delay takes longer. A lock with a fixed TTL gets
    /// an ordinary release, however late. So does work that succeeds under `run` or a group's `run_until` while
    /// its lock is valid.
    pub async fn release(mut self) -> Result<(), Error> {
        let (waiter, answer) = oneshot::channel();
        self.start_release(Some(waiter));
        answer.await.unwrap_or_else(|_| Err(runtime_ended()))?;
        Ok(())
    }

    fn start_release(&mut self, waiter: Option<Waiter<()>>) {
        self.released = true;
        // The core may see the release only later.
        self.monitor.mark_released();
        self.client.engine.release(Release { op: self.op, waiter });
        self.monitor.announce();
    }

    /// Ends the hold after a failure. Returns whether its release now waits for the users of its monitors.
    pub(crate) fn leave_to_monitors(&mut self) -> bool {
        if self.has_explicit_failures() {
            return false;
        }
        let Some(let_go) = self.monitor.end_under_monitors() else { return false };
        self.released = true;
        let (client, session, op) = (Arc::clone(&self.client), self.session.take(), self.op);
        self.client.engine.spawn_apart(async move {
            let_go.await;
            client.engine.release(Release { op, waiter: None });
            drop(session);
        });
        self.monitor.announce();
        true
    }
}

impl Drop for Guard {
    fn drop(&mut self) {
        if self.released {
            return;
        }
        if std::thread::panicking() {
            self.monitor.note_work(Work::Interrupted);
        }
        if !self.is_unseen && !self.has_explicit_failures() {
            self.monitor.note_drop();
            if self.leave_to_monitors() {
                return;
            }
        }
        self.start_release(None);
    }
}
