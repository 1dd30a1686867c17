//! Wakes the client's timer task at a time of the clock for validity.
//!
//! On Linux this clock runs through suspend, and so does the alarm: a machine that slept past the
//! end of its leases notices that as soon as it wakes, and an idle client is not woken for nothing.

use std::io;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use super::blocked_worker::lock;
use crate::clock::BootTime;

/// Whoever is in the core sets it, so no task is woken for that.
#[derive(Debug)]
pub(crate) struct Alarm {
    timer: system::Timer,
    chosen: AtomicU64,
    /// Ensures that the last call of `set` applies the last choice.
    setting: Mutex<()>,
}

impl Alarm {
    pub(crate) fn new() -> io::Result<Self> {
        let chosen = AtomicU64::new(BootTime::NEVER.0);
        Ok(Self { timer: system::Timer::new()?, chosen, setting: Mutex::new(()) })
    }

    /// Chooses the time of the next ring, under the core's lock. It counts from the next `set` on.
    pub(crate) fn choose(&self, at: BootTime) {
        self.chosen.store(at.0, Ordering::Release);
    }

    /// Makes the system call, for which neither the core's lock nor a request should wait.
    pub(crate) fn set(&self) {
        let _setting = lock(&self.setting);
        self.timer.set(BootTime(self.chosen.load(Ordering::Acquire)));
    }

    /// Needs a tokio runtime.
    pub(crate) fn listen(&self) -> io::Result<system::Listener<'_>> {
        self.timer.listen()
    }
}

#[cfg(target_os = "linux")]
mod system {
    use std::io;
    use std::os::fd::{AsFd as _, BorrowedFd, OwnedFd};

    use rustix::time::{
        Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create,
        timerfd_settime,
    };
    use tokio::io::unix::AsyncFd;

    use crate::clock::BootTime;

    #[derive(Debug)]
    pub(super) struct Timer(OwnedFd);

    pub(crate) struct Listener<'a>(AsyncFd<BorrowedFd<'a>>);

    impl Timer {
        pub(super) fn new() -> io::Result<Self> {
            let flags = TimerfdFlags::NONBLOCK | TimerfdFlags::CLOEXEC;
            Ok(Self(timerfd_create(TimerfdClockId::Boottime, flags)?))
        }

        pub(super) fn set(&self, at: BootTime) {
            let zero = Timespec { tv_sec: 0, tv_nsec: 0 };
            // Zero would turn the timer off.
            let nanos = if at == BootTime::NEVER { 0 } else { at.system_ns().max(1) };
            let it_value = Timespec {
                tv_sec: (nanos / 1_000_000_000) as i64,
                tv_nsec: (nanos % 1_000_000_000) as _,
            };
            let time = Itimerspec { it_interval: zero, it_value };
            // This also discards an earlier time that has passed and was not read.
            timerfd_settime(&self.0, TimerfdTimerFlags::ABSTIME, &time).expect("a valid time");
        }

        pub(super) fn listen(&self) -> io::Result<Listener<'_>> {
            // Deprecated for types that may change their descriptor, which a `BorrowedFd` never does.
            #[allow(deprecated, reason = "the other constructor is unsafe")]
            AsyncFd::new(self.0.as_fd()).map(Listener)
        }
    }

    impl Listener<'_> {
        /// Waits for the next ring. It may come early if the alarm has been set again meanwhile.
        pub(crate) async fn ring(&self) -> io::Result<()> {
            // Each ring is a new edge for epoll, so the descriptor is never read.
            self.0.readable().await?.clear_ready();
            Ok(())
        }
    }
}

#[cfg(not(target_os = "linux"))]
mod system {
    use std::io;
    use std::time::Duration;

    use tokio::sync::watch;

    use crate::clock::BootTime;

    /// The runtime's timers may stop while the machine is suspended, so none runs for longer.
    const SLEEP_MAX: Duration = Duration::from_secs(1);

    #[derive(Debug)]
    pub(super) struct Timer(watch::Sender<BootTime>);

    pub(crate) struct Listener<'a>(&'a Timer);

    impl Timer {
        pub(super) fn new() -> io::Result<Self> {
            Ok(Self(watch::Sender::new(BootTime::NEVER)))
        }

        pub(super) fn set(&self, at: BootTime) {
            self.0.send_replace(at);
        }

        pub(super) const fn listen(&self) -> io::Result<Listener<'_>> {
            Ok(Listener(self))
        }
    }

    impl Listener<'_> {
        /// Waits for the next ring, but no longer than a second.
        pub(crate) async fn ring(&self) -> io::Result<()> {
            let mut time = self.0.0.subscribe();
            loop {
                let wait = time.borrow_and_update().since(BootTime::now()).min(SLEEP_MAX);
                if tokio::time::timeout(wait, time.changed()).await.is_err() {
                    return Ok(());
                }
            }
        }
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::time::Duration;

    use super::Alarm;
    use crate::clock::BootTime;

    #[tokio::test]
    async fn it_rings_once_for_each_time() {
        let alarm = Alarm::new().expect("a timer");
        let listener = alarm.listen().expect("a runtime");
        let ring_at = |at| {
            alarm.choose(at);
            alarm.set();
            listener.ring()
        };
        let soon = BootTime::now().after(Duration::from_millis(5));
        ring_at(soon).await.expect("it rings");
        assert!(BootTime::now() >= soon);
        ring_at(BootTime(0)).await.expect("a time in the past is due at once");
        let later = BootTime::now().after(Duration::from_millis(5));
        ring_at(later).await.expect("it rings again");
        assert!(BootTime::now() >= later, "the earlier ring was not left over");
        let never = ring_at(BootTime::NEVER);
        assert!(tokio::time::timeout(Duration::from_millis(20), never).await.is_err());
    }
}
