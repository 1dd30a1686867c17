//! One partition while a worker owns it.
//!
//! Invariant: the lock is not released within a time that `remaining` has promised, unless the
//! `Partition` was dropped. That is why `remaining` is never longer than the grace.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::Poll;
use std::time::Duration;

use leasehold_protocol::ids::Token;
use leasehold_protocol::lease::margin;
use tokio::sync::{Notify, mpsc, oneshot, watch};

use super::keys::count_value;
use crate::clock::BootTime;
use crate::core::Work;
use crate::error::Error;
use crate::lock::{Guard, HoldMonitor, LockRequest};

/// A partition that this worker owns. Dropping it releases the partition, and the group's lock-delay
/// follows unless you call `finish`. Under `Group::run_until` and its like, the release waits for the end of the
/// work, whose result decides that.
#[derive(Debug)]
#[must_use = "dropping it releases the partition"]
pub struct Partition {
    number: u32,
    key: String,
    monitor: PartitionMonitor,
    /// The partition is released when the last owner drops this.
    in_use: Arc<oneshot::Sender<()>>,
    /// Whether dropping this value counts as a success.
    is_drop_a_success: bool,
}

impl Partition {
    /// Its number, from 0 on.
    pub const fn number(&self) -> u32 {
        self.number
    }

    /// The key of its lock.
    pub fn key(&self) -> &str {
        &self.key
    }

    /// The fencing token, which is higher for each new owner. Pass it along with every write.
    pub fn token(&self) -> Token {
        self.monitor.hold.token()
    }

    /// For how long it is certainly this worker's, at most the grace; zero once it is not.
    pub fn remaining(&self) -> Duration {
        self.monitor.remaining()
    }

    /// Reports that the work is not stuck: see `Group::progress_timeout`.
    pub fn progress(&self) {
        self.monitor.hold.progress();
    }

    /// Whether the work must end, because the partition moves or is lost. If `remaining` is not
    /// zero, there is that much time for a last checkpoint.
    pub fn is_stopping(&self) -> bool {
        self.monitor.is_stopping()
    }

    /// Resolves when `is_stopping` becomes true.
    pub async fn stopping(&self) {
        self.monitor.stopping().await;
    }

    /// What is known about this partition, for other tasks. It keeps nothing alive.
    pub fn monitor(&self) -> PartitionMonitor {
        self.monitor.clone()
    }

    /// Releases the partition after its work has succeeded or has stopped in order.
    pub fn finish(mut self) {
        self.is_drop_a_success = true;
    }

    /// Gives the partition up after its work was interrupted, so that the group's lock-delay follows.
    /// A panic and the end of the grace have the same effect.
    pub fn abandon(self) {
        self.monitor.note_work(Work::Interrupted);
    }

    /// Releases the partition after its work has failed. `Worker::next` returns it again after a
    /// pause and the lock-delay; see `Group::run_restarting`.
    pub fn restart(self) {
        self.monitor.note_work(Work::Failed);
        self.monitor.record_failure();
    }

    /// Releases the partition with the lock-delay, but without a pause. For the command line.
    #[doc(hidden)]
    pub fn fail(self) {
        self.monitor.note_work(Work::Failed);
    }

    /// Counts this run as failed, however it ends. For the command line, whose commands can crash.
    #[doc(hidden)]
    pub fn record_failure(&self) {
        self.monitor.record_failure();
    }

    /// Call it when the program gets the partition.
    pub(super) const fn expect_finish(&mut self) {
        self.is_drop_a_success = false;
    }

    /// Returns a second owner of the partition.
    pub(super) fn share(&self) -> Self {
        let (key, in_use) = (self.key.clone(), Arc::clone(&self.in_use));
        Self {
            number: self.number,
            key,
            monitor: self.monitor(),
            in_use,
            is_drop_a_success: self.is_drop_a_success,
        }
    }
}

impl Drop for Partition {
    fn drop(&mut self) {
        if std::thread::panicking() || self.remaining().is_zero() {
            self.monitor.note_work(Work::Interrupted);
        } else if !self.is_drop_a_success {
            self.monitor.hold.note_drop();
        }
    }
}

/// See `Partition::monitor`.
#[derive(Clone, Debug)]
pub struct PartitionMonitor {
    hold: HoldMonitor,
    grace: Duration,
    notice: Arc<Notice>,
}

/// The request to stop, and how the work has ended.
#[derive(Debug)]
struct Notice {
    /// The end of the grace; `BootTime::NEVER` before the request.
    deadline: AtomicU64,
    given: Notify,
    failed_at: OnceLock<BootTime>,
}

impl PartitionMonitor {
    /// The partition's lock. It counts as released after the grace has run out.
    pub const fn hold(&self) -> &HoldMonitor {
        &self.hold
    }

    /// See `Partition::remaining`.
    pub fn remaining(&self) -> Duration {
        let now = BootTime::now();
        self.deadline().since(now).min(self.grace).min(self.hold.remaining())
    }

    /// See `Partition::is_stopping`.
    pub fn is_stopping(&self) -> bool {
        self.deadline() != BootTime::NEVER || self.hold.remaining().is_zero()
    }

    /// See `Partition::stopping`.
    pub async fn stopping(&self) {
        let given = self.notice.given.notified();
        if !self.is_stopping() {
            tokio::select! {
                biased;
                () = given => {}
                _ = self.hold.ended() => {}
            }
        }
    }

