//! Tells a holder that somebody wants its lock.
//!
//! A task for each key watches the key from its state on, so a waiter is found whether it came
//! before the watch, after it, or during a gap. The first outcome of any task is final, and ends all
//! of them.

use std::future::{Future, poll_fn};
use std::sync::{Arc, OnceLock};
use std::task::Poll;
use std::time::Duration;

use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::event::{EndReason, EventKind};
use leasehold_protocol::ids::{LeaseId, Revision, Token};
use leasehold_protocol::reply::KeyInfo;
use tokio::sync::Notify;

use super::monitor::HoldMonitor;
use crate::client::{Client, ClientInner};
use crate::core::OpId;
use crate::error::{Error, ErrorKind, runtime_ended};
use crate::keys::KeyState;
use crate::watch::{Watch, WatchItem};

/// Pause before a read is repeated that the cluster could not answer.
const READ_PAUSE: Duration = Duration::from_millis(200);

/// The first outcome of any task. Waiting on tokio's `watch` would panic while the thread ends.
#[derive(Debug, Default)]
struct Outcome {
    /// `Ok` if the lock is wanted.
    first: OnceLock<Result<(), Error>>,
    decided: Notify,
}

impl Outcome {
    fn decide(&self, outcome: impl FnOnce() -> Result<(), Error>) {
        self.first.get_or_init(outcome);
        self.decided.notify_waiters();
    }

    async fn wait(&self) -> Result<(), Error> {
        loop {
            let decided = self.decided.notified();
            if let Some(first) = self.first.get() {
                return first.clone();
            }
            decided.await;
        }
    }
}

/// A task's share of the outcome. If the task is dropped with its runtime, that is the outcome.
struct Vote(Arc<Outcome>);

impl Drop for Vote {
    fn drop(&mut self) {
        self.0.decide(|| Err(runtime_ended().into()));
    }
}

/// The guard's end of the tasks.
#[derive(Debug)]
pub(super) struct Wanted(Arc<Outcome>);

impl Wanted {
    /// Starts a task for each key of a hold.
    pub(super) fn listen<'a>(
        client: &Arc<ClientInner>,
        op: OpId,
        hold: &HoldMonitor,
        keys: impl IntoIterator<Item = &'a [u8]>,
    ) -> Self {
        let outcome = Arc::<Outcome>::default();
        let engine = &client.engine;
        for key in keys {
            let client = Client { inner: Arc::clone(client) };
            let listener = Listener { client, op, key: key.to_vec(), token: hold.token() };
            engine.spawn_apart(listener.run(hold.clone(), Vote(Arc::clone(&outcome))));
        }
        Self(outcome)
    }

    /// Returns whether there is an outcome. This is one atomic load.
    pub(super) fn is_decided(&self) -> bool {
        self.0.first.get().is_some()
    }

    /// Waits for the outcome. The hold's end takes precedence, and needs no task to be noticed.
    pub(super) fn outcome(
        &self,
        hold: HoldMonitor,
    ) -> impl Future<Output = Result<(), Error>> + Send + use<> {
        let outcome = Arc::clone(&self.0);
        async move {
            tokio::select! {
                biased;
                error = end_of(&hold) => Err(error),
                outcome = outcome.wait() => outcome,
            }
        }
    }
}

fn ended() -> Error {
    Error::new(ErrorCode::NOT_OWNER, "the hold has ended")
}

async fn end_of(hold: &HoldMonitor) -> Error {
    let lost = |cause| {
        Error::new(ErrorCode::NOT_OWNER, format!("the lock was lost: {}", hold.explain(cause)))
    };
    hold.ended().await.map_or_else(ended, lost)
}

/// Follows one key of a hold.
struct Listener {
    client: Client,
    op: OpId,
    key: Vec<u8>,
    /// The hold's lowest token. Further keys and upgrades have higher ones, and earlier holds of the
    /// same lease have lower ones.
    token: Token,
}

impl Listener {
    async fn run(self, hold: HoldMonitor, vote: Vote) {
        let outcome = tokio::select! {
            biased;
            _ = vote.0.wait() => return,
            error = end_of(&hold) => Err(error),
            outcome = self.until_wanted() => outcome,
        };
        vote.0.decide(|| outcome);
    }

    async fn until_wanted(&self) -> Result<(), Error> {
        let engine = &self.client.inner.engine;
        let lease = engine.enter(|inner, _| inner.core.lease_of(self.op)).ok_or_else(ended)?;
        let watch = Watch::of_kept_key(&self.client.inner, self.key.clone())?;
        let id = watch.id();
        // The cluster does not know who waits within the session. The core signals the watch when
        // such a waiter comes, and that wakes this task.
        let in_session = poll_fn(|_| {
            let waits =
                engine.enter(|inner, _| inner.core.poll_local_queue(self.op, &self.key, id));
            if waits { Poll::Ready(()) } else { Poll::Pending }
        });
        tokio::select! {
            // The line is checked last, because polling the watch consumes the signal.
            biased;
            outcome = self.follow(watch, lease) => outcome,
            () = in_session => Ok(()),
        }
    }

    async fn follow(&self, mut watch: Watch, lease: LeaseId) -> Result<(), Error> {
        // Changes up to this revision were covered by a read.
        let mut known = Revision(0);
        while let Some(item) = watch.next().await {
            let is_wanted = match item? {
                WatchItem::State { keys, first: true, .. } => {
                    if let Some(shown) = keys.first().and_then(|info| self.in_state(lease, info)) {
                        shown
                    } else {
                        // A state shows only the first holders. It may also be older than the
                        // grant, and then the holder itself can appear as a waiter.
                        let read = self.read(lease).await?;
                        known = read.revision;
                        self.in_state(lease, &read.info).ok_or_else(ended)?
                    }
                }
                WatchItem::Change { revision, events, .. } if revision > known => {
                    let outcome = events.iter().find_map(|event| in_event(lease, &event.kind));
                    outcome.transpose()?.is_some()
                }
                _ => false,
            };
            if is_wanted {
                return Ok(());
            }
        }
        Err(runtime_ended().into())
    }

    /// Returns whether the key is wanted; `None` if the hold is not among the holders shown.
    fn in_state(&self, lease: LeaseId, info: &KeyInfo) -> Option<bool> {
        let holder = info.holders.iter().find(|it| it.lease == lease && it.token >= self.token)?;
        Some(info.waiters_total > 0 || holder.asked.is_some())
    }

    /// Reads the key from this holder on. Outlasts outages, as the watch does.
    async fn read(&self, lease: LeaseId) -> Result<KeyState, Error> {
        loop {
            let read = self.client.get(self.key.clone()).holders_after(LeaseId(lease.0 - 1)).await;
            match read.as_ref().map_err(Error::kind) {
                Err(ErrorKind::Unavailable | ErrorKind::Unknown) => {}
                _ => return read,
            }
            tokio::time::sleep(READ_PAUSE).await;
        }
    }
}

fn in_event(holder: LeaseId, event: &EventKind) -> Option<Result<(), Error>> {
    match event {
        EventKind::Queued { .. } => Some(Ok(())),
        EventKind::YieldAsked { lease, .. } if *lease == holder => Some(Ok(())),
        EventKind::Ended { lease, reason, .. }
            if *lease == holder && *reason != EndReason::Upgraded =>
        {
            Some(Err(ended()))
        }
        _ => None,
    }
}
