//! Stops a process again and again, as a garbage collector or an overloaded hypervisor does.

use std::io;
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::thread::JoinHandle;
use std::time::Duration;

use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};

/// Dropping it lets the process run again.
#[derive(Debug)]
pub(super) struct Pauses(Option<(Sender<()>, JoinHandle<()>)>);

impl Pauses {
    /// Stops the process for `pause` at the beginning of each `period`.
    pub(super) fn start(pid: u32, pause: Duration, period: Duration) -> io::Result<Self> {
        let pid = Pid::from_raw(pid as i32).ok_or(io::ErrorKind::InvalidInput)?;
        // Unlike the id, this never refers to another process after this one has ended.
        let process = pidfd_open(pid, PidfdFlags::empty())?;
        let (stop, stopped) = channel();
        let thread = std::thread::spawn(move || {
            let phases = [(Signal::STOP, pause), (Signal::CONT, period.saturating_sub(pause))];
            for (signal, time) in phases.into_iter().cycle() {
                if pidfd_send_signal(&process, signal).is_err()
                    || stopped.recv_timeout(time) != Err(RecvTimeoutError::Timeout)
                {
                    break;
                }
            }
            let _ = pidfd_send_signal(&process, Signal::CONT);
        });
        Ok(Self(Some((stop, thread))))
    }
}

impl Drop for Pauses {
    fn drop(&mut self) {
        if let Some((stop, thread)) = self.0.take() {
            drop(stop);
            let _ = thread.join();
        }
    }
}
