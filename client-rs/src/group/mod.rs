//! Partition groups: numbered partitions, shared evenly among the workers that are alive.
//!
//! ```no_run
//! # async fn example(client: leasehold::Client) -> Result<(), leasehold::Error> {
//! let stop = std::future::pending(); // or a signal
//! client.group("orders", 256).run_until(stop, |partition| async move {
//!     while !partition.is_stopping() {
//!         process_batch(partition.number(), partition.token()).await;
//!     }
//!     Ok(()) // after the last checkpoint: the partition moves now
//! }).await
//! # }
//! # async fn process_batch(_: u32, _: leasehold::Token) {}
//! ```
//!
//! Each partition is an ordinary lock, with a fencing token, so it never has two owners. The shares
//! of the workers differ by at most one, and a worker that joins or leaves moves no more partitions
//! than that needs. Workers beyond the number of partitions stand by.

mod backoff;
mod driver;
mod keys;
mod member;
mod partition;
mod plan;
mod restarts;
mod roster;
mod status;
#[cfg(test)]
mod tests;
mod view;
mod work;

use std::sync::Arc;
use std::time::Duration;

use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::limits::{LOCK_DELAY_MS_MAX, PERMITS_MAX};
use tokio::sync::{mpsc, oneshot};

use self::driver::Driver;
pub use self::partition::{Partition, PartitionMonitor};
pub use self::status::{GroupStatus, Owner};
use crate::client::Client;
use crate::core::Options;
use crate::error::Error;
use crate::lock::millis;

/// The TTL unless another is set.
const TTL: Duration = Duration::from_secs(15);
const GRACE_MIN: Duration = Duration::from_millis(100);
const GRACE_MAX: Duration = Duration::from_secs(600);

impl Client {
    /// Begins to join the group with this name, which has 1 to 1,024 partitions. All its workers
    /// must state the same number, unless they are [independent](Group::independent). Its locks are the keys that begin with `NAME/{group}/`.
    pub fn group(&self, name: impl Into<String>, partitions: u32) -> Group {
        let (client, name, lock_delay) = (self.clone(), name.into(), Duration::ZERO);
        let (grace, progress_timeout) = (None, None);
        Group {
            client,
            name,
            partitions,
            ttl: TTL,
            grace,
            lock_delay,
            progress_timeout,
            is_patient: false,
            is_independent: false,
            backs_off: true,
        }
    }
}

/// A group, and the settings with which a worker joins it.
#[derive(Clone, Debug)]
#[must_use = "it does nothing until it is joined or run"]
pub struct Group {
    client: Client,
    name: String,
    partitions: u32,
    ttl: Duration,
    grace: Option<Duration>,
    lock_delay: Duration,
    progress_timeout: Option<Duration>,
    is_patient: bool,
    is_independent: bool,
    backs_off: bool,
}

impl Group {
    /// For how long the partitions of a worker that died stay without an owner: 1 s to 600 s, or from
    /// 250 ms with fast failover.
    /// Default 15 s.
    pub const fn ttl(mut self, ttl: Duration) -> Self {
        self.ttl = ttl;
        self
    }

    /// How long work may take to finish after it was asked to stop: 100 ms to 600 s. After that the
    /// partition moves anyway. Default: the TTL.
    pub const fn grace(mut self, grace: Duration) -> Self {
        self.grace = Some(grace);
        self
    }

    /// Sets a lock-delay for each partition, see `LockRequest::lock_delay`.
    pub const fn lock_delay(mut self, delay: Duration) -> Self {
        self.lock_delay = delay;
        self
    }

    /// Gives all partitions up if the work for one does not call `Partition::progress` this often: see
    /// `LockRequest::progress_timeout`. The worker joins again when that work has ended.
    pub const fn progress_timeout(mut self, timeout: Duration) -> Self {
        self.progress_timeout = Some(timeout);
        self
    }

    /// Declares that the work of a partition does not depend on their number, as in a Kafka topic. This
    /// worker may then state more partitions than the group has. They start once all workers do.
    pub const fn independent(mut self) -> Self {
        self.is_independent = true;
        self
    }

    /// Joins in the background, however long the cluster is unavailable. `join` then returns at once,
    /// and `Worker::next` returns the cluster's refusals.
    pub const fn patient(mut self) -> Self {
        self.is_patient = true;
        self
    }

    /// Keeps the pause after each failure at 1 s. For the command line.
    #[doc(hidden)]
    pub const fn without_backoff(mut self) -> Self {
        self.backs_off = false;
        self
    }

    /// Joins the group, with a session of its own. Fails with `limit_mismatch` if its workers have
    /// stated another number of partitions, until the last of them has released its partitions. After
    /// that, the worker waits out any lock-delays that they have left.
    pub async fn join(self) -> Result<Worker, Error> {
        let has_explicit_failures = self.client.inner.config.has_explicit_failures;
        let (out, partitions) = mpsc::channel(self.check()?);
        let (stay, leave) = oneshot::channel();
        let (ended, end) = oneshot::channel();
        let engine = Arc::clone(&self.client.inner.engine);
        let driver = Driver::join(self, out).await?;
        engine.spawn_apart(async move { ended.send(driver.run(leave).await) });
        Ok(Worker { partitions, stay, end: Some(end), has_explicit_failures })
    }

