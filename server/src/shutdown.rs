//! Requests to stop the process, and the signals that cause them.
//!
//! Owns signal handling of the whole process: SIGTERM and SIGINT request an orderly stop, and a
//! second one ends the process at once; SIGHUP makes it read files again (`reload`); USR1, USR2,
//! PIPE and WINCH are ignored. No handler runs on any thread: the signals are blocked everywhere and
//! received by a thread of their own, so no system call of an executor is ever interrupted.

use std::io;
use std::mem::MaybeUninit;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crossbeam_channel::{Receiver, Sender};

use crate::exit::Exit;
use crate::reload::Reload;

const RECEIVED: [libc::c_int; 3] = [libc::SIGTERM, libc::SIGINT, libc::SIGHUP];
const IGNORED: [libc::c_int; 4] = [libc::SIGUSR1, libc::SIGUSR2, libc::SIGPIPE, libc::SIGWINCH];

/// A shared, one-way switch that requests an orderly stop. Clones share it.
#[derive(Clone, Debug)]
pub struct Shutdown {
    requested: Arc<AtomicBool>,
    /// Nothing is ever sent: waiters wake when the sender is dropped.
    waiters: Receiver<()>,
    sender: Arc<std::sync::Mutex<Option<Sender<()>>>>,
    reload: Reload,
}

impl Default for Shutdown {
    fn default() -> Self {
        Self::new()
    }
}

impl Shutdown {
    /// Creates a switch that is not set and not bound to any signal.
    pub fn new() -> Self {
        let (sender, waiters) = crossbeam_channel::bounded(0);
        Self {
            requested: Arc::new(AtomicBool::new(false)),
            waiters,
            sender: Arc::new(std::sync::Mutex::new(Some(sender))),
            reload: Reload::default(),
        }
    }

    /// Takes over the process's signals. Must be called once, by the main thread, before any other
    /// thread exists, because threads inherit which signals are blocked.
    pub fn on_signals() -> io::Result<Self> {
        let shutdown = Self::new();
        let signals = block_signals()?;
        let switch = shutdown.clone();
        let wait = move || {
            wait_for_stop(&signals, &switch.reload);
            switch.request();
            wait_for_stop(&signals, &switch.reload);
            // Not `exit`, which would run clean-up code while other threads are still running.
            // SAFETY: `_exit` has no precondition.
            unsafe { libc::_exit(i32::from(Exit::ForcedStop.code())) };
        };
        crate::threads::spawn("signals", wait);
        Ok(shutdown)
    }

    /// Returns what is done at SIGHUP.
    pub const fn reload(&self) -> &Reload {
        &self.reload
    }

    /// Sets the switch. Calling it again has no effect.
    pub fn request(&self) {
        self.requested.store(true, Ordering::SeqCst);
        // A poisoned lock contains only an `Option`, so the switch still works.
        let mut sender = self.sender.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
        *sender = None;
    }

    /// Returns whether the switch is set; cheap enough to poll on a core.
    pub fn is_requested(&self) -> bool {
        self.requested.load(Ordering::Relaxed)
    }

    /// Blocks this thread until the switch is set. Must not be called on a core.
    pub fn wait(&self) {
        // Nothing is ever sent, so this returns only when the channel is closed.
        let _ = self.waiters.recv();
    }

    /// Like `wait`, but no longer than `timeout`; returns whether the switch is set.
    pub fn wait_timeout(&self, timeout: Duration) -> bool {
        let _ = self.waiters.recv_timeout(timeout);
        self.is_requested()
    }
}

fn block_signals() -> io::Result<libc::sigset_t> {
    for signal in IGNORED {
        // SAFETY: SIG_IGN is not a function of ours, so no handler can run at a bad moment.
        unsafe { libc::signal(signal, libc::SIG_IGN) };
    }
    let mut set = MaybeUninit::uninit();
    // SAFETY: sigemptyset initialises the set that it is given.
    let mut set: libc::sigset_t = unsafe {
        libc::sigemptyset(set.as_mut_ptr());
        set.assume_init()
    };
    for signal in RECEIVED {
        // SAFETY: the set is initialised, and the numbers are signals.
        unsafe { libc::sigaddset(&raw mut set, signal) };
    }
    // SAFETY: the set is initialised; a null old set is allowed.
    let errno =
        unsafe { libc::pthread_sigmask(libc::SIG_BLOCK, &raw const set, std::ptr::null_mut()) };
    if errno == 0 { Ok(set) } else { Err(io::Error::from_raw_os_error(errno)) }
}

/// Returns at the next request to stop.
fn wait_for_stop(set: &libc::sigset_t, reload: &Reload) {
    while wait_for(set) == libc::SIGHUP {
        reload.run();
    }
}

fn wait_for(set: &libc::sigset_t) -> libc::c_int {
    let mut signal = 0;
    // SAFETY: both pointers are valid for the call. Its only error is an invalid signal in the
    // set, which is constant.
    let errno = unsafe { libc::sigwait(set, &raw mut signal) };
    assert_eq!(errno, 0, "sigwait fails for an invalid set only");
    assert!(RECEIVED.contains(&signal), "sigwait returns a signal of its set");
    signal
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_clone_sees_the_request_and_every_waiter_wakes() {
        let shutdown = Shutdown::new();
        let waiters: Vec<_> = (0..3)
            .map(|_| {
                let clone = shutdown.clone();
                std::thread::spawn(move || {
                    clone.wait();
                    clone.is_requested()
                })
            })
            .collect();
        assert!(!shutdown.is_requested());
        assert!(!shutdown.wait_timeout(Duration::ZERO));
        shutdown.clone().request();
        shutdown.request();
        assert!(waiters.into_iter().all(|waiter| waiter.join().unwrap()));
        assert!(shutdown.wait_timeout(Duration::MAX));
    }
}