    /// Resolves when the partition is no longer this worker's. Each poll compares with the clock.
    pub async fn ended(&self) {
        let mut released = pin!(self.hold.ended());
        let ended = poll_fn(|context| {
            if self.remaining().is_zero() {
                Poll::Ready(None)
            } else {
                released.as_mut().poll(context)
            }
        });
        ended.await;
    }

    pub(super) fn note_work(&self, work: Work) {
        self.hold.note_work(work);
    }

    pub(super) fn record_failure(&self) {
        self.notice.failed_at.get_or_init(BootTime::now);
    }

    pub(super) fn failed_at(&self) -> Option<BootTime> {
        self.notice.failed_at.get().copied()
    }

    /// Returns whether the work was asked to stop before this time.
    pub(super) fn was_stopped_before(&self, time: BootTime) -> bool {
        self.deadline() < time.after(self.grace)
    }

    fn deadline(&self) -> BootTime {
        BootTime(self.notice.deadline.load(Ordering::SeqCst))
    }

    /// Asks the work to stop, and resolves when its grace is over.
    async fn give_notice(&self) {
        self.notice.deadline.store(BootTime::now().after(self.grace).0, Ordering::SeqCst);
        self.notice.given.notify_waiters();
        // Counted again, for a reader that has just missed the deadline.
        let end = BootTime::now().after(self.grace + margin(self.grace));
        while BootTime::now() < end {
            tokio::time::sleep(end.since(BootTime::now())).await;
        }
    }
}

/// Pause before a value that the cluster has refused is sent again.
pub(super) const PUBLISH_AGAIN_AFTER: Duration = Duration::from_millis(500);

/// The group's number of partitions, which the value of each hold shows.
pub(super) struct Count {
    pub(super) requested: u32,
    pub(super) present: watch::Receiver<u32>,
}

impl Count {
    /// Keeps the value up to date as the group grows. Never returns.
    async fn follow(mut self, hold: &Guard) {
        let mut shown = self.requested;
        while let Ok(count) =
            self.present.wait_for(|count| *count > shown).await.map(|count| *count)
        {
            match hold.set_value(count_value(count)).await {
                Ok(()) => shown = count,
                Err(_) => tokio::time::sleep(PUBLISH_AGAIN_AFTER).await,
            }
        }
        std::future::pending::<()>().await;
    }
}

/// The claim of one partition, from the request to the release.
pub(super) struct Tenure {
    pub(super) number: u32,
    pub(super) request: LockRequest,
    pub(super) grace: Duration,
    pub(super) count: Count,
    pub(super) out: mpsc::Sender<Partition>,
    /// Resolves when the partition must be given up.
    pub(super) stop: oneshot::Receiver<()>,
    /// Closed when the worker leaves.
    pub(super) worker: mpsc::Sender<Partition>,
}

impl Tenure {
    /// Returns whether the work has ended unasked.
    pub(super) async fn run(self) -> Result<bool, Error> {
        let Self { number, request, grace, count, out, mut stop, worker } = self;
        let mut guard = tokio::select! {
            biased;
            _ = &mut stop => return Ok(false),
            granted = request => granted?,
        };
        let notice = Notice {
            deadline: AtomicU64::new(BootTime::NEVER.0),
            given: Notify::new(),
            failed_at: OnceLock::new(),
        };
        let monitor = PartitionMonitor { hold: guard.monitor(), grace, notice: Arc::new(notice) };
        let (in_use, dropped) = oneshot::channel();
        let key = guard.key().to_owned();
        // Until the program has it, no work can have failed.
        let partition = Partition {
            number,
            key,
            monitor: monitor.clone(),
            in_use: Arc::new(in_use),
            is_drop_a_success: true,
        };
        let mut used = pin!(async {
            let _ = out.send(partition).await;
            let _ = dropped.await;
        });
        let stopped = async {
            let _ = stop.await;
            monitor.give_notice().await;
        };
        tokio::select! {
            biased;
            () = &mut used => {}
            () = stopped => monitor.note_work(Work::Interrupted),
            _ = guard.ended() => {
                monitor.note_work(Work::Interrupted);
                if monitor.hold.has_outlasted_close() {
                    // The work was promised time, and the lease expires within its TTL.
                    let _ = tokio::time::timeout(monitor.hold.ttl(), used).await;
                } else if monitor.hold.is_stuck() {
                    // Until this claim ends, the worker does not join again and takes no partitions.
                    tokio::select! {
                        () = used => {}
                        () = worker.closed() => {}
                    }
                }
            }
            () = count.follow(&guard) => {}
        }
        let is_unasked = !monitor.is_stopping();
        monitor.hold.retract();
        if matches!(monitor.hold.work(), Work::Dropped | Work::Failed) && guard.leave_to_monitors()
        {
            return Ok(is_unasked);
        }
        let is_held_back = guard.is_followed_by_delay();
        tokio::select! {
            biased;
            // If this fails, the lock was lost, or the library keeps trying.
            _ = guard.release() => {}
            // A worker that leaves ends its session, and the cluster then keeps the lock-delay.
            () = worker.closed(), if is_held_back => {}
        }
        Ok(is_unasked)
    }
}