    /// Joins the group, and runs `work` in a task of its own for each partition that this worker
    /// gets. When `stop` resolves, it hands all partitions over and returns. Outside tokio, the work
    /// runs as in `run_until_local`.
    ///
    /// The work should return soon after `Partition::is_stopping`. It is dropped where it waits if
    /// the grace runs out or the partition is lost. Work that returns unasked is started again after
    /// a second. If it fails, the worker leaves and returns that error; see `run_restarting`.
    /// Dropping this future interrupts the work, so the lock-delay follows.
    pub async fn run_until<E, F>(
        self,
        stop: impl Future<Output = ()>,
        work: impl FnMut(Partition) -> F,
    ) -> Result<(), E>
    where
        F: Future<Output = Result<(), E>> + Send + 'static,
        E: From<Error> + Send + 'static,
    {
        self.run_restarting(stop, work, |_, error| Err(error)).await
    }

    /// Like `run_until`, but passes each error of the work to `on_error`, with the partition's
    /// number. If that returns `Ok`, the other partitions go on, and the work starts again under a
    /// new token. If it returns an error, the worker leaves.
    ///
    /// The pause before a restart is 1 s, and doubles with each failure up to 30 s. It is 1 s again
    /// after work has succeeded or has run for 30 s. A partition can move during its pause. A panic
    /// ends the worker.
    ///
    /// If the work of all its partitions has failed three times in a row, and other workers stand by,
    /// the worker hands its partitions over and stands by behind them.
    pub async fn run_restarting<E, F>(
        self,
        stop: impl Future<Output = ()>,
        mut work: impl FnMut(Partition) -> F,
        on_error: impl FnMut(u32, E) -> Result<(), E>,
    ) -> Result<(), E>
    where
        F: Future<Output = Result<(), E>> + Send + 'static,
        E: From<Error> + Send + 'static,
    {
        let start = |it: Partition| work::in_task(work::while_owned(it.share(), work(it)));
        work::supervise(self.join().await?, stop, start, on_error).await
    }

    /// Like `run_until`, for work that is not `Send` or not `'static`, as on glommio and monoio. This
    /// future itself polls the work of all partitions, so none of it may block.
    pub async fn run_until_local<E: From<Error>, F: Future<Output = Result<(), E>>>(
        self,
        stop: impl Future<Output = ()>,
        work: impl FnMut(Partition) -> F,
    ) -> Result<(), E> {
        self.run_restarting_local(stop, work, |_, error| Err(error)).await
    }

    /// Like `run_restarting`, for such work.
    pub async fn run_restarting_local<E: From<Error>, F: Future<Output = Result<(), E>>>(
        self,
        stop: impl Future<Output = ()>,
        mut work: impl FnMut(Partition) -> F,
        on_error: impl FnMut(u32, E) -> Result<(), E>,
    ) -> Result<(), E> {
        let start = |it: Partition| work::while_owned(it.share(), work(it));
        work::supervise(self.join().await?, stop, start, on_error).await
    }

    /// Returns the number of partitions if the settings are in range.
    fn check(&self) -> Result<usize, Error> {
        let partitions = self.partitions;
        if !(1..=PERMITS_MAX).contains(&partitions) {
            let text =
                format!("{partitions} partitions are out of range: a group has 1 to {PERMITS_MAX}");
            return Err(Error::new(ErrorCode::PERMITS_OUT_OF_RANGE, text));
        }
        if let Some(grace) = self.grace.filter(|it| !(GRACE_MIN..=GRACE_MAX).contains(it)) {
            let ms = grace.as_millis();
            let text = format!("a grace of {ms} ms is out of range: it is 100 to 600,000 ms");
            return Err(Error::new(ErrorCode::DELAY_OUT_OF_RANGE, text));
        }
        if millis(self.lock_delay) > LOCK_DELAY_MS_MAX.into() {
            return Err(ErrorCode::DELAY_OUT_OF_RANGE.into());
        }
        let options = Options { progress_timeout: self.progress_timeout, ..Options::PLAIN };
        options.check_progress_timeout(false)?;
        Ok(partitions as usize)
    }
}

/// A member of a group. It outlasts outages, and joins again by itself if its session was lost.
/// Dropping it leaves the group in the background.
#[derive(Debug)]
#[must_use = "dropping it leaves the group"]
pub struct Worker {
    partitions: mpsc::Receiver<Partition>,
    /// The driver leaves when this is dropped.
    stay: oneshot::Sender<()>,
    /// `None` once the driver's result was returned.
    end: Option<oneshot::Receiver<Result<(), Error>>>,
    /// See `Config::with_explicit_failures`.
    has_explicit_failures: bool,
}

impl Worker {
    /// Waits for the next partition that this worker gets. An error is the last item: the cluster
    /// has refused something, and the worker has left. Dropping the future loses nothing.
    pub async fn next(&mut self) -> Option<Result<Partition, Error>> {
        while let Some(mut partition) = self.partitions.recv().await {
            if !partition.is_stopping() {
                if !self.has_explicit_failures {
                    partition.expect_finish();
                }
                return Some(Ok(partition));
            }
        }
        let result = self.end.as_mut()?.await;
        self.end = None;
        result.ok()?.err().map(Err)
    }

    /// Leaves the group. Returns when each of its partitions was dropped, or had its grace.
    pub async fn leave(self) -> Result<(), Error> {
        let Self { partitions, stay, end, .. } = self;
        drop((stay, partitions));
        match end {
            Some(end) => end.await.unwrap_or(Ok(())),
            None => Ok(()),
        }
    }
}
