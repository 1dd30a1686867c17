//! Events on their way to the calling program.
//!
//! The queue does not hold events but the locks, watches and calls that have some, each once. A lock then
//! tells what has changed since it was last asked, and a watch pauses until what it has was taken. So
//! the queue is never longer than the number of handles, however late the program asks.

use std::collections::BTreeMap;
use std::ffi::{c_int, c_void};
use std::mem;
use std::os::fd::{AsFd as _, BorrowedFd, OwnedFd};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};

use rustix::event::{EventfdFlags, eventfd};

use crate::border::{self, ErrorReport, EventReport, Handler};
use crate::call::Call;
use crate::client::Client;
use crate::error::{self, Failure};
use crate::events::{Event, EventKind};
use crate::expiry::{self, Expiry, Time};
use crate::fork;
use crate::group::Group;
use crate::handle::{self, Handle};
use crate::lock::Lock;
use crate::options::Limit;
use crate::watch::Watch;

/// What has events.
#[derive(Clone)]
pub(crate) enum Source {
    Lock(Arc<Lock>),
    Watch(Arc<Watch>),
    Group(Arc<Group>),
    Call(Arc<Call>),
}

/// Where a source stands in the queue; 0 for nowhere. Changed under the queue's lock only.
#[derive(Debug, Default)]
pub(crate) struct Place(AtomicU64);

impl Source {
    fn place(&self) -> &AtomicU64 {
        match self {
            Self::Lock(lock) => &lock.place.0,
            Self::Watch(watch) => &watch.place.0,
            Self::Group(group) => &group.place.0,
            Self::Call(call) => &call.place.0,
        }
    }

    fn take(&self) -> Vec<Event> {
        match self {
            Self::Lock(lock) => lock.take_events(),
            Self::Watch(watch) => watch.take_events(),
            Self::Group(group) => group.take_events(),
            Self::Call(call) => call.take_events(),
        }
    }

    fn report(&self, event: &Event) -> EventReport {
        match self {
            Self::Lock(lock) => event.report(lock.id, lock.user),
            Self::Watch(watch) => event.report(watch.id, watch.user),
            Self::Group(group) => event.report(group.id, group.user),
            Self::Call(call) => event.report(call.id, call.user),
        }
    }

    /// The program has released it, so it wants no more of its events.
    fn is_over(&self) -> bool {
        match self {
            Self::Lock(lock) => lock.is_over(),
            Self::Watch(watch) => watch.is_over(),
            Self::Group(_) | Self::Call(_) => false,
        }
    }
}

/// What may still come.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Outlook {
    #[default]
    Events,
    /// The client's thread has ended: what is there may be reported, and nobody waits for more.
    Interrupted,
    /// The client was closed, and nobody wants its events.
    Closed,
}

#[derive(Default)]
struct Queue {
    /// By place, the longest waiting first.
    sources: BTreeMap<u64, Source>,
    last_place: u64,
    outlook: Outlook,
    /// The program has asked for the descriptor.
    watched: bool,
    /// The descriptor is readable.
    signalled: bool,
    /// A thread waits in `leasehold_dispatch`, and was not woken yet.
    has_sleeper: bool,
}

impl Queue {
    fn is_ready(&self) -> bool {
        self.outlook != Outlook::Events || !self.sources.is_empty()
    }
}

/// The events of one client.
pub(crate) struct Events {
    queue: Mutex<Queue>,
    arrived: Condvar,
    fd: OwnedFd,
    dispatching: AtomicBool,
    /// Mirrors `Queue::is_ready`, for a poll that takes no lock.
    is_ready: AtomicBool,
}

