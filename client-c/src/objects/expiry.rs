//! Reports locks that have run out while the client's thread stood still.
//!
//! That thread reports losses, but a lock often runs out just because the thread is starved. So each
//! client has a time, `due`, until which all its locks last. The thread keeps moving that time on. If
//! it fails to, the kernel wakes whoever waits for events, and that caller checks the locks itself.

use std::os::fd::{AsFd, AsRawFd as _, OwnedFd, RawFd};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use rustix::event::{EventfdFlags, epoll, eventfd};
use rustix::time::{
    Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create,
    timerfd_settime,
};
use tokio::sync::Notify;

use crate::ffi::queue::{Events, Queued};
use crate::ffi::time::{Time, TimeLimit};

/// A check visits every handle, so checks are at least half of this apart. In return, a loss can be
/// reported this much too late if the client's thread stops just before it.
const CHECK_AHEAD_MIN: Duration = Duration::from_millis(50);

pub(crate) struct Expiry {
    due: AtomicU64,
    /// Counts the grants, so that a check notices that it may have missed one.
    grants: AtomicU64,
    has_moved: Notify,
    /// Exists once the program has asked for it.
    descriptor: Mutex<Option<Descriptor>>,
}

/// What `leasehold_fd` returns: an epoll instance with the queue's descriptor and a timer for `due`.
struct Descriptor {
    epoll: OwnedFd,
    timer: OwnedFd,
}

impl Default for Expiry {
    fn default() -> Self {
        let (due, grants) = (AtomicU64::new(Time::NEVER.0), AtomicU64::new(0));
        Self { due, grants, has_moved: Notify::new(), descriptor: Mutex::default() }
    }
}

impl Expiry {
    pub(crate) fn due(&self) -> Time {
        Time(self.due.load(Ordering::SeqCst))
    }

    /// Takes no lock.
    pub(crate) fn is_due(&self) -> bool {
        self.due().left().is_zero()
    }

    /// See `leasehold_fd`.
    pub(crate) fn fd(&self, events: &Events<impl Queued>) -> Option<RawFd> {
        let mut descriptor = self.descriptor();
        if descriptor.is_none() {
            *descriptor = Descriptor::new(events).ok().inspect(|it| it.ring_at(self.due()));
        }
        descriptor.as_ref().map(|descriptor| descriptor.epoll.as_raw_fd())
    }

    /// Notes a lock that was just granted. Most locks end later than `due`, and then nothing is woken.
    pub(crate) fn granted(&self, events: &Events<impl Queued>, remaining: Duration) {
        let end = end_of(remaining);
        self.grants.fetch_add(1, Ordering::SeqCst);
        if self.due.fetch_min(end.0, Ordering::SeqCst) > end.0 {
            self.announce(events);
        }
    }

    /// Moves `due` to the end of the next lock. `remaining` finds out how long each lock lasts.
    pub(crate) fn check<I>(&self, events: &Events<impl Queued>, remaining: impl FnOnce() -> I)
    where
        I: Iterator<Item = Duration>,
    {
        let grants = self.grants.load(Ordering::SeqCst);
        self.due.store(remaining().map(end_of).min().unwrap_or(Time::NEVER).0, Ordering::SeqCst);
        if self.grants.load(Ordering::SeqCst) != grants {
            self.due.fetch_min(end_of(Duration::ZERO).0, Ordering::SeqCst);
        }
        self.announce(events);
    }

    /// Resolves when half of the time until `due` has passed.
    pub(crate) async fn next_check(&self) {
        let half = || self.due().left().0.map_or(Duration::MAX, |left| left / 2);
        while tokio::time::timeout(half(), self.has_moved.notified()).await.is_ok() {}
    }

    /// Tells everybody who waits for `due` that it has moved.
    fn announce(&self, events: &Events<impl Queued>) {
        self.descriptor().iter().for_each(|descriptor| descriptor.ring_at(self.due()));
        events.wake_sleeper();
        self.has_moved.notify_one();
    }

    fn descriptor(&self) -> MutexGuard<'_, Option<Descriptor>> {
        self.descriptor.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Descriptor {
    fn new(events: &Events<impl Queued>) -> rustix::io::Result<Self> {
        let flags = TimerfdFlags::CLOEXEC | TimerfdFlags::NONBLOCK;
        let timer = timerfd_create(TimerfdClockId::Boottime, flags)?;
        let epoll = epoll::create(epoll::CreateFlags::CLOEXEC)?;
        add(&epoll, events.watched())?;
        add(&epoll, &timer)?;
        Ok(Self { epoll, timer })
    }

    /// Also makes the timer unreadable, if it has expired.
    fn ring_at(&self, due: Time) {
        let zero = Timespec { tv_sec: 0, tv_nsec: 0 };
        // Zero turns the timer off.
        let at =
            Timespec::try_from(Duration::from_nanos(due.0)).ok().filter(|_| due != Time::NEVER);
        let time = Itimerspec { it_interval: zero, it_value: at.unwrap_or(zero) };
        let _ = timerfd_settime(&self.timer, TimerfdTimerFlags::ABSTIME, &time);
    }
}

impl Drop for Descriptor {
    /// A program's copy of the descriptor stays readable after the close, so that its loop notices that.
    /// Epoll forgets the descriptors that are closed, so all clients share one that never is.
    fn drop(&mut self) {
        static READABLE: OnceLock<OwnedFd> = OnceLock::new();
        if READABLE.get().is_none()
            && let Ok(readable) = eventfd(1, EventfdFlags::CLOEXEC)
        {
            let _ = READABLE.set(readable);
        }
        if let Some(readable) = READABLE.get() {
            let _ = add(&self.epoll, readable);
        }
    }
}

fn add(epoll: &OwnedFd, source: impl AsFd) -> rustix::io::Result<()> {
    epoll::add(epoll, source, epoll::EventData::new_u64(0), epoll::EventFlags::IN)
}

fn end_of(remaining: Duration) -> Time {
    Time::after(TimeLimit(Some(remaining.max(CHECK_AHEAD_MIN))))
}
