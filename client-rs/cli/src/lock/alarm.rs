//! A timer that keeps counting while the machine is suspended, so that a runner need not poll the clock.

use std::io;
use std::time::Duration;

use rustix::time::{
    Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create,
    timerfd_settime,
};
use tokio::io::AsyncReadExt;
use tokio::net::unix::pipe::Receiver;

use super::supervisor::sleep;

/// A timer on `CLOCK_BOOTTIME`. Its descriptor is read like a pipe.
pub(super) struct Alarm(Receiver);

impl Alarm {
    pub(super) fn new() -> io::Result<Self> {
        let flags = TimerfdFlags::CLOEXEC | TimerfdFlags::NONBLOCK;
        let timer = timerfd_create(TimerfdClockId::Boottime, flags)?;
        Receiver::from_owned_fd_unchecked(timer).map(Self)
    }

    /// Like `sleep`, but also returns when the machine resumes after that time.
    pub(super) async fn sleep(&mut self, time: Duration) {
        let it_value = Timespec::try_from(time).expect("it is shorter than a TTL");
        let once = Itimerspec { it_interval: Timespec::default(), it_value };
        timerfd_settime(&self.0, TimerfdTimerFlags::empty(), &once).expect("the time is valid");
        tokio::select! {
            Ok(_) = self.0.read_u64() => {}
            () = sleep(time) => {}
        }
    }
}