impl Events {
    pub(crate) fn new() -> Result<Self, Failure> {
        let fd = eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)
            .map_err(|error| Failure::new(error::NO_RESOURCES, error.to_string()))?;
        let (queue, arrived) = (Mutex::default(), Condvar::new());
        let (dispatching, is_ready) = (AtomicBool::new(false), AtomicBool::new(false));
        Ok(Self { queue, arrived, fd, dispatching, is_ready })
    }

    /// Whether a dispatch that does not wait would find nothing to report, not even an error.
    fn is_quiet(&self) -> bool {
        !self.is_ready.load(Ordering::Acquire) && !self.dispatching.load(Ordering::Relaxed)
    }

    fn queue(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Notes that a source has events.
    pub(crate) fn push(&self, source: Source) {
        let mut queue = self.queue();
        if queue.outlook != Outlook::Closed && source.place().load(Ordering::Relaxed) == 0 {
            queue.last_place += 1;
            let place = queue.last_place;
            source.place().store(place, Ordering::Relaxed);
            queue.sources.insert(place, source);
            self.signal(&mut queue);
        }
    }

    /// Forgets a source.
    pub(crate) fn remove(&self, source: &Source) {
        let mut queue = self.queue();
        let place = source.place().swap(0, Ordering::Relaxed);
        let removed = queue.sources.remove(&place);
        self.signal(&mut queue);
        drop(queue);
        // Only now: if it was the last owner, a destructor runs.
        drop(removed);
    }

    fn pop(&self) -> Option<Source> {
        let mut queue = self.queue();
        let (_, source) = queue.sources.pop_first()?;
        source.place().store(0, Ordering::Relaxed);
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
    fn signal(&self, queue: &mut Queue) {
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

    /// Makes a waiting thread look at the time again.
    pub(crate) fn wake_sleeper(&self) {
        if mem::take(&mut self.queue().has_sleeper) {
            self.arrived.notify_one();
        }
    }

    /// Waits until something has events, and returns how many do. Returns `None` at `until`, when the
    /// locks are due for a check, and after `wake_sleeper`.
    fn wait(&self, until: Time, expiry: &Expiry) -> Option<usize> {
        let mut queue = self.queue();
        // Read under the lock, so that `wake_sleeper` comes either before this or during the wait.
        let limit = until.min(expiry.due()).left();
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

/// Waits until something has events, also without the client's thread, and returns how many do.
fn wait_for_events(client: &Client, limit: Limit) -> usize {
    let until = Time::after(limit);
    loop {
        if client.expiry.is_due() {
            expiry::check(client);
        }
        match client.events.wait(until, &client.expiry) {
            Some(waiting) => return waiting,
            None if until.left().is_zero() => return 0,
            None => {}
        }
    }
}

/// The right to dispatch, of one call at a time.
struct Turn<'a>(&'a AtomicBool);

impl<'a> Turn<'a> {
    fn take(events: &'a Events) -> Result<Self, Failure> {
        let taken = events.dispatching.swap(true, Ordering::Acquire);
        if taken { Err(Failure::of(error::DISPATCHING)) } else { Ok(Self(&events.dispatching)) }
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        self.0.store(false, Ordering::Release);
    }
}

#[unsafe(no_mangle)]
extern "C" fn leasehold_dispatch(
    client: Handle<Client>,
    timeout_ms: i64,
    handler: Handler,
    context: *mut c_void,
    error: *mut ErrorReport,
) -> c_int {
    border::call(error, || {
        let limit = Limit::from_ms(timeout_ms, "timeout_ms")?;
        let handler =
            handler.ok_or_else(|| Failure::new(error::BAD_ARGUMENT, "handler is NULL"))?;
        let is_quiet = |client: &Client| {
            client.events.is_quiet() && !client.expiry.is_due() && client.check().is_ok()
        };
        if limit.is_zero() && handle::peek(client, is_quiet) == Some(true) {
            return Ok(());
        }
        let client = handle::find(client)?;
        let _turn = Turn::take(&client.events)?;
        // Those that get events while the handler runs wait for the next call.
        let waiting = wait_for_events(&client, limit);
        let process = fork::depth();
        for _ in 0..waiting {
            let Some(source) = client.events.pop() else { break };
            for event in source.take() {
                if source.is_over() {
                    break;
                }
                let report = source.report(&event);
                handler(&raw const report, context);
                if fork::depth() != process {
                    return Err(Failure::of(error::FORKED)); // The rest is the parent's.
                }
                if event.kind == EventKind::Failed {
                    // This report was the request's end, unless somebody ended it meanwhile.
                    let _ = handle::remove(Handle::<Lock>::of(report.source));
                }
            }
        }
        // A broken client still reports its losses; then there is nothing left to report.
        if waiting == 0 { client.check() } else { Ok(()) }
    })
}

#[cfg(test)]
mod tests {
    use std::ffi::CString;
    use std::ptr::{null, null_mut};
    use std::time::Duration;

    use super::*;

    extern "C" fn ignore(_: *const EventReport, _: *mut c_void) {}

    #[test]
    fn a_poll_that_finds_no_events_takes_no_lock() {
        let server = leasehold_fake::TestServer::start();
        let (address, mut handle) = (CString::new(server.endpoint()).unwrap(), Handle::of(0));
        let open = crate::client::leasehold_open_with;
        assert_eq!(open(address.as_ptr(), null(), 0, -1, &raw mut handle, null_mut()), 0);
        let client = handle::find(handle).unwrap();
        let _queue = client.events.queue();
        let (sender, code) = std::sync::mpsc::channel();
        std::thread::spawn(move || {
            sender.send(leasehold_dispatch(handle, 0, Some(ignore), null_mut(), null_mut()))
        });
        assert_eq!(code.recv_timeout(Duration::from_secs(30)), Ok(0));
    }
}
