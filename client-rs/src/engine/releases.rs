//! Releases on their way to the core, so that their callers need not wait for its lock.
//!
//! Invariant: whoever enters the core first starts the releases that are here. So a later call never
//! overtakes a release.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::sync::Notify;

use super::completions::{Delivery, Waiter};
use super::{Engine, Inner, deliver};
use crate::clock::BootTime;
use crate::core::OpId;

/// The request to release one hold.
#[derive(Debug)]
pub(crate) struct Release {
    pub(crate) op: OpId,
    /// The caller that waits for the confirmation, if any.
    pub(crate) waiter: Option<Waiter<()>>,
}

impl Release {
    /// Passes it to the core. Returns the refusal for its caller, if there is one.
    fn start(self, inner: &mut Inner, now: BootTime) -> Option<Delivery> {
        let started = inner.core.release(now, self.op, self.waiter.is_some());
        let waiter = self.waiter?;
        if started.is_err() {
            return Some(Delivery::Done(waiter, started));
        }
        inner.completions.of_release(self.op, waiter);
        None
    }
}

/// The releases that the core has not seen yet.
#[derive(Debug, Default)]
pub(super) struct Releases {
    queue: Mutex<VecDeque<Release>>,
    /// Mirrors the queue, so that entering the core usually takes no second lock.
    has_any: AtomicBool,
    /// Signalled when a caller has left its release to the task.
    left: Notify,
    has_task_ended: AtomicBool,
}

impl Releases {
    fn queue(&self) -> MutexGuard<'_, VecDeque<Release>> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn pop(&self) -> Option<Release> {
        let mut queue = self.has_any.load(Ordering::Acquire).then(|| self.queue())?;
        let release = queue.pop_front();
        self.has_any.store(!queue.is_empty(), Ordering::Release);
        release
    }

    /// Passes all releases to the core. Returns the refusals for their callers.
    pub(super) fn start(&self, inner: &mut Inner, now: BootTime) -> Vec<Delivery> {
        let mut refusals = Vec::new();
        while let Some(release) = self.pop() {
            refusals.extend(release.start(inner, now));
        }
        refusals
    }

    /// Records the end of the task, and ends the waits for the releases that were left to it.
    pub(super) fn end(&self) {
        self.has_task_ended.store(true, Ordering::Release);
        let left = std::mem::take(&mut *self.queue());
        drop(left);
    }
}

impl Engine {
    /// Starts a release, or leaves it to the client's task if another thread is in the core.
    pub(crate) fn release(self: &Arc<Self>, release: Release) {
        self.count_caller();
        if let Some(inner) = self.try_lock() {
            return deliver(self.enter_locked(inner, |inner, now| release.start(inner, now)));
        }
        let mut queue = self.releases.queue();
        queue.push_back(release);
        self.releases.has_any.store(true, Ordering::Release);
        drop(queue);
        match self.try_lock() {
            Some(inner) => self.enter_locked(inner, |_, _| ()),
            None if self.releases.has_task_ended.load(Ordering::Acquire) => self.enter(|_, _| ()),
            None => self.releases.left.notify_one(),
        }
    }
}

/// Starts the releases that callers have left behind. Never ends.
pub(super) async fn start_left<T>(engine: &Arc<Engine>) -> T {
    loop {
        engine.releases.left.notified().await;
        if engine.releases.has_any.load(Ordering::Acquire) {
            engine.enter(|_, _| ());
        }
    }
}
