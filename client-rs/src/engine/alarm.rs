//! Wakes the client's timer task at a time of the clock for validity.
//!
//! On Linux this clock runs through suspend, and so does the alarm: a machine that slept past the
//! end of its leases notices that as soon as it wakes, and an idle client is not woken for nothing.

#[cfg(target_os = "linux")]
mod system {
    use std::io;
    use std::os::fd::OwnedFd;
    use std::sync::Arc;

    use rustix::time::{
        Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create,
        timerfd_settime,
    };
    use tokio::io::unix::AsyncFd;

    use crate::clock::BootTime;

    /// See the module.
    #[derive(Debug)]
    pub(crate) struct Alarm {
        timer: Arc<OwnedFd>,
        /// Set by the first wait, so that making an alarm needs no tokio runtime.
        registered: Option<AsyncFd<Arc<OwnedFd>>>,
    }

    impl Alarm {
        pub(crate) fn new() -> io::Result<Self> {
            let flags = TimerfdFlags::NONBLOCK | TimerfdFlags::CLOEXEC;
            let timer = timerfd_create(TimerfdClockId::Boottime, flags)?;
            Ok(Self { timer: Arc::new(timer), registered: None })
        }

        /// Waits until `at`; for ever if that is `NEVER`. Returns early if a cancelled wait has rung.
        pub(crate) async fn wait_until(&mut self, at: BootTime) -> io::Result<()> {
            // Deprecated for types that may change their descriptor, which an `OwnedFd` never does.
            #[allow(deprecated, reason = "the other constructor is unsafe")]
            let registered = match &mut self.registered {
                Some(registered) => registered,
                none => none.insert(AsyncFd::new(Arc::clone(&self.timer))?),
            };
            let zero = Timespec { tv_sec: 0, tv_nsec: 0 };
            // Zero would turn the timer off.
            let nanos = if at == BootTime::NEVER { 0 } else { at.system_ns().max(1) };
            let it_value = Timespec {
                tv_sec: (nanos / 1_000_000_000) as i64,
                tv_nsec: (nanos % 1_000_000_000) as _,
            };
            let time = Itimerspec { it_interval: zero, it_value };
            // This also discards an earlier time that has passed and was not read.
            timerfd_settime(&self.timer, TimerfdTimerFlags::ABSTIME, &time)?;
            // Each ring is a new edge for epoll, so the descriptor is never read.
            registered.readable().await?.clear_ready();
            Ok(())
        }
    }
}

#[cfg(not(target_os = "linux"))]
mod system {
    use std::io;
    use std::time::Duration;

    use crate::clock::BootTime;

    /// The runtime's timers may stop while the machine is suspended, so none runs for longer.
    const SLEEP_MAX: Duration = Duration::from_secs(1);

    /// See the module.
    #[derive(Debug)]
    pub(crate) struct Alarm;

    impl Alarm {
        pub(crate) fn new() -> io::Result<Self> {
            Ok(Self)
        }

        /// Waits until `at`, but no longer than a second.
        pub(crate) async fn wait_until(&mut self, at: BootTime) -> io::Result<()> {
            tokio::time::sleep(at.since(BootTime::now()).min(SLEEP_MAX)).await;
            Ok(())
        }
    }
}

pub(crate) use system::Alarm;

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::time::Duration;

    use super::Alarm;
    use crate::clock::BootTime;

    #[tokio::test]
    async fn it_rings_once_for_each_time() {
        let mut alarm = Alarm::new().expect("a timer");
        let soon = BootTime::now().after(Duration::from_millis(5));
        alarm.wait_until(soon).await.expect("it rings");
        assert!(BootTime::now() >= soon);
        alarm.wait_until(BootTime(0)).await.expect("a time in the past is due at once");
        let later = BootTime::now().after(Duration::from_millis(5));
        alarm.wait_until(later).await.expect("it rings again");
        assert!(BootTime::now() >= later, "the earlier ring was not left over");
        let never = alarm.wait_until(BootTime::NEVER);
        assert!(tokio::time::timeout(Duration::from_millis(20), never).await.is_err());
    }
}
