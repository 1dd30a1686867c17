//! Events on their way to the calling program.
//!
//! The queue does not hold events but the objects that have some, each once. So
//! the queue is never longer than the number of handles, however late the program asks.

use std::collections::BTreeMap;
use std::mem;
use std::os::fd::{AsFd as _, BorrowedFd, OwnedFd};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};

use rustix::event::{EventfdFlags, eventfd};

use super::error::{self, Failure};
use super::time::Time;

/// Where a source stands in the queue; 0 for nowhere. Changed under the queue's lock only.
#[derive(Debug, Default)]
pub(crate) struct Ticket(AtomicU64);

/// An object that has events.
pub(crate) trait Queued {
    fn ticket(&self) -> &Ticket;
}

/// What may still come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outlook {
    Events,
    /// The client's thread has ended: what is there may be reported, and nobody waits for more.
    Interrupted,
    /// The client was closed, and nobody wants its events.
    Closed,
}

struct Queue<S> {
    /// By ticket, the longest waiting first.
    sources: BTreeMap<u64, S>,
    last_ticket: u64,
    outlook: Outlook,
    /// The program has asked for the descriptor.
    watched: bool,
    /// The descriptor is readable.
    signalled: bool,
    /// A thread waits in `leasehold_dispatch`, and was not woken yet.
    has_sleeper: bool,
}

impl<S> Queue<S> {
    fn is_ready(&self) -> bool {
        self.outlook != Outlook::Events || !self.sources.is_empty()
    }
}

/// The events of one client.
pub(crate) struct Events<S> {
    queue: Mutex<Queue<S>>,
    arrived: Condvar,
    fd: OwnedFd,
    dispatching: AtomicBool,
    /// Mirrors `Queue::is_ready`, for a poll that takes no lock.
    is_ready: AtomicBool,
}

impl<S: Queued> Events<S> {
    pub(crate) fn new() -> Result<Self, Failure> {
        let fd = eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)
            .map_err(|error| Failure::new(error::NO_RESOURCES, error.to_string()))?;
        let queue = Mutex::new(Queue {
            sources: BTreeMap::new(),
            last_ticket: 0,
            outlook: Outlook::Events,
            watched: false,
            signalled: false,
            has_sleeper: false,
        });
        let arrived = Condvar::new();
        let (dispatching, is_ready) = (AtomicBool::new(false), AtomicBool::new(false));
        Ok(Self { queue, arrived, fd, dispatching, is_ready })
    }

    /// Whether a dispatch that does not wait would find nothing to report, not even an error.
    pub(crate) fn is_quiet(&self) -> bool {
        !self.is_ready.load(Ordering::Acquire) && !self.dispatching.load(Ordering::Relaxed)
    }

    fn queue(&self) -> MutexGuard<'_, Queue<S>> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Notes that a source has events.
    pub(crate) fn push(&self, source: S) {
        let mut queue = self.queue();
        if queue.outlook != Outlook::Closed && source.ticket().0.load(Ordering::Relaxed) == 0 {
            queue.last_ticket += 1;
            let ticket = queue.last_ticket;
            source.ticket().0.store(ticket, Ordering::Relaxed);
            queue.sources.insert(ticket, source);
            self.signal(&mut queue);
        }
    }

    /// Forgets the source that has this ticket.
    pub(crate) fn remove(&self, ticket: &Ticket) {
        let mut queue = self.queue();
        let removed = queue.sources.remove(&ticket.0.swap(0, Ordering::Relaxed));
        self.signal(&mut queue);
        drop(queue);
        // Only now: if it was the last owner, a destructor runs.
        drop(removed);
    }

    pub(crate) fn pop(&self) -> Option<S> {
        let mut queue = self.queue();
        let (_, source) = queue.sources.pop_first()?;
        source.ticket().0.store(0, Ordering::Relaxed);
        self.signal(&mut queue);
        Some(source)
    }

    /// Forgets all sources of a client that was closed, and wakes whoever waits for them.
    pub(crate) fn clear(&self) {
        let mut queue = self.queue();
        queue.outlook = Outlook::Closed;
        let sources = mem::take(&mut queue.sources);
        self.signal(&mut queue);
        drop(queue);
        // They own the client that owns this queue.
        drop(sources);
    }

    /// Ends the waiting for events, for good.
    pub(crate) fn interrupt(&self) {
        let mut queue = self.queue();
        if queue.outlook == Outlook::Events {
            queue.outlook = Outlook::Interrupted;
        }
        self.signal(&mut queue);
    }

    /// The descriptor, which shows the state of the queue from now on.
    pub(crate) fn watched(&self) -> BorrowedFd<'_> {
        let mut queue = self.queue();
        queue.watched = true;
        self.signal(&mut queue);
        self.fd.as_fd()
    }

    /// Tells a waiting thread and the descriptor what the queue is like.
    fn signal(&self, queue: &mut Queue<S>) {
        let ready = queue.is_ready();
        self.is_ready.store(ready, Ordering::Release);
        // Each notification is a system call.
        if ready && mem::take(&mut queue.has_sleeper) {
            self.arrived.notify_one();
        }
        if queue.watched && ready != queue.signalled {
            queue.signalled = ready;
            // Neither can fail: the counter is 0 or 1.
            let _ = if ready {
                rustix::io::write(&self.fd, &1_u64.to_ne_bytes())
            } else {
                rustix::io::read(&self.fd, &mut [0_u8; 8])
            };
        }
    }

    /// Returns the right to dispatch, which one call at a time has.
    pub(crate) fn take_turn(&self) -> Result<Turn<'_>, Failure> {
        let was_taken = self.dispatching.swap(true, Ordering::Acquire);
        if was_taken { Err(Failure::of(error::DISPATCHING)) } else { Ok(Turn(&self.dispatching)) }
    }

    /// Keeps all other threads out of the queue.
    #[cfg(test)]
    pub(crate) fn block(&self) -> impl Sized {
        self.queue()
    }

    /// Makes a waiting thread look at the time again.
    pub(crate) fn wake_sleeper(&self) {
        if mem::take(&mut self.queue().has_sleeper) {
            self.arrived.notify_one();
        }
    }

    /// Waits until something has events, and returns how many do. Returns `None` at `until`, at
    /// `due`, and after `wake_sleeper`.
    pub(crate) fn wait(&self, until: Time, due: impl FnOnce() -> Time) -> Option<usize> {
        let mut queue = self.queue();
        // Read under the lock, so that `wake_sleeper` comes either before this or during the wait.
        let limit = until.min(due()).left();
        if !queue.is_ready() && !limit.is_zero() {
            queue.has_sleeper = true;
            queue = match limit.0 {
                Some(limit) => {
                    self.arrived
                        .wait_timeout(queue, limit)
                        .unwrap_or_else(PoisonError::into_inner)
                        .0
                }
                None => self.arrived.wait(queue).unwrap_or_else(PoisonError::into_inner),
            };
            queue.has_sleeper = false;
        }
        queue.is_ready().then(|| queue.sources.len())
    }
}

/// See `Events::take_turn`.
pub(crate) struct Turn<'a>(&'a AtomicBool);

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        self.0.store(false, Ordering::Release);
    }
}
